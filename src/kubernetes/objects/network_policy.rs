//! Builds the NetworkPolicies that separate a run's pods from other workloads and from public networks.
//!
//! Trialnet's own connections are port-forwards, which arrive on a pod's loopback interface and pass any policy.

use std::collections::BTreeSet;

use k8s_openapi::api::networking::v1::NetworkPolicy;
use serde_json::{Value, json};
use trialnet_model::Isolation;

use super::relay::RELAY;
use super::{Manifest, Options, RUN, meta};

/// The address ranges that are not routed on the internet: RFC 1918, RFC 6598 and RFC 4193.
const PRIVATE_RANGES: [&str; 5] = [
    "10.0.0.0/8",
    "172.16.0.0/12",
    "192.168.0.0/16",
    "100.64.0.0/10",
    "fc00::/7",
];
const DNS_PORT: u16 = 53;

/// Builds the policy for all pods of the run; `None` if the scenario turns it off.
pub(super) fn isolate(options: &Options) -> Option<Manifest> {
    let runs: BTreeSet<&String> = options.related_runs.iter().chain([&options.run]).collect();
    let related = json!({ "matchExpressions": [{ "key": RUN, "operator": "In", "values": runs }] });
    // In a namespace of the run, the pods of the user's objects are peers too.
    let selects = if options.scope.is_shared() {
        "podSelector"
    } else {
        "namespaceSelector"
    };
    let mut spec = allow_ingress(&json!({ "from": [{ selects: related }] }), options)?;
    if options.settings.isolation == Isolation::Full {
        let mut private = Vec::from(PRIVATE_RANGES.map(|cidr| json!({ "ipBlock": { "cidr": cidr } })));
        // Some network plugins never match a pod by its address.
        private.push(json!({ "namespaceSelector": {} }));
        spec["policyTypes"] = json!(["Ingress", "Egress"]);
        spec["egress"] = json!([{ "to": private }, { "ports": tcp_and_udp([DNS_PORT]) }]);
    }
    Some(build("trialnet", &spec, options))
}

/// Builds the policies that let other clusters connect to these `ports`, and let the relays connect to other clusters.
pub(crate) fn connect_clusters(ports: BTreeSet<u16>, options: &Options) -> Vec<Manifest> {
    // A NodePort hides the client's address, so the rule cannot name a source.
    let Some(inbound) = allow_ingress(&json!({ "ports": tcp_and_udp(ports) }), options) else {
        return Vec::new();
    };
    let outbound = json!({
        "podSelector": { "matchLabels": { RUN: options.run, RELAY: "true" } },
        "policyTypes": ["Egress"],
        "egress": [{}],
    });
    vec![
        build("trialnet-node-ports", &inbound, options),
        build("trialnet-relays", &outbound, options),
    ]
}

/// Returns the spec of a policy with one ingress `rule` for the run's pods; `None` if they are not isolated.
fn allow_ingress(rule: &Value, options: &Options) -> Option<Value> {
    let pods = json!({ "matchLabels": { RUN: options.run } });
    let spec = json!({ "podSelector": pods, "policyTypes": ["Ingress"], "ingress": [rule] });
    (options.settings.isolation != Isolation::None).then_some(spec)
}

fn tcp_and_udp(ports: impl IntoIterator<Item = u16>) -> Value {
    let both = |port| ["TCP", "UDP"].map(|protocol| json!({ "port": port, "protocol": protocol }));
    ports.into_iter().flat_map(both).collect()
}

fn build(name: &str, spec: &Value, options: &Options) -> Manifest {
    options.build::<NetworkPolicy>(json!({ "metadata": meta(name, options), "spec": spec }))
}
