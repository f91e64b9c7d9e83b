//! Follows the chain for data that the observer does not poll: the contents of blocks, and the fate of transactions.
//!
//! A [`BlockFollower`](blocks::BlockFollower) announces each new block, and reads it from any node that has it. The
//! [`participation`] of the validators and the commits of a load are read that way.
//!
//! The network's [`TxTracker`](crate::tx_tracker::TxTracker) holds every commit that a node has reported. [`step_txs`] polls all
//! nodes for the transaction of a `tx` step, and [`load_txs`] polls one node for each sampled transaction of a load. At
//! the end of a run, [`debts`] waits for those that are not committed yet, [`recheck`] asks the nodes for their commits
//! again, and [`results`] asks each node for a sample of the other nodes' commits.

pub(crate) mod blocks;
pub(crate) mod debts;
pub(crate) mod load_txs;
pub(crate) mod participation;
pub(crate) mod recheck;
pub(crate) mod results;
pub(crate) mod step_txs;
