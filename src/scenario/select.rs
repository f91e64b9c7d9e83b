//! Resolves node selectors and `pick`, and tracks which nodes have an active fault at each step.

use std::collections::BTreeSet;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use sha2::{Digest, Sha256};
use trialnet_model::codes::scenario as code;
use trialnet_model::effects::net_of;
use trialnet_model::quorum::{Effect, Pick};
use trialnet_model::{Fault, FaultDuration, FaultKind, Ms, NodeName, Role, Targets, quorum};

use super::diag::{Problem, did_you_mean, list};
use super::quorum_analysis;
use super::raw::{At, Selectors};
use super::validate::{Checker, RefKind, StepContext};

/// A set of node indices.
pub(super) type Nodes = BTreeSet<usize>;

/// The statically known state of the network before a step.
#[derive(Clone, Debug, Default)]
pub(super) struct Timeline {
    /// Nodes that have been started.
    pub(super) started: Nodes,
    /// Lower bound on the elapsed time.
    pub(super) elapsed: Ms,
    /// All faults planned so far.
    pub(super) faults: Vec<TrackedFault>,
}

/// A fault on the timeline.
#[derive(Clone, Debug)]
pub(super) struct TrackedFault {
    pub(super) fault: Fault,
    /// The fault's targets, minus those that a `start` step has brought back.
    pub(super) targets: Nodes,
    /// Nodes that this fault excludes from steps that omit `nodes`.
    pub(super) impaired: Nodes,
    /// [`Timeline::elapsed`] when the injection was verified.
    pub(super) since: Ms,
    /// Latest start of the last repetition, relative to the first injection.
    pub(super) repeat_span: Ms,
    /// Whether the fault has definitely ended.
    pub(super) ended: bool,
    /// Time within which Kubernetes restarts the targets. `None` if it does not restart them.
    pub(super) restart_timeout: Option<Ms>,
}

impl TrackedFault {
    /// Returns whether a `start` step ends this fault for the nodes that it starts.
    pub(super) const fn is_ended_by_start(&self) -> bool {
        matches!(self.fault.kind, FaultKind::Kill | FaultKind::Stop) && self.restart_timeout.is_none()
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
        !self.ended
            && self.restart_timeout.is_none()
            && matches!(
                self.fault.duration,
                FaultDuration::UntilHealed | FaultDuration::UntilKubeletRestart
            )
            && matches!(
                self.fault.kind,
                FaultKind::Kill | FaultKind::Stop | FaultKind::Pause | FaultKind::DiskReadOnly
            )
            && matches!(self.fault.targets, Targets::Nodes(_))
    }
}

impl Timeline {
    /// Returns the faults that may be active.
    pub(super) fn active_faults(&self) -> impl Iterator<Item = &TrackedFault> {
        self.faults.iter().filter(|tracked| tracked.may_be_active(self.elapsed))
    }

    /// Returns the started nodes that no possibly active fault impairs.
    pub(super) fn healthy_nodes(&self) -> Nodes {
        let touched: Nodes = self
            .active_faults()
            .flat_map(|tracked| tracked.impaired.iter().copied())
            .collect();
        self.started.difference(&touched).copied().collect()
    }

    /// Returns whether a fault impairs the node until another step ends it.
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
            .filter(|tracked| or_paused || tracked.fault.kind != FaultKind::Pause)
            .find(|tracked| tracked.keeps_down() && tracked.targets.contains(&node))
    }
}

impl Checker<'_> {
    /// Resolves a list of selectors to nodes. Returns `None` if a problem was reported or the node list is unknown.
    pub(super) fn select(&mut self, selectors: &At<Selectors>) -> Option<Nodes> {
        if !self.nodes_known {
            return None;
        }
        let mut included = Nodes::new();
        let mut excluded = Nodes::new();
        let mut only_exclusions = true;
        let mut valid = true;
        for selector in selectors.iter() {
            let (text, set) = match selector.strip_prefix('!') {
                Some(rest) => (rest, &mut excluded),
                None => {
                    only_exclusions = false;
                    (selector.as_str(), &mut included)
                }
            };
            match self.resolve_selector(selector, text) {
                Some(found) => set.extend(found),
                None => valid = false,
            }
        }
        if !valid {
            return None;
        }
        if only_exclusions && !selectors.is_empty() {
            included = (0..self.plan.network.nodes.len()).collect();
        }
        let selected: Nodes = included.difference(&excluded).copied().collect();
        if selected.is_empty() {
            let problem = if selectors.is_empty() {
                Problem::new(code::EMPTY_SELECTION, &selectors.at, "an empty list selects no nodes")
                    .help("omit the key to select all started nodes without an active fault, or write [\"all\"]")
            } else {
                Problem::new(code::EMPTY_SELECTION, &selectors.at, "this list selects no nodes")
                    .help("the `!` selectors exclude every selected node")
            };
            self.problems.push(problem.label("empty selection"));
            return None;
        }
        Some(selected)
    }

    /// Resolves one selector, given without its `!` prefix.
    fn resolve_selector(&mut self, place: &At<String>, text: &str) -> Option<Nodes> {
        let nodes = &self.plan.network.nodes;
        let all = || nodes.iter().enumerate();
        if text == "all" {
            return Some((0..nodes.len()).collect());
        }
        if let Some(id) = text.strip_prefix('@') {
            return self.targets_of(place, id);
        }
        let groups: BTreeSet<&str> = nodes.iter().map(|node| node.group.as_str()).collect();
        if let Some(group) = text.strip_prefix("group:") {
            if groups.contains(group) {
                return Some(all().filter(|(_, node)| node.group == group).map(|(i, _)| i).collect());
            }
            let help = did_you_mean(group, groups.iter().copied());
            return self.report_unknown_node(place, format!("unknown group `{group}`"), help);
        }
        if let Some(keyword) = text.strip_prefix("role:") {
            let role = match keyword {
                "validator" => Role::Validator,
                "full" => Role::Full,
                _ => {
                    let help = did_you_mean(keyword, ["validator", "full"]);
                    return self.report_unknown_node(place, format!("unknown role `{keyword}`"), help);
                }
            };
            let found: Nodes = all().filter(|(_, node)| node.role == role).map(|(i, _)| i).collect();
            if found.is_empty() {
                let help = format!("groups: {}", list(&groups.into_iter().collect::<Vec<_>>(), 12));
                return self.report_unknown_node(place, format!("no node has the role `{keyword}`"), help);
            }
            return Some(found);
        }
        let node = self.plan.node_index(text);
        let group: Nodes = all().filter(|(_, node)| node.group == text).map(|(i, _)| i).collect();
        match (node, group.is_empty()) {
            (Some(node), true) => Some([node].into()),
            (None, false) => Some(group),
            (Some(_), false) => {
                let problem = Problem::new(
                    code::UNKNOWN_NODE,
                    &place.at,
                    format!("`{text}` is both a node and a group"),
                )
                .label("ambiguous name")
                .help(format!("write `group:{text}` to select the group, or rename the group"));
                self.problems.push(problem);
                None
            }
            (None, true) => {
                let mut known: Vec<&str> = nodes.iter().map(|node| node.name.as_str()).collect();
                known.extend(groups);
                let help = did_you_mean(text, known);
                self.report_unknown_node(place, format!("unknown node or group `{text}`"), help)
            }
        }
    }

    fn report_unknown_node(&mut self, place: &At<String>, message: String, help: String) -> Option<Nodes> {
        self.problems.push(
            Problem::new(code::UNKNOWN_NODE, &place.at, message)
                .label("not found")
                .help(help),
        );
        None
    }

    /// Returns the targets of an earlier fault.
    fn targets_of(&mut self, place: &At<String>, id: &str) -> Option<Nodes> {
        let place = At {
            key: place.key.clone(),
            at: place.at.clone(),
            value: id.to_owned(),
        };
        self.resolve_ref(&place, RefKind::Fault)?;
        let tracked = self.timeline.faults.iter().find(|tracked| tracked.fault.id == id)?;
        if let Targets::Nodes(names) = &tracked.fault.targets {
            return Some(names.iter().filter_map(|name| self.plan.node_index(name)).collect());
        }
        let problem = Problem::new(
            code::PICK,
            &place.at,
            format!("the targets of `{id}` are not known until run time"),
        )
        .label("targets the current leader")
        .help(
            "`pick = \"leader\"` is resolved when the step starts; list the nodes explicitly in one of the two steps",
        );
        self.problems.push(problem);
        None
    }

    /// Resolves a fault's `nodes` and `pick` to its targets.
    pub(super) fn resolve_targets(
        &mut self,
        here: &StepContext,
        nodes: Option<&At<Selectors>>,
        pick: Option<&At<String>>,
    ) -> Option<Targets> {
        let free = self.timeline.healthy_nodes();
        let candidates = match nodes {
            Some(selectors) => {
                let selected = self.select(selectors)?;
                if !self.require_started(&selected, selectors) {
                    return None;
                }
                if pick.is_some() {
                    selected.intersection(&free).copied().collect()
                } else {
                    let or_paused = matches!(here.action, "pause" | "misbehave" | "restart");
                    self.require_up(&selected, selectors, or_paused)?;
                    selected
                }
            }
            None if !self.nodes_known || self.step_has_parse_error => return None,
            None => free,
        };
        let span = pick.map_or(nodes.map_or(&here.key, |nodes| &nodes.at), |pick| &pick.at);
        if candidates.is_empty() {
            let problem = Problem::new(
                code::EMPTY_SELECTION,
                span,
                "no eligible targets: every candidate may have an active fault or has not been started",
            )
            .label("no eligible nodes")
            .help(format!(
                "heal a fault first; possibly active: {}",
                list(&self.active_fault_ids(), 6)
            ));
            self.problems.push(problem);
            return None;
        }
        match pick {
            None => Some(Targets::Nodes(self.names(&candidates))),
            Some(pick) => self.pick(here, pick, &candidates),
        }
    }

    fn pick(&mut self, here: &StepContext, keyword: &At<String>, candidates: &Nodes) -> Option<Targets> {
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
                    let problem = Problem::new(
                        code::PICK,
                        &keyword.at,
                        format!("invalid value \"{number}\" for `pick`"),
                    )
                    .label("unknown value")
                    .help(did_you_mean(number, keywords));
                    self.problems.push(problem);
                    return None;
                }
            },
        };
        let order = shuffled(self.plan.seed, &here.id, candidates);
        let picked = match pick {
            // A count needs no quorum calculation.
            Pick::Count(count) if count <= order.len() => order[..count].to_vec(),
            Pick::Count(count) => {
                let names = self.names(candidates);
                let problem = Problem::new(
                    code::PICK,
                    &keyword.at,
                    format!(
                        "cannot pick {count} nodes from {} candidates: {}",
                        names.len(),
                        list(&names, 12)
                    ),
                )
                .label("too many")
                .help("only selected nodes that are started and cannot have an active fault are candidates");
                self.problems.push(problem);
                return None;
            }
            _ => {
                let mut net = net_of(&self.plan, self.plan.network.consensus);
                net.powers.clone_from(&self.powers);
                match quorum::pick(&net, &self.quorum_effects(), &order, pick) {
                    Ok(picked) => picked,
                    Err(reason) => {
                        let problem = Problem::new(
                            code::QUORUM_PICK,
                            &keyword.at,
                            format!("cannot satisfy `pick = \"{}\"`: {reason}", keyword.value),
                        )
                        .label("rejected by quorum analysis")
                        .help(format!(
                            "faults that may be active: {}",
                            list(&self.active_fault_ids(), 6)
                        ));
                        self.problems.push(problem);
                        return None;
                    }
                }
            }
        };
        Some(Targets::Nodes(self.names(&picked.into_iter().collect())))
    }

    fn pick_leader(&mut self, keyword: &At<String>, candidates: &Nodes) -> Option<Targets> {
        let help = "pick a number of nodes, or list them in `nodes`";
        if self.reject_if_attached(
            &keyword.at,
            "cannot identify the leader: the keys of attached pods are unknown",
            help,
        ) {
            return None;
        }
        self.require_known_keys(&keyword.at)?;
        let among: Nodes = candidates.iter().copied().filter(|&i| self.powers[i] > 0).collect();
        if among.is_empty() {
            let problem = Problem::new(
                code::PICK,
                &keyword.at,
                "cannot pick the leader: none of the candidates is a validator",
            )
            .label("requires a validator")
            .help(format!("candidates: {}", list(&self.names(candidates), 12)));
            self.problems.push(problem);
            return None;
        }
        Some(Targets::Leader {
            among: self.names(&among),
        })
    }

    /// Returns the effects on the quorum of possibly active faults and of nodes that have not been started.
    fn quorum_effects(&self) -> Vec<Effect> {
        let mut effects: Vec<Effect> = self
            .timeline
            .active_faults()
            .filter_map(|tracked| {
                quorum_analysis::effects_of(&self.plan, &tracked.fault, &self.names(&tracked.targets))
            })
            .collect();
        let missing: Nodes = (0..self.plan.network.nodes.len())
            .filter(|node| !self.timeline.started.contains(node))
            .collect();
        if !missing.is_empty() {
            effects.push(Effect::Down(missing));
        }
        effects
    }

    fn active_fault_ids(&self) -> Vec<String> {
        let on: Vec<String> = self
            .timeline
            .active_faults()
            .map(|tracked| format!("`{}`", tracked.fault.id))
            .collect();
        if on.is_empty() { vec!["none".into()] } else { on }
    }

    /// Reports a problem and returns `false` if any of the nodes has not been started yet.
    pub(super) fn require_started(&mut self, nodes: &Nodes, place: &At<Selectors>) -> bool {
        let late: Nodes = nodes.difference(&self.timeline.started).copied().collect();
        if late.is_empty() {
            return true;
        }
        self.used_before_start.extend(&late);
        if self.may_have_rejected(&["start"]) {
            return false;
        }
        let names = list(&self.names(&late), 6);
        let problem = Problem::new(
            code::NOT_STARTED,
            &place.at,
            format!("nodes not started before this step: {names}"),
        )
        .label("selects nodes that are not running yet")
        .help(format!(
            "add `start = {{ nodes = [\"{}\"] }}` before this step, or exclude these nodes",
            names.replace(", ", "\", \"")
        ));
        self.problems.push(problem);
        false
    }

    /// Reports a problem if an earlier fault keeps any of the nodes down.
    pub(super) fn require_up(&mut self, nodes: &Nodes, place: &At<Selectors>, or_paused: bool) -> Option<()> {
        let Some((node, tracked)) = nodes
            .iter()
            .find_map(|&node| Some((node, self.timeline.fault_keeping_down(node, or_paused)?)))
        else {
            return Some(());
        };
        let (name, id) = (&self.plan.network.nodes[node].name, &tracked.fault.id);
        let problem = Problem::new(
            code::ALREADY_DOWN,
            &place.at,
            format!(
                "`{name}` is down: the {} fault `{id}` has not been healed",
                tracked.fault.kind.keyword()
            ),
        )
        .label(format!("`{name}` is down here"))
        .help(format!(
            "heal it first (`heal = [\"{id}\"]`), or exclude the node with \"!{name}\""
        ));
        self.problems.push(problem);
        None
    }

    pub(super) fn names(&self, nodes: &Nodes) -> Vec<NodeName> {
        nodes.iter().map(|&i| self.plan.network.nodes[i].name.clone()).collect()
    }
}

/// Shuffles the candidates. The order depends only on the seed and the step's ID, so editing other steps does not
/// change it.
fn shuffled(seed: u64, id: &str, candidates: &Nodes) -> Vec<usize> {
    let key: [u8; 32] = Sha256::new()
        .chain_update(seed.to_le_bytes())
        .chain_update(id.as_bytes())
        .finalize()
        .into();
    let mut random = ChaCha8Rng::from_seed(key);
    let mut order: Vec<usize> = candidates.iter().copied().collect();
    // Hand-written Fisher-Yates, so that a library update cannot change which nodes a seed picks.
    for last in (1..order.len()).rev() {
        let bound = u64::try_from(last + 1).expect("the node count fits in a u64");
        let other = usize::try_from(random.next_u64() % bound).expect("the index fits in a usize");
        order.swap(last, other);
    }
    order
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
