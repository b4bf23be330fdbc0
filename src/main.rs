//! The program `nearstate`: runs nodes, labs and the demo, and inspects running clusters.

mod cli;
mod node_request;
mod settings_request;
mod steerer;

fn main() -> std::process::ExitCode {
    cli::main()
}
