//! The program `nearstate`: runs nodes, labs and the demo, and inspects running clusters.

mod cli;
mod steerer;

fn main() -> std::process::ExitCode {
    // This must come before the first thread.
    #[cfg(feature = "rdma")]
    nearstate_store::link::rdma::verbs::survive_card_removal();
    cli::main()
}
