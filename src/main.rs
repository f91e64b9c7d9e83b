//! The `trialnet` binary: parses the command line and calls the library.

fn main() -> std::process::ExitCode {
    trialnet_cli::main()
}
