//! The program `nearstate`: runs nodes, labs and the demo, and inspects running clusters.

mod cli;
mod steerer;

fn main() -> std::process::ExitCode {
    cli::main()
}
