//! Builds the pods and the NetworkPolicy of [`trialnet_agent::net::policy_probe`].

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use serde_json::json;
use trialnet_agent::net::policy_probe::{ALLOWED_PORT, SUBCOMMAND};

use crate::objects::job::CONTAINER;
use crate::objects::{Manifest, Options, meta, pod};

/// The label of the probe's pods, which the run's other policies do not select.
pub(crate) const PROBE: &str = "trialnet.dev/policy-probe";

/// Builds the policy that lets the probe's pods connect only to each other, and only on one port.
pub(crate) fn policy(options: &Options) -> Manifest {
    let pods = json!({ "matchLabels": options.select_pods(json!({ PROBE: "true" })) });
    let peers = json!([{ "podSelector": pods }]);
    let ports = json!([{ "port": ALLOWED_PORT }]);
    options.build::<NetworkPolicy>(json!({
        "metadata": meta("trialnet-probe", options),
        "spec": {
            "podSelector": pods,
            "policyTypes": ["Ingress", "Egress"],
            "ingress": [{ "from": peers, "ports": ports }],
            "egress": [{ "to": peers, "ports": ports }],
        },
    }))
}

/// Builds a pod that runs the probe with these `args`. Its container is named like a setup job's, for the patches.
pub(crate) fn pod(name: &str, args: &[&str], options: &Options) -> Manifest {
    let command = pod::agent_command(&[&[SUBCOMMAND], args].concat());
    let fields = json!({ "name": CONTAINER, "command": command });
    let container = pod::restricted_container(&options.own_image, None, fields);
    let mut object = json!({
        "metadata": meta(name, options),
        "spec": pod::restricted_pod(options, &[container], &[]),
    });
    object["metadata"]["labels"][PROBE] = "true".into();
    object["metadata"]["annotations"] = pod::no_eviction_annotations();
    object["spec"]["restartPolicy"] = "Never".into();
    options.build::<Pod>(object)
}
