//! Schedules the privileged node agents only on the cluster nodes that host pods of a run.
//!
//! Each run lists its cluster nodes in an annotation of the DaemonSet, and the node affinity is the union of these
//! lists. The update strategy is `OnDelete`, so a new affinity starts and stops agents without restarting the others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use k8s_openapi::api::apps::v1::DaemonSet;
use kube::ResourceExt;
use serde_json::{Value, json};
use trialnet_model::NodeName;
use trialnet_model::sync::lock;

use super::{NAME, SYSTEM};
use crate::api::watch::{NamespaceView, PodWatcher};
use crate::api::{Api, Cause, Failure};
use crate::objects::node_agents::affinity;

/// The key prefix of the DaemonSet annotations that list each run's cluster nodes: `<prefix><run ID>: <name>,<name>`.
const HOSTS: &str = "hosts.trialnet.dev/";
/// Delay before retrying a failed update of the node agents' DaemonSet.
const RETRY: Duration = Duration::from_millis(500);

/// Keeps the node agents scheduled on the cluster nodes that host `pods`. Never returns. `error` holds the message of
/// the last DaemonSet update if that failed.
pub(crate) async fn follow(api: &Api, run: &str, mut pods: PodWatcher, error: &Mutex<Option<String>>) {
    let mut last_hosts = BTreeMap::new();
    let mut placed = BTreeSet::new();
    loop {
        let desired = pods.with_view(|view| desired_hosts(view, &mut last_hosts));
        if desired == placed {
            pods.changed().await;
            continue;
        }
        let updated = update(api, Some((run, &desired))).await;
        *lock(error) = updated.as_ref().err().map(Failure::to_string);
        match updated {
            Ok(()) => placed = desired,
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

/// Sets the node affinity of the node agents' DaemonSet to the cluster nodes that registered runs use. If `change` is
/// given as (run ID, cluster nodes), it first replaces that run's list of cluster nodes.
pub(super) async fn update(api: &Api, change: Option<(&str, &BTreeSet<String>)>) -> Result<(), Failure> {
    loop {
        let Some(set) = api.get::<DaemonSet>(Some(SYSTEM), NAME).await? else {
            return Ok(());
        };
        // Read second: if a run leaves after this, its own update changes the resource version or comes later.
        let registered = super::registered_runs(api).await?;
        let patch = patch(&set, change, &registered);
        match api.merge::<DaemonSet>(Some(SYSTEM), NAME, &patch).await {
            Err(failure) if failure.cause == Cause::Conflict => {}
            merged => return merged.map(drop),
        }
    }
}

fn patch(set: &DaemonSet, change: Option<(&str, &BTreeSet<String>)>, registered: &BTreeMap<String, String>) -> Value {
    let mut lists: BTreeMap<&str, String> = (set.annotations().iter())
        .filter_map(|(key, list)| Some((key.strip_prefix(HOSTS)?, list.clone())))
        .collect();
    lists.extend(change.map(|(run, hosts)| (run, Vec::from_iter(hosts.iter().cloned()).join(","))));
    let mut annotations = BTreeMap::new();
    let mut hosts = BTreeSet::new();
    for (run, list) in &lists {
        let list = registered.contains_key(*run).then_some(list);
        annotations.insert(format!("{HOSTS}{run}"), list);
        hosts.extend(list.into_iter().flat_map(|list| list.split_terminator(',')));
    }
    json!({
        "metadata": { "resourceVersion": set.resource_version(), "annotations": annotations },
        "spec": { "template": { "spec": { "affinity": affinity(&hosts) } } },
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::watch::Pod;

    #[test]
    fn the_agents_run_on_the_cluster_nodes_of_all_registered_runs() {
        let annotations =
            json!({ "hosts.trialnet.dev/a": "m1,m2", "hosts.trialnet.dev/b": "m3", "hosts.trialnet.dev/left": "m4" });
        let set = serde_json::from_value(json!({ "metadata": { "annotations": annotations } })).unwrap();
        let registered = ["a", "b"].map(|run| (run.to_owned(), String::new())).into();
        let patch = patch(
            &set,
            Some(("b", &["m2".to_owned(), "m5".to_owned()].into())),
            &registered,
        );
        let expected = json!({ "hosts.trialnet.dev/a": "m1,m2", "hosts.trialnet.dev/b": "m2,m5", "hosts.trialnet.dev/left": null });
        assert_eq!(patch["metadata"]["annotations"], expected);
        assert_eq!(
            patch["spec"]["template"]["spec"]["affinity"],
            affinity(&["m1", "m2", "m5"].into())
        );
    }

    #[test]
    fn an_agent_stays_until_the_pod_is_scheduled_elsewhere() {
        let mut last_hosts = BTreeMap::new();
        let mut hosts = |host: Option<&str>| {
            let pod = |name: &str, node: Option<&str>, host: Option<&str>| {
                let (node, host) = (node.map(str::to_owned), host.map(str::to_owned));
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
            Vec::from_iter(desired_hosts(&view, &mut last_hosts))
        };
        assert!(hosts(None).is_empty());
        assert_eq!(hosts(Some("m1")), ["m1"]);
        assert_eq!(hosts(None), ["m1"]);
        assert_eq!(hosts(Some("m2")), ["m2"]);
    }
}
