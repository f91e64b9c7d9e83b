//! Builds the client pod, from which trialnet connects to Services as any client in the cluster would.

use k8s_openapi::api::apps::v1::StatefulSet;
use serde_json::json;
use trialnet_model::containers;

use super::{Manifest, Options, meta, pod};

/// The name of the client pod's StatefulSet.
pub(crate) const NAME: &str = "trialnet-client";
/// The label that selects the client pod.
const LABEL: &str = "trialnet.dev/client";

/// Builds the StatefulSet of the client pod. It has no node label and no Service.
#[must_use]
pub fn stateful_set(options: &Options) -> Manifest {
    let fields = json!({ "name": containers::AGENT, "command": pod::agent_command(&["serve-client"]) });
    let container = pod::restricted_container(&options.own_image, None, fields);
    let pod = pod::restricted_pod(options, &[container], &[]);
    let set = pod::stateful_set(&meta(NAME, options), json!({ LABEL: "true" }), &pod, options);
    options.build::<StatefulSet>(set)
}
