//! One test for each shipped scenario; `TRIALNET_SCENARIOS` names other files and folders, with colons between them.

fn main() -> std::process::ExitCode {
    let paths = std::env::var("TRIALNET_SCENARIOS").unwrap_or_else(|_| "scenarios".to_owned());
    trialnet::libtest_main(&paths.split(':').collect::<Vec<_>>())
}
