//! Translates faults on nodes into the rules of their pods.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use trialnet_agent::node_agent::protocol::{CpuStressor, DelayRule, EgressLimit, LossRule, Rules};
use trialnet_model::Stress;
use trialnet_model::error::{InfraError, infra_error};
use trialnet_model::link::{LinkShape, PacketShape};

use crate::api::watch::{self, NamespaceView, State};

/// A Service's pod selector and cluster IP. Replies to its clients have that IP as their source.
pub(super) type ServiceAddress = (BTreeMap<String, String>, Ipv4Addr);

/// A pod's cluster node and rules.
pub(super) type PlacedRules = (String, Rules);

/// The location of a node's processes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    /// The cluster node.
    pub(crate) host: String,
    /// The pod's UID.
    pub(crate) pod: String,
    /// The name and ID, without the runtime prefix, of each running container.
    pub(crate) containers: Vec<(String, String)>,
}

impl Target {
    /// Returns the container IDs.
    #[must_use]
    pub(crate) fn ids(&self) -> Vec<String> {
        self.containers.iter().map(|(_, id)| id.clone()).collect()
    }
}

/// Computes the packet loss and rate limit rules of each pod, by UID, with its cluster node.
pub(super) fn packet_rules(
    view: &NamespaceView,
    services: &[ServiceAddress],
    shapes: &[PacketShape],
) -> Result<BTreeMap<String, PlacedRules>, InfraError> {
    let mut rules: BTreeMap<String, PlacedRules> = BTreeMap::new();
    for PacketShape { from, to, loss, rate } in shapes {
        // The rules require both pods to have their own network namespace.
        let senders = addresses(view, services, from)?;
        let receivers = addresses(view, services, to)?;
        if *loss > 0.0
            && let Some(rules) = rules_of(&mut rules, view, to).filter(|_| !senders.is_empty())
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
            && let Some(rules) = rules_of(&mut rules, view, from).filter(|_| !receivers.is_empty())
        {
            rules.rate_limits.push(EgressLimit { to: receivers, rate });
        }
    }
    Ok(rules)
}

/// Adds the rules for delayed links to `rules`.
pub(super) fn add_delays(
    view: &NamespaceView,
    services: &[ServiceAddress],
    slow: &[LinkShape],
    rules: &mut BTreeMap<String, PlacedRules>,
) -> Result<(), InfraError> {
    for LinkShape {
        link, latency, jitter, ..
    } in slow
    {
        for (from, to) in [(&link.from, &link.to), (&link.to, &link.from)] {
            let from = addresses(view, services, from)?;
            if let Some(rules) = rules_of(rules, view, to).filter(|_| !from.is_empty()) {
                rules.delays.push(DelayRule {
                    from,
                    latency: *latency,
                    jitter: *jitter,
                });
            }
        }
    }
    Ok(())
}

/// Returns the stressors that apply to a container. `began` lists the containers in which they started.
pub(super) fn container_stressors(
    container: &str,
    began: &[String],
    all: &BTreeMap<String, Stress>,
) -> Vec<CpuStressor> {
    let is_kept = |(_, stress): &(&String, &Stress)| !stress.drops || began.iter().any(|id| id == container);
    let busy = |(fault, stress): (&String, &Stress)| CpuStressor {
        container: container.to_owned(),
        fault: fault.clone(),
        cpu: stress.cpu,
    };
    all.iter().filter(is_kept).map(busy).collect()
}

/// Returns the rules of a node's pod, creating the entry if needed; `None` if the pod is not scheduled.
pub(super) fn rules_of<'a>(
    rules: &'a mut BTreeMap<String, PlacedRules>,
    view: &NamespaceView,
    node: &str,
) -> Option<&'a mut Rules> {
    let pod = view.pod_of(node)?;
    let host = pod.host.clone()?;
    let (_, rules) = rules.entry(pod.uid.clone()).or_insert_with(|| (host, Rules::default()));
    Some(rules)
}

/// Locates the running containers of a node, or the container of one component.
pub(super) fn target(view: &NamespaceView, node: &str, component: Option<&str>) -> Result<Target, String> {
    let pod = view.pod_of(node).ok_or("the node has no pod")?;
    let host = pod.host.clone().ok_or("its pod is not scheduled yet")?;
    let runs = |container: &&watch::Container| {
        let selected = component.is_none_or(|component| container.name == component);
        selected && !container.init && matches!(container.state, State::Running { .. })
    };
    let running = pod.containers.iter().filter(runs);
    let containers: Vec<_> = running
        .map(|container| {
            (
                container.name.clone(),
                watch::strip_runtime_prefix(&container.id).to_owned(),
            )
        })
        .collect();
    if containers.is_empty() {
        let all: Vec<_> = pod.containers.iter().map(|container| container.name.as_str()).collect();
        return Err(format!(
            "no matching container is running (the pod has {})",
            all.join(", ")
        ));
    }
    Ok(Target {
        host,
        pod: pod.uid.clone(),
        containers,
    })
}

/// Returns the source addresses of a node's packets: its pod IP, and the IPs of Services that select no other node.
pub(super) fn addresses(
    view: &NamespaceView,
    services: &[ServiceAddress],
    node: &str,
) -> Result<Vec<Ipv4Addr>, InfraError> {
    let Some(pod) = view.pod_of(node) else {
        return Ok(Vec::new());
    };
    let cannot = |observed: String| {
        let expected = "pods with their own IPv4 addresses, which packet faults require";
        infra_error("infra/agent-unsupported", expected, observed)
    };
    if pod.host_network {
        return Err(cannot(format!(
            "{node} uses the host network, so its traffic cannot be distinguished from other traffic on its cluster \
             node"
        )));
    }
    let mut addresses = Vec::new();
    if let Some(ip) = &pod.ip {
        addresses.push(ip.parse().map_err(|_| cannot(format!("{node} has the address {ip}")))?);
    }
    let selects = |selector: &BTreeMap<String, String>, pod: &watch::Pod| {
        selector.iter().all(|(key, value)| pod.labels.get(key) == Some(value))
    };
    for (selector, address) in services {
        let others = view.pods.values().filter(|other| other.node != pod.node);
        if selects(selector, pod) && !others.into_iter().any(|other| selects(selector, other)) {
            addresses.push(*address);
        }
    }
    Ok(addresses)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stressors_apply_to_replacement_containers_unless_dropped() {
        let stress = |drops| Stress {
            cpu: 2,
            drops,
            ..Stress::default()
        };
        let all = BTreeMap::from([
            ("follows".to_owned(), stress(false)),
            ("drops".to_owned(), stress(true)),
        ]);
        let faults = |container: &str| -> Vec<String> {
            let busy = container_stressors(container, &["old".to_owned()], &all);
            assert!(busy.iter().all(|busy| busy.container == container && busy.cpu == 2));
            busy.into_iter().map(|busy| busy.fault).collect()
        };
        assert_eq!(faults("old"), ["drops", "follows"]);
        assert_eq!(faults("new"), ["follows"]);
    }

    fn view() -> NamespaceView {
        let pod = |node: &str, ip: Option<&str>, host: Option<&str>| watch::Pod {
            name: format!("{node}-0"),
            uid: format!("uid-{node}"),
            node: Some(node.to_owned()),
            host: host.map(str::to_owned),
            ip: ip.map(str::to_owned),
            labels: BTreeMap::from([
                ("name".to_owned(), node.to_owned()),
                ("app".to_owned(), "node".to_owned()),
            ]),
            ..watch::Pod::default()
        };
        let pods = [
            pod("a", Some("10.0.0.1"), Some("m1")),
            pod("b", Some("10.0.0.2"), Some("m2")),
            pod("c", None, None),
            pod("d", Some("fd00::1"), Some("m1")),
        ];
        NamespaceView {
            pods: pods.map(|pod| (pod.name.clone(), pod)).into(),
            ..NamespaceView::default()
        }
    }

    fn shape(from: &str, to: &str, loss: f64) -> PacketShape {
        PacketShape {
            from: from.to_owned(),
            to: to.to_owned(),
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
        assert_eq!(failed.code, "infra/agent-unsupported", "{failed}");
        let mut shared = view();
        shared.pods.get_mut("a-0").unwrap().host_network = true;
        let failed = packet_rules(&shared, &[], &[shape("b", "a", 0.5)]).unwrap_err();
        assert_eq!(failed.code, "infra/agent-unsupported", "{failed}");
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
            ready: true,
            state,
            last: None,
            initial_restarts: 0,
        };
        let running = || State::Running { since: None };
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
        assert_eq!(target(&view, "a", None), Ok(expected.clone()));
        assert_eq!(target(&view, "a", Some("core")), Ok(expected));
        assert!(target(&view, "a", Some("side")).is_err());
        assert!(target(&view, "c", None).is_err());
        assert!(target(&view, "unknown", None).is_err());
    }
}
