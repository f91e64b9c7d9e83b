//! The templates of the user's own Kubernetes objects. `docs/reference/kubernetes.md` documents their variables.

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};
use trialnet_model::Plan;
use trialnet_model::definition::spec::{Addresses, Content, NodeSpec};
use trialnet_model::kubernetes::objects::{ComponentImage, GroupState};
use trialnet_template::Variables;

use crate::adapter::layout::RPC;
use crate::adapter::{Chain, JobOutputs};
use crate::definition::render_network;
use crate::error::ChainError;
use crate::variables::NetworkVariables;

/// The nodes of a group that the user's objects deploy, as trialnet would configure them.
#[derive(Clone, Debug)]
pub struct RenderedGroup {
    state: GroupState,
    /// The spec of each of the group's nodes.
    pub specs: Vec<NodeSpec>,
    /// The image of each component, by component name. The backend determines them.
    pub images: BTreeMap<String, ComponentImage>,
    /// The elements of the variable `group.nodes`.
    nodes: Vec<Json>,
}

impl RenderedGroup {
    /// Generates the files and command lines of a group's nodes at the version that `state` names.
    ///
    /// # Errors
    /// As [`render_network`].
    pub fn new(
        chain: &dyn Chain,
        plan: &Plan,
        addresses: &Addresses,
        outputs: &JobOutputs,
        state: &GroupState,
    ) -> Result<Self, ChainError> {
        let mut plan = plan.clone();
        let mut members = Vec::new();
        for (index, node) in plan.network.nodes.iter_mut().enumerate() {
            if node.group == state.name {
                node.version.clone_from(&state.version);
                members.push(index);
            }
        }
        let rendered = render_network(chain, &plan, addresses, outputs)?.nodes;
        let network = NetworkVariables::new(chain, &plan, addresses, outputs);
        Ok(Self {
            state: state.clone(),
            nodes: members
                .iter()
                .map(|index| describe_node(&network.of_node(*index), &rendered[*index]))
                .collect(),
            specs: members.iter().map(|index| rendered[*index].clone()).collect(),
            images: BTreeMap::new(),
        })
    }

    /// Returns `variables` with `group` and `version`.
    #[must_use]
    pub fn add_variables(&self, variables: Variables) -> Variables {
        let GroupState {
            name,
            version,
            replicas,
        } = &self.state;
        let main = self.specs.first().and_then(main_component);
        let main = main.and_then(|component| self.images.get(&component.name));
        let mut version = json!({ "name": version, "components": self.images });
        if let Some(ComponentImage { image, program }) = main {
            version["image"] = json!(image);
            version["program"] = json!(program);
        }
        let group = json!({ "name": name, "replicas": replicas, "nodes": self.nodes });
        variables.with("group", &group).with("version", &version)
    }
}

/// Returns the component that serves RPC requests.
fn main_component(spec: &NodeSpec) -> Option<&trialnet_model::definition::spec::Component> {
    spec.components
        .iter()
        .find(|component| component.ports.iter().any(|port| port == RPC))
}

/// Returns the variable `node` among `variables`, with the node's peers, files and command lines.
fn describe_node(variables: &Variables, spec: &NodeSpec) -> Json {
    let mut node = variables.get("node");
    node["peers"] = variables.get("peers");
    node["files"] = json!({});
    for component in &spec.components {
        node["components"][&component.name] = json!({ "args": component.args, "env": component.env });
        for file in &component.files {
            // Objects hold text, and at most 1 MiB of it.
            if let Content::Bytes(bytes) = &file.content
                && let Ok(text) = str::from_utf8(bytes)
            {
                node["files"][&*file.path.to_string_lossy()] = text.into();
            }
        }
    }
    if let Some(main) = main_component(spec) {
        node["args"] = json!(main.args);
        node["env"] = json!(main.env);
    }
    node
}
