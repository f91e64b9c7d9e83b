//! Replaces a node, for example in an upgrade: updates its StatefulSet and related objects, and then replaces its pod
//! or one container of the pod.
//!
//! A pod has the new revision if its `controller-revision-hash` label equals the StatefulSet's `updateRevision`;
//! `currentRevision` is updated only later. An old pod is replaced even if it is not running.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1;
use kube::ResourceExt as _;
use kube::core::ApiResource;
use serde_json::{Value, json};
use tokio::time::Instant;
use trialnet_agent::supervise::protocol::SupervisorRequest;
use trialnet_backend::unknown_component;
use trialnet_model::definition::spec::NodeSpec;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::fault::link::LinkId;
use trialnet_model::sync::lock;
use trialnet_model::{NodeName, Removal};
use trialnet_secrets as secrets;

use super::network::{Network, Node};
use super::upload;
use crate::api::Cause;
use crate::api::watch::Pod;
use crate::objects::images::ComponentImages;
use crate::objects::{self, Manifest, NODE};
use crate::run::Environment;

/// The interval for polling the StatefulSet's revision.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The errors that show that a new container cannot start.
const CANNOT_START: [InfraCode; 3] = [InfraCode::Image, InfraCode::Container, InfraCode::BinaryNotFound];
/// The pod annotation that counts a node's replacements. It forces a new pod even if the spec is the same as before.
const REPLACED: &str = "trialnet.dev/replaced";

/// The settings with which a network was deployed, kept to build the objects of an upgraded node.
pub(super) struct Deployment {
    pub(super) env: Arc<Environment>,
    pub(super) options: objects::Options,
    pub(super) links: Vec<LinkId>,
    /// The node specs that upgrades may switch to later in the run, each with the images of its components.
    pub(super) replacements: Mutex<Vec<(NodeSpec, ComponentImages)>>,
}

impl Deployment {
    /// Returns the images that were prepared for the binaries of `spec`.
    fn find_images(&self, spec: &NodeSpec) -> Option<ComponentImages> {
        let replacements = lock(&self.replacements);
        let (_, images) = replacements.iter().find(|(known, _)| has_same_binaries(known, spec))?;
        Some(images.clone())
    }
}

impl Network {
    /// Replaces a node, or only its `component`, with `spec`, and waits up to the start timeout until the new processes
    /// have started. Fails early if the pod cannot run.
    pub(super) async fn replace(
        &self,
        node: &Node,
        spec: &NodeSpec,
        component: Option<&str>,
    ) -> Result<(), InfraError> {
        let name = &spec.name;
        if !spec.components.iter().map(|one| &one.name).eq(&node.component_names()) {
            return Err(not_replaced(name, "the new version has different components"));
        }
        let images = self.deployment.as_ref().and_then(|own| own.find_images(spec));
        let (Some(deployment), Some(images)) = (&self.deployment, images) else {
            return Err(not_replaced(name, "no image was prepared for its new binary"));
        };
        let Deployment { env, links, .. } = &**deployment;
        let mut options = deployment.options.clone();
        options.images.extend(images);
        // The new pod's binary may dial before its supervisor receives the link faults, so they go into its spec.
        options.shapes = node.supervisors.iter().flat_map(|one| one.control.shapes()).collect();
        let mut objects = objects::nodes(std::slice::from_ref(spec), &self.pods.addresses, links, &options)?;
        set_replacement_count(&mut objects, node.replacements.fetch_add(1, Ordering::Relaxed) + 1);
        let deadline = Instant::now() + env.options.start.duration();
        if let Some(component) = component {
            env.api.apply(&objects).await?;
            return self.replace_container(env, node, component, &objects, deadline).await;
        }
        let generations: Vec<u32> = node
            .supervisors
            .iter()
            .map(|one| one.control.status().generation)
            .collect();
        *lock(&node.uploader) = upload::spawn(&self.pods, spec);
        self.pods.deletions.set_replacing(name, true);
        node.expect_deletion(async {
            env.api.apply(&objects).await?;
            let revision = wait_for_revision(env, name, deadline).await?;
            self.wait_for_new_pod(env, name, &revision, deadline).await
        })
        .await?;
        self.pods.deletions.set_replacing(name, false);
        for (supervisor, before) in node.supervisors.iter().zip(generations) {
            // A supervisor starts its binary without a command.
            let started = supervisor
                .control
                .wait_until(move |status| status.ever_connected && status.generation > before);
            if tokio::time::timeout_at(deadline, started).await.is_err() {
                let state = "the node's processes have not started in the new pod";
                return Err(timed_out(env, name, state));
            }
        }
        Ok(())
    }

    /// Restarts the container of a stopped component as the node's new `objects` describe it, in the same pod.
    async fn replace_container(
        &self,
        env: &Environment,
        node: &Node,
        component: &str,
        objects: &[Manifest],
        deadline: Instant,
    ) -> Result<(), InfraError> {
        let name = &node.spec.name;
        let supervisor = node.supervisor(component)?;
        let pod_name = env.scope.pod_name(name);
        let image = objects
            .iter()
            .find_map(|object| find_image(&object.value["spec"]["template"]["spec"], component));
        let (Some(mut spec), Some(image)) = (objects::find_supervisor_spec(objects, component), image) else {
            return Err(unknown_component(name, component));
        };
        let pod: Option<v1::Pod> = env.api.get(Some(&env.scope.namespace), &pod_name).await?;
        let pod = json!(pod);
        insert_missing_secrets(&mut spec.env, &pod["spec"], component);
        let before = supervisor.control.status().generation;
        let redefine = SupervisorRequest::Redefine(Box::new(spec));
        supervisor.request::<()>(redefine).await?;
        node.expect_restart();
        if find_image(&pod["spec"], component) == Some(image) {
            supervisor.request::<()>(SupervisorRequest::Crash).await?;
        } else {
            // The kubelet restarts a container whose image has changed.
            let patch = json!({ "spec": { "containers": [{ "name": component, "image": image }] } });
            let pod = (ApiResource::erase::<v1::Pod>(&()), pod_name.as_str());
            env.api.patch_any(&env.scope.namespace, pod, &patch).await?;
        }
        let mut watcher = self.pods.watcher.clone();
        while supervisor.control.status().generation <= before {
            // The old container's exit is not an error.
            if let Some(error) = self.pod_error(env, name).await
                && CANNOT_START.contains(&error.code())
            {
                return Err(error);
            }
            if Instant::now() > deadline {
                let failure = watcher.with_view(|view| view.describe_last_failure(view.pod_of(name)));
                let state = format!("{component} has not started in a new container{failure}");
                return Err(timed_out(env, name, &state));
            }
            watcher.tick().await;
        }
        Ok(())
    }

    /// Deletes a node's old pod, and waits until it has one of the StatefulSet revision `revision` whose containers are
    /// all running.
    async fn wait_for_new_pod(
        &self,
        env: &Environment,
        node: &NodeName,
        revision: &str,
        deadline: Instant,
    ) -> Result<(), InfraError> {
        let mut watcher = self.pods.watcher.clone();
        loop {
            // The controller may have created another old pod just before it saw the update.
            if let Some(pod) = watcher.pod_of(node)
                && !has_revision(&pod, revision)
                && !pod.deleting
                && let Err(failure) = env.api.remove_pod(&pod, Removal::Delete { grace: None }).await
                && failure.cause != Cause::Conflict
            {
                return Err(failure.into());
            }
            let state = match watcher.pod_of(node) {
                Some(pod) if !has_revision(&pod, revision) => {
                    format!("its pod {} still runs the old revision", pod.name)
                }
                Some(pod) if pod.is_running() => return Ok(()),
                new => match (self.pod_error(env, node).await, new) {
                    (Some(error), _) => return Err(error),
                    (None, Some(pod)) => format!("its new pod {} (revision {revision}) is {}", pod.name, pod.phase),
                    (None, None) => "it has no pod".to_owned(),
                },
            };
            if Instant::now() > deadline {
                let failure = watcher.with_view(|view| view.describe_last_failure(view.pod_of(node)));
                return Err(timed_out(env, node, &(state + &failure)));
            }
            watcher.tick().await;
        }
    }
}

fn has_revision(pod: &Pod, revision: &str) -> bool {
    pod.revision.as_deref() == Some(revision)
}

fn find_container<'a>(pod_spec: &'a Value, name: &str) -> Option<&'a Value> {
    pod_spec["containers"]
        .as_array()?
        .iter()
        .find(|one| one["name"] == name)
}

fn find_image<'a>(pod_spec: &'a Value, container: &str) -> Option<&'a Value> {
    Some(&find_container(pod_spec, container)?["image"])
}

/// Waits until the StatefulSet controller has seen the update of a node's StatefulSet, and returns the new revision.
async fn wait_for_revision(env: &Environment, node: &NodeName, deadline: Instant) -> Result<String, InfraError> {
    loop {
        let sets: Vec<StatefulSet> = env
            .api
            .list(Some(&env.scope.namespace), &format!("{NODE}={node}"))
            .await?;
        for set in sets {
            if set.name_any() == env.scope.name(node)
                && let Some(status) = set.status
                && status.observed_generation >= set.metadata.generation
                && let Some(revision) = status.update_revision
            {
                return Ok(revision);
            }
        }
        if Instant::now() > deadline {
            let state = "Kubernetes has not processed the updated StatefulSet";
            return Err(timed_out(env, node, state));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Inserts the secret parameters into `env` that the running `container` of a pod lacks. Its variables cannot change.
fn insert_missing_secrets(env: &mut BTreeMap<String, String>, pod_spec: &Value, container: &str) {
    let entries = find_container(pod_spec, container).and_then(|one| one["env"].as_array());
    let names = entries.into_iter().flatten().filter_map(|entry| entry["name"].as_str());
    let given: Vec<_> = names
        .filter_map(|name| name.strip_prefix(secrets::POD_PREFIX))
        .collect();
    for value in env.values_mut() {
        if !secrets::referenced_variables(value).all(|variable| given.contains(&variable)) {
            *value = secrets::insert_variables(value);
        }
    }
}

fn not_replaced(node: &NodeName, reason: &str) -> InfraError {
    InfraError::new(InfraCode::NotReplaced, format!("cannot replace {node}: {reason}")).on_node(node)
}

fn timed_out(env: &Environment, node: &NodeName, state: &str) -> InfraError {
    not_replaced(node, &format!("after {}, {state}", env.options.limit()))
}

/// Sets the [`REPLACED`] annotation to `count` in the pod template of each StatefulSet, to force a new pod.
fn set_replacement_count(objects: &mut [Manifest], count: u32) {
    for set in objects.iter_mut().filter(|object| object.kind() == "StatefulSet") {
        set.value["spec"]["template"]["metadata"]["annotations"][REPLACED] = count.to_string().into();
    }
}

/// Returns whether two node specs name the same node and the same binaries, so that they need the same images.
fn has_same_binaries(one: &NodeSpec, other: &NodeSpec) -> bool {
    let programs = one.components.iter().map(|component| &component.program);
    one.name == other.name && programs.eq(other.components.iter().map(|component| &component.program))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_replacement_changes_only_the_pod_annotation() {
        let marked = |count| {
            let spec = json!({ "selector": {}, "template": { "spec": { "containers": [{ "name": "core" }] } } });
            let mut objects = [Manifest::new::<StatefulSet>(json!({ "metadata": {}, "spec": spec }))];
            set_replacement_count(&mut objects, count);
            objects[0].value["spec"]["template"].take()
        };
        assert_ne!(marked(1), marked(2), "a rollback gets a new pod too");
        assert_eq!(marked(2)["metadata"]["annotations"][REPLACED], "2");
        assert_eq!(marked(2)["spec"], marked(1)["spec"]);
    }
}
