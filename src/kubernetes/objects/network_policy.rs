//! Builds the NetworkPolicies that separate a run's pods from everything else.
//!
//! Policies add up, so each rule here also opens a path that a default-deny policy has closed. The rules therefore name
//! only the run's own pods, the cluster's DNS, and what the scenario asks for.
//!
//! Trialnet's own connections are port-forwards, which arrive on a pod's loopback interface and pass any policy.

pub(crate) mod probe;

use std::collections::BTreeSet;
use std::net::SocketAddr;

use ipnet::IpNet;
use itertools::Itertools as _;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::ResourceExt as _;
use serde_json::{Value, json};
use trialnet_model::Isolation;

use self::probe::PROBE;
use super::relay::{ExposedCluster, RELAY};
use super::{Manifest, Options, RUN, meta, patch};

/// The label that Kubernetes sets to the name of each namespace.
const NAMESPACE_NAME: &str = "kubernetes.io/metadata.name";
/// The address at which NodeLocal DNSCache listens by default.
const NODE_LOCAL_DNS: &str = "169.254.20.10/32";

/// Builds the policy for all pods of the run; `None` if the scenario turns it off.
pub(super) fn isolate(options: &Options) -> Option<Manifest> {
    let mut spec = allow_ingress(&json!({ "from": [run_pods(options)] }), options)?;
    if options.settings.isolation == Isolation::Full {
        spec["policyTypes"] = json!(["Ingress", "Egress"]);
        spec["egress"] = egress_rules(options);
    }
    Some(build("trialnet", &spec, options))
}

/// For `isolation = "ingress"`: builds the policies that let the run's pods reach each other although the `existing`
/// policies of the namespace restrict their egress. Each selects only pods that are restricted already, because it
/// would cut off any other.
pub(crate) fn complement(existing: &[NetworkPolicy], options: &Options) -> Vec<Manifest> {
    let mut selectors = Vec::new();
    for policy in existing.iter().filter(|policy| !policy.labels().contains_key(RUN)) {
        let spec = json!(policy.spec);
        let restricts_egress = spec["policyTypes"]
            .as_array()
            .is_some_and(|all| all.contains(&json!("Egress")));
        if restricts_egress && !selectors.contains(&spec["podSelector"]) {
            selectors.push(spec["podSelector"].clone());
        }
    }
    let mut policies = Vec::new();
    for (index, mut selector) in selectors.into_iter().enumerate() {
        patch::merge(&mut selector, &json!({ "matchLabels": { RUN: options.run } }));
        let spec = json!({ "podSelector": selector, "policyTypes": ["Egress"], "egress": egress_rules(options) });
        policies.push(build(&format!("trialnet-egress-{index}"), &spec, options));
    }
    policies
}

/// Builds the policy that lets other clusters connect to these `ports`.
pub(crate) fn admit_clusters(ports: BTreeSet<u16>, options: &Options) -> Option<Manifest> {
    // A NodePort hides the client's address, so the rule cannot name a source.
    let spec = allow_ingress(&json!({ "ports": tcp_and_udp(ports) }), options)?;
    Some(build("trialnet-node-ports", &spec, options))
}

/// Builds the policy that lets the relays connect to the NodePorts of the `remote` clusters, if there are any.
pub(crate) fn reach_clusters(remote: &[ExposedCluster], options: &Options) -> Option<Manifest> {
    if remote.is_empty() || options.settings.isolation == Isolation::None {
        return None;
    }
    let mut rules = Vec::new();
    for cluster in remote {
        let addresses = cluster.nodes.values().flat_map(|routes| routes.values());
        let ports = addresses.chain([&cluster.monitor]).map(SocketAddr::port);
        let range = IpNet::from(cluster.monitor.ip()).to_string();
        rules.push(json!({ "to": [{ "ipBlock": { "cidr": range } }], "ports": tcp_and_udp(ports) }));
    }
    // If two contexts lead to one cluster, the policy sees the pod behind the NodePort.
    rules.push(json!({ "to": [run_pods(options)] }));
    let spec = json!({
        "podSelector": { "matchLabels": { RUN: options.run, RELAY: "true" } },
        "policyTypes": ["Egress"],
        "egress": rules,
    });
    Some(build("trialnet-relays", &spec, options))
}

/// Returns the peer of a rule that matches the pods of all parts of the scenario.
fn run_pods(options: &Options) -> Value {
    let runs: BTreeSet<&String> = options.related_runs.iter().chain([&options.run]).collect();
    let related = json!({ "matchExpressions": [{ "key": RUN, "operator": "In", "values": runs }] });
    // In a namespace of the run, the pods of the user's objects are peers too.
    if options.scope.is_shared() {
        json!({ "podSelector": related })
    } else {
        json!({ "namespaceSelector": related })
    }
}

fn egress_rules(options: &Options) -> Value {
    let allowed = options.settings.allow_egress.iter().map(|entry| destination(entry));
    let peers = [run_pods(options)].into_iter().chain(allowed).collect_vec();
    json!([
        { "to": peers },
        { "to": [destination("kube-system"), destination(NODE_LOCAL_DNS)], "ports": tcp_and_udp([53]) },
    ])
}

/// Returns the peer of a rule for an address range, or for the name of a namespace.
fn destination(entry: &str) -> Value {
    if entry.contains('/') {
        json!({ "ipBlock": { "cidr": entry } })
    } else {
        json!({ "namespaceSelector": { "matchLabels": { NAMESPACE_NAME: entry } } })
    }
}

/// Returns the spec of a policy with one ingress `rule` for the run's pods; `None` if they are not isolated.
fn allow_ingress(rule: &Value, options: &Options) -> Option<Value> {
    if options.settings.isolation == Isolation::None {
        return None;
    }
    let is_not_probe = json!({ "key": PROBE, "operator": "DoesNotExist" });
    let pods = json!({ "matchLabels": { RUN: options.run }, "matchExpressions": [is_not_probe] });
    Some(json!({ "podSelector": pods, "policyTypes": ["Ingress"], "ingress": [rule] }))
}

fn tcp_and_udp(ports: impl IntoIterator<Item = u16>) -> Value {
    let mut entries = Vec::new();
    for port in ports {
        entries.extend(["TCP", "UDP"].map(|protocol| json!({ "port": port, "protocol": protocol })));
    }
    entries.into()
}

fn build(name: &str, spec: &Value, options: &Options) -> Manifest {
    options.build::<NetworkPolicy>(json!({ "metadata": meta(name, options), "spec": spec }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::RunScope;
    use crate::objects::tests::options;

    #[test]
    fn isolation_selects_the_directions_of_the_policy() {
        let mut options = options(&[]);
        for (isolation, expected) in [
            (Isolation::Full, Some(json!(["Ingress", "Egress"]))),
            (Isolation::Ingress, Some(json!(["Ingress"]))),
            (Isolation::None, None),
        ] {
            options.settings.isolation = isolation;
            assert_eq!(admit_clusters([1].into(), &options).is_some(), expected.is_some());
            let types = isolate(&options).map(|policy| policy.value["spec"]["policyTypes"].clone());
            assert_eq!(types, expected);
        }
    }

    #[test]
    fn egress_is_limited_to_the_run_the_dns_and_the_listed_destinations() {
        let mut options = options(&[]);
        options.scope = RunScope::shared("team", &options.run);
        options.settings.allow_egress = vec!["10.1.0.0/16".into(), "monitoring".into()];
        let remote = ExposedCluster {
            context: "west".into(),
            monitor: ([192, 0, 2, 1], 30_001).into(),
            nodes: [].into(),
        };
        let policies = [isolate(&options), reach_clusters(&[remote], &options)];
        let rules = policies.map(|policy| policy.unwrap().value["spec"]["egress"].take());
        insta::assert_snapshot!(serde_saphyr::to_string(&rules).unwrap());
    }

    #[test]
    fn only_pods_that_another_policy_restricts_get_an_egress_policy() {
        let policy = |labels: Value, selector: Value, direction: &str| {
            let spec = json!({ "podSelector": selector, "policyTypes": [direction] });
            serde_json::from_value(json!({ "metadata": { "labels": labels }, "spec": spec })).unwrap()
        };
        let existing = [
            policy(json!({}), json!({}), "Ingress"),
            policy(
                json!({ RUN: "other" }),
                json!({ "matchLabels": { RUN: "other" } }),
                "Egress",
            ),
            policy(json!({}), json!({ "matchLabels": { "team": "a" } }), "Egress"),
        ];
        let options = options(&[]);
        let selectors = complement(&existing, &options).into_iter();
        assert_eq!(
            selectors
                .map(|mut policy| policy.value["spec"]["podSelector"].take())
                .collect_vec(),
            [json!({ "matchLabels": { "team": "a", RUN: options.run } })]
        );
    }
}
