//! Tracks the state of each node, the quorum height and the max height.

use std::collections::BTreeMap;

use trialnet_model::record::{RpcFailure, Sample};
use trialnet_model::verdict::Class;
use trialnet_model::{Invariant, Ms, NodeName, Plan, Start};

use super::agreement::Comparison;
use super::effects::{is_quorum, weight};
use super::findings::DraftFinding;
use super::{Judge, MAX_GAP, format_duration, join_list};

/// The observed state of a node.
#[derive(Clone, Debug)]
pub(super) struct NodeTrack {
    pub(super) name: String,
    /// Whether its process was ever started.
    pub(super) started: bool,
    /// Whether its process is running; `None` until the backend reports it.
    pub(super) alive: Option<bool>,
    /// When its process last exited, if it had not responded for `MAX_GAP` by then. Its final height is unknown.
    pub(super) exited_unobserved: Option<Ms>,
    /// Whether it exited unexpectedly. Its RPC failures are then not a separate finding.
    pub(super) crashed: bool,
    /// A description of its last unrequested exit, including its last log lines.
    pub(super) exit: Option<String>,
    /// The exit code of that exit.
    pub(super) exit_code: Option<i32>,
    /// The highest height that it ever reported.
    pub(super) max_height: u64,
    /// Its latest sample, by send time.
    pub(super) last: Option<LastSample>,
    /// The highest height since its data was last removed.
    pub(super) floor: u64,
    /// When its data was last removed.
    pub(super) wiped: Ms,
    pub(super) corruption: Corruption,
    /// Whether its process has restarted, and no termination was requested or planned since.
    pub(super) restarted: bool,
    /// Its current streak of failed requests, if any.
    pub(super) rpc_failure: Option<FailureStreak>,
    /// When it was last polled, with any result.
    pub(super) last_polled: Option<Ms>,
    /// The end of its last observation gap.
    pub(super) gap: Option<Ms>,
    /// The last interval longer than `MAX_GAP` without a response, and the last such interval that no fault explains.
    outage: Option<(Ms, Ms)>,
    unexplained_outage: Option<(Ms, Ms)>,
    /// The number of consecutive lagging samples, and the time of the first.
    pub(super) behind: (u32, Ms),
    /// The number of consecutive caught-up samples during the final recovery.
    pub(super) settled: u32,
    pub(super) peers: Option<u64>,
    /// The highest peer count so far.
    pub(super) max_peers: Option<u64>,
    pub(super) validators: Option<(u64, BTreeMap<String, u64>)>,
    /// Since when it has reported a validator set without voting power, and whether that has a finding.
    pub(super) zero_power: Option<(Ms, bool)>,
    /// Exits and restarts that no step caused.
    pub(super) restarts: u64,
    /// For a node that started late: it is not judged until it catches up or this deadline passes.
    pub(super) join_by: Option<Ms>,
    /// Whether an infrastructure error occurred on this node.
    pub(super) has_infra_error: bool,
}

/// The latest sample of a node.
#[derive(Clone, Debug)]
pub(super) struct LastSample {
    pub(super) sent: Ms,
    pub(super) height: u64,
    pub(super) version: String,
}

/// The state of a node whose files were deliberately corrupted, until it shows that it can recover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Corruption {
    No,
    /// The node has not been started since.
    Down,
    /// The node has been started but has not reported a block.
    Started,
}

/// A streak of failed requests.
#[derive(Clone, Debug)]
pub(super) struct FailureStreak {
    /// When the first failed request that is not excused was sent.
    pub(super) since: Ms,
    /// When the last failed request was sent.
    pub(super) last: Ms,
    pub(super) cause: RpcFailure,
    pub(super) detail: String,
    pub(super) reported: Reported,
}

/// Whether an ongoing failure already has a finding.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Reported {
    #[default]
    No,
    /// Polls were too late to judge. The failure is reported if it persists once polls are on time.
    Inconclusive,
    Yes,
}

impl NodeTrack {
    pub(super) fn new(plan: &Plan, node: usize) -> Self {
        let node = &plan.network.nodes[node];
        Self {
            name: node.name.clone(),
            started: node.start == Start::Auto,
            alive: None,
            exited_unobserved: None,
            crashed: false,
            exit: None,
            exit_code: None,
            max_height: 0,
            last: None,
            floor: 0,
            wiped: Ms(0),
            corruption: Corruption::No,
            restarted: false,
            rpc_failure: None,
            last_polled: None,
            gap: None,
            outage: None,
            unexplained_outage: None,
            behind: (0, Ms(0)),
            settled: 0,
            peers: None,
            max_peers: None,
            validators: None,
            zero_power: None,
            restarts: 0,
            join_by: None,
            has_infra_error: false,
        }
    }

    /// Returns the latest sample if it was requested after `since` and no request has failed since.
    pub(super) fn sample_since(&self, since: Ms) -> Option<&LastSample> {
        self.last
            .as_ref()
            .filter(|observed| observed.sent > since && self.rpc_failure.is_none())
    }

    /// Whether the node gave no response for longer than `MAX_GAP` after `since`. With `explained`, outages that a
    /// fault explains count too.
    pub(super) fn had_outage(&self, since: Ms, explained: bool) -> bool {
        let outage = if explained {
            self.outage
        } else {
            self.unexplained_outage
        };
        outage.is_some_and(|(from, to)| to.since(from.max(since)) > MAX_GAP)
    }

    /// Whether trialnet's port-forward to the node is down, so that the node's state is unknown.
    pub(super) fn is_disconnected(&self) -> bool {
        self.rpc_failure
            .as_ref()
            .is_some_and(|streak| matches!(streak.cause, RpcFailure::PortForward | RpcFailure::Opening))
    }

    /// Describes the node's state briefly.
    pub(super) fn describe(&self) -> String {
        match (&self.last, &self.rpc_failure) {
            (_, Some(streak)) if streak.cause == RpcFailure::InvalidResponse => {
                format!("{} invalid response ({})", self.name, streak.detail)
            }
            (_, Some(streak)) => format!("{} unreachable ({})", self.name, describe_cause(streak.cause)),
            (Some(observed), None) => format!("{} {}", self.name, observed.height),
            (None, None) => format!("{} not observed", self.name),
        }
    }
}

/// Describes the cause of an RPC failure.
pub(super) const fn describe_cause(cause: RpcFailure) -> &'static str {
    match cause {
        RpcFailure::Refused => "connection refused",
        RpcFailure::Timeout => "request timed out",
        RpcFailure::Broken => "connection broken",
        RpcFailure::InvalidResponse => "invalid responses",
        RpcFailure::PortForward => "trialnet's port-forward is down",
        RpcFailure::Opening => "trialnet's port-forward is not open yet",
    }
}

/// The maximum number of stored parent hash mismatches.
const MAX_MISMATCHES: usize = 1000;

/// A header whose parent hash differs from the hash that the same node reported for the previous height.
#[derive(Clone, Debug)]
pub(super) struct ParentMismatch {
    pub(super) node: usize,
    pub(super) height: u64,
    /// The hash that the node reported for the previous height.
    pub(super) below: String,
    pub(super) parent: String,
    pub(super) since: Ms,
    pub(super) faults: Vec<String>,
}

/// The quorum height and the max height.
#[derive(Clone, Debug, Default)]
pub(super) struct Heights {
    /// The height that a quorum of nodes has reached.
    pub(super) quorum: u64,
    /// The first nonzero quorum height.
    first_quorum: u64,
    /// When the quorum height last grew.
    pub(super) quorum_grew: Ms,
    /// Recent quorum heights as (time, height), for judging slow responses.
    pub(super) recent: std::collections::VecDeque<(Ms, u64)>,
    /// The highest height on any node.
    pub(super) max: u64,
    /// When the max height last grew.
    pub(super) max_grew: Ms,
}

impl Heights {
    /// Returns the quorum height at an earlier time, limited by the stored history.
    pub(super) fn quorum_at(&self, moment: Ms) -> u64 {
        let before = self.recent.iter().rev().find(|(at, _)| *at <= moment);
        before.or(self.recent.front()).map_or(self.quorum, |(_, q)| *q)
    }
}

impl Judge {
    /// Processes a status sample.
    pub(super) fn on_sample(&mut self, sample: &Sample) {
        let Some(i) = self.node_index(&sample.node) else { return };
        self.record_poll(i, sample.sent);
        // Without instant finality, the tip's hash may still change.
        if sample.height > 0 && !sample.hash.is_empty() && self.pending.depth == 0 {
            self.compare_hash(i, sample.height, &sample.hash, None);
        }
        self.check_chain_id(i, &sample.chain);
        let excused = self.is_rpc_excused(i);
        let node = &mut self.nodes[i];
        if node.last.as_ref().is_some_and(|last| last.sent >= sample.sent) {
            return;
        }
        if let Some(last) = node.last.as_ref().map(|last| last.sent)
            && sample.sent.since(last) > MAX_GAP
        {
            node.outage = Some((last, sample.sent));
            if !excused {
                node.unexplained_outage = node.outage;
            }
        }
        node.started = true;
        node.rpc_failure = None;
        match &mut node.last {
            Some(last) => {
                last.sent = sample.sent;
                last.height = sample.height;
                last.version.clone_from(&sample.version);
            }
            none => {
                *none = Some(LastSample {
                    sent: sample.sent,
                    height: sample.height,
                    version: sample.version.clone(),
                });
            }
        }
        if self.nodes[i].corruption == Corruption::Started && sample.height > 0 {
            self.nodes[i].corruption = Corruption::No;
        }
        self.check_regression(i, sample);
        self.update_heights(i, sample.height, sample.sent);
        self.attribute_plan_halts();
        self.check_cut_growth(i, sample.height, sample.sent);
        self.count_blocks_under_faults(sample);
        self.track_recovery(i, sample.height, sample.sent);
        self.check_lag(i, sample.height, sample.sent);
        self.check_zero_power(i, sample.sent);
    }

    /// Returns how many blocks a node at `height` lacks to reach `target`. Nodes report height 0 before their first
    /// block, whatever the chain's initial height is.
    pub(super) fn blocks_behind(&self, target: u64, height: u64) -> u64 {
        if height > 0 {
            return target.saturating_sub(height);
        }
        let first = self.plan.network.initial_height.or_else(|| self.blocks.lowest());
        target.saturating_sub(first.unwrap_or(self.heights.first_quorum).saturating_sub(1))
    }

    fn check_chain_id(&mut self, i: usize, chain: &str) {
        if chain.is_empty() {
            return;
        }
        match &self.chain {
            None => self.chain = Some(chain.to_owned()),
            Some(known) if known == chain => {}
            Some(known) => {
                let (expected, observed) = (
                    format!("chain ID {known}, as on the other nodes"),
                    format!("chain ID {chain}"),
                );
                self.add_finding(DraftFinding {
                    node: Some(i),
                    expected,
                    observed,
                    ..DraftFinding::new("infra/other-chain", Class::Infrastructure, self.now)
                });
            }
        }
    }

    /// Checks that a node's height never decreases unless its data was removed.
    fn check_regression(&mut self, i: usize, sample: &Sample) {
        if sample.height < self.nodes[i].floor
            && let Some(kept) = self.regression_floor(i)
        {
            // A new pod has none of the old pod's data, and a node loses the blocks that it could not write.
            self.nodes[i].floor = kept;
            self.nodes[i].wiped = sample.sent;
        }
        let node = &mut self.nodes[i];
        if sample.sent < node.wiped {
            return;
        }
        let floor = node.floor;
        node.floor = floor.max(sample.height);
        let least = floor.saturating_sub(self.pending.depth.saturating_sub(1));
        if sample.height < least && !self.is_disabled(Invariant::HeightRegression) {
            let before = if least == floor {
                "as this node reported before".to_owned()
            } else {
                format!("because this node reported {floor} before and only non-final blocks may be dropped")
            };
            self.add_finding(DraftFinding {
                node: Some(i),
                height: Some(sample.height),
                expected: format!("a height of {least} or more, {before}"),
                observed: format!("height {}", sample.height),
                ..DraftFinding::new("safety/height-regression", Class::SafetyViolated, sample.sent)
            });
        }
    }

    fn update_heights(&mut self, i: usize, height: u64, sent: Ms) {
        if height <= self.nodes[i].max_height {
            return;
        }
        self.nodes[i].max_height = height;
        self.flush_finalized(i);
        if height > self.heights.max {
            self.heights.max = height;
            self.heights.max_grew = sent;
        }
        if height > self.heights.quorum {
            self.update_quorum_height(sent);
        }
    }

    /// Recomputes the quorum height. A node's height still counts after it is killed, so the result never decreases.
    fn update_quorum_height(&mut self, at: Ms) {
        let consensus = self.net.consensus;
        let total = self.net.powers.iter().map(|power| weight(consensus, *power)).sum();
        // Only nodes above the quorum height can raise it.
        let above = || {
            let votes = self.nodes.iter().zip(&self.net.powers);
            let above = votes.filter(|(node, _)| node.max_height > self.heights.quorum);
            above.map(|(node, power)| (node.max_height, weight(consensus, *power)))
        };
        if !is_quorum(consensus, above().map(|(_, power)| power).sum(), total) {
            return;
        }
        let mut reached: Vec<(u64, u128)> = above().collect();
        reached.sort_unstable_by(|a, b| b.cmp(a));
        let mut part = 0;
        for (best, power) in reached {
            part += power;
            if is_quorum(consensus, part, total) {
                if self.heights.quorum == 0 {
                    self.heights.first_quorum = best;
                    // Without a known initial height, the history before the run may be long, pruned or absent.
                    let first = self.plan.network.initial_height.unwrap_or(best.saturating_add(1));
                    self.blocks.require_from(first);
                }
                self.heights.quorum = best;
                self.heights.quorum_grew = at;
                self.heights.recent.push_back((at, best));
                if self.heights.recent.len() > 256 {
                    self.heights.recent.pop_front();
                }
                self.stalled = Reported::No;
                return;
            }
        }
    }

    /// Processes a reported validator set. The effective set is the one that most nodes last reported, with ties going
    /// to the greater height; before any report it is the genesis set. A set without voting power is ignored, because
    /// it would freeze the quorum height; [`Judge::check_zero_power`] reports it.
    pub(super) fn on_validator_set(&mut self, node: &str, sent: Ms, height: u64, powers: &BTreeMap<String, u64>) {
        let Some(i) = self.node_index(node) else { return };
        if powers.values().all(|power| *power == 0) {
            self.nodes[i].zero_power.get_or_insert((sent, false));
            return;
        }
        self.nodes[i].zero_power = None;
        self.nodes[i].validators = Some((height, self.by_key_holder(powers)));
        // If the mapping of keys to nodes is unknown, the scenario's voting powers apply.
        if !self.plan.network.knows_keys() {
            self.check_attached_powers(node, powers);
            return;
        }
        self.update_powers();
    }

    /// Updates the voting powers from the effective validator set.
    pub(super) fn update_powers(&mut self) {
        let mut sets: Vec<(usize, u64, &BTreeMap<String, u64>)> = Vec::new();
        for (height, set) in self.nodes.iter().filter_map(|node| node.validators.as_ref()) {
            match sets.iter_mut().find(|(_, _, known)| *known == set) {
                Some((count, at, _)) => {
                    *count += 1;
                    *at = (*at).max(*height);
                }
                None => sets.push((1, *height, set)),
            }
        }
        let Some((count, _, set)) = sets.into_iter().max_by_key(|(count, at, _)| (*count, *at)) else {
            return;
        };
        let power_of = |name: &str| set.get(name).copied().unwrap_or(0);
        let mut powers: Vec<u64> = self.nodes.iter().map(|node| power_of(&node.name)).collect();
        let sum = |powers: &mut dyn Iterator<Item = &u64>| powers.fold(0, |sum: u64, power| sum.saturating_add(*power));
        let foreign = sum(&mut set.values()).saturating_sub(sum(&mut powers.iter()));
        powers.push(foreign);
        if powers != self.net.powers {
            self.net.powers = powers;
            self.views_stale = true;
            self.update_quorum_height(self.now);
        }
        if count * 2 > self.nodes.len() {
            self.check_jailed();
        }
    }

    /// Reports validators that lost their power without a step that removes it. The chain has jailed them, which
    /// invalidates the earlier quorum analysis.
    fn check_jailed(&mut self) {
        if !self.plan.network.jails || self.power_mismatch {
            return;
        }
        let voting = self.plan.network.nodes.iter().zip(&self.net.powers);
        let lost = voting.filter(|(node, power)| node.power > 0 && **power == 0);
        let taken = |name: &NodeName| {
            self.plan
                .power_changes()
                .any(|(_, changed, power)| changed == name && power == 0)
        };
        let names: Vec<NodeName> = lost
            .map(|(node, _)| node.name.clone())
            .filter(|name| !taken(name))
            .collect();
        if names.is_empty() {
            return;
        }
        self.power_mismatch = true;
        self.on_infra_error(
            "infra/jailed",
            Some(&names[0]),
            "validators keep their power unless a step changes it",
            &format!(
                "the chain removed the voting power of {}",
                join_list(names.iter().cloned())
            ),
        );
    }

    /// Checks that the voting powers that attached nodes report match the scenario, on which the quorum analysis
    /// relies: the same number of validators, with shares that differ by at most 1% of the total.
    fn check_attached_powers(&mut self, node: &str, reported: &BTreeMap<String, u64>) {
        if self.plan.network.attach.is_none() || self.power_mismatch {
            return;
        }
        let voting = |powers: &mut dyn Iterator<Item = u64>| {
            let mut powers: Vec<u64> = powers.filter(|power| *power > 0).collect();
            powers.sort_unstable_by(|a, b| b.cmp(a));
            powers
        };
        let declared = voting(&mut self.plan.network.nodes.iter().map(|node| node.power));
        let observed = voting(&mut reported.values().copied());
        let sum = |powers: &[u64]| powers.iter().map(|power| u128::from(*power)).sum::<u128>();
        let (declared_total, observed_total) = (sum(&declared), sum(&observed));
        let near = |(a, b): (&u64, &u64)| {
            (u128::from(*a) * observed_total).abs_diff(u128::from(*b) * declared_total) * 100
                <= declared_total * observed_total
        };
        if declared.len() == observed.len() && declared.iter().zip(&observed).all(near) {
            return;
        }
        self.power_mismatch = true;
        let shown = |powers: &[u64]| join_list(powers.iter().map(u64::to_string));
        let expected = format!("validators with the scenario's voting powers: {}", shown(&declared));
        self.on_infra_error(
            "infra/attach-powers",
            Some(node),
            &expected,
            &format!("voting powers {}", shown(&observed)),
        );
    }

    /// Records that a node was polled, and checks for an observation gap before this poll.
    pub(super) fn record_poll(&mut self, i: usize, sent: Ms) {
        let before = self.nodes[i].last_polled;
        self.nodes[i].last_polled = before.max(Some(sent));
        let (Some(before), Some(ready)) = (before, self.ready) else {
            return;
        };
        let gap = sent.since(before.max(ready));
        if gap <= MAX_GAP {
            return;
        }
        self.nodes[i].gap = Some(sent);
        self.nodes[i].behind.0 = 0;
        if gap > MAX_GAP.max(self.plan.invariants.max_stall) {
            self.report_gap(i, before, gap);
        }
    }

    pub(super) fn report_gap(&mut self, i: usize, since: Ms, gap: Ms) {
        self.add_finding(DraftFinding {
            node: Some(i),
            height: Some(self.nodes[i].max_height),
            expected: format!("an observation at least every {MAX_GAP}"),
            observed: format!("none for {}{}", format_duration(gap), self.describe_poll_delay(since)),
            ..DraftFinding::new("evidence/gap", Class::Inconclusive, since)
        });
    }

    /// Compares the block hash that a node reported for a height.
    pub(super) fn compare_hash(
        &mut self,
        i: usize,
        height: u64,
        hash: &str,
        header: Option<&trialnet_model::record::Header>,
    ) {
        let known = self.blocks.conflicts.len();
        let comparison = self.blocks.insert(i, height, hash, header, self.now);
        if self.blocks.conflicts.len() > known {
            let faults = self.active_fault_ids();
            if let Some(conflict) = self.blocks.conflicts.get_mut(&height) {
                conflict.faults = faults;
            }
        }
        self.conflicts_changed |= comparison != Comparison::Agrees;
        if let Comparison::Changed { previous: was } = comparison
            && !self.is_disabled(Invariant::HashChange)
        {
            self.add_finding(DraftFinding {
                node: Some(i),
                height: Some(height),
                expected: format!("hash {was}, as this node reported before"),
                observed: format!("hash {hash}"),
                ..DraftFinding::new("safety/hash-change", Class::SafetyViolated, self.now)
            });
        }
        let Some(header) = header else { return };
        if height < 2 || header.parent.is_empty() || self.is_disabled(Invariant::ParentLink) {
            return;
        }
        if let Some(below) = self.blocks.hash_from(i, height - 1)
            && below != header.parent
            && self.links.len() < MAX_MISMATCHES
        {
            self.links.push(ParentMismatch {
                node: i,
                height,
                below: below.to_owned(),
                parent: header.parent.clone(),
                since: self.now,
                faults: self.active_fault_ids(),
            });
            self.conflicts_changed = true;
        }
    }

    /// Compares the application state that a node reported after a height.
    pub(super) fn compare_state(&mut self, i: usize, height: u64, hash: &str) {
        let known = self.states.conflicts.len();
        let comparison = self.states.insert(i, height, hash, None, self.now);
        if self.states.conflicts.len() > known {
            let faults = self.active_fault_ids();
            if let Some(conflict) = self.states.conflicts.get_mut(&height) {
                conflict.faults = faults;
            }
        }
        self.conflicts_changed |= comparison != Comparison::Agrees;
    }
}
