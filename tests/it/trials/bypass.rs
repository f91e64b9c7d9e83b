//! Trials in which nodes bypass the link proxies.

use std::collections::BTreeSet;

use trialnet_model::record::traffic::Transport;
use trialnet_model::verdict::{Report, Verdict};
use trialnet_model::{BackendKind, Fault, Impairment, LinkFaults, NodeName, Plan, Start, Targets};
use trialnet_testkit::{Memory, Route};

use super::SeededRng;

/// Nodes that do not use their proxies, from the start of the run.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Bypass {
    /// The only pair that does so; `None`: all pairs.
    pair: Option<(usize, usize)>,
    route: Route,
    /// Whether the scenario sets `link_faults = "packets"`.
    packets: bool,
    /// The ground truth: whether an injected fault has no effect on these nodes.
    pub(super) defeats_a_fault: bool,
}

impl Bypass {
    /// Picks a random bypass; `None` if the plan has no link fault or the correct verdict is uncertain.
    pub(super) fn draw(plan: &Plan, rng: &mut SeededRng) -> Option<Self> {
        let faults: Vec<&Fault> = plan.faults().map(|(_, fault)| fault).collect();
        let repeats: Vec<&Fault> = plan.repeats.iter().map(|repeat| &repeat.fault).collect();
        let all = || faults.iter().chain(&repeats);
        let by_leader = all().any(|fault| matches!(fault.targets, Targets::Leader { .. }));
        if plan.chaos.is_some() || by_leader || !all().any(|fault| fault.impact().acts_on_links()) {
            return None;
        }
        // A node that is down has no sockets, so the verdict is certain only for nodes that always run.
        let mut stopped: BTreeSet<&NodeName> = plan.upgrades().flat_map(|(_, upgrade)| upgrade.nodes()).collect();
        stopped.extend((all().filter(|fault| !fault.impact().acts_on_links())).flat_map(|fault| fault.targets.nodes()));
        let nodes = &plan.network.nodes;
        let runs = |node: usize| nodes[node].start == Start::Auto && !stopped.contains(&nodes[node].name);
        let mut pairs = plan.network.links.clone();
        pairs.retain(|&(a, b)| runs(a) && runs(b));
        let (a, b) = rng.one_of(&pairs)?;
        let is_defeated = |fault: &&Fault| is_proxied(plan, fault, &nodes[a].name, &nodes[b].name);
        let defeated = faults.iter().any(is_defeated);
        // A repetition may be skipped.
        if !defeated && repeats.iter().any(is_defeated) {
            return None;
        }
        let transport = rng.one_of(&[Transport::Tcp, Transport::Udp])?;
        let route = rng.one_of(&[Route::Direct(transport), Route::Both(transport)])?;
        let (pair, route) = match rng.range(0, 3) {
            0 if defeated => (None, route),
            1 if defeated => (None, Route::Hidden),
            _ => (Some((a, b)), route),
        };
        let packets = plan.backend == BackendKind::Kubernetes && rng.range(0, 2) == 0;
        Some(Self {
            pair,
            route,
            packets,
            defeats_a_fault: defeated && !packets,
        })
    }

    /// Selects the link fault injector in the plan.
    pub(super) fn configure(self, plan: &mut Plan) {
        if self.packets {
            plan.kubernetes.link_faults = LinkFaults::Packets;
        }
    }

    pub(super) fn apply(self, memory: &Memory) {
        let all = || memory.plan().network.links.clone();
        for pair in self.pair.map_or_else(all, |pair| vec![pair]) {
            memory.set_route(pair, Some(self.route));
        }
    }
}

/// Returns whether the verdict is an infrastructure error caused by a bypass.
pub(super) fn is_reported(report: &Report) -> bool {
    let explained = (report.findings.iter()).any(|finding| finding.observed.contains("does not use the links"));
    report.verdict == Verdict::Infrastructure && explained
}

/// Returns whether a fault relies on the proxies between two nodes.
fn is_proxied(plan: &Plan, fault: &Fault, a: &str, b: &str) -> bool {
    let mut on_link = fault
        .link_impairments()
        .filter(|(links, _)| links.contains(fault.targets.nodes(), a, b));
    on_link.any(|(_, impairment)| match impairment {
        Impairment::Cut | Impairment::Delay { .. } => true,
        Impairment::Rate(_) => plan.backend == BackendKind::Local,
        Impairment::OneWayCut | Impairment::Anomaly { .. } | Impairment::Loss { .. } => false,
    })
}
