//! Schedules a run's own node agents only on the cluster nodes that host its pods.
//!
//! The update strategy is `OnDelete`, so a new affinity starts and stops agents without restarting the others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use k8s_openapi::api::apps::v1::DaemonSet;
use serde_json::json;
use trialnet_model::NodeName;
use trialnet_model::sync::lock;

use super::Agents;
use crate::api::watch::{NamespaceView, PodWatcher};
use crate::api::{Api, Failure};
use crate::objects::node_agents::affinity;

/// Delay before retrying a failed update of the node agents' DaemonSet.
const RETRY: Duration = Duration::from_millis(500);

/// Keeps the node agents scheduled on the cluster nodes that host `pods`. `error` holds the message of the last
/// DaemonSet update if that failed. Returns only for installed agents, which run on all cluster nodes.
pub(crate) async fn follow(api: &Api, agents: &Agents, mut pods: PodWatcher, error: &Mutex<Option<String>>) {
    if agents.is_installed() {
        return;
    }
    let mut last_hosts = BTreeMap::new();
    let mut placed = BTreeSet::new();
    loop {
        let desired = pods.with_view(|view| desired_hosts(view, &mut last_hosts));
        if desired == placed {
            pods.changed().await;
            continue;
        }
        let patch = json!({ "spec": { "template": { "spec": { "affinity": affinity(&desired) } } } });
        let updated = api
            .merge::<DaemonSet>(Some(&agents.namespace), &agents.name(), &patch)
            .await;
        *lock(error) = updated.as_ref().err().map(Failure::to_string);
        match updated {
            Ok(_) => placed = desired,
            Err(_) => tokio::time::sleep(RETRY).await,
        }
    }
}

/// Returns the cluster nodes that need a node agent: those that host the pod of a chain node.
///
/// `last_hosts` remembers where each chain node last ran. That cluster node is included even while the pod is gone,
/// because the next pod usually returns there.
fn desired_hosts(view: &NamespaceView, last_hosts: &mut BTreeMap<NodeName, String>) -> BTreeSet<String> {
    let mut hosts = BTreeSet::new();
    for pod in view.pods.values() {
        if let (Some(node), Some(host)) = (&pod.node, &pod.host) {
            hosts.insert(host.clone());
            if !pod.deleting {
                last_hosts.insert(node.clone(), host.clone());
            }
        }
    }
    hosts.extend(last_hosts.values().cloned());
    hosts
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::watch::Pod;

    #[test]
    fn an_agent_stays_until_the_pod_is_scheduled_elsewhere() {
        let mut last_hosts = BTreeMap::new();
        let mut hosts = |host: Option<&str>| {
            let pod = |name: &str, node: Option<&str>, host: Option<&str>| {
                let (node, host) = (node.map(Into::into), host.map(str::to_owned));
                (
                    name.to_owned(),
                    Pod {
                        node,
                        host,
                        ..Pod::default()
                    },
                )
            };
            let view = NamespaceView {
                pods: [pod("a-0", Some("a"), host), pod("observer-0", None, Some("other"))].into(),
                ..NamespaceView::default()
            };
            desired_hosts(&view, &mut last_hosts).into_iter().collect::<Vec<_>>()
        };
        assert!(hosts(None).is_empty());
        assert_eq!(hosts(Some("m1")), ["m1"]);
        assert_eq!(hosts(None), ["m1"]);
        assert_eq!(hosts(Some("m2")), ["m2"]);
    }
}
