//! The ways in which simulated nodes depart from the ordinary, and their effects on the blocks. `reads` has their
//! effects on the responses.

use super::{Block, Replica, Replicas, TxId};

/// How many final blocks a defect replaces or removes.
pub(super) const DAMAGED_BLOCKS: u64 = 3;
/// How many slots a node that has lost blocks takes to get them again.
const RESYNC_SLOTS: u64 = 4;
/// The interval of shallow reorgs and of skipped heights, in blocks.
const ODDITY_INTERVAL: u64 = 5;
/// Distinguishes the hashes of a replaced branch.
const OTHER_BRANCH: u64 = 1 << 40;

/// An unusual behavior of a node. Some are defects, and a correct chain may have the others.
///
/// A quirk begins at its *onset*. One that concerns the making of blocks must be given to all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quirk {
    /// The node reports other hashes for all new blocks.
    Forks,
    /// The node reports other states for all new blocks.
    Diverges,
    /// Like `Diverges`, until the first restart at which one of these states is final.
    DivergesUntilRestart,
    /// The last final blocks, and all above them, are replaced at the onset.
    ReplacesFinalBlocks,
    /// The blocks since the onset are replaced once two of them are final.
    ReplacesNewFinalBlocks,
    /// After a restart, the node reports other hashes for the last blocks that were final at the onset.
    RewritesHashes,
    /// Like `RewritesHashes`, for the states.
    RewritesStates,
    /// The node loses its last final blocks once, and gets them again a few slots later.
    Regresses,
    /// After a restart, the node lacks a few blocks that were final at the onset, but has older and newer ones.
    LosesSomeBlocks,
    /// After a restart, the node answers "database corrupted" for its earlier blocks.
    CorruptsHistory,
    /// After a restart, the node lacks its earlier blocks.
    ForgetsHistory,
    /// The node has no transactions: not in its blocks, its index or its store.
    LosesTxs,
    /// The node reports that the transactions of new blocks have failed.
    FailsTxs,
    /// After a restart, the node reports that its earlier transactions have failed.
    RewritesTxResults,
    /// After a restart, the node reports that its earlier transactions have succeeded again in the next block.
    RepeatsTxs,
    /// All transactions are dropped instead of being put into a block.
    DropsTxs,
    /// Nine of ten transactions are dropped.
    DropsMostTxs,
    /// Every third transaction is dropped, so that most blocks still hold one.
    DropsSomeTxs,
    /// No block follows the first one that holds a transaction.
    HaltsAfterTx,
    /// The node reports its first version again, a few slots after it has started with another one.
    FallsBack,
    /// No block has the node's signature. Its power still counts toward the simulated quorum.
    StopsSigning,
    /// The node follows the chain, but reports that it is syncing.
    StaysSyncing,
    /// Like `StaysSyncing`, until the node is restarted.
    SyncsUntilRestart,
    /// The node follows the chain, but reports no peers.
    HasNoPeers,
    /// The node takes no more blocks. Its power still counts toward the simulated quorum.
    Lags,
    /// The node accepts requests, but never responds.
    Hangs,
    /// The node's process exits whenever it runs.
    Crashes,
    /// No more blocks are made.
    Stalls,
    /// No more blocks are finalized.
    StopsFinalizing,
    /// A side without a quorum makes and finalizes blocks.
    IgnoresQuorum,
    /// Each node shows a block of its own above the chain, with its mempool. Its transactions end up in a later block.
    Speculates,
    /// The last blocks are regularly replaced before they are final, and their transactions move to a later block.
    ReplacesTip,
    /// The node keeps only its last few final blocks, and answers `null` for older ones.
    Prunes,
    /// Like `Prunes`, but the node answers with a server error.
    PrunesWithErrors,
    /// The node finds a transaction by its hash only for a few blocks after it has become final.
    ExpiresIndex,
    /// Some heights have no block.
    SkipsHeights,
    /// A transaction stays for a few slots in only one mempool, where a restart loses it.
    GossipsLate,
    /// A block holds only one transaction.
    HasSmallBlocks,
}

/// A quirk of a node, and the heights at which it has begun.
#[derive(Clone, Copy)]
pub(super) struct Onset {
    pub(super) quirk: Quirk,
    /// The greatest height of any node at the onset.
    pub(super) height: u64,
    /// The node's final height at the onset.
    pub(super) finalized: u64,
    /// The node's final height at its first start after the onset.
    pub(super) restarted_at: Option<u64>,
}

impl Replica {
    pub(super) fn note_restart(&mut self) {
        if let Some(onset) = &mut self.onset {
            onset.restarted_at.get_or_insert(self.finalized);
        }
    }

    /// Repairs the quirks that last until a restart. Call it before a start removes any blocks.
    pub(super) fn repair(&mut self) {
        self.onset.take_if(|onset| match onset.quirk {
            Quirk::DivergesUntilRestart => onset.height < self.finalized,
            Quirk::SyncsUntilRestart => true,
            _ => false,
        });
    }

    fn drops(&self, tx: TxId) -> bool {
        self.has(Quirk::DropsTxs)
            || self.has(Quirk::DropsMostTxs) && !tx.is_multiple_of(10)
            || self.has(Quirk::DropsSomeTxs) && tx.is_multiple_of(3)
    }

    /// Returns whether the node makes no more blocks.
    pub(super) fn has_halted(&self) -> bool {
        self.onset.is_some_and(|onset| match onset.quirk {
            Quirk::Stalls => true,
            Quirk::HaltsAfterTx => self.index.values().any(|height| *height > onset.height),
            _ => false,
        })
    }

    pub(super) fn skips_next_height(&self) -> bool {
        self.has(Quirk::SkipsHeights) && (self.height() + 1).is_multiple_of(ODDITY_INTERVAL)
    }
}

impl Replicas {
    /// Begins a quirk on one node, or on all.
    pub(crate) fn begin(&mut self, node: Option<usize>, quirk: Quirk) {
        let height = self.max_height();
        for (index, replica) in self.nodes.iter_mut().enumerate() {
            if node.is_none_or(|node| node == index) {
                replica.onset = Some(Onset {
                    quirk,
                    height,
                    finalized: replica.finalized,
                    restarted_at: None,
                });
            }
        }
        if quirk == Quirk::ReplacesFinalBlocks {
            let best = (0..self.nodes.len()).max_by_key(|node| self.weight(*node)).unwrap_or(0);
            self.replace_blocks_above(best, self.nodes[best].finalized.saturating_sub(DAMAGED_BLOCKS));
        }
    }

    /// Applies [`Quirk::ReplacesNewFinalBlocks`].
    pub(super) fn replace_new_final_blocks(&mut self, leader: usize) {
        let replica = &self.nodes[leader];
        if let Some(onset) = replica.onset
            && onset.quirk == Quirk::ReplacesNewFinalBlocks
            && replica.finalized >= onset.height + 2
        {
            self.replace_blocks_above(leader, onset.height);
            for replica in &mut self.nodes {
                replica.onset = None;
            }
        }
    }

    /// Replaces the blocks that `node` has above `height`, on all nodes.
    fn replace_blocks_above(&mut self, node: usize, height: u64) {
        // Blocks are numbered in the order of their creation, so this includes the later blocks of every branch.
        let first = self.nodes[node].blocks[height as usize];
        for block in &mut self.blocks[first..] {
            block.hash = block.hash.map(|hash| hash | OTHER_BRANCH);
        }
    }

    /// Applies [`Quirk::Regresses`], once the node has final blocks and has run for long enough to report them.
    pub(super) fn regress(&mut self, node: usize) {
        let replica = &mut self.nodes[node];
        if replica.has(Quirk::Regresses) && replica.finalized > DAMAGED_BLOCKS && replica.uptime > 1 {
            replica.onset = None;
            replica.idle_until = self.slot + RESYNC_SLOTS;
            let height = replica.finalized - DAMAGED_BLOCKS;
            self.truncate(node, height);
        }
    }

    /// Applies [`Quirk::ReplacesTip`]: replaces up to two blocks with empty ones.
    pub(super) fn replace_tip(&mut self, leader: usize, signers: &[usize]) {
        let replica = &self.nodes[leader];
        let height = replica.height();
        if !replica.has(Quirk::ReplacesTip) || !height.is_multiple_of(ODDITY_INTERVAL) {
            return;
        }
        let kept = height.saturating_sub(2).max(replica.finalized).max(replica.justified);
        self.truncate(leader, kept);
        for _ in kept..height {
            let block = Block {
                hash: Some(self.next_hash()),
                signers: signers.to_vec(),
                ..Block::default()
            };
            self.append(leader, block);
        }
    }

    /// Returns the transactions for the next block of `leader`, and removes the dropped ones from the side's mempools.
    pub(super) fn select_txs(&mut self, leader: usize, side: &[usize]) -> Vec<TxId> {
        let mut selected = Vec::new();
        for tx in self.due_txs(leader) {
            let replica = &self.nodes[leader];
            if replica.drops(tx) {
                for &node in side {
                    self.nodes[node].mempool.remove(&tx);
                }
            } else if selected.is_empty() || !replica.has(Quirk::HasSmallBlocks) {
                selected.push(tx);
            }
        }
        selected
    }
}
