//! Tracks the state of each node.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::{Deref, DerefMut, Range};

use trialnet_model::record::{Query, Record, RpcFailure, Sample};
use trialnet_model::service::Service;
use trialnet_model::{Invariant, Ms, NodeName, Plan, Start};

use crate::text::join_list;
use crate::view::change::Change;
use crate::view::run::Run;

/// The longest time between two polls of a node that counts as continuous observation. The observer records each node
/// at least once a second.
pub(crate) const MAX_GAP: Ms = Ms(3000);

/// A validator set that a node has reported.
#[derive(Clone, Debug)]
pub(crate) struct ReportedValidators {
    pub(crate) height: u64,
    /// The voting powers, by the name of the node that now holds the key.
    pub(crate) powers: BTreeMap<String, u64>,
    /// Lets large networks compare their sets cheaply. It is computed before keys are mapped to their holders, so a
    /// key move does not change it.
    pub(super) hash: u64,
}

impl ReportedValidators {
    /// Returns the voting power of a node, which is 0 if it is not in the set.
    pub(crate) fn power_of(&self, node: &str) -> u64 {
        self.powers.get(node).copied().unwrap_or(0)
    }
}

/// The observed state of a node.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeTrack {
    pub(crate) name: String,
    /// The scenario's name for the software version that the node currently runs.
    pub(crate) version: String,
    /// The index of the node that now holds this node's original consensus key.
    pub(crate) key_holder: usize,
    /// The last invalid response to each query, until a valid one follows.
    pub(crate) invalid_responses: BTreeMap<Query, String>,
    /// Whether the node's process was ever started.
    pub(crate) started: bool,
    /// Whether the node's process is running; `None` until the backend reports it.
    pub(crate) alive: Option<bool>,
    /// When a process of the node was last started.
    pub(crate) process_started: Ms,
    /// An upper bound for the chain's height at that time; 0 if the process was started with the network.
    pub(crate) start_height: u64,
    /// The last period in which trialnet held a sync of the node for a trigger. Its end is the latest possible one
    /// until the sync is released.
    pub(crate) held_sync: Range<Ms>,
    /// When the node's process last exited, if no poll had succeeded in the `MAX_GAP` before. Its last height is then
    /// unknown.
    pub(crate) exited_unobserved: Option<Ms>,
    /// Whether the node exited unexpectedly. Its RPC failures are then not a separate finding.
    pub(crate) crashed: bool,
    /// A description of the node's last exit that trialnet did not request, including its last log lines.
    pub(crate) exit: Option<String>,
    /// The code of the node's last exit that trialnet did not request; cleared when the node starts again.
    pub(crate) exit_code: Option<i32>,
    /// The highest height that the node ever reported.
    pub(crate) max_height: u64,
    /// The highest finalized height that the node ever reported; `None` if the chain reports none.
    pub(crate) finalized: Option<u64>,
    /// The node's response to the most recently sent status poll that succeeded.
    pub(crate) last: Option<Sample>,
    /// The node's highest height since its data was last removed. A lower height is a regression.
    pub(crate) floor: u64,
    /// When the node's data was last removed or corrupted; 0 if never.
    pub(crate) wiped: Ms,
    /// An upper bound for the heights whose data a step has removed or damaged on this node.
    pub(crate) wiped_height: u64,
    pub(crate) corruption: Corruption,
    /// The components that have restarted since trialnet last began to terminate them.
    pub(crate) restarted: BTreeSet<String>,
    /// The node's consecutive failed status requests; `None` if the last request succeeded.
    pub(crate) rpc_failure: Option<FailureStreak>,
    /// When the node was last polled, whether or not it responded.
    pub(crate) last_polled: Option<Ms>,
    /// When polling of the node last resumed after a break of more than `MAX_GAP`.
    pub(crate) gap: Option<Ms>,
    /// The start and end of the last break in polling that was long enough to hide a stall.
    pub(crate) long_gap: Option<(Ms, Ms)>,
    /// The node's highest height since it last moved to a shorter branch.
    pub(super) branch_height: u64,
    /// When the node last moved to a shorter branch.
    pub(super) branch_changed: Ms,
    /// When `max_height` last grew.
    pub(crate) grew: Ms,
    /// After the last step: the number of consecutive polls in which the node had caught up with the other nodes.
    pub(crate) settled: u32,
    /// The most blocks that the node has abandoned in one reorganization.
    pub(crate) deepest_reorg: u64,
    pub(crate) peers: Option<u64>,
    /// The highest peer count so far.
    pub(crate) max_peers: Option<u64>,
    pub(crate) validators: Option<ReportedValidators>,
    /// Whether the last validator set that the node reported has no voting power.
    pub(crate) zero_power: bool,
    /// When the last successful request for the peers and for the validators was sent, and when it was answered.
    pub(crate) answered: BTreeMap<Query, (Ms, Ms)>,
    /// Whether the node's supervisor has stopped answering.
    pub(crate) supervisor_silent: bool,
    /// The node's consensus round after the run has failed.
    pub(crate) round: Option<u64>,
    /// The most frequent error at the end of the node's logs after the run has failed, with its count.
    pub(crate) frequent_error: Option<(String, u64)>,
    /// How often the node's process exited or restarted unexpectedly, that is, without a step or a fault causing it.
    pub(crate) restarts: u64,
    /// The deadline by which a newly started node must catch up; `None` once it has caught up or the deadline has
    /// passed. While the deadline is set, the judge ignores the node's lag and RPC failures.
    pub(crate) join_by: Option<Ms>,
    /// Whether an infrastructure error occurred on this node.
    pub(crate) has_infra_error: bool,
}

/// Whether a node's files were deliberately corrupted, and whether the node has been started since.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Corruption {
    #[default]
    No,
    /// A step corrupted the node's files, and the node has not been started since.
    Down,
    /// The node was started on corrupted files, and has not reported a block yet.
    Started,
}

/// Consecutive failed status requests to one node.
#[derive(Clone, Debug)]
pub(crate) struct FailureStreak {
    /// When the failures began: the time of the first failed request, or of the latest failure that a fault explains.
    pub(crate) since: Ms,
    /// Like `since`, but including the directly preceding failures of other kinds.
    pub(crate) unanswered_since: Ms,
    /// When the first failure was recorded, by which time the node was certainly unavailable.
    pub(crate) first_seen: Ms,
    /// When the last failed request was sent.
    pub(crate) last: Ms,
    pub(crate) cause: RpcFailure,
    pub(crate) detail: String,
}

impl NodeTrack {
    pub(crate) fn new(plan: &Plan, index: usize) -> Self {
        let node = &plan.network.nodes[index];
        Self {
            name: node.name.clone(),
            version: node.version.clone(),
            key_holder: index,
            floor: plan.network.data.heights.get(&node.name).copied().unwrap_or(0),
            started: node.start == Start::Auto,
            ..Self::default()
        }
    }

    pub(crate) fn of_service(service: &Service) -> Self {
        Self {
            name: service.name.clone(),
            ..Self::default()
        }
    }

    /// Returns the last height that the node reported; `None` if it has never responded.
    pub(crate) fn height(&self) -> Option<u64> {
        self.last.as_ref().map(|sample| sample.height)
    }

    pub(crate) fn is_responding(&self) -> bool {
        self.started && self.last.is_some() && self.rpc_failure.is_none()
    }

    pub(crate) fn was_polled_since(&self, since: Ms) -> bool {
        self.last_polled > Some(since)
    }

    /// Returns the node's latest status response, if it was requested after `since` and no later request has failed.
    pub(crate) fn sample_since(&self, since: Ms) -> Option<&Sample> {
        let last = self.last.as_ref();
        last.filter(|sample| sample.sent > since && self.rpc_failure.is_none())
    }

    /// Whether the node's process may have exited without its supervisor reporting that.
    pub(crate) fn is_unsupervised(&self) -> bool {
        self.supervisor_silent && self.alive == Some(true)
    }

    /// Whether neither the node's supervisor nor its own responses show that the process runs.
    pub(crate) fn may_be_dead(&self) -> bool {
        self.is_unsupervised() && self.rpc_failure.is_some()
    }

    /// Whether trialnet's port-forward or the node's supervisor is down, so that the node's state is unknown.
    pub(crate) fn is_disconnected(&self) -> bool {
        let streak = self.rpc_failure.as_ref();
        streak.is_some_and(|streak| streak.cause.is_infrastructure() || self.is_unsupervised())
    }

    /// Remembers an invalid response until the node gives a valid one to the same query.
    pub(crate) fn track_invalid_responses(&mut self, record: &Record) {
        match record {
            Record::InvalidResponse { query, detail, .. } => self.invalid_responses.insert(*query, detail.clone()),
            Record::Headers { .. } => self.invalid_responses.remove(&Query::Headers),
            Record::AppState { .. } => self.invalid_responses.remove(&Query::AppState),
            Record::Peers { .. } => self.invalid_responses.remove(&Query::Peers),
            Record::Validators { .. } => self.invalid_responses.remove(&Query::Validators),
            _ => None,
        };
    }

    /// Describes the node for a message: its name, and its height or why it does not respond.
    pub(crate) fn describe(&self) -> String {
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

/// The nodes and then the services, by target index. A service or a twin never counts as `started`, so that no check of
/// the chain waits for it.
#[derive(Clone, Debug)]
pub(crate) struct Nodes {
    tracks: Vec<NodeTrack>,
    by_name: HashMap<String, usize>,
    /// The number of `tracks` that are not services.
    node_count: usize,
}

impl Deref for Nodes {
    type Target = [NodeTrack];

    fn deref(&self) -> &Self::Target {
        &self.tracks
    }
}

impl DerefMut for Nodes {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.tracks
    }
}

impl Nodes {
    pub(super) fn new(plan: &Plan) -> Self {
        let node_count = plan.network.nodes.len();
        let nodes = (0..node_count).map(|i| NodeTrack::new(plan, i));
        Self {
            tracks: nodes.chain(plan.services.iter().map(NodeTrack::of_service)).collect(),
            by_name: plan.target_names().cloned().zip(0..).collect(),
            node_count,
        }
    }

    pub(crate) fn index_of(&self, node: &str) -> Option<usize> {
        self.by_name.get(node).copied()
    }

    pub(crate) fn indices_of(&self, names: &[NodeName]) -> Vec<usize> {
        names.iter().filter_map(|name| self.index_of(name)).collect()
    }

    /// Returns the indices of the nodes that satisfy `filter`, without the services.
    pub(crate) fn indices_where(&self, filter: impl Fn(usize) -> bool) -> Vec<usize> {
        (0..self.chain_nodes().len()).filter(|i| filter(*i)).collect()
    }

    /// Returns the nodes without the services.
    pub(crate) fn chain_nodes(&self) -> &[NodeTrack] {
        &self.tracks[..self.node_count]
    }

    pub(crate) fn is_service(&self, i: usize) -> bool {
        i >= self.node_count
    }

    /// Returns the index of the node that `record` describes; `None` if the record is not an observation of a node.
    pub(crate) fn observed_node(&self, record: &Record) -> Option<usize> {
        match record {
            Record::Sample(Sample { node, .. })
            | Record::RpcFailure { node, .. }
            | Record::InvalidResponse { node, .. }
            | Record::Headers { node, .. }
            | Record::Reorg { node, .. }
            | Record::Branch { node, .. }
            | Record::AppState { node, .. }
            | Record::Pruned { node, .. }
            | Record::Peers { node, .. }
            | Record::Validators { node, .. }
            | Record::Node { node, .. }
            | Record::Supervisor { node, .. }
            | Record::SyncHold { node, .. }
            | Record::Diagnosis { node, .. }
            | Record::Reading { node, .. }
            | Record::CpuWait { node, .. }
            | Record::Balances { node, .. } => self.index_of(node),
            _ => None,
        }
    }

    /// Records that a node was polled, and checks for an observation gap before this poll.
    pub(super) fn record_poll(&mut self, run: &Run, i: usize, sent: Ms) {
        // Services are not polled. Their process events arrive as long as the run is observed.
        for service in &mut self.tracks[self.node_count..] {
            service.last_polled = service.last_polled.max(Some(sent));
        }
        let before = self.tracks[i].last_polled;
        self.tracks[i].last_polled = before.max(Some(sent));
        let (Some(before), Some(ready)) = (before, run.ready) else {
            return;
        };
        let gap = sent.since(before.max(ready));
        if gap <= MAX_GAP {
            return;
        }
        self.tracks[i].gap = Some(sent);

        if gap > MAX_GAP.max(run.plan.invariants.max_stall) {
            self.tracks[i].long_gap = Some((before.max(ready), sent));
        }
    }

    /// Records a failed status poll of node `i`. `excused` says whether the failure is expected.
    pub(super) fn on_rpc_failure(
        &mut self,
        run: &Run,
        i: usize,
        sent: Ms,
        cause: RpcFailure,
        detail: &str,
        excused: bool,
    ) -> Option<Change> {
        self.record_poll(run, i, sent);
        let node = &mut self.tracks[i];
        if node.last.as_ref().is_some_and(|last| last.sent >= sent) {
            return None;
        }
        // Node failures, a lost port-forward and a slowly opening port-forward are timed separately.
        let forward_failure = |cause: RpcFailure| cause.is_infrastructure().then_some(cause);
        let unanswered_since = node.rpc_failure.as_ref().map_or(sent, |streak| streak.unanswered_since);
        let streak = match &mut node.rpc_failure {
            Some(streak) if forward_failure(streak.cause) == forward_failure(cause) => streak,
            other => other.insert(FailureStreak {
                since: sent,
                unanswered_since,
                first_seen: run.now,
                last: sent,
                cause,
                detail: String::new(),
            }),
        };
        streak.last = streak.last.max(sent);
        streak.cause = cause;
        detail.clone_into(&mut streak.detail);
        if excused {
            streak.since = sent;
            streak.unanswered_since = sent;
        }
        Some(Change::PollFailed(i))
    }

    /// Returns the nodes that are not part of the network yet: not started, or started late and still catching up.
    pub(crate) fn absent(&self, run: &Run) -> Vec<usize> {
        self.indices_where(|i| self.awaits_start(run, i) || self.tracks[i].join_by.is_some())
    }

    /// Whether node `i` waits for a `start` step. A twin does not: the effects of the faults say whether it runs.
    pub(super) fn awaits_start(&self, run: &Run, i: usize) -> bool {
        !self.tracks[i].started && !run.plan.is_twin(i)
    }

    /// Whether a finding already reports an unexpected exit of node `i`, so that the judge no longer waits for the
    /// node.
    pub(crate) fn has_crashed(&self, run: &Run, i: usize) -> bool {
        self.tracks[i].crashed && !run.is_disabled(Invariant::Restarts)
    }

    /// Returns one of `nodes` whose process runs, was started at `since` or later, and has
    /// answered no status poll although the polls reach it.
    pub(crate) fn find_hung_at_start(&self, nodes: &[usize], since: Ms) -> Option<usize> {
        nodes.iter().copied().find(|i| {
            let node = &self.tracks[*i];
            let started = node.process_started;
            let has_responded = node.last.as_ref().is_some_and(|last| last.sent > started);
            let keeps_failing = node.rpc_failure.as_ref().is_some_and(|streak| streak.last > started);
            node.started
                && node.alive == Some(true)
                && started >= since
                && !has_responded
                && keeps_failing
                && !node.is_disconnected()
        })
    }

    /// Returns the nodes that may have lost their connection to the quorum under any fault: the seed nodes, and the
    /// nodes that have not discovered all their peers yet.
    pub(super) fn weakly_connected(&self, run: &Run) -> BTreeSet<usize> {
        let network = &run.plan.network;
        let seeds = network.discovery.seed_nodes();
        let lacks_peers = |i: &usize| {
            let peers = network.links.iter().filter(|(from, _)| from == i);
            let started =
                peers.filter(|(_, to)| !seeds.contains(to) && self.tracks.get(*to).is_some_and(|to| to.started));
            self.tracks[*i].max_peers < Some(started.count() as u64)
        };
        let discovers = |i: &usize| network.discovery.seeds.iter().any(|(node, _)| node == i);
        let is_weak = |i: &usize| seeds.contains(i) || discovers(i) && lacks_peers(i);
        (0..self.chain_nodes().len()).filter(is_weak).collect()
    }

    /// Limits `height` to the highest height that two nodes have finalized, if the nodes report one.
    pub(crate) fn limit_to_finalized(&self, height: u64) -> u64 {
        let mut finalized: Vec<u64> = self.tracks.iter().filter_map(|node| node.finalized).collect();
        finalized.sort_unstable_by(|a, b| b.cmp(a));
        (finalized.get(1).or(finalized.first())).map_or(height, |finalized| height.min(*finalized))
    }

    /// Returns `powers` keyed by the node that holds each validator key now. The observer reports each key under the
    /// name of its original node, even after a step has moved the key to another node.
    pub(super) fn by_key_holder(&self, powers: &BTreeMap<String, u64>) -> BTreeMap<String, u64> {
        let holder = |name: &String| match self.index_of(name) {
            Some(i) => self.tracks[self.tracks[i].key_holder].name.clone(),
            None => name.clone(),
        };
        powers.iter().map(|(name, power)| (holder(name), *power)).collect()
    }

    /// Records that two nodes have exchanged their validator keys, and updates the stored validator sets. The observer
    /// sends no update, because the set on the chain is unchanged.
    pub(super) fn swap_keys(&mut self, from: &str, to: &str) {
        let (Some(a), Some(b)) = (self.index_of(from), self.index_of(to)) else {
            return;
        };
        for node in &mut self.tracks {
            node.key_holder = match node.key_holder {
                holder if holder == a => b,
                holder if holder == b => a,
                other => other,
            };
        }
        for reported in self.tracks.iter_mut().filter_map(|node| node.validators.as_mut()) {
            let set = &mut reported.powers;
            let powers = (set.remove(from), set.remove(to));
            set.extend(powers.0.map(|power| (to.to_owned(), power)));
            set.extend(powers.1.map(|power| (from.to_owned(), power)));
        }
    }

    /// Lists the last height of each started node, for messages.
    pub(crate) fn describe_heights(&self) -> String {
        join_list(self.tracks.iter().filter(|node| node.started).map(NodeTrack::describe))
    }

    /// Returns `; invalid response from NODE: …` if node `i` gave one to its last `query`, and otherwise nothing.
    pub(crate) fn describe_invalid_response(&self, i: usize, query: Query) -> String {
        let node = &self.tracks[i];
        let detail = node.invalid_responses.get(&query);
        detail.map_or_else(String::new, |detail| {
            format!("; invalid response from {}: {detail}", node.name)
        })
    }

    /// Describes the auto-started nodes that have no valid status response; `None` if there are none. Nodes that fail
    /// in the same way are grouped, and invalid responses come first.
    pub(crate) fn startup_failures(&self, run: &Run) -> Option<String> {
        let mut groups: BTreeMap<(bool, &str), Vec<String>> = BTreeMap::new();
        for (node, planned) in self.tracks.iter().zip(&run.plan.network.nodes) {
            let failure = match &node.rpc_failure {
                _ if planned.start != Start::Auto => continue,
                Some(streak) => (streak.cause != RpcFailure::InvalidResponse, streak.detail.as_str()),
                None if node.last.is_none() => (true, "not observed"),
                None => continue,
            };
            groups.entry(failure).or_default().push(node.name.clone());
        }
        let describe = |((unreachable, detail), nodes)| match unreachable {
            true => format!("no response from {} ({detail})", join_list(nodes)),
            false => format!("invalid response from {}: {detail}", join_list(nodes)),
        };
        let failures: Vec<String> = groups.into_iter().map(describe).collect();
        (!failures.is_empty()).then(|| failures.join("; "))
    }
}

/// Returns a short phrase for the cause of an RPC failure, such as "connection refused".
pub(crate) const fn describe_cause(cause: RpcFailure) -> &'static str {
    match cause {
        RpcFailure::Refused => "connection refused",
        RpcFailure::Timeout => "request timed out",
        RpcFailure::Broken => "connection broken",
        RpcFailure::InvalidResponse => "invalid responses",
        RpcFailure::PortForward => "trialnet's port-forward is down",
        RpcFailure::Opening => "trialnet's port-forward is too slow",
        RpcFailure::NotSent => "trialnet cannot send its request",
    }
}

/// Describes a process exit by its signal or its exit code.
pub(crate) fn describe_exit(component: &str, code: Option<i32>, signal: Option<i32>) -> String {
    match (code, signal) {
        (_, Some(signal)) => format!("{component} was terminated by signal {signal}"),
        (Some(code), None) => format!("{component} exited with code {code}"),
        (None, None) => format!("{component} exited"),
    }
}
