//! Records how far the cluster has got in starting the nodes' pods.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use tokio::time::{Instant, sleep};
use trialnet_model::NodeName;
use trialnet_model::record::{Milestone, Record};

use crate::api::watch::Pod;
use crate::run::RunPods;

/// The shortest interval between two listings of the claims, which trialnet has no permission to watch.
const CLAIM_POLL: Duration = Duration::from_millis(200);

/// Records when the pods of `nodes` exist, have their volumes, and are scheduled.
pub(super) async fn record(pods: Arc<RunPods>, nodes: Vec<NodeName>) {
    wait_for_pods(&pods, &nodes, |_| true).await;
    pods.record(Record::Milestone(Milestone::PodsCreated));
    let scheduled = || wait_for_pods(&pods, &nodes, |pod| pod.host.is_some());
    // The scheduler binds a pod only after its volumes.
    tokio::select! {
        () = wait_for_claims(&pods) => {}
        () = scheduled() => {}
    }
    pods.record(Record::Milestone(Milestone::VolumesBound));
    scheduled().await;
    pods.record(Record::Milestone(Milestone::PodsScheduled));
}

async fn wait_for_pods(pods: &RunPods, nodes: &[NodeName], holds: fn(&Pod) -> bool) {
    let mut watcher = pods.watcher.clone();
    for node in nodes {
        while !watcher.with_view(|view| view.pod_of(node).is_some_and(holds)) {
            watcher.changed().await;
        }
    }
}

async fn wait_for_claims(pods: &RunPods) {
    let is_bound = |claim: &PersistentVolumeClaim| claim.spec.iter().any(|spec| spec.volume_name.is_some());
    let begun = Instant::now();
    while !(pods.api.list(Some(&pods.scope.namespace), &pods.scope.selector()).await)
        .is_ok_and(|claims| claims.iter().all(is_bound))
    {
        sleep(CLAIM_POLL.max(begun.elapsed() / 10)).await;
    }
}
