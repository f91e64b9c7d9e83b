//! Verifies that a cluster enforces NetworkPolicies, before any node or setup job runs in it.
//!
//! The API server accepts a policy even if the network plugin ignores it.

use k8s_openapi::api::core::v1;
use kube::api::DeleteParams;
use tokio::time::Instant;
use trialnet_agent::net::policy_probe::NOT_ENFORCED;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_tasks::try_join_all;

use super::Environment;
use crate::api::watch::{Pod, PodWatcher, Terminated};
use crate::objects::Options;
use crate::objects::job::CONTAINER;
use crate::objects::network_policy::probe::{self, PROBE};
use crate::objects::setup::prerequisites;

const SERVER: &str = "trialnet-probe-server";
const CLIENT: &str = "trialnet-probe-client";

/// Runs the probe in the run's namespace, and deletes its pods. Waits for them without a limit of its own.
///
/// # Errors
/// `infra/not-isolated` if the policy has no effect; `infra/pods-unreachable` if the pods cannot connect at all; the
/// error of a pod that cannot run.
pub(super) async fn verify(env: &Environment, options: &Options) -> Result<(), InfraError> {
    let _wait = env
        .api
        .waits()
        .begin("testing whether the cluster enforces NetworkPolicies");
    let mut watcher = env.watch_pods(Some(PROBE));
    let mut objects = prerequisites(options);
    objects.extend([probe::policy(options), probe::pod(SERVER, &[], options)]);
    env.api.apply(&objects).await?;
    let address = wait_for(env, &mut watcher, SERVER, read_address).await?;

    let within = env.api.limit().controller_delay().as_secs().to_string();
    let client = probe::pod(CLIENT, &[&address, "--within", &within], options);
    env.api.apply(&[client]).await?;
    let exit = wait_for(env, &mut watcher, CLIENT, read_exit).await?;

    // They would count against the quota.
    let params = DeleteParams::default().grace_period(0);
    let names = [SERVER, CLIENT].map(|name| env.scope.name(name));
    let namespace = Some(env.scope.namespace.as_str());
    let deletions = names
        .iter()
        .map(|name| env.api.delete::<v1::Pod>(namespace, name, &params));
    try_join_all(deletions).await?;
    to_result(&exit)
}

fn read_address(pod: &Pod) -> Option<String> {
    if pod.is_running() { pod.ip.clone() } else { None }
}

fn read_exit(pod: &Pod) -> Option<Terminated> {
    let exit = pod.container(CONTAINER)?.last_termination()?;
    (!exit.never_ran()).then(|| exit.clone())
}

/// Waits until `read` returns a value for the pod with this base `name`. Fails if a pod of the probe cannot run.
async fn wait_for<T>(
    env: &Environment,
    watcher: &mut PodWatcher,
    name: &str,
    read: fn(&Pod) -> Option<T>,
) -> Result<T, InfraError> {
    let name = env.scope.name(name);
    loop {
        if let Some(pod) = watcher.get(&name) {
            if let Some(value) = read(&pod) {
                return Ok(value);
            }
            if let Some(error) = watcher.with_view(|view| view.diagnose_pod(&pod, Instant::now())) {
                return Err(env.explain(Some(pod), error).await);
            }
        }
        watcher.tick().await;
    }
}

/// Interprets the `exit` of the client, whose termination message is the end of its log.
fn to_result(exit: &Terminated) -> Result<(), InfraError> {
    if exit.code == 0 {
        return Ok(());
    }
    if !exit.message.contains(NOT_ENFORCED) {
        let message = format!("two pods cannot connect although a NetworkPolicy allows it: {exit}");
        let help = "look for a cluster-wide policy, and check that `agent_image` is from this version of trialnet";
        return Err(InfraError::new(InfraCode::PodsUnreachable, message).with_help(help));
    }
    let message = "the cluster does not isolate the run: a pod connected to a port that its NetworkPolicy denies";
    let help = "use a network plugin that enforces NetworkPolicies, and a namespace without a policy that allows all \
                traffic; or set `isolation = \"none\"` in [backend.kubernetes] or in the cluster file";
    Err(InfraError::new(InfraCode::NotIsolated, message).with_help(help))
}
