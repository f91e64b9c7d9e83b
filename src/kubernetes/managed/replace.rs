//! Replaces a node, for example in an upgrade: updates its StatefulSet and related objects, and waits for a pod of the
//! new revision.
//!
//! A pod has the new revision if its `controller-revision-hash` label equals the StatefulSet's `updateRevision`;
//! `currentRevision` is updated only later. An old pod is replaced even if it is not running.

use std::time::Duration;

use futures::future::join_all;
use k8s_openapi::api::apps::v1::StatefulSet;
use tokio::time::Instant;
use trialnet_model::error::{InfraError, node_infra_error};
use trialnet_model::spec::{Addresses, NodeSpec, Program};
use trialnet_model::sync::lock;
use trialnet_model::{NodeName, Removal};

use crate::api::watch::{Pod, State};
use crate::objects::{self, NODE, Object};
use crate::{ClusterHandle, Images, Kubernetes, Network, api};

/// How long to wait for the controller to start deleting the old pod before deleting it directly.
const ROLLOUT_GRACE: Duration = Duration::from_secs(5);
/// The interval for polling the StatefulSet's revision.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The pod annotation that counts a node's replacements. It forces a new pod even if the spec is the same as before.
const REPLACED: &str = "trialnet.dev/replaced";
/// The error code for a failed replacement.
const CODE: &str = "infra/not-replaced";

/// The specs that may replace nodes during the run, and the options for building their objects.
pub(crate) struct Replacements {
    pub(crate) options: objects::Options,
    /// Each replacement spec, with the images of its components.
    pub(crate) nodes: Vec<(NodeSpec, Images)>,
}

impl Kubernetes {
    /// Replaces a node with `spec`, and waits up to the start timeout until its pod has the new revision and its
    /// processes have started. Fails early if the pod cannot run.
    pub(crate) async fn do_replace(&self, spec: &NodeSpec) -> Result<(), InfraError> {
        let cluster = self.cluster_handle().await?;
        let shared = &self.shared;
        let (network, node) = (shared.network()?, shared.node(&spec.name)?);
        let refused = |expected: &str, observed: &str| node_infra_error(CODE, &spec.name, expected, observed);
        let names = |spec: &NodeSpec| -> Vec<String> { spec.components.iter().map(|one| one.name.clone()).collect() };
        if names(&node.spec) != names(spec) {
            return Err(refused("the same components as before", "different components"));
        }
        let found = shared.replacements.get().and_then(|later| {
            let known = later.nodes.iter().find(|(known, _)| has_same_binaries(known, spec))?;
            Some((later.options.clone(), known.1.clone()))
        });
        let (mut options, images) =
            found.ok_or_else(|| refused("a binary that was declared before the run", "an undeclared binary"))?;
        options.images.extend(images);
        // The new pod's binary may dial before its supervisor receives the link faults, so they go into its spec.
        options.shapes = node.controls.iter().flat_map(|control| control.shapes()).collect();
        let none = (Addresses::default(), Vec::new());
        let (addresses, links) = shared.reserved.get().unwrap_or(&none);
        let mut objects = objects::nodes(std::slice::from_ref(spec), addresses, links, &options)?;
        let count = {
            let mut replaced = lock(&shared.replaced);
            let count = replaced.entry(spec.name.clone()).or_insert(0);
            *count += 1;
            *count
        };
        objects
            .iter_mut()
            .for_each(|object| set_replacement_count(object, count));
        shared.expect_restart(&spec.name);
        let set_replacing = |is_replacing| {
            if let Some(deletions) = shared.deletions() {
                deletions.set_replacing(&spec.name, is_replacing);
            }
        };
        set_replacing(true);
        let before: Vec<u32> = node
            .controls
            .iter()
            .map(|control| control.status().generation)
            .collect();
        for control in &node.controls {
            control.expect_deletion();
        }
        let limit = shared.options.start;
        let deadline = Instant::now() + limit.duration();
        let renewed = async {
            cluster.api.apply(&objects).await?;
            let revision = self.wait_for_revision(cluster, &spec.name, deadline).await?;
            self.wait_for_new_pod(cluster, network, &spec.name, (&revision, deadline))
                .await
        };
        if let Err(error) = renewed.await {
            // From now on, an exit is unexpected again.
            node.controls
                .iter()
                .for_each(|control| control.clear_expected_deletion());
            return Err(error);
        }
        set_replacing(false);
        let started = node.controls.iter().zip(before).map(|(control, before)| {
            // A supervisor starts its binary without a command.
            control.wait_until(move |view| view.ever_connected && view.generation > before)
        });
        let started = tokio::time::timeout_at(deadline, join_all(started)).await;
        started.map(drop).map_err(|_| {
            let observed = format!("no confirmation within {limit}");
            refused("the new pod's supervisors have started their binaries", &observed)
        })
    }

    /// Waits until the controller has observed the node's updated StatefulSet, and returns its new revision.
    async fn wait_for_revision(
        &self,
        cluster: &ClusterHandle,
        node: &str,
        deadline: Instant,
    ) -> Result<String, InfraError> {
        let labels = format!("{NODE}={node}");
        loop {
            let sets: Vec<StatefulSet> = (cluster.api.list(Some(&self.shared.namespace), &labels).await)
                .map_err(api::Failure::into_infra_error)?;
            let revision = sets.into_iter().find_map(|set| {
                let status = set.status?;
                let is_current = status.observed_generation >= set.metadata.generation;
                status.update_revision.filter(|_| is_current)
            });
            match revision {
                Some(revision) => return Ok(revision),
                None if Instant::now() > deadline => {
                    let expected = "the controller observes the updated StatefulSet";
                    let observed = format!("timed out after {}", self.shared.options.start);
                    return Err(node_infra_error(CODE, node, expected, observed));
                }
                None => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Waits until a node's pod has this revision and all its containers are running.
    async fn wait_for_new_pod(
        &self,
        cluster: &ClusterHandle,
        network: &Network,
        node: &NodeName,
        (revision, deadline): (&str, Instant),
    ) -> Result<(), InfraError> {
        let old = |pod: &Pod| pod.revision.as_deref() != Some(revision);
        let begun = network.pods.wait_until(ROLLOUT_GRACE, |view| match view.pod_of(node) {
            Some(pod) if old(pod) && !pod.deleting => Err(pod.uid.clone()),
            _ => Ok(()),
        });
        if begun.await.is_err()
            && let Some(pod) = network.pods.get(&objects::pod_name(node)).filter(|pod| old(pod))
        {
            let how = Removal::Delete { grace: None };
            let identity = (pod.name.as_str(), pod.uid.as_str());
            let removed = cluster.api.remove_pod(&self.shared.namespace, identity, how).await;
            removed.map_err(api::Failure::into_infra_error)?;
        }
        let mut pods = network.pods.clone();
        loop {
            let (up, observed) = pods.with_view(|view| match view.pod_of(node) {
                Some(pod) if old(pod) => (false, format!("a pod of revision {:?}", pod.revision)),
                Some(pod) => (
                    is_running(pod),
                    format!("{} of revision {revision} is {}", pod.name, pod.phase),
                ),
                None => (false, "no pod".to_owned()),
            });
            if up {
                return Ok(());
            }
            let newer = pods.with_view(|view| view.pod_of(node).is_none_or(|pod| !old(pod)));
            if newer && let Some(error) = cluster.pod_error(&pods, node).await {
                return Err(error);
            }
            if Instant::now() > deadline {
                let expected = format!("a pod of revision {revision} with all containers running");
                let observed = format!("{observed}, after {}", self.shared.options.start);
                return Err(node_infra_error(CODE, node, expected, observed));
            }
            // Some pod errors depend on elapsed time, so also poll.
            drop(tokio::time::timeout(Duration::from_millis(500), pods.changed()).await);
        }
    }
}

/// Returns whether all non-init containers of a pod are running.
fn is_running(pod: &Pod) -> bool {
    let mut own = pod.containers.iter().filter(|container| !container.init).peekable();
    !pod.deleting && own.peek().is_some() && own.all(|container| matches!(container.state, State::Running { .. }))
}

/// Annotates a StatefulSet's pod template with the replacement count.
fn set_replacement_count(object: &mut Object, count: u32) {
    if let Object::StatefulSet(set) = object
        && let Some(spec) = &mut set.spec
    {
        let metadata = spec.template.metadata.get_or_insert_default();
        let annotations = metadata.annotations.get_or_insert_default();
        annotations.insert(REPLACED.to_owned(), count.to_string());
    }
}

/// Returns whether two specs are for the same node and binaries, and therefore the same images. Their files may differ.
fn has_same_binaries(one: &NodeSpec, other: &NodeSpec) -> bool {
    let programs =
        |spec: &NodeSpec| -> Vec<Program> { spec.components.iter().map(|one| one.program.clone()).collect() };
    one.name == other.name && programs(one) == programs(other)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::watch::Container;

    #[test]
    fn each_replacement_changes_only_the_pod_annotation() {
        let set = || {
            let template = k8s_openapi::api::core::v1::PodTemplateSpec::default();
            let spec = k8s_openapi::api::apps::v1::StatefulSetSpec {
                template,
                ..Default::default()
            };
            Object::StatefulSet(StatefulSet {
                spec: Some(spec),
                ..StatefulSet::default()
            })
        };
        let marked = |count| {
            let mut object = set();
            set_replacement_count(&mut object, count);
            object.value()["spec"]["template"].clone()
        };
        assert_ne!(marked(1), marked(2), "a rollback gets a new pod too");
        assert_eq!(marked(2)["metadata"]["annotations"][REPLACED], "2");
        assert_eq!(marked(2)["spec"], set().value()["spec"]["template"]["spec"]);
    }

    #[test]
    fn a_pod_is_running_when_all_non_init_containers_are() {
        let container = |init, state| Container {
            name: "core".into(),
            init,
            image: String::new(),
            id: String::new(),
            restarts: 0,
            ready: false,
            state,
            last: None,
            initial_restarts: 0,
        };
        let up = || State::Running { since: None };
        let ended = || State::Terminated(crate::api::watch::Terminated::default());
        let pod = |containers: Vec<Container>| Pod {
            containers,
            ..Pod::default()
        };
        assert!(is_running(&pod(vec![container(true, ended()), container(false, up())])));
        assert!(!is_running(&pod(vec![
            container(false, up()),
            container(false, ended())
        ])));
        assert!(!is_running(&pod(Vec::new())), "the pod has no container statuses yet");
        let terminating = Pod {
            deleting: true,
            ..pod(vec![container(false, up())])
        };
        assert!(!is_running(&terminating));
    }
}
