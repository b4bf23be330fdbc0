//! Runs `nearstate orchestrate` with nodes that are processes.

mod life;
mod policies;
mod scaling;
mod site;
