//! The `trialnet` binary.

fn main() -> std::process::ExitCode {
    trialnet_cli::main()
}
