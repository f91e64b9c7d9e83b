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
use trialnet_model::Removal;
use trialnet_model::definition::spec::NodeSpec;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::fault::link::LinkId;
use trialnet_model::plan::secrets;
use trialnet_model::sync::lock;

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
        let declared = self.deployment.as_ref().and_then(|deployment| {
            let replacements = lock(&deployment.replacements);
            let (_, images) = replacements.iter().find(|(known, _)| has_same_binaries(known, spec))?;
            Some((deployment, images.clone()))
        });
        let (deployment, images) =
            declared.ok_or_else(|| not_replaced(name, "no image was prepared for its new binary"))?;
        let (env, links, mut options) = (&deployment.env, &deployment.links, deployment.options.clone());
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
            let late = |_| timed_out(env, name, "the node's processes have not started in the new pod");
            tokio::time::timeout_at(deadline, started).await.map_err(late)?;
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
        let (name, supervisor) = (&node.spec.name, node.supervisor(component)?);
        let pod_name = env.scope.pod_name(name);
        let find_image = |pod_spec: &Value| {
            let mut containers = pod_spec["containers"].as_array()?.iter();
            Some(containers.find(|container| container["name"] == component)?["image"].clone())
        };
        let image = (objects.iter()).find_map(|object| find_image(&object.value["spec"]["template"]["spec"]));
        let (Some(mut spec), Some(image)) = (objects::find_supervisor_spec(objects, component), image) else {
            return Err(unknown_component(name, component));
        };
        let pod: Option<v1::Pod> = env.api.get(Some(&env.scope.namespace), &pod_name).await?;
        insert_missing_secrets(&mut spec.env, &json!(pod)["spec"], component);
        let before = supervisor.control.status().generation;
        let redefine = SupervisorRequest::Redefine(Box::new(spec));
        supervisor.request::<()>(redefine).await?;
        node.expect_restart();
        if find_image(&json!(pod)["spec"]).as_ref() == Some(&image) {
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
            let error = self.pod_error(env, name).await;
            if let Some(error) = error.filter(|error| CANNOT_START.contains(&error.code())) {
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
        node: &str,
        revision: &str,
        deadline: Instant,
    ) -> Result<(), InfraError> {
        let mut watcher = self.pods.watcher.clone();
        let is_old = |pod: &Pod| pod.revision.as_deref() != Some(revision);
        loop {
            // The controller may have created another old pod just before it saw the update.
            if let Some(pod) = watcher.pod_of(node).filter(|pod| is_old(pod) && !pod.deleting) {
                match env.api.remove_pod(&pod, Removal::Delete { grace: None }).await {
                    Err(failure) if failure.cause != Cause::Conflict => return Err(failure.into()),
                    _ => {}
                }
            }
            let state = match watcher.pod_of(node) {
                Some(pod) if is_old(&pod) => format!("its pod {} still runs the old revision", pod.name),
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

/// Waits until the StatefulSet controller has seen the update of a node's StatefulSet, and returns the new revision.
async fn wait_for_revision(env: &Environment, node: &str, deadline: Instant) -> Result<String, InfraError> {
    loop {
        let sets: Vec<StatefulSet> = env
            .api
            .list(Some(&env.scope.namespace), &format!("{NODE}={node}"))
            .await?;
        let revision = sets
            .into_iter()
            .filter(|set| set.name_any() == env.scope.name(node))
            .find_map(|set| {
                let status = set.status?;
                let is_current = status.observed_generation >= set.metadata.generation;
                status.update_revision.filter(|_| is_current)
            });
        match revision {
            Some(revision) => return Ok(revision),
            None if Instant::now() > deadline => {
                return Err(timed_out(
                    env,
                    node,
                    "Kubernetes has not processed the updated StatefulSet",
                ));
            }
            None => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Inserts the secret parameters into `env` that the running `container` of a pod lacks. Its variables cannot change.
fn insert_missing_secrets(env: &mut BTreeMap<String, String>, pod_spec: &Value, container: &str) {
    let mut containers = pod_spec["containers"].as_array().into_iter().flatten();
    let given = containers.find_map(|one| one["env"].as_array().filter(|_| one["name"] == container));
    let is_given = |variable: &str| {
        let name = format!("{}{variable}", secrets::POD_PREFIX);
        given.into_iter().flatten().any(|entry| entry["name"] == name)
    };
    for value in env.values_mut() {
        if !secrets::referenced_variables(value).all(is_given) {
            *value = secrets::insert_variables(value);
        }
    }
}

fn not_replaced(node: &str, reason: &str) -> InfraError {
    InfraError::new(InfraCode::NotReplaced, format!("cannot replace {node}: {reason}")).on_node(node)
}

fn timed_out(env: &Environment, node: &str, state: &str) -> InfraError {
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
