//! A simulated chain in which every node has its own blocks, transaction index and mempool.
//!
//! It follows the plan's consensus model and `empty_blocks`. Time passes in slots of one block time. In each slot, the
//! nodes of every connected side share their best branch and their mempools, and may add a block.

pub(crate) mod client;
mod lookup;
pub(crate) mod quirk;
mod reads;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::Plan;
use trialnet_model::quorum::effects::finality_depth;
use trialnet_model::quorum::{ConsensusModel, NetworkModel, connected_components, holds_quorum};
use trialnet_model::record::process::ExecutionState;

use self::quirk::{Onset, Quirk};
use crate::world::World;

/// By how many blocks the finalized height trails the head, on a chain with a `finalized` query and without epochs.
pub const FINALITY_LAG: u64 = 2;
/// How many slots a transaction waits for a block under [`Quirk::Speculates`] and [`Quirk::GossipsLate`].
const INCLUSION_DELAY: u64 = 3;

/// An index into [`Replicas::blocks`].
type BlockId = usize;
/// An index into [`Replicas::txs`].
type TxId = usize;

pub(crate) struct Replicas {
    consensus: ConsensusModel,
    needs_txs: bool,
    reports_finalized: bool,
    /// By how many blocks the final height trails the head, unless the chain has epochs.
    lag: u64,
    slot: u64,
    /// The blocks of all branches.
    blocks: Vec<Block>,
    txs: Vec<Tx>,
    tx_by_hash: BTreeMap<String, TxId>,
    /// The transaction that writes each key.
    tx_by_key: BTreeMap<String, TxId>,
    /// The nodes in plan order.
    nodes: Vec<Replica>,
}

#[derive(Default)]
struct Block {
    /// Also determines the state after the block. `None` at a skipped height.
    hash: Option<u64>,
    txs: Vec<TxId>,
    signers: Vec<usize>,
    /// How many blocks in a row, up to this one, were made without a quorum.
    without_quorum: usize,
}

struct Tx {
    hash: String,
    value: String,
    /// The slot in which a node accepted it.
    accepted: u64,
}

#[derive(Default)]
struct Replica {
    /// The node's branch, from height 1 on.
    blocks: Vec<BlockId>,
    /// The height of each transaction in `blocks`.
    index: BTreeMap<TxId, u64>,
    mempool: BTreeSet<TxId>,
    /// The height of the last checkpoint that two thirds of the stake voted for; 0 without epochs.
    justified: u64,
    /// The height up to which the blocks are final.
    finalized: u64,
    /// Whether the process has started and not yet heard from its peers.
    is_starting: bool,
    /// How many slots the current process has run.
    uptime: u64,
    /// The slot before which the node takes no blocks.
    idle_until: u64,
    onset: Option<Onset>,
}

impl Replica {
    fn height(&self) -> u64 {
        self.blocks.len() as u64
    }

    fn has(&self, quirk: Quirk) -> bool {
        self.onset.is_some_and(|onset| onset.quirk == quirk)
    }
}

impl World {
    /// Runs one slot of [`World::replicas`]. Returns the nodes whose process crashes in it.
    pub(crate) fn step_replicas(&mut self) -> Vec<usize> {
        let (mut net, effects) = self.quorum_inputs();
        net.consensus = match self.plan.network.consensus {
            // The scenario does not say which rule the chain has, but it has one.
            ConsensusModel::Unknown => ConsensusModel::Bft,
            known => known,
        };
        let Some(replicas) = &mut self.replicas else {
            return Vec::new();
        };
        replicas.slot += 1;
        let mut crashes = Vec::new();
        for side in connected_components(&net, &effects) {
            crashes.extend(side.iter().filter(|node| replicas.nodes[**node].has(Quirk::Crashes)));
            replicas.step_side(&net, &side);
        }
        for (index, node) in self.nodes.iter_mut().enumerate() {
            if *node.run.borrow() == ExecutionState::Running {
                replicas.truncate(index, node.last.unwrap_or(u64::MAX));
                node.height = replicas.nodes[index].height();
            }
        }
        self.height = replicas.max_height();
        crashes
    }
}

impl Replicas {
    pub(crate) fn new(plan: &Plan) -> Self {
        let network = &plan.network;
        let reports_finalized = network.reports_finalized();
        Self {
            consensus: network.consensus,
            needs_txs: network.blocks_need_txs(),
            reports_finalized,
            lag: if reports_finalized {
                FINALITY_LAG
            } else {
                finality_depth(plan)
            },
            slot: 0,
            blocks: Vec::new(),
            txs: Vec::new(),
            tx_by_hash: BTreeMap::new(),
            tx_by_key: BTreeMap::new(),
            nodes: network.nodes.iter().map(|_| Replica::default()).collect(),
        }
    }

    fn max_height(&self) -> u64 {
        self.nodes.iter().map(Replica::height).max().unwrap_or(0)
    }

    /// Starts the process of a node whose data reaches up to `height`. The mempool is not stored.
    pub(crate) fn start(&mut self, node: usize, height: u64) {
        self.nodes[node].repair();
        self.truncate(node, height);
        let replica = &mut self.nodes[node];
        replica.mempool.clear();
        replica.is_starting = true;
        replica.uptime = 0;
        replica.note_restart();
    }

    /// Adds a transaction of the form `KEY=VALUE` to the mempool of `node`, which passes it on to `peers`.
    fn accept(&mut self, node: usize, peers: &[usize], hash: &str, text: &str) {
        let tx = *self.tx_by_hash.entry(hash.to_owned()).or_insert(self.txs.len());
        if tx == self.txs.len() {
            let (key, value) = text.split_once('=').unwrap_or((text, ""));
            self.tx_by_key.insert(key.to_owned(), tx);
            self.txs.push(Tx {
                hash: hash.to_owned(),
                value: value.to_owned(),
                accepted: self.slot,
            });
        }
        self.offer(&[node], tx);
        if !self.nodes[node].has(Quirk::GossipsLate) {
            self.offer(peers, tx);
        }
    }

    fn offer(&mut self, nodes: &[usize], tx: TxId) {
        for &node in nodes {
            let replica = &mut self.nodes[node];
            if !replica.index.contains_key(&tx) {
                replica.mempool.insert(tx);
            }
        }
    }

    /// Runs a slot for nodes that run and are connected.
    fn step_side(&mut self, net: &NetworkModel, side: &[usize]) {
        let mut followers = Vec::new();
        for &node in side {
            self.regress(node);
            let replica = &mut self.nodes[node];
            replica.is_starting = false;
            replica.uptime += 1;
            if !replica.has(Quirk::Lags) && replica.idle_until <= self.slot {
                followers.push(node);
            }
        }
        let Some(leader) = followers.iter().copied().max_by_key(|node| self.weight(*node)) else {
            return;
        };
        self.gossip(side);
        self.replace_new_final_blocks(leader);
        let has_quorum = holds_quorum(net, side) || self.nodes[leader].has(Quirk::IgnoresQuorum);
        if self.may_build(leader, side, has_quorum) {
            self.build(leader, side, has_quorum);
        }
        self.finalize(leader, has_quorum);
        for node in followers {
            self.follow(node, leader);
        }
    }

    /// Returns the weight of a node's branch. The heaviest one wins.
    fn weight(&self, node: usize) -> (u64, u64, Reverse<Option<BlockId>>) {
        let replica = &self.nodes[node];
        let tip = replica.blocks.last().copied();
        (replica.justified, replica.height(), Reverse(tip))
    }

    /// Returns the transactions in the mempool of `node` that have waited long enough for a block.
    fn due_txs(&self, node: usize) -> Vec<TxId> {
        let replica = &self.nodes[node];
        let is_slow = replica.has(Quirk::GossipsLate) || replica.has(Quirk::Speculates);
        let delay = if is_slow { INCLUSION_DELAY } else { 0 };
        let txs = replica.mempool.iter().copied();
        txs.filter(|tx| self.txs[*tx].accepted + delay <= self.slot).collect()
    }

    fn gossip(&mut self, side: &[usize]) {
        let txs: BTreeSet<TxId> = side.iter().flat_map(|node| self.due_txs(*node)).collect();
        for tx in txs {
            self.offer(side, tx);
        }
    }

    fn may_build(&self, leader: usize, side: &[usize], has_quorum: bool) -> bool {
        if self.nodes[leader].has_halted() || self.needs_txs && self.due_txs(leader).is_empty() {
            return false;
        }
        match self.consensus {
            ConsensusModel::Bft | ConsensusModel::Raft | ConsensusModel::Unknown => has_quorum,
            // Each sealer of a minority can sign one more block.
            ConsensusModel::Clique => has_quorum || self.blocks_without_quorum(leader) < side.len(),
            // The nodes take turns, and the slot of an absent one is lost.
            ConsensusModel::LongestChain { .. } | ConsensusModel::Gasper { .. } => {
                side.contains(&(self.slot as usize % self.nodes.len()))
            }
        }
    }

    fn blocks_without_quorum(&self, node: usize) -> usize {
        let tip = self.nodes[node].blocks.last();
        tip.map_or(0, |block| self.blocks[*block].without_quorum)
    }

    /// Adds a block to the branch of `leader`.
    fn build(&mut self, leader: usize, side: &[usize], has_quorum: bool) {
        let mut signers = side.to_vec();
        signers.retain(|node| !self.nodes[*node].has(Quirk::StopsSigning));
        let without_quorum = if has_quorum {
            0
        } else {
            self.blocks_without_quorum(leader) + 1
        };
        if has_quorum {
            self.replace_tip(leader, &signers);
        }
        if self.nodes[leader].skips_next_height() {
            self.append(leader, Block::default());
        }
        let block = Block {
            hash: Some(self.next_hash()),
            txs: self.select_txs(leader, side),
            signers,
            without_quorum,
        };
        self.append(leader, block);
    }

    fn next_hash(&self) -> u64 {
        self.blocks.len() as u64 + 1
    }

    fn append(&mut self, node: usize, block: Block) {
        self.blocks.push(block);
        self.push(node, self.blocks.len() - 1);
    }

    fn push(&mut self, node: usize, block: BlockId) {
        let replica = &mut self.nodes[node];
        replica.blocks.push(block);
        for tx in &self.blocks[block].txs {
            replica.mempool.remove(tx);
            replica.index.insert(*tx, replica.height());
        }
    }

    /// Removes the blocks of `node` above `height`, and returns their transactions to its mempool.
    fn truncate(&mut self, node: usize, height: u64) {
        let replica = &mut self.nodes[node];
        while replica.height() > height
            && let Some(block) = replica.blocks.pop()
        {
            for tx in &self.blocks[block].txs {
                replica.index.remove(tx);
                replica.mempool.insert(*tx);
            }
        }
        replica.justified = replica.justified.min(height);
        replica.finalized = replica.finalized.min(height);
    }

    fn finalize(&mut self, leader: usize, has_quorum: bool) {
        let replica = &mut self.nodes[leader];
        if replica.has(Quirk::StopsFinalizing) {
            return;
        }
        if let ConsensusModel::Gasper { slots_per_epoch } = self.consensus {
            if has_quorum && self.slot.is_multiple_of(slots_per_epoch) {
                replica.finalized = replica.finalized.max(replica.justified);
                replica.justified = replica.height();
            }
            return;
        }
        // The speculative block is then the only one that is not final.
        let lag = if replica.has(Quirk::Speculates) { 0 } else { self.lag };
        replica.finalized = replica.finalized.max(replica.height().saturating_sub(lag));
    }

    /// Gives `node` the branch of `leader`.
    fn follow(&mut self, node: usize, leader: usize) {
        let mut common = self.nodes[node].blocks.len().min(self.nodes[leader].blocks.len());
        while common > 0 && self.nodes[node].blocks[common - 1] != self.nodes[leader].blocks[common - 1] {
            common -= 1;
        }
        self.truncate(node, common as u64);
        for position in common..self.nodes[leader].blocks.len() {
            self.push(node, self.nodes[leader].blocks[position]);
        }
        self.nodes[node].justified = self.nodes[leader].justified;
        self.nodes[node].finalized = self.nodes[leader].finalized;
    }
}
