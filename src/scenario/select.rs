//! Resolves node selectors and `pick`, and tracks which nodes have an active fault at each step.

use std::collections::BTreeSet;

use trialnet_model::Impact;
use trialnet_model::codes::scenario as code;
use trialnet_model::effects::{cut_off_nodes, effects_of, net_of};
use trialnet_model::quorum::{Effect, Pick};
use trialnet_model::topology::disconnected_nodes;
use trialnet_model::{Fault, FaultDuration, Ms, Node, NodeName, Role, Targets, quorum};

use super::diag::{Span, did_you_mean, list};
use super::fault_type::FaultStep;
use super::random::SeededRng;
use super::raw::{At, Selectors};
use super::validate::{Checker, RefKind};

/// A set of node indices. In a step that may target services, it may also have their target indices.
pub(super) type Nodes = BTreeSet<usize>;

/// What validation knows about the network before a step: its started nodes, its faults and the elapsed time.
#[derive(Clone, Debug, Default)]
pub(super) struct Timeline {
    /// The nodes that have been started at least once.
    pub(super) started: Nodes,
    /// The target indices of the services that have been started at least once.
    pub(super) services: Nodes,
    /// A lower bound on the time from when the network is ready until the current step.
    pub(super) elapsed: Ms,
    /// The faults of all steps validated so far, including those that have ended.
    pub(super) faults: Vec<TrackedFault>,
}

/// A fault from an earlier step, with the state that validation tracks for it.
#[derive(Clone, Debug)]
pub(super) struct TrackedFault {
    pub(super) fault: Fault,
    /// The fault's targets, except those that a later `start` step has started again.
    pub(super) targets: Nodes,
    /// Nodes that this fault makes unhealthy. Later steps that omit `nodes` do not select them.
    pub(super) impaired: Nodes,
    /// The value of [`Timeline::elapsed`] at the step that injects the fault.
    pub(super) since: Ms,
    /// For a repeated fault, the longest possible time from its first injection to its last; otherwise zero.
    pub(super) repeat_span: Ms,
    /// Whether an earlier `heal`, `start` or `expect.recovery` step guarantees that the fault has ended.
    pub(super) ended: bool,
    /// The maximum time that Kubernetes may take to restart the targets; `None` if Kubernetes does not restart them.
    pub(super) restart_timeout: Option<Ms>,
}

impl TrackedFault {
    /// Returns whether the fault keeps its targets down in such a way that a `start` step can bring them back.
    pub(super) fn is_ended_by_start(&self) -> bool {
        self.fault.impact().keeps_dead && self.restart_timeout.is_none()
    }

    fn may_be_active(&self, now: Ms) -> bool {
        !self.ended
            && match self.fault.duration {
                FaultDuration::For(time) => now.since(self.since) < time + self.repeat_span,
                FaultDuration::UntilKubeletRestart => self
                    .restart_timeout
                    .is_none_or(|limit| now.since(self.since) < limit + self.repeat_span),
                FaultDuration::UntilHealed => true,
                FaultDuration::Immediate => false,
            }
    }

    /// Returns whether the fault keeps its targets down until another step ends it.
    fn keeps_down(&self) -> bool {
        let impact = self.fault.impact();
        !self.ended
            && self.restart_timeout.is_none()
            && matches!(
                self.fault.duration,
                FaultDuration::UntilHealed | FaultDuration::UntilKubeletRestart
            )
            && (impact.keeps_dead || impact.pauses || impact.terminates_processes && impact.blocks_writes)
            && matches!(self.fault.targets, Targets::Nodes(_))
    }
}

impl Timeline {
    /// Returns the faults that may be active.
    pub(super) fn active_faults(&self) -> impl Iterator<Item = &TrackedFault> {
        self.faults.iter().filter(|tracked| tracked.may_be_active(self.elapsed))
    }

    /// Returns the started nodes, except those that a fault may be making unhealthy at this step.
    pub(super) fn healthy_nodes(&self) -> Nodes {
        let impaired = self.active_faults().flat_map(|tracked| &tracked.impaired);
        &self.started - &impaired.copied().collect()
    }

    /// Returns the started nodes and services, except those that a `kill` or `stop` may still be keeping down.
    pub(super) fn running_nodes(&self) -> Nodes {
        let dead = self.active_faults().filter(|tracked| tracked.is_ended_by_start());
        &(&self.started | &self.services) - &dead.flat_map(|tracked| &tracked.targets).copied().collect()
    }

    /// Returns whether a fault without a duration makes the node unhealthy, and no step has healed that fault yet.
    pub(super) fn is_impaired_until_healed(&self, node: usize) -> bool {
        let stays = |tracked: &&TrackedFault| !tracked.ended && tracked.fault.duration == FaultDuration::UntilHealed;
        self.faults
            .iter()
            .filter(stays)
            .any(|tracked| tracked.impaired.contains(&node))
    }

    /// Returns the fault that definitely keeps a node down, or paused if `or_paused` is set.
    pub(super) fn fault_keeping_down(&self, node: usize, or_paused: bool) -> Option<&TrackedFault> {
        self.faults
            .iter()
            .filter(|tracked| or_paused || !tracked.fault.impact().pauses)
            .find(|tracked| tracked.keeps_down() && tracked.targets.contains(&node))
    }
}

impl Checker<'_> {
    /// Records that `fault` is active on `targets` from the current step on. `repeat_span` is the longest time from its
    /// first injection to its last, or zero if it does not repeat.
    pub(super) fn track_fault(&mut self, fault: &Fault, targets: &[NodeName], repeat_span: Ms) {
        let (targets, impact): (Nodes, _) = (self.plan.target_indices(targets), fault.impact());
        let mut impaired = match cut_off_nodes(&self.plan, fault, &self.powers) {
            _ if impact.only_degrades() || impact.restarts => Nodes::new(),
            Some(cut_off) => &targets & &cut_off,
            None => self.plan.nodes_down_with(&Vec::from_iter(targets.clone())),
        };
        if !impact.restarts {
            // A node also falls behind if the fault takes away its last route to the quorum.
            let mut net = net_of(&self.plan, self.plan.network.consensus);
            net.powers.clone_from(&self.powers);
            let mut effects = self.quorum_effects();
            let before = disconnected_nodes(&net, &effects);
            effects.extend(effects_of(&self.plan, fault, &Vec::from_iter(targets.clone())));
            impaired.extend(&disconnected_nodes(&net, &effects) - &before);
        }
        self.timeline.faults.push(TrackedFault {
            fault: fault.clone(),
            targets,
            impaired,
            since: self.timeline.elapsed,
            repeat_span,
            ended: false,
            restart_timeout: self.plan.auto_restarts(fault).then_some(self.plan.timeouts.start),
        });
    }

    /// Resolves a list of selectors to nodes. Returns `None` if a problem was reported or the node list is unknown.
    pub(super) fn select(&mut self, selectors: &At<Selectors>) -> Option<Nodes> {
        if !self.nodes_known {
            return None;
        }
        let (mut included, mut excluded, mut valid) = (Nodes::new(), Nodes::new(), true);
        for selector in selectors.iter() {
            let (text, set) = match selector.strip_prefix('!') {
                Some(rest) => (rest, &mut excluded),
                None => (selector.as_str(), &mut included),
            };
            match self.resolve_selector(selector, text) {
                Some(found) => set.extend(found),
                None => valid = false,
            }
        }
        if selectors.iter().all(|selector| selector.starts_with('!')) {
            included = self.all_nodes();
        }
        let selected = &included - &excluded;
        self.forbid_services(&selected, &selectors.at)?;
        self.forbid_twins(&selected, &selectors.at)?;
        let (message, help) = if selectors.is_empty() {
            let help = "omit the key to select all started nodes without an active fault, or write [\"all\"]";
            ("an empty list selects no nodes", help)
        } else if valid && selected.is_empty() {
            let help = "the selectors that start with `!` exclude every node; remove one of them";
            ("this list selects no nodes", help)
        } else {
            return valid.then_some(selected);
        };
        self.reject(code::EMPTY_SELECTION, &selectors.at, message, "empty selection", help)
    }

    /// Resolves selectors to nodes that must have been started.
    pub(super) fn select_started(&mut self, selectors: &At<Selectors>) -> Option<Nodes> {
        let nodes = self.select(selectors)?;
        self.require_started(&nodes, &selectors.at).map(|()| nodes)
    }

    /// Resolves selectors to nodes that must have been started, and that no fault keeps down or paused.
    pub(super) fn select_running(&mut self, selectors: &At<Selectors>) -> Option<Nodes> {
        let nodes = self.select(selectors)?;
        self.require_running(&nodes, &selectors.at).map(|()| nodes)
    }

    /// Checks that the nodes have been started, and that no fault keeps them down or paused.
    pub(super) fn require_running(&mut self, nodes: &Nodes, at: &Span) -> Option<()> {
        self.require_started(nodes, at)?;
        self.require_up(nodes, at, true)
    }

    /// Resolves one selector, given without its `!` prefix.
    fn resolve_selector(&mut self, selector: &At<String>, text: &str) -> Option<Nodes> {
        if text == "all" {
            return Some(self.all_nodes());
        }
        if let Some(id) = text.strip_prefix('@') {
            return self.targets_of(selector, id);
        }
        let nodes = &self.plan.network.nodes;
        let groups: BTreeSet<&str> = nodes.iter().map(|node| node.group.as_str()).collect();
        let groups = Vec::from_iter(groups);
        let (found, message, help) = if let Some(group) = text.strip_prefix("group:") {
            let found = self.nodes_where(|node| node.group == group);
            (found, format!("unknown group `{group}`"), did_you_mean(group, groups))
        } else if let Some(context) = text.strip_prefix("cluster:") {
            let contexts = &self.plan.kubernetes.contexts;
            let found = self.nodes_where(|node| contexts.get(&node.name).is_some_and(|own| own == context));
            let known: BTreeSet<&str> = contexts.values().map(String::as_str).collect();
            (
                found,
                format!("no group has the context `{context}`"),
                did_you_mean(context, known),
            )
        } else if let Some(keyword @ ("validator" | "full")) = text.strip_prefix("role:") {
            let role = if keyword == "full" { Role::Full } else { Role::Validator };
            let (found, help) = (self.nodes_where(|node| node.role == role), list(&groups, 12));
            (
                found,
                format!("no node has the role `{keyword}`"),
                format!("groups: {help}"),
            )
        } else if let Some(keyword) = text.strip_prefix("role:") {
            let help = did_you_mean(keyword, ["validator", "full"]);
            (Nodes::new(), format!("unknown role `{keyword}`"), help)
        } else if self.plan.node_index(text).is_some() && groups.contains(&text) {
            let message = format!("`{text}` is both a node and a group");
            let help = format!("write `group:{text}` to select the group, or rename the group");
            return self.reject(code::UNKNOWN_NODE, &selector.at, message, "ambiguous name", help);
        } else {
            let mut found = self.nodes_where(|node| node.name == text || node.group == text);
            found.extend(self.plan.target_indices::<Nodes>([&text.to_owned()]));
            if !found.is_empty() {
                return Some(found);
            }
            let help = did_you_mean(text, self.plan.target_names().map(String::as_str).chain(groups));
            (found, format!("unknown node or group `{text}`"), help)
        };
        if found.is_empty() {
            return self.reject(code::UNKNOWN_NODE, &selector.at, message, "not found", help);
        }
        Some(found)
    }

    /// Returns the targets of an earlier fault.
    fn targets_of(&mut self, selector: &At<String>, id: &str) -> Option<Nodes> {
        let selector = selector.with(id.to_owned());
        self.resolve_ref(&selector, RefKind::Fault)?;
        let tracked = self.timeline.faults.iter().find(|tracked| tracked.fault.id == id)?;
        if let Targets::Nodes(names) = &tracked.fault.targets {
            return Some(self.plan.target_indices(names));
        }
        let message = format!("the targets of `{id}` are not known until run time");
        let help = "`pick = \"leader\"` is resolved when the step starts; name the nodes in this step or in that fault";
        self.reject(code::PICK, &selector.at, message, "targets the current leader", help)
    }

    /// Resolves a fault's `nodes` and `pick` to its targets. Rejects nodes that cannot have a fault of this `impact`.
    pub(super) fn resolve_targets(&mut self, step: &FaultStep<'_>, impact: Impact) -> Option<Targets> {
        let (nodes, pick) = (step.shared.nodes.as_ref(), step.shared.pick.as_ref());
        let mut healthy = self.timeline.healthy_nodes();
        healthy.retain(|node| !impact.twins || self.plan.twins().any(|(_, own)| own == *node && self.powers[own] > 0));
        let candidates = match nodes {
            Some(selectors) => {
                let selected = self.select_started(selectors)?;
                if pick.is_some() {
                    &selected & &healthy
                } else {
                    self.require_up(&selected, &selectors.at, impact.needs_running_targets())?;
                    selected
                }
            }
            None if !self.nodes_known || self.step_has_parse_error => return None,
            None => healthy,
        };
        let span = pick.map_or(nodes.map_or(step.span(), |nodes| &nodes.at), |pick| &pick.at);
        if candidates.is_empty() {
            let message = "no eligible targets: every candidate may have an active fault or has not been started";
            let help = format!(
                "heal a fault first; faults that may be active: {}",
                self.list_active_faults()
            );
            return self.reject(code::EMPTY_SELECTION, span, message, "no eligible nodes", help);
        }
        match pick {
            None => Some(Targets::Nodes(self.names(&candidates))),
            Some(pick) => self.pick(&step.ctx.id, pick, &candidates),
        }
    }

    fn pick(&mut self, id: &str, keyword: &At<String>, candidates: &Nodes) -> Option<Targets> {
        let pick = match keyword.as_str() {
            "leader" => return self.pick_leader(keyword, candidates),
            "half" => Pick::Half,
            "f" => Pick::F,
            "f+1" => Pick::FPlusOne,
            "minority" => Pick::Minority,
            number => match number.parse::<usize>() {
                Ok(count) if count > 0 => Pick::Count(count),
                _ => {
                    let keywords = ["1", "half", "f", "f+1", "minority", "leader"];
                    let message = format!("invalid value \"{number}\" for `pick`");
                    let help = did_you_mean(number, keywords);
                    return self.reject(code::PICK, &keyword.at, message, "unknown value", help);
                }
            },
        };
        let order = shuffled(self.plan.seed, id, candidates);
        let picked = match pick {
            // A count needs no quorum calculation.
            Pick::Count(count) if count <= order.len() => order[..count].to_vec(),
            Pick::Count(count) => {
                let names = list(&self.names(candidates), 12);
                let message = format!("cannot pick {count} nodes from {} candidates: {names}", order.len());
                let help = "`pick` skips selected nodes that have not been started or that may have an active fault";
                return self.reject(code::PICK, &keyword.at, message, "too few candidates", help);
            }
            _ => {
                let mut net = net_of(&self.plan, self.plan.network.consensus);
                net.powers.clone_from(&self.powers);
                match quorum::pick(&net, &self.quorum_effects(), &order, pick) {
                    Ok(picked) => picked,
                    Err(reason) => {
                        let message = format!("cannot satisfy `pick = \"{keyword}\"`: {reason}");
                        let help = format!("faults that may be active: {}", self.list_active_faults());
                        let label = "rejected by quorum analysis";
                        return self.reject(code::QUORUM_PICK, &keyword.at, message, label, help);
                    }
                }
            }
        };
        Some(Targets::Nodes(self.names(&picked.into_iter().collect())))
    }

    fn pick_leader(&mut self, keyword: &At<String>, candidates: &Nodes) -> Option<Targets> {
        let help = "pick a number of nodes, or list them in `nodes`";
        let message = "cannot identify the leader: the keys of attached pods are unknown";
        self.forbid_attached(&keyword.at, message, help)?;
        self.forbid_defined(&keyword.at, "a chain definition has no query for the leader", help)?;
        let among: Nodes = candidates.iter().copied().filter(|&i| self.powers[i] > 0).collect();
        if among.is_empty() {
            let message = "cannot pick the leader: none of the candidates is a validator";
            let help = format!("candidates: {}", list(&self.names(candidates), 12));
            return self.reject(code::PICK, &keyword.at, message, "requires a validator", help);
        }
        Some(Targets::Leader {
            among: self.names(&among),
        })
    }

    /// Returns the effects on the quorum of possibly active faults and of nodes that have not been started.
    fn quorum_effects(&self) -> Vec<Effect> {
        let of_fault =
            |tracked: &TrackedFault| effects_of(&self.plan, &tracked.fault, &Vec::from_iter(tracked.targets.clone()));
        let missing = &self.all_nodes() - &self.timeline.started;
        let missing = (!missing.is_empty()).then_some(Effect::Down(missing));
        self.timeline
            .active_faults()
            .flat_map(of_fault)
            .chain(missing)
            .collect()
    }

    pub(super) fn list_active_faults(&self) -> String {
        let active = self.timeline.active_faults();
        let ids: Vec<String> = active.map(|tracked| format!("`{}`", tracked.fault.id)).collect();
        if ids.is_empty() { "none".into() } else { list(&ids, 6) }
    }

    /// Checks that all of the nodes have been started.
    pub(super) fn require_started(&mut self, nodes: &Nodes, at: &Span) -> Option<()> {
        self.require_running_twins(nodes, at)?;
        let mut late = &(nodes - &self.timeline.started) - &self.timeline.services;
        late.retain(|node| !self.plan.is_twin(*node));
        if late.is_empty() {
            return Some(());
        }
        self.used_before_start.extend(&late);
        if self.may_have_rejected(&["start"]) {
            return None;
        }
        let names = self.list(&late);
        let message = format!("nodes not started before this step: {names}");
        let quoted = names.replace(", ", "\", \"");
        let help = format!("add `start = {{ nodes = [\"{quoted}\"] }}` before this step, or exclude these nodes");
        let label = "selects nodes that are not running yet";
        self.reject(code::NOT_STARTED, at, message, label, help)
    }

    /// Checks that no earlier fault keeps any of the nodes down, or paused if `or_paused` is set.
    pub(super) fn require_up(&mut self, nodes: &Nodes, at: &Span, or_paused: bool) -> Option<()> {
        let down = |&node| Some((node, &self.timeline.fault_keeping_down(node, or_paused)?.fault));
        let Some((node, Fault { id, keyword, .. })) = nodes.iter().find_map(down) else {
            return Some(());
        };
        let name = self.name(node);
        let message = format!("`{name}` is down: the {keyword} fault `{id}` has not been healed");
        let help = format!("heal it first (`heal = [\"{id}\"]`), or exclude the node with \"!{name}\"");
        self.reject(code::ALREADY_DOWN, at, message, &format!("`{name}` is down here"), help)
    }

    /// Returns the nodes that satisfy `matches`, without twins, which are selected only by name.
    pub(super) fn nodes_where(&self, matches: impl Fn(&Node) -> bool) -> Nodes {
        let nodes = &self.plan.network.nodes;
        (0..nodes.len())
            .filter(|index| !nodes[*index].is_twin() && matches(&nodes[*index]))
            .collect()
    }

    pub(super) fn all_nodes(&self) -> Nodes {
        self.nodes_where(|_| true)
    }

    pub(super) fn name(&self, node: usize) -> NodeName {
        self.plan.node_names([&node]).concat()
    }

    pub(super) fn names(&self, nodes: &Nodes) -> Vec<NodeName> {
        self.plan.node_names(nodes)
    }

    /// Formats the names of up to six of `nodes` for an error message.
    pub(super) fn list(&self, nodes: &Nodes) -> String {
        list(&self.names(nodes), 6)
    }
}

/// Shuffles the candidates. The order depends only on the seed and the step's ID, so editing other steps does not
/// change it.
fn shuffled(seed: u64, id: &str, candidates: &Nodes) -> Vec<usize> {
    SeededRng::new(seed, id).shuffled(candidates)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_seed_and_id_give_the_same_order() {
        let nodes: Nodes = (0..10).collect();
        assert_eq!(shuffled(7, "a", &nodes), shuffled(7, "a", &nodes));
        assert_ne!(shuffled(7, "a", &nodes), shuffled(8, "a", &nodes));
        assert_ne!(shuffled(7, "a", &nodes), shuffled(7, "b", &nodes));
        let mut sorted = shuffled(7, "a", &nodes);
        sorted.sort_unstable();
        assert_eq!(sorted, (0..10).collect::<Vec<_>>());
    }

    #[test]
    fn order_for_a_seed_is_stable() {
        // If this fails, previously printed seeds now pick different nodes.
        let nodes: Nodes = (0..6).collect();
        assert_eq!(shuffled(1, "victim", &nodes), [1, 5, 0, 3, 4, 2]);
    }
}
