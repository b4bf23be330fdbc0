//! The program `nearstate`: runs nodes, labs and the demo, and inspects running clusters.

fn main() -> std::process::ExitCode {
    nearstate::run()
}
