//! Records how far the cluster has got in starting the nodes' pods.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use trialnet_model::NodeName;
use trialnet_model::record::{Milestone, Record};

use super::claims;
use crate::api::watch::{Container, Pod, State};
use crate::run::RunPods;

/// The shortest interval between two checks of what the pods are waiting for.
const WAIT_POLL: Duration = Duration::from_millis(100);

/// Records the progress of the pods of `nodes`, until their containers run. `has_volumes` says whether their claims
/// were bound before the pods were created.
pub(super) async fn record(pods: Arc<RunPods>, nodes: Vec<NodeName>, has_volumes: bool) {
    tokio::join!(
        record_milestones(&pods, &nodes, has_volumes),
        record_waits(&pods, &nodes)
    );
}

/// Records what each pod is waiting for, whenever that changes.
async fn record_waits(pods: &RunPods, nodes: &[NodeName]) {
    let mut watcher = pods.watcher.clone();
    let mut waiting: BTreeMap<&NodeName, String> = nodes.iter().map(|node| (node, String::new())).collect();
    while !waiting.is_empty() {
        waiting.retain(|node, recorded| {
            let reason = watcher.with_view(|view| describe_wait(view.pod_of(node)));
            if reason.as_ref() != Some(recorded) {
                pods.record(Record::PodWaiting {
                    node: (*node).clone(),
                    reason: reason.clone(),
                });
            }
            let Some(reason) = reason else { return false };
            *recorded = reason;
            true
        });
        if !waiting.is_empty() {
            watcher.changed().await;
            // A large network changes too often to look at every pod each time.
            sleep(WAIT_POLL).await;
        }
    }
}

/// Returns what a pod is waiting for; `None` if its containers run.
fn describe_wait(pod: Option<&Pod>) -> Option<String> {
    let Some(pod) = pod else {
        return Some("waiting for the pod to be created".to_owned());
    };
    if pod.is_running() {
        return None;
    }
    let pending = pod.containers.iter().find(|container| match &container.state {
        State::Running => container.init,
        State::Waiting { .. } => true,
        State::Terminated(ended) => !container.init || ended.code != 0,
    });
    let reason = match (&pod.unschedulable, &pod.host, pending) {
        (Some((_, message)), None, _) if message.contains("unbound immediate PersistentVolumeClaims") => {
            "waiting for a volume".to_owned()
        }
        (Some((_, message)), None, _) => format!("cannot be scheduled yet: {message}"),
        (None, None, _) if pod.has_persistent_volume => "waiting for a volume and a cluster node".to_owned(),
        (None, None, _) => "waiting for a cluster node".to_owned(),
        (_, Some(_), Some(Container { name, init, state, .. })) => {
            format!("{} {name} {state}", if *init { "init container" } else { "container" })
        }
        (_, Some(_), None) => "waiting for the kubelet".to_owned(),
    };
    Some(reason)
}

/// Records when the pods of `nodes` exist, have their volumes, and are scheduled.
async fn record_milestones(pods: &RunPods, nodes: &[NodeName], has_volumes: bool) {
    wait_for_pods(pods, nodes, |_| true).await;
    pods.record(Record::Milestone(Milestone::PodsCreated));
    if !has_volumes
        && pods
            .watcher
            .with_view(|view| view.pods.values().any(|pod| pod.has_persistent_volume))
    {
        let api = pods.api.in_background();
        // The scheduler binds a pod only after its volumes.
        tokio::select! {
            () = claims::wait_until_bound(&api, &pods.scope) => {}
            () = wait_until_scheduled(pods, nodes) => {}
        }
        pods.record(Record::Milestone(Milestone::VolumesBound));
    }
    wait_until_scheduled(pods, nodes).await;
    pods.record(Record::Milestone(Milestone::PodsScheduled));
}

async fn wait_until_scheduled(pods: &RunPods, nodes: &[NodeName]) {
    wait_for_pods(pods, nodes, |pod| pod.host.is_some()).await;
}

async fn wait_for_pods(pods: &RunPods, nodes: &[NodeName], holds: fn(&Pod) -> bool) {
    let mut watcher = pods.watcher.clone();
    for node in nodes {
        while !watcher.with_view(|view| view.pod_of(node).is_some_and(holds)) {
            watcher.changed().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[test]
    fn a_pod_is_described_by_the_first_thing_that_it_waits_for() {
        let container = |name: &str, init| Container {
            name: name.to_owned(),
            init,
            image: String::new(),
            id: String::new(),
            restarts: 0,
            state: State::Waiting {
                reason: "PodInitializing".to_owned(),
                message: String::new(),
            },
            last: None,
            initial_restarts: 0,
        };
        let mut pod = Pod {
            containers: vec![container("setup", true), container("node", false)],
            ..Pod::default()
        };
        let describe = |pod: &Pod| describe_wait(Some(pod)).unwrap_or_default();
        assert_eq!(describe(&pod), "waiting for a cluster node");
        pod.unschedulable = Some((Instant::now(), "Insufficient cpu".to_owned()));
        assert_eq!(describe(&pod), "cannot be scheduled yet: Insufficient cpu");
        (pod.host, pod.containers[0].state) = (Some("worker".to_owned()), State::Running);
        assert_eq!(describe(&pod), "init container setup is running");
        pod.containers[0].state = State::Terminated(Default::default());
        assert_eq!(describe(&pod), "container node is waiting (PodInitializing)");
        pod.containers[1].state = State::Running;
        assert_eq!(describe_wait(Some(&pod)), None);
    }
}
