//! Translates faults on nodes into the rules that the node agents apply to each pod.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use itertools::Itertools as _;
use trialnet_agent::node_agent::protocol::{
    AnomalyRule, CpuStressor, DelayRule, DiskRule, EgressLimit, LossRule, PortRule, Rules,
};
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::fault::dns::DnsFault;
use trialnet_model::fault::link::{LinkShape, PacketShape};
use trialnet_model::fault::port::PortShape;
use trialnet_model::{NodeName, PacketAnomaly, StepId, Stress};

use crate::api::watch::{self, NamespaceView};
use crate::objects::observer;

/// A Service's pod selector and cluster IP. Clients of the Service see that IP as the source of its pods' replies.
pub(super) type ServiceAddress = (BTreeMap<String, String>, Ipv4Addr);

/// The name of the cluster node that hosts a pod, and the fault rules that the node agent there applies to that pod.
pub(super) type PlacedRules = (String, Rules);

/// The running containers of a node that a node agent acts on, with their pod and cluster node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    /// The name of the cluster node that hosts the pod.
    pub(crate) host: String,
    /// The UID of the node's pod.
    pub(crate) pod: String,
    /// The (name, ID) of each running container. The ID has no runtime prefix such as `containerd://`.
    pub(crate) containers: Vec<(String, String)>,
}

impl Target {
    /// Returns the IDs of the target's running containers, without the runtime prefix.
    #[must_use]
    pub(crate) fn ids(&self) -> Vec<String> {
        self.containers.iter().map(|(_, id)| id.clone()).collect()
    }
}

/// The faults that the node agents should currently apply to the run's pods.
#[derive(Default)]
pub(crate) struct DesiredState {
    pub(crate) packets: Vec<PacketShape>,
    /// The links whose packets the node agents delay, in both directions.
    pub(crate) delayed: Vec<LinkShape>,
    /// The faults on ports, by node and port number.
    pub(crate) ports: BTreeMap<(NodeName, u16), PortShape>,
    pub(super) dns: BTreeMap<NodeName, DnsFault>,
    pub(super) disks: BTreeMap<NodeName, DiskRule>,
    /// The containers that were running when each node was paused. Containers that start later are not paused.
    pub(super) paused: BTreeMap<NodeName, Target>,
    /// The CPU stress of each node, as (IDs of the containers that were running at injection, stressors by fault ID).
    pub(super) stressors: BTreeMap<NodeName, (Vec<String>, BTreeMap<StepId, Stress>)>,
}

impl DesiredState {
    pub(super) fn is_empty(&self) -> bool {
        self.packets.is_empty()
            && self.delayed.is_empty()
            && self.ports.is_empty()
            && self.paused.is_empty()
            && self.stressors.is_empty()
            && self.dns.is_empty()
            && self.disks.is_empty()
    }

    /// Converts the desired faults into node agent rules for the pods in `view`, by pod UID.
    pub(super) fn rules(
        &self,
        view: &NamespaceView,
        services: &[ServiceAddress],
    ) -> Result<BTreeMap<String, PlacedRules>, InfraError> {
        let mut rules = packet_rules(view, services, &self.packets)?;
        add_delays(view, services, &self.delayed, &mut rules)?;
        // The in-cluster observer's polls are trialnet's own.
        let except = view
            .pod_of(&observer::NAME.into())
            .and_then(|pod| pod.ip.as_ref()?.parse().ok());
        for (&(ref node, port), &shape) in &self.ports {
            if let Some(&ip) = addresses(view, &[], node)?.first()
                && let Some(rules) = rules_of(&mut rules, view, node)
            {
                rules.ports.push(PortRule {
                    ip,
                    port,
                    shape,
                    except,
                });
            }
        }
        for node in self.dns.keys().chain(self.disks.keys()) {
            if let Some(rules) = rules_of(&mut rules, view, node) {
                rules.dns = self.dns.get(node).cloned();
                rules.disk = self.disks.get(node).cloned();
            }
        }
        for (node, target) in &self.paused {
            let same = view.pod_of(node).is_some_and(|pod| pod.uid == target.pod);
            if let Some(rules) = rules_of(&mut rules, view, node)
                && same
            {
                rules.paused = target.ids();
            }
        }
        for (node, (began, all)) in &self.stressors {
            // A node without running containers gets its stressors when it returns.
            let now = target(view, node, None).map(|target| target.ids()).unwrap_or_default();
            if let Some(rules) = rules_of(&mut rules, view, node) {
                rules.stressors = now.iter().flat_map(|id| container_stressors(id, began, all)).collect();
            }
        }
        Ok(rules)
    }
}

/// Converts packet losses and rate limits (`shapes`) into node agent rules, by pod UID.
fn packet_rules(
    view: &NamespaceView,
    services: &[ServiceAddress],
    shapes: &[PacketShape],
) -> Result<BTreeMap<String, PlacedRules>, InfraError> {
    let mut rules: BTreeMap<String, PlacedRules> = BTreeMap::new();
    for PacketShape {
        from,
        to,
        loss,
        rate,
        anomalies,
    } in shapes
    {
        // The rules require both pods to have their own network namespace.
        let senders = addresses(view, services, from)?;
        let receivers = addresses(view, services, to)?;
        for (&anomaly, &share) in anomalies {
            let (node, peer) = match anomaly {
                PacketAnomaly::Duplicate => (from, receivers.clone()),
                PacketAnomaly::Corrupt | PacketAnomaly::Reorder => (to, senders.clone()),
            };
            if let Some(rules) = rules_of(&mut rules, view, node)
                && !peer.is_empty()
            {
                rules.anomalies.push(AnomalyRule { anomaly, peer, share });
            }
        }
        if *loss > 0.0
            && let Some(rules) = rules_of(&mut rules, view, to)
            && !senders.is_empty()
        {
            match rules
                .losses
                .iter_mut()
                .find(|rule| rule.loss.to_bits() == loss.to_bits())
            {
                Some(rule) => rule.from.extend(senders),
                None => rules.losses.push(LossRule {
                    from: senders,
                    loss: *loss,
                }),
            }
        }
        if let Some(rate) = *rate
            && let Some(rules) = rules_of(&mut rules, view, from)
            && !receivers.is_empty()
        {
            rules.rate_limits.push(EgressLimit { to: receivers, rate });
        }
    }
    Ok(rules)
}

/// Adds to `rules` the node agent rules that delay the packets of the `delayed` links, in both directions.
fn add_delays(
    view: &NamespaceView,
    services: &[ServiceAddress],
    delayed: &[LinkShape],
    rules: &mut BTreeMap<String, PlacedRules>,
) -> Result<(), InfraError> {
    for shape in delayed {
        let LinkShape { latency, jitter, .. } = *shape;
        let link = &shape.link;
        for (from, to) in [(&link.from, &link.to), (&link.to, &link.from)] {
            let from = addresses(view, services, from)?;
            if let Some(rules) = rules_of(rules, view, to)
                && !from.is_empty()
            {
                rules.delays.push(DelayRule { from, latency, jitter });
            }
        }
    }
    Ok(())
}

/// Returns the CPU stressors from `all` that must run in `container`.
///
/// `began` holds the IDs of the containers that were running at injection. A stressor that is set to end when its
/// container restarts runs only in these containers.
fn container_stressors(container: &str, began: &[String], all: &BTreeMap<StepId, Stress>) -> Vec<CpuStressor> {
    let is_original = began.iter().any(|id| id == container);
    all.iter()
        .filter(|(_, stress)| is_original || !stress.drops)
        .map(|(fault, stress)| CpuStressor {
            container: container.to_owned(),
            fault: fault.clone(),
            cpu: stress.cpu,
        })
        .collect()
}

/// Returns the entry of `rules` for a node's pod, and inserts it if needed; `None` if the node has no scheduled pod.
fn rules_of<'a>(
    rules: &'a mut BTreeMap<String, PlacedRules>,
    view: &NamespaceView,
    node: &NodeName,
) -> Option<&'a mut Rules> {
    let pod = view.pod_of(node)?;
    let host = pod.host.clone()?;
    let (_, rules) = rules.entry(pod.uid.clone()).or_insert_with(|| (host, Rules::default()));
    Some(rules)
}

/// Returns the running containers of a node, or only that of `component`. Fails if there are none.
pub(super) fn target(view: &NamespaceView, node: &NodeName, component: Option<&str>) -> Result<Target, InfraError> {
    let Some((pod, host)) = view.pod_of(node).and_then(|pod| Some((pod, pod.host.clone()?))) else {
        return Err(InfraError::new(InfraCode::Io, format!("{node} has no scheduled pod")).on_node(node));
    };
    let containers: Vec<_> = pod
        .main_containers()
        .filter(|one| one.is_running() && component.is_none_or(|component| one.name == component))
        .map(|one| (one.name.clone(), watch::strip_runtime_prefix(&one.id).to_owned()))
        .collect();
    if containers.is_empty() {
        let all = pod.containers.iter().map(|container| &container.name).join(", ");
        let message =
            format!("{node} has no running container that the fault can target; its pod has the containers {all}");
        return Err(InfraError::new(InfraCode::Io, message).on_node(node));
    }
    let pod = pod.uid.clone();
    Ok(Target { host, pod, containers })
}

/// Returns the source IPs of a node's packets: its pod IP, and the cluster IPs of Services that select only that pod.
pub(super) fn addresses(
    view: &NamespaceView,
    services: &[ServiceAddress],
    node: &NodeName,
) -> Result<Vec<Ipv4Addr>, InfraError> {
    let Some(pod) = view.pod_of(node) else {
        return Ok(Vec::new());
    };
    if pod.host_network {
        return Err(unsupported_address(node, "uses the host network"));
    }
    if pod.is_dual_stack {
        let error = unsupported_address(node, "also has an IPv6 address, whose traffic would bypass them");
        return Err(error.with_help("use an IPv4 cluster, or only the link faults that the proxies inject"));
    }
    let mut addresses = Vec::new();
    if let Some(ip) = &pod.ip {
        let Ok(address) = ip.parse() else {
            return Err(unsupported_address(node, &format!("has the non-IPv4 address {ip}")));
        };
        addresses.push(address);
    }
    for (selector, address) in services {
        let mut others = view.pods.values().filter(|other| other.node != pod.node);
        if selects(selector, pod) && !others.any(|other| selects(selector, other)) {
            addresses.push(*address);
        }
    }
    Ok(addresses)
}

fn unsupported_address(node: &NodeName, reason: &str) -> InfraError {
    let message = format!("packet faults need pods with their own IPv4 addresses, but {node} {reason}");
    InfraError::new(InfraCode::AgentUnsupported, message)
}

fn selects(selector: &BTreeMap<String, String>, pod: &watch::Pod) -> bool {
    selector.iter().all(|(key, value)| pod.labels.get(key) == Some(value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::watch::State;

    #[test]
    fn a_dual_stack_pod_is_rejected() {
        let status = serde_json::json!({ "podIP": "10.0.0.1", "podIPs": [{ "ip": "10.0.0.1" }, { "ip": "fd00::1" }] });
        let pod = serde_json::from_value(serde_json::json!({ "status": status })).unwrap();
        let mut view = NamespaceView::default();
        view.pods.insert("a-0".into(), watch::convert_pod(pod, None));
        assert!(
            addresses(&view, &[], &"a".into())
                .unwrap_err()
                .message()
                .contains("IPv6")
        );
    }

    #[test]
    fn stressors_apply_to_replacement_containers_unless_dropped() {
        let stress = |drops| Stress {
            cpu: 2,
            drops,
            ..Stress::default()
        };
        let all = BTreeMap::from([("follows".into(), stress(false)), ("drops".into(), stress(true))]);
        let faults = |container: &str| -> Vec<StepId> {
            let busy = container_stressors(container, &["old".to_owned()], &all);
            assert!(busy.iter().all(|busy| busy.container == container && busy.cpu == 2));
            busy.into_iter().map(|busy| busy.fault).collect()
        };
        assert_eq!(faults("old"), ["drops", "follows"]);
        assert_eq!(faults("new"), ["follows"]);
    }

    fn view() -> NamespaceView {
        let pod = |node: &NodeName, ip: Option<&str>, host: Option<&str>| watch::Pod {
            name: format!("{node}-0"),
            uid: format!("uid-{node}"),
            node: Some(node.to_owned()),
            host: host.map(str::to_owned),
            ip: ip.map(str::to_owned),
            labels: BTreeMap::from([("name".to_owned(), node.to_string()), ("app".to_owned(), "node".into())]),
            ..watch::Pod::default()
        };
        let pods = [
            pod(&"a".into(), Some("10.0.0.1"), Some("m1")),
            pod(&"b".into(), Some("10.0.0.2"), Some("m2")),
            pod(&"c".into(), None, None),
            pod(&"d".into(), Some("fd00::1"), Some("m1")),
        ];
        NamespaceView {
            pods: pods.map(|pod| (pod.name.clone(), pod)).into(),
            ..NamespaceView::default()
        }
    }

    fn shape(from: &str, to: &str, loss: f64) -> PacketShape {
        PacketShape {
            anomalies: [].into(),
            from: from.into(),
            to: to.into(),
            loss,
            rate: None,
        }
    }

    #[test]
    fn a_sender_is_matched_by_its_pod_ip_and_service_ip() {
        let service = |key: &str, value: &str, last| {
            let selector = BTreeMap::from([(key.to_owned(), value.to_owned())]);
            (selector, Ipv4Addr::new(10, 96, 0, last))
        };
        // The last Service selects all pods, so it identifies none.
        let services = [
            service("name", "a", 1),
            service("name", "c", 2),
            service("app", "node", 3),
        ];
        let expected = [
            shape("a", "b", 0.3),
            shape("c", "b", 0.3),
            shape("b", "a", 1.0),
            shape("a", "c", 0.3),
            PacketShape {
                rate: Some(1_000_000),
                ..shape("a", "b", 0.0)
            },
        ];
        let rules = packet_rules(&view(), &services, &expected).unwrap();
        let addresses = |all: &[&str]| all.iter().map(|one| one.parse().unwrap()).collect::<Vec<Ipv4Addr>>();
        let into_b = LossRule {
            from: addresses(&["10.0.0.1", "10.96.0.1", "10.96.0.2"]),
            loss: 0.3,
        };
        let into_a = LossRule {
            from: addresses(&["10.0.0.2"]),
            loss: 1.0,
        };
        let from_a = EgressLimit {
            to: addresses(&["10.0.0.2"]),
            rate: 1_000_000,
        };
        let of = |lost: LossRule, bounds: Vec<EgressLimit>| Rules {
            losses: vec![lost],
            rate_limits: bounds,
            ..Rules::default()
        };
        // An unscheduled pod has no rules.
        let expected = BTreeMap::from([
            ("uid-b".to_owned(), ("m2".to_owned(), of(into_b, Vec::new()))),
            ("uid-a".to_owned(), ("m1".to_owned(), of(into_a, vec![from_a]))),
        ]);
        assert_eq!(rules, expected);
    }

    #[test]
    fn ipv6_and_host_network_pods_are_rejected() {
        let failed = packet_rules(&view(), &[], &[shape("d", "a", 0.5)]).unwrap_err();
        assert_eq!(failed.code(), InfraCode::AgentUnsupported, "{failed}");
        let mut shared = view();
        shared.pods.get_mut("a-0").unwrap().host_network = true;
        let failed = packet_rules(&shared, &[], &[shape("b", "a", 0.5)]).unwrap_err();
        assert_eq!(failed.code(), InfraCode::AgentUnsupported, "{failed}");
    }

    #[test]
    fn only_running_containers_are_targeted() {
        let mut view = view();
        let container = |name: &str, init, state| watch::Container {
            name: name.to_owned(),
            init,
            image: String::new(),
            id: format!("containerd://{name}"),
            restarts: 0,
            state,
            last: None,
            initial_restarts: 0,
        };
        let running = || State::Running;
        let waiting = State::Waiting {
            reason: String::new(),
            message: String::new(),
        };
        view.pods.get_mut("a-0").unwrap().containers = vec![
            container("init", true, running()),
            container("core", false, running()),
            container("side", false, waiting),
        ];
        let expected = Target {
            host: "m1".to_owned(),
            pod: "uid-a".to_owned(),
            containers: vec![("core".to_owned(), "core".to_owned())],
        };
        assert_eq!(target(&view, &"a".into(), None).unwrap(), expected);
        assert_eq!(target(&view, &"a".into(), Some("core")).unwrap(), expected);
        assert!(target(&view, &"a".into(), Some("side")).is_err());
        assert!(target(&view, &"c".into(), None).is_err());
        assert!(target(&view, &"unknown".into(), None).is_err());
    }
}
