//! Adds twins to the network, and validates the steps that start them, select them or expect their double signs.

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::codes::scenario as code;
use trialnet_model::effects::net_of;
use trialnet_model::query::BuiltinClient;
use trialnet_model::{Condition, Fault, Node, Role, Start, SyncMode, quorum};

use super::Checker;
use crate::diag::Span;
use crate::random::SeededRng;
use crate::raw::{self, At, OptionalKey as _, Selectors};
use crate::select::Nodes;

impl Checker<'_> {
    /// Adds the nodes that the scenario's faults start. Their addresses and links must exist before the first step.
    pub(super) fn add_fault_nodes(&mut self, raw: &raw::Scenario) {
        if !self.nodes_known || self.plan.network.attach.is_some() {
            return;
        }
        let steps = raw.steps.iter().flat_map(|steps| steps.iter());
        let steps = steps.filter(|step| self.is_own_step(step)).map(|step| &step.fault.0);
        let schedule = raw
            .chaos
            .iter()
            .flat_map(|chaos| &chaos.schedule)
            .flat_map(|entries| entries.iter());
        let faults: Vec<_> = steps.chain(schedule.map(|entry| &entry.fault.0)).flatten().collect();
        for fault in faults {
            fault.table.add_nodes(self, &fault.shared);
        }
        if let Some(chaos) = &raw.chaos {
            let validators = self.chaos_twin_validators(chaos);
            self.add_twins(&validators, None);
        }
        self.link_twins();
        self.reset_node_state();
    }

    /// Returns the nodes that `selectors` may select when their step is validated, which also reports any error.
    pub(crate) fn twin_candidates(&mut self, selectors: Option<&At<Selectors>>) -> Nodes {
        let known = self.problems.len();
        let selected = selectors.and_then(|selectors| self.select(selectors));
        self.problems.truncate(known);
        selected.unwrap_or_else(|| self.nodes_where(|node| node.power > 0))
    }

    /// Returns the validators that a generated schedule may twin. They are the same for the whole run, because a
    /// validator that has double-signed still counts against the fault tolerance after its twin has stopped.
    pub(super) fn chaos_twin_validators(&mut self, chaos: &raw::Chaos) -> Nodes {
        if chaos.kinds.as_ref().and_then(|kinds| kinds.twin.value()).unwrap_or(0) == 0 {
            return Nodes::new();
        }
        let voting = self.nodes_where(|node| node.power > 0 && node.start == Start::Auto);
        let candidates = &self.twin_candidates(chaos.nodes.as_ref()) & &voting;
        let (net, mut chosen) = (net_of(&self.plan, self.plan.network.consensus), Vec::new());
        for node in SeededRng::new(self.plan.seed, "[twins]").shuffled(&candidates) {
            chosen.push(node);
            if !quorum::tolerates_byzantine(&net, &chosen) {
                chosen.pop();
            }
        }
        chosen.into_iter().collect()
    }

    /// Adds a twin for each of `validators` that has none.
    pub(crate) fn add_twins(&mut self, validators: &Nodes, peers: Option<&At<Selectors>>) {
        for &index in validators {
            let validator = self.plan.network.nodes[index].clone();
            let name = Node::twin_name(&validator.name);
            if let Some(peers) = peers {
                self.twin_peers.push((name.clone(), peers.clone()));
            }
            if self.plan.node_index(&name).is_some() {
                continue;
            }
            if let Some(context) = self.plan.kubernetes.contexts.get(&validator.name).cloned() {
                self.plan.kubernetes.contexts.insert(name.clone(), context);
            }
            self.plan.network.nodes.push(Node {
                name,
                role: Role::Full,
                power: 0,
                start: Start::Manual,
                sync: SyncMode::Blocks,
                signs_as: Some(validator.name.clone()),
                twin_of: Some(validator.name.clone()),
                ..validator
            });
        }
    }

    /// Links each twin to its `peers`, or else to its validator's peers and their twins.
    fn link_twins(&mut self) -> Option<()> {
        let (mut links, mut own_peers) = (BTreeSet::new(), BTreeMap::new());
        for (name, selectors) in std::mem::take(&mut self.twin_peers) {
            let twin = self.plan.node_index(&name)?;
            let peers = &self.with_twins(true, |check| check.select(&selectors))? - &[twin].into();
            if own_peers
                .insert(twin, peers.clone())
                .is_some_and(|earlier| earlier != peers)
                || peers.is_empty()
            {
                let help = "a twin keeps its peers for the whole run; list the same other nodes in each `twin` step";
                return self.reject(
                    code::TWIN,
                    &selectors.at,
                    format!("invalid peers for `{name}`"),
                    "invalid peers",
                    help,
                );
            }
            for peer in peers {
                // The chain decides which of two peers dials the other.
                let pair = [peer.min(twin), peer.max(twin)];
                let dials = self
                    .chain?
                    .topology(&pair.map(|node| self.plan.network.nodes[node].clone()));
                links.extend(dials.into_iter().map(|(from, to)| (pair[from], pair[to])));
            }
        }
        let twins: Vec<_> = self
            .plan
            .twins()
            .filter(|(twin, _)| !own_peers.contains_key(twin))
            .collect();
        let twin_of = |node| {
            twins
                .iter()
                .find_map(|&(twin, validator)| (validator == node).then_some(twin))
        };
        for &(from, to) in &self.plan.network.links {
            let (from_twin, to_twin) = (twin_of(from), twin_of(to));
            links.extend(
                [from_twin.zip(Some(to)), Some(from).zip(to_twin), from_twin.zip(to_twin)]
                    .iter()
                    .flatten(),
            );
        }
        self.plan.network.links.extend(links);
        Some(())
    }

    /// Runs `select`, whose selectors may name twins if `allowed` is set.
    pub(crate) fn with_twins<T>(&mut self, allowed: bool, select: impl FnOnce(&mut Self) -> T) -> T {
        let before = std::mem::replace(&mut self.allows_twins, allowed);
        let selected = select(self);
        self.allows_twins = before;
        selected
    }

    /// Rejects a selection that has a twin, except inside [`Self::with_twins`].
    pub(crate) fn forbid_twins(&mut self, selected: &Nodes, at: &Span) -> Option<()> {
        let Some(&twin) = selected
            .iter()
            .find(|node| self.plan.is_twin(**node) && !self.allows_twins)
        else {
            return Some(());
        };
        let message = format!("the twin `{}` cannot be selected here", self.name(twin));
        let help = "link faults and expectations can select a twin; to stop it, heal its `twin` fault";
        self.reject(code::TWIN, at, message, "selects a twin", help)
    }

    /// Checks that a fault may be running each twin among `nodes`.
    pub(crate) fn require_running_twins(&mut self, nodes: &Nodes, at: &Span) -> Option<()> {
        let stopped = nodes
            .iter()
            .find(|node| self.plan.is_twin(**node) && !self.is_twin_active(&self.name(**node)));
        let Some(&twin) = stopped.filter(|_| !self.may_have_rejected(&["twin"])) else {
            return Some(());
        };
        let message = format!("`{}` is not running at this step", self.name(twin));
        let help = "move this step between the `twin` step and its `heal`";
        self.reject(code::TWIN, at, message, "not running", help)
    }

    fn is_twin_active(&self, twin: &String) -> bool {
        (self.timeline.active_faults()).any(|tracked| tracked.fault.twins().contains(twin))
    }

    pub(crate) fn require_unsafe_double_sign(&mut self, is_set: bool, at: &Span) -> Option<()> {
        if is_set {
            return Some(());
        }
        let message = "a twin makes its validator double-sign";
        let help = "set `unsafe_double_sign = true` to test this deliberately";
        self.reject(code::TWIN, at, message, "needs confirmation", help)
    }

    pub(super) fn require_key_files(&mut self, at: &Span) -> Option<()> {
        if !self.chain?.definition(&self.plan.network).key_files.is_empty() {
            return Some(());
        }
        let message = format!(
            "cannot start a twin on {}: the chain has no `key_files`",
            self.plan.network.chain_name()
        );
        let help = "list the files of a validator's key in `key_files` of the chain definition; on devnodes, use \
                    `misbehave`";
        self.reject_on_chain(at, message, help)
    }

    /// Checks that each target of a `twin` fault can get a twin at the current step.
    pub(crate) fn check_twin_targets(&mut self, at: &Span, fault: &Fault) -> Option<()> {
        self.require_key_files(at)?;
        for name in fault.targets.nodes() {
            let (problem, help) = if self.powers[self.plan.node_index(name)?] == 0 {
                ("is not a validator at this step", "select validators in `nodes`")
            } else if self.is_twin_active(&Node::twin_name(name)) {
                ("may still have a twin", "heal the earlier `twin` fault first")
            } else if self
                .plan
                .upgrades()
                .any(|(_, upgrade)| upgrade.nodes().any(|node| node == name))
            {
                (
                    "was upgraded, but its twin would run the initial version",
                    "move this step before the upgrade",
                )
            } else {
                continue;
            };
            return self.reject(code::TWIN, at, format!("`{name}` {problem}"), "invalid target", help);
        }
        Some(())
    }

    /// Whether trialnet can read the evidence of double signs from the chain's blocks.
    pub(super) fn reads_evidence(&self) -> bool {
        let reads_cometbft = (self.plan.network.queries())
            .is_some_and(|queries| queries.client == Some(BuiltinClient::Cometbft) && queries.block.is_none());
        reads_cometbft || self.chain.is_some_and(|chain| chain.info().commits_evidence)
    }

    /// Validates the condition of an `expect.evidence`.
    pub(super) fn evidence_condition(&mut self, raw: &At<raw::Evidence>) -> Option<Condition> {
        if !self.reads_evidence() {
            let message = "trialnet can read evidence only from CometBFT's blocks";
            return self.reject_on_chain(&raw.key, message, "use `expect.rpc` or `expect.log` instead");
        }
        self.forbid_attached(
            &raw.key,
            "the keys of attached pods are unknown",
            "use `expect.rpc` instead",
        )?;
        self.require_known_keys(&raw.key)?;
        let selectors = raw.against.as_ref()?;
        let validators = self.select(selectors)?;
        for &index in &validators {
            let node = &self.plan.network.nodes[index];
            if !self.plan.ever_validates(node) {
                let message = format!("`{}` is not a validator, so it signs nothing", node.name);
                return self.reject(
                    code::BOUNDS,
                    &selectors.at,
                    message,
                    "not a validator",
                    "select validators",
                );
            }
            if self.plan.network.jails {
                self.powers[index] = 0;
            }
        }
        Some(Condition::Evidence {
            against: self.names(&validators),
        })
    }
}

#[cfg(test)]
mod tests {
    use trialnet_model::{LinkSet, Plan};

    use crate::validate::tests::options;
    use crate::{Options, load_text};

    fn plan(validators: usize, seed: u64, rest: &str) -> Plan {
        let text = format!(
            "format = 2\nname = \"test\"\nnetwork.chain = \"cometbft\"\n\
             network.groups.v = {{ role = \"validator\", count = {validators} }}\n{rest}"
        );
        load_text(
            "test.toml",
            &text,
            &Options {
                seed: Some(seed),
                ..options()
            },
        )
        .unwrap_or_else(|error| panic!("{error}"))
    }

    fn twin(keys: &str) -> String {
        format!("[[steps]]\ntwin = {{ {keys}, unsafe_double_sign = true }}\n")
    }

    #[test]
    fn the_quorum_analysis_states_whether_safety_must_hold() {
        let reason = |validators, keys| plan(validators, 1, &twin(keys)).quorum.remove(0).reason;
        assert!(reason(4, "nodes = ['v-0']").contains("safety must hold: Byzantine power 10 of 40"));
        assert!(reason(4, "pick = '2'").contains("safety is not guaranteed: Byzantine power 20 of 40"));
        assert!(reason(3, "nodes = ['v-0']").contains("safety is not guaranteed"));
    }

    #[test]
    fn a_twin_has_the_peers_of_its_validator_unless_it_lists_its_own() {
        let dialed = |keys| {
            let plan = plan(4, 1, &twin(keys));
            plan.node_names(
                plan.network
                    .links
                    .iter()
                    .filter(|(from, _)| *from == 4)
                    .map(|(_, to)| to),
            )
        };
        assert_eq!(dialed("nodes = ['v-0', 'v-1']"), ["v-1", "v-2", "v-3", "v-1-twin"]);
        assert_eq!(dialed("nodes = ['v-0'], peers = ['v-3']"), ["v-3"]);
    }

    #[test]
    fn only_validators_are_picked() {
        let rest = "network.groups.f = { role = 'full', count = 8 }\n".to_owned() + &twin("pick = '1'");
        (0..8).for_each(|seed| assert_eq!(plan(4, seed, &rest).twins().count(), 4));
    }

    #[test]
    fn an_unlisted_twin_is_on_the_side_of_its_validator() {
        let plan = plan(
            4,
            1,
            &(twin("nodes = ['v-0']") + "[[steps]]\npartition.sides = [['!v-0'], ['v-0']]"),
        );
        let (links, _) = plan
            .every_fault()
            .flat_map(|fault| fault.link_impairments())
            .next()
            .unwrap();
        assert_eq!(
            *links,
            LinkSet::Between(vec![plan.node_names(&[1, 2, 3]), plan.node_names(&[0, 4])])
        );
    }

    #[test]
    fn generated_twins_stay_below_a_third_and_opposite_their_validators() {
        let chaos = "[chaos]\nduration = '20s'\nevery = '500ms'\nkinds = { twin = 1, partition = 1 }\n\
                     unsafe_double_sign = true\n[[steps]]\nwait = '1s'";
        for validators in 4..=10 {
            let plan = plan(validators, validators as u64, chaos);
            assert_eq!(plan.twins().count(), (validators - 1) / 3);
            let started: Vec<_> = plan.every_fault().flat_map(|fault| fault.twins()).collect();
            assert!(!started.is_empty() && started.iter().all(|twin| plan.node_index(twin).is_some()));
            for (links, _) in plan.every_fault().flat_map(|fault| fault.link_impairments()) {
                let name = |node: usize| &plan.network.nodes[node].name;
                assert!(
                    plan.twins()
                        .all(|(twin, validator)| links.contains(&[], name(twin), name(validator)))
                );
            }
        }
    }
}
