//! One test for each shipped scenario. `TRIALNET_SCENARIOS` selects other files and directories, separated by colons.

use trialnet_host::env;
use trialnet_kubernetes::provider;
use trialnet_kubernetes::provider::Flags;
use trialnet_model::{BackendKind, Kubernetes};

fn main() -> std::process::ExitCode {
    // The helper processes of a run are started from this binary too.
    if let Some(code) = trialnet_cli::process::run_subcommand() {
        return code;
    }
    if env::backend() == Ok(BackendKind::Kubernetes) {
        let current = provider::choose(&Kubernetes::default(), &Flags::default()).map(|cluster| cluster.context);
        assert!(
            current.is_ok_and(|current| Some(current) == env::var("TRIALNET_TEST_CONTEXT")),
            "set TRIALNET_TEST_CONTEXT to the current context of the kubeconfig; see CONTRIBUTING.md"
        );
    }
    let paths = std::env::var("TRIALNET_SCENARIOS").unwrap_or_else(|_| "scenarios:fixtures/scenarios".to_owned());
    trialnet::libtest_main(&paths.split(':').collect::<Vec<_>>())
}
