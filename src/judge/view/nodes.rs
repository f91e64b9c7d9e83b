//! Tracks the state of each node and service. Each kind of record has its own part of a [`NodeTrack`].

pub(crate) mod answers;
mod data;
mod describe;
pub(crate) mod polls;
pub(crate) mod process;

use std::collections::{BTreeSet, HashMap};
use std::ops::Index;

use trialnet_model::record::{Record, RpcFailure, Sample};
use trialnet_model::{Invariant, Ms, NodeName, Plan, Start};

use crate::view::nodes::answers::Answers;
use crate::view::nodes::data::Data;
use crate::view::nodes::polls::Polls;
use crate::view::nodes::process::Process;
use crate::view::run::Run;

/// Identifies a node or a service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NodeId(usize);

impl NodeId {
    /// Converts a target index of the plan or of the quorum analysis.
    pub(crate) const fn from_index(index: usize) -> Self {
        Self(index)
    }

    /// Returns the target index that the plan and the quorum analysis use.
    pub(crate) const fn index(self) -> usize {
        self.0
    }
}

/// Converts target indices of the plan or of the quorum analysis.
pub(crate) fn to_node_ids<C: FromIterator<NodeId>>(indices: impl IntoIterator<Item = usize>) -> C {
    indices.into_iter().map(NodeId).collect()
}

/// Converts nodes to the target indices that the plan and the quorum analysis use.
pub(crate) fn to_indices<'a, C: FromIterator<usize>>(nodes: impl IntoIterator<Item = &'a NodeId>) -> C {
    nodes.into_iter().map(|node| node.0).collect()
}

/// Returns the other end of each of the `links` of `node`. A link is a pair of node indices.
pub(super) fn peers_of<'a>(
    links: impl IntoIterator<Item = &'a (usize, usize)>,
    node: NodeId,
) -> impl Iterator<Item = NodeId> {
    let own = links.into_iter().filter(move |(a, b)| *a == node.0 || *b == node.0);
    own.map(move |&(a, b)| NodeId(if a == node.0 { b } else { a }))
}

/// The observed state of a node or a service.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeTrack {
    id: NodeId,
    name: NodeName,
    is_started_by_fault: bool,
    /// Whether the node only tells other nodes about their peers.
    is_seed: bool,
    /// The scenario's name for the software version that the node currently runs.
    version: String,
    /// The node that now holds this node's original consensus key.
    key_holder: NodeId,
    /// Whether the node's process was ever started. A service or a node of a fault never does, so that no check of
    /// the chain waits for it.
    started: bool,
    /// The deadline by which a newly started node must catch up; `None` once it has caught up or the deadline has
    /// passed. While the deadline is set, the node may lag and fail requests.
    join_by: Option<Ms>,
    /// Whether an infrastructure error occurred on this node.
    has_infra_error: bool,
    polls: Polls,
    answers: Answers,
    process: Process,
    data: Data,
}

impl NodeTrack {
    fn new(plan: &Plan, id: NodeId, name: &NodeName) -> Self {
        let node = plan.network.nodes.get(id.0);
        Self {
            id,
            name: name.to_owned(),
            is_started_by_fault: plan.is_started_by_fault(id.0),
            is_seed: plan.network.discovery.seed_nodes().contains(&id.0),
            version: node.map(|node| node.version.clone()).unwrap_or_default(),
            key_holder: id,
            started: node.is_some_and(|node| node.start == Start::Auto),
            data: Data::with_height(plan.network.data.heights.get(name).copied().unwrap_or(0)),
            ..Self::default()
        }
    }

    pub(crate) const fn id(&self) -> NodeId {
        self.id
    }

    pub(crate) const fn name(&self) -> &NodeName {
        &self.name
    }

    pub(crate) const fn is_started_by_fault(&self) -> bool {
        self.is_started_by_fault
    }

    pub(crate) const fn is_seed(&self) -> bool {
        self.is_seed
    }

    pub(crate) fn version(&self) -> &str {
        &self.version
    }

    pub(crate) const fn key_holder(&self) -> NodeId {
        self.key_holder
    }

    pub(crate) const fn started(&self) -> bool {
        self.started
    }

    pub(crate) const fn join_by(&self) -> Option<Ms> {
        self.join_by
    }

    pub(crate) const fn has_infra_error(&self) -> bool {
        self.has_infra_error
    }

    pub(crate) const fn polls(&self) -> &Polls {
        &self.polls
    }

    pub(crate) const fn answers(&self) -> &Answers {
        &self.answers
    }

    pub(crate) const fn process(&self) -> &Process {
        &self.process
    }

    pub(crate) const fn data(&self) -> &Data {
        &self.data
    }

    /// Returns the last height that the node reported; `None` if it has never responded.
    pub(crate) fn height(&self) -> Option<u64> {
        self.polls.last().map(|sample| sample.height)
    }

    pub(crate) const fn is_responding(&self) -> bool {
        self.started && self.polls.last().is_some() && self.polls.rpc_failure().is_none()
    }

    pub(crate) fn was_polled_since(&self, since: Ms) -> bool {
        self.polls.last_polled() > Some(since)
    }

    /// Returns the node's latest status response, if it was requested after `since` and no later request has failed.
    pub(crate) fn sample_since(&self, since: Ms) -> Option<&Sample> {
        if self.polls.rpc_failure().is_some() {
            return None;
        }
        self.polls.last().filter(|sample| sample.sent > since)
    }

    /// Whether the node waits for a `start` step. A fault's node does not: the faults say whether it runs.
    pub(super) const fn awaits_start(&self) -> bool {
        !self.started && !self.is_started_by_fault
    }

    /// Whether the node is not part of the network yet: not started, or started late and still catching up.
    pub(super) const fn is_absent(&self) -> bool {
        self.awaits_start() || self.join_by.is_some()
    }

    /// Whether the node's votes cannot be relied on, although no fault targets it. A node that a step has started
    /// counts from its first response on.
    pub(super) fn may_be_offline(&self) -> bool {
        let has_not_responded = self.join_by.is_some() && self.sample_since(self.process.started_at()).is_none();
        let may_be_dead = self.process.is_unsupervised() && self.polls.rpc_failure().is_some();
        self.awaits_start() || has_not_responded || may_be_dead
    }

    /// Whether trialnet's port-forward or the node's supervisor is down, so that the node's state is unknown.
    pub(crate) fn is_disconnected(&self) -> bool {
        let streak = self.polls.rpc_failure();
        streak.is_some_and(|streak| streak.cause.is_infrastructure() || self.process.is_unsupervised())
    }
}

/// The nodes, and then the services.
#[derive(Clone, Debug)]
pub(crate) struct Nodes {
    tracks: Vec<NodeTrack>,
    by_name: HashMap<NodeName, NodeId>,
    /// The number of `tracks` that are not services.
    node_count: usize,
}

impl Index<NodeId> for Nodes {
    type Output = NodeTrack;

    fn index(&self, node: NodeId) -> &NodeTrack {
        &self.tracks[node.0]
    }
}

/// The updates, which only [`View::apply`](crate::view::View::apply) makes.
impl Nodes {
    pub(super) fn new(plan: &Plan) -> Self {
        let names = plan.target_names().enumerate();
        let tracks: Vec<NodeTrack> = names
            .map(|(index, name)| NodeTrack::new(plan, NodeId(index), name))
            .collect();
        Self {
            by_name: tracks.iter().map(|node| (node.name.clone(), node.id)).collect(),
            tracks,
            node_count: plan.network.nodes.len(),
        }
    }

    pub(super) fn process_mut(&mut self, node: NodeId) -> &mut Process {
        &mut self.tracks[node.0].process
    }

    pub(super) fn data_mut(&mut self, node: NodeId) -> &mut Data {
        &mut self.tracks[node.0].data
    }

    /// Records that `node` was polled. Returns `false` if a later poll was answered first.
    pub(super) fn on_poll(&mut self, run: &Run, node: NodeId, sent: Ms) -> bool {
        // Services are not polled. Their process events arrive as long as the run is observed.
        for service in &mut self.tracks[self.node_count..] {
            service.polls.mark_observed(sent);
        }
        self.tracks[node.0].polls.on_poll(run, sent)
    }

    pub(super) fn on_sample(&mut self, node_id: NodeId, sample: &Sample) {
        let node = &mut self.tracks[node_id.0];
        node.started = !node.is_started_by_fault;
        node.polls.on_sample(sample);
        node.data.on_sample(sample);
    }

    /// Records a failed status poll of `node`.
    pub(super) fn on_rpc_failure(
        &mut self,
        run: &Run,
        node: NodeId,
        sent: Ms,
        cause: RpcFailure,
        detail: &str,
        is_expected: bool,
    ) {
        self.tracks[node.0]
            .polls
            .on_failure(run, sent, cause, detail, is_expected);
    }

    /// Stores the answer of `node` in `record`, if it has one.
    pub(super) fn on_answer(&mut self, run: &Run, node: NodeId, record: &Record) {
        // The answers are taken out, so that the update can read the other nodes.
        let mut answers = std::mem::take(&mut self.tracks[node.0].answers);
        answers.on_record(run.now(), record, |name| self.key_holder_name(name));
        self.tracks[node.0].answers = answers;
    }

    /// Returns the name of the node that now holds a key. The observer reports each key under the name of its
    /// `original` node, even after a step has moved the key, and an unknown key under its address.
    fn key_holder_name(&self, original: &str) -> String {
        match self.find(original) {
            Some(node) => self[node.key_holder].name.to_string(),
            None => original.to_owned(),
        }
    }

    /// Gives `node_id` the time `timeouts.settle` from now on to catch up. A node that starts late in order to differ
    /// may have to execute the whole chain, so only the step that waits for it limits its time.
    pub(super) fn begin_joining(&mut self, run: &Run, node_id: NodeId) {
        let plan = run.plan();
        let planned = plan.network.nodes.get(node_id.0);
        let differs = planned.is_some_and(|node| node.start == Start::Manual && plan.network.is_differing(node));
        let time = if differs {
            plan.timeouts.run
        } else {
            plan.timeouts.settle
        };
        let node = &mut self.tracks[node_id.0];
        node.started = true;
        node.join_by = Some(run.now() + time);
    }

    pub(super) fn end_joining(&mut self, node: NodeId) {
        self.tracks[node.0].join_by = None;
    }

    pub(super) fn set_version(&mut self, node: NodeId, version: &str) {
        version.clone_into(&mut self.tracks[node.0].version);
    }

    pub(super) fn mark_infra_error(&mut self, node: NodeId) {
        self.tracks[node.0].has_infra_error = true;
    }

    /// Records that two nodes have exchanged their validator keys, and updates the stored validator sets. The observer
    /// sends no update, because the set on the chain is unchanged.
    pub(super) fn swap_keys(&mut self, from: &str, to: &str) {
        let (Some(a), Some(b)) = (self.id_of(from), self.id_of(to)) else {
            return;
        };
        for node in &mut self.tracks {
            node.key_holder = match node.key_holder {
                holder if holder == a => b,
                holder if holder == b => a,
                other => other,
            };
            node.answers.swap_powers(from, to);
        }
    }
}

impl Nodes {
    /// Returns the nodes and the services.
    pub(crate) fn iter(&self) -> std::slice::Iter<'_, NodeTrack> {
        self.tracks.iter()
    }

    /// Returns the nodes without the services.
    pub(crate) fn chain_nodes(&self) -> &[NodeTrack] {
        &self.tracks[..self.node_count]
    }

    /// Returns the nodes without the services, and without those that only a fault starts.
    pub(crate) fn permanent(&self) -> impl Iterator<Item = &NodeTrack> {
        self.chain_nodes().iter().filter(|node| !node.is_started_by_fault)
    }

    /// Returns the node or service with this name.
    pub(crate) fn find(&self, name: &str) -> Option<&NodeTrack> {
        Some(&self[self.id_of(name)?])
    }

    pub(crate) fn id_of(&self, name: &str) -> Option<NodeId> {
        self.by_name.get(name).copied()
    }

    pub(crate) fn ids_of(&self, names: &[NodeName]) -> Vec<NodeId> {
        names.iter().filter_map(|name| self.id_of(name)).collect()
    }

    /// Returns the nodes that satisfy `filter`, without the services.
    pub(crate) fn ids_where(&self, filter: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
        (0..self.node_count).map(NodeId).filter(|node| filter(*node)).collect()
    }

    pub(crate) fn names<'a>(&self, nodes: impl IntoIterator<Item = &'a NodeId>) -> Vec<NodeName> {
        nodes.into_iter().map(|node| self[*node].name.clone()).collect()
    }

    pub(crate) const fn is_service(&self, node: NodeId) -> bool {
        node.0 >= self.node_count
    }

    /// Returns the node that `record` describes; `None` if the record is not an observation of a node.
    pub(crate) fn observed_node(&self, record: &Record) -> Option<NodeId> {
        match record {
            Record::Sample(Sample { node, .. })
            | Record::RpcFailure { node, .. }
            | Record::InvalidResponse { node, .. }
            | Record::Headers { node, .. }
            | Record::Reorg { node, .. }
            | Record::Branch { node, .. }
            | Record::AppState { node, .. }
            | Record::Pruned { node, .. }
            | Record::BlocksAbsent { node, .. }
            | Record::TxResults { node, .. }
            | Record::Peers { node, .. }
            | Record::Round { node, .. }
            | Record::Validators { node, .. }
            | Record::Node { node, .. }
            | Record::ForcedKill { node }
            | Record::Supervisor { node, .. }
            | Record::SyncHold { node, .. }
            | Record::Diagnosis { node, .. }
            | Record::Reading { node, .. }
            | Record::CpuWait { node, .. }
            | Record::Balances { node, .. } => self.id_of(node),
            _ => None,
        }
    }

    /// Returns the nodes that are not part of the network yet: not started, or started late and still catching up.
    pub(crate) fn absent(&self) -> Vec<NodeId> {
        self.ids_where(|node| self[node].is_absent())
    }

    /// Returns the nodes that wait for a `start` step.
    pub(super) fn not_started(&self) -> Vec<NodeId> {
        self.ids_where(|node| self[node].awaits_start())
    }

    /// Whether a finding already reports an unexpected exit of `node`, so that the judge no longer waits for the
    /// node.
    pub(crate) fn has_crashed(&self, run: &Run, node: NodeId) -> bool {
        self[node].process.crashed() && !run.is_disabled(Invariant::Restarts)
    }

    /// Returns one of `nodes` whose process runs, was started at `since` or later, and has
    /// answered no status poll although the polls reach it.
    pub(crate) fn find_hung_at_start(&self, nodes: &[NodeId], since: Ms) -> Option<NodeId> {
        nodes.iter().copied().find(|node_id| {
            let node = &self[*node_id];
            let started = node.process.started_at();
            let has_responded = node.polls.last().is_some_and(|last| last.sent > started);
            let keeps_failing = node.polls.rpc_failure().is_some_and(|streak| streak.last > started);
            node.started
                && node.process.alive() == Some(true)
                && started >= since
                && !has_responded
                && keeps_failing
                && !node.is_disconnected()
        })
    }

    /// Returns the indices of the nodes that may have lost their connection to the quorum under any fault: the seed
    /// nodes, and the nodes that have not discovered all their peers yet.
    pub(super) fn weakly_connected(&self, run: &Run) -> BTreeSet<usize> {
        let network = &run.plan().network;
        let mut weak = BTreeSet::new();
        for node in self.chain_nodes() {
            let discovers_peers = network.discovery.seeds.iter().any(|(index, _)| *index == node.id.0);
            if node.is_seed || (discovers_peers && self.has_undiscovered_peers(run, node)) {
                weak.insert(node.id.0);
            }
        }
        weak
    }

    /// Whether `node` has never had as many peers as there are started nodes for it to dial, not counting seed nodes.
    fn has_undiscovered_peers(&self, run: &Run, node: &NodeTrack) -> bool {
        let links = run.plan().network.links.iter().filter(|(from, _)| *from == node.id.0);
        let peers = links.filter_map(|(_, to)| self.tracks.get(*to));
        let expected = peers.filter(|peer| peer.started && !peer.is_seed).count();
        node.answers.max_peers() < Some(expected as u64)
    }

    /// Limits `height` to the highest height that two nodes have finalized, if the nodes report one.
    pub(crate) fn limit_to_finalized(&self, height: u64) -> u64 {
        let mut finalized: Vec<u64> = self.tracks.iter().filter_map(|node| node.polls.finalized()).collect();
        finalized.sort_unstable_by(|a, b| b.cmp(a));
        match finalized[..] {
            [] => height,
            [only] => height.min(only),
            [_, second, ..] => height.min(second),
        }
    }
}
