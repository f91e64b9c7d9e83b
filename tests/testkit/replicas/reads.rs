//! What a simulated node reports about its blocks and transactions, including the effects of its quirk.

use trialnet_model::record::Header;
use trialnet_rpc::{BlockTxs, Committed, RpcError};

use super::quirk::{DAMAGED_BLOCKS, Onset, Quirk};
use super::{Block, Replica, Replicas, TxId};

/// How many final blocks a node keeps if it prunes, and for how many its index has entries if they expire. With
/// fewer, a node that returns from a fault drops a transaction before `expect.tx` can have seen it.
const RETAINED_BLOCKS: u64 = 14;
/// After how many slots a process falls back to the first version. An upgrade's gate of two blocks takes fewer.
const FALLBACK_SLOTS: u64 = 6;
/// Distinguishes a hash or a state that only one node reports.
const OWN_VALUE: u64 = 1 << 48;

/// One node's view of the chain.
pub(super) struct Reader<'a> {
    chain: &'a Replicas,
    index: usize,
    node: &'a Replica,
}

impl Onset {
    /// Returns whether the node has restarted, and `height` is among the last blocks that were final at the onset.
    fn has_damaged(self, height: u64) -> bool {
        self.restarted_at.is_some() && height <= self.finalized && height + DAMAGED_BLOCKS > self.finalized
    }

    fn is_before_restart(self, height: u64) -> bool {
        self.restarted_at.is_some_and(|finalized| height < finalized)
    }
}

impl Replicas {
    pub(super) fn reader(&self, index: usize) -> Reader<'_> {
        Reader {
            chain: self,
            index,
            node: &self.nodes[index],
        }
    }
}

impl Reader<'_> {
    pub(super) fn has(&self, quirk: Quirk) -> bool {
        self.node.has(quirk)
    }

    pub(super) fn height(&self) -> u64 {
        self.node.height() + u64::from(self.has(Quirk::Speculates))
    }

    /// Returns the finalized height; `None` if the chain does not report one.
    pub(super) fn finalized(&self) -> Option<u64> {
        let height = self.node.finalized;
        self.chain.reports_finalized.then(|| self.last_with_block(height))
    }

    pub(super) fn is_syncing(&self) -> bool {
        self.node.is_starting || self.has(Quirk::StaysSyncing) || self.has(Quirk::SyncsUntilRestart)
    }

    pub(super) fn has_fallen_back(&self) -> bool {
        self.has(Quirk::FallsBack) && self.node.uptime > FALLBACK_SLOTS
    }

    fn block(&self, height: u64) -> Option<&Block> {
        let block = self.node.blocks.get(height.checked_sub(1)? as usize)?;
        Some(&self.chain.blocks[*block])
    }

    fn is_speculative(&self, height: u64) -> bool {
        height > self.node.height() && height == self.height()
    }

    /// Returns `height`, or the height below it if it is skipped.
    fn last_with_block(&self, height: u64) -> u64 {
        height - u64::from(self.block(height).is_some_and(|block| block.hash.is_none()))
    }

    /// Returns the value from which the block's hash and state derive; `None` if the node's branch has no such block.
    fn digest(&self, height: u64) -> Option<u64> {
        if self.is_speculative(height) {
            let own = (self.index as u64 + 2) * OWN_VALUE;
            return Some(own + (height << 16) + self.node.mempool.len() as u64);
        }
        self.block(height)?.hash
    }

    /// Returns the block's hash; empty if there is no block.
    pub(super) fn hash(&self, height: u64) -> String {
        let is_own = self.node.onset.is_some_and(|onset| match onset.quirk {
            Quirk::Forks => height > onset.height,
            Quirk::RewritesHashes => onset.has_damaged(height),
            _ => false,
        });
        self.format_digest('B', height, is_own)
    }

    fn format_digest(&self, prefix: char, height: u64, is_own: bool) -> String {
        let Some(digest) = self.digest(height) else {
            return String::new();
        };
        format!("{prefix}{:015X}", digest + OWN_VALUE * u64::from(is_own))
    }

    /// Returns whether the node answers with the block at `height`, as opposed to `null`.
    fn serves(&self, height: u64) -> Result<bool, RpcError> {
        let has_block = self.digest(height).is_some();
        let Some(onset) = self.node.onset else {
            return Ok(has_block);
        };
        let is_old = height + RETAINED_BLOCKS < self.node.finalized;
        match onset.quirk {
            Quirk::Prunes if is_old => Ok(false),
            Quirk::PrunesWithErrors if is_old => Err(server_error("missing trie node")),
            Quirk::LosesSomeBlocks if onset.has_damaged(height + 1) => Ok(false),
            Quirk::ForgetsHistory if onset.is_before_restart(height) => Ok(false),
            Quirk::CorruptsHistory if onset.is_before_restart(height) => {
                Err(server_error("database corrupted: checksum mismatch"))
            }
            _ => Ok(has_block),
        }
    }

    fn require_block(&self, height: u64) -> Result<(), RpcError> {
        if self.serves(height)? {
            return Ok(());
        }
        Err(RpcError::no_block(height))
    }

    fn parent(&self, height: u64) -> String {
        self.hash(self.last_with_block(height - 1))
    }

    pub(super) fn header(&self, height: u64) -> Result<Option<Header>, RpcError> {
        Ok(self.serves(height)?.then(|| Header {
            height,
            hash: self.hash(height),
            parent: self.parent(height),
            time: String::new(),
            has_evidence: false,
        }))
    }

    pub(super) fn state(&self, height: u64) -> Result<String, RpcError> {
        self.require_block(height)?;
        let is_own = self.node.onset.is_some_and(|onset| match onset.quirk {
            Quirk::Diverges | Quirk::DivergesUntilRestart => height > onset.height,
            Quirk::RewritesStates => onset.has_damaged(height),
            _ => false,
        });
        Ok(self.format_digest('A', height, is_own))
    }

    /// Returns the indices of the nodes that have signed a block.
    pub(super) fn signers(&self, height: u64) -> Result<Vec<usize>, RpcError> {
        self.require_block(height)?;
        Ok(match self.block(height) {
            Some(block) => block.signers.clone(),
            None => vec![self.index],
        })
    }

    pub(super) fn block_txs(&self, height: u64) -> Result<BlockTxs, RpcError> {
        self.require_block(height)?;
        let txs: Vec<TxId> = match self.block(height) {
            _ if self.has(Quirk::LosesTxs) => Vec::new(),
            Some(block) => block.txs.clone(),
            None => self.node.mempool.iter().copied().collect(),
        };
        Ok(BlockTxs {
            hash: self.hash(height),
            parent: self.parent(height),
            txs: txs.iter().map(|tx| self.chain.txs[*tx].hash.clone()).collect(),
        })
    }

    fn height_of(&self, tx: TxId) -> Option<u64> {
        if self.has(Quirk::Speculates) && self.node.mempool.contains(&tx) {
            return Some(self.height());
        }
        self.node.index.get(&tx).copied().filter(|_| !self.has(Quirk::LosesTxs))
    }

    /// Returns whether the node reports that the transactions of a block have failed.
    pub(super) fn fails_txs(&self, height: u64) -> bool {
        self.node.onset.is_some_and(|onset| match onset.quirk {
            Quirk::FailsTxs => height > onset.height,
            Quirk::RewritesTxResults => onset.is_before_restart(height),
            _ => false,
        })
    }

    pub(super) fn tx(&self, hash: &str) -> Option<Committed> {
        let height = self.height_of(*self.chain.tx_by_hash.get(hash)?)?;
        let has_expired = self.has(Quirk::ExpiresIndex) && height + RETAINED_BLOCKS < self.node.finalized;
        if has_expired || self.serves(height) != Ok(true) {
            return None;
        }
        let onset = self.node.onset.filter(|onset| onset.quirk == Quirk::RepeatsTxs);
        let is_repeated = onset.is_some_and(|onset| onset.is_before_restart(height)) && height < self.height();
        let height = height + u64::from(is_repeated);
        Some(Committed {
            height,
            code: self.fails_txs(height).into(),
            confirmations: self.height() - height,
            log: String::new(),
        })
    }

    /// Returns the value of a key; empty if no block has written it.
    pub(super) fn value(&self, key: &str) -> String {
        match self.chain.tx_by_key.get(key) {
            Some(&tx) if self.height_of(tx).is_some() => self.chain.txs[tx].value.clone(),
            _ => String::new(),
        }
    }
}

fn server_error(message: &str) -> RpcError {
    RpcError::refused(500, message.to_owned())
}
