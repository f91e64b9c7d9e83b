//! Trials in which nodes reach each other around the link proxies.

use std::collections::BTreeSet;

use trialnet_model::traffic::Transport;
use trialnet_model::verdict::{Report, Verdict};
use trialnet_model::{BackendKind, Fault, FaultKind, LinkFaults, Plan, Start, Targets};
use trialnet_testkit::{Memory, Route};

use super::Dice;

/// Nodes that do not use their proxies, from the start of the run.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Bypass {
    /// The only pair that does so; `None`: all pairs.
    pair: Option<(usize, usize)>,
    route: Route,
    /// Whether the scenario sets `link_faults = "packets"`.
    packets: bool,
    /// The truth: whether a fault is injected that these nodes do not feel.
    pub(super) defeats_a_fault: bool,
}

impl Bypass {
    /// Draws a bypass; `None` if the plan has no link fault, or does not determine the truth.
    pub(super) fn draw(plan: &Plan, dice: &mut Dice) -> Option<Self> {
        let faults: Vec<&Fault> = plan.faults().map(|(_, fault)| fault).collect();
        let repeats: Vec<&Fault> = plan.repeats.iter().map(|repeat| &repeat.fault).collect();
        let all = || faults.iter().chain(&repeats);
        let by_leader = all().any(|fault| matches!(fault.targets, Targets::Leader { .. }));
        if plan.chaos.is_some() || by_leader || !all().any(|fault| fault.kind.is_of_links()) {
            return None;
        }
        // A node that is down has no sockets, so the truth is certain only for nodes that always run.
        let mut stopped: BTreeSet<&String> = plan.upgrades().flat_map(|(_, upgrade)| upgrade.nodes()).collect();
        stopped.extend((all().filter(|fault| !fault.kind.is_of_links())).flat_map(|fault| fault.targets.nodes()));
        let nodes = &plan.network.nodes;
        let runs = |node: usize| nodes[node].start == Start::Auto && !stopped.contains(&nodes[node].name);
        let mut pairs = plan.network.links.clone();
        pairs.retain(|&(a, b)| runs(a) && runs(b));
        let (a, b) = dice.one_of(&pairs)?;
        let is_defeated = |fault: &&Fault| is_proxied(plan, fault, &nodes[a].name, &nodes[b].name);
        let defeated = faults.iter().any(is_defeated);
        // A repetition may be skipped.
        if !defeated && repeats.iter().any(is_defeated) {
            return None;
        }
        let transport = dice.one_of(&[Transport::Tcp, Transport::Udp])?;
        let route = dice.one_of(&[Route::Direct(transport), Route::Both(transport)])?;
        let (pair, route) = match dice.from(0, 3) {
            0 if defeated => (None, route),
            1 if defeated => (None, Route::Hidden),
            _ => (Some((a, b)), route),
        };
        let packets = plan.backend == BackendKind::Kubernetes && dice.from(0, 2) == 0;
        Some(Self {
            pair,
            route,
            packets,
            defeats_a_fault: defeated && !packets,
        })
    }

    /// Makes the plan's choice of injector.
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

/// Whether the verdict is infrastructure, with a bypass as its cause.
pub(super) fn is_reported(report: &Report) -> bool {
    let explained = (report.findings.iter()).any(|finding| finding.seen.contains("does not use the links"));
    report.verdict == Verdict::Infrastructure && explained
}

/// Whether a fault relies on the proxies between two nodes.
fn is_proxied(plan: &Plan, fault: &Fault, a: &String, b: &String) -> bool {
    let lists = |links: &[(String, String)]| links.iter().any(|(x, y)| (x, y) == (a, b) || (x, y) == (b, a));
    match &fault.kind {
        FaultKind::Isolate => fault.targets.nodes().iter().any(|node| node == a || node == b),
        FaultKind::Partition { sides, one_way: false } => sides.iter().any(|side| side.contains(a) != side.contains(b)),
        FaultKind::Delay { links, .. } => lists(links),
        FaultKind::Bandwidth { links, .. } => plan.backend == BackendKind::Local && lists(links),
        _ => false,
    }
}
