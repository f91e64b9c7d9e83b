//! Access to the test cluster. Every client and command for it comes from this module and checks the opt-in first.

use std::path::Path;
use std::process::Command;

use kube::Config;
use kube::config::{KubeConfigOptions, Kubeconfig};
use trialnet_host::env;
use trialnet_kubernetes::api::Api;
use trialnet_kubernetes::provider;
use trialnet_kubernetes::provider::{Cluster, Flags};
use trialnet_model::Kubernetes;

use crate::support;

/// The variable that names the context of the cluster that the tests may change.
const CONTEXT: &str = "TRIALNET_TEST_CONTEXT";

/// Returns the test cluster without sending a request to it.
///
/// # Panics
/// Unless [`CONTEXT`] is set to the current context of the kubeconfig, and that context is a local cluster.
#[track_caller]
pub(super) fn test_cluster() -> Cluster {
    let Some(allowed) = env::var(CONTEXT) else {
        panic!(
            "this test changes a Kubernetes cluster or uses docker. To allow that, set {CONTEXT} to the current \
             context of the kubeconfig, which must be a disposable cluster; see CONTRIBUTING.md"
        )
    };
    let cluster = provider::choose(&Kubernetes::default(), &Flags::default())
        .unwrap_or_else(|error| panic!("{CONTEXT} is {allowed:?}, but there is no usable cluster: {error}"));
    assert!(
        cluster.context == allowed,
        "{CONTEXT} is {allowed:?}, but the current context of the kubeconfig is {:?}",
        cluster.context
    );
    cluster
}

/// Returns a client for the test cluster after checking that its API server responds.
pub(super) async fn cluster() -> Api {
    let cluster = test_cluster();
    let client = cluster.client().await.unwrap();
    if let Err(error) = provider::server_version(&client, super::harness::CLEANUP_TIMEOUT).await {
        panic!("the test cluster {} is unreachable: {error}", cluster.context);
    }
    Api::new(client).in_context(cluster.context)
}

/// Returns the kubeconfig whose current context is the test cluster.
pub(super) fn kubeconfig() -> Kubeconfig {
    test_cluster();
    Kubeconfig::read().unwrap()
}

/// Returns the client configuration of the test cluster, for a test that changes the server address or the credentials.
pub(super) async fn client_config() -> Config {
    let options = KubeConfigOptions::default();
    let mut config = Config::from_custom_kubeconfig(kubeconfig(), &options).await.unwrap();
    config.default_retry = false;
    config.proxy_url = None;
    config
}

/// Returns a [`support::trialnet`] command that can reach the test cluster and create kind clusters.
///
/// It runs the instrumented build, which some cluster tests need. With one build, the cluster loads one agent image.
pub(super) fn trialnet(dir: &Path) -> Command {
    test_cluster();
    let mut command = support::isolated_command(&support::instrumented_exe(), dir);
    for name in ["KUBECONFIG", env::NODE_IMAGE] {
        match std::env::var_os(name) {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    command
}

/// Makes `command` use `kubeconfig`, which reaches the test cluster through a relay and so is not verified to be local.
pub(super) fn use_relay(command: &mut Command, kubeconfig: &Path) {
    let context = test_cluster().context;
    command.env("KUBECONFIG", kubeconfig);
    command.args(["--context", &context, "--allow-remote"]);
}

/// Returns a command for a tool that manages clusters: `kubectl`, `kind`, `minikube` or `docker`.
pub(super) fn tool(name: &str) -> Command {
    test_cluster();
    Command::new(support::require_binary(name))
}
