//! The final recovery: after the last step, all faults must be reverted, all nodes must catch up, the blocks of the
//! steps must become final, and a block must follow the last transaction.

use trialnet_model::record::Record;
use trialnet_model::{Action, Ms};

use crate::view::catch_up::CatchUp;
use crate::view::chain::Chain;
use crate::view::nodes::NodeId;
use crate::view::quiet_period::{QuietPeriod, REQUIRED_BLOCKS, is_quiet};
use crate::view::run::Run;
use crate::view::steps::Steps;
use crate::view::txs::Txs;

/// The state of the final recovery.
#[derive(Clone, Debug, Default)]
pub(crate) struct Settle {
    /// `None` during the steps.
    catch_up: Option<CatchUp>,
    /// The quorum height when the last step ended. Every block up to it must be compared.
    goal: Option<u64>,
    /// `None` before the network is ready, and after the last step if the nodes must show their recovery anew.
    quiet: Option<QuietPeriod>,
    /// The height that the nodes must pass after the last transaction, and when the wait for that began. `None` until
    /// the engine has stopped waiting for commits, and if there was no transaction.
    last_tx: Option<(u64, Ms)>,
}

/// How far a node is in the final recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Settling {
    /// The node cannot be expected to follow the chain.
    Exempt,
    /// The node must pass this height, and catch up.
    CatchingUp(u64),
    /// The node must be on the branch of the other nodes, above this height.
    Converging(u64),
    /// The validator must sign a block above this height.
    Signing(u64),
    /// The node must pass this height, to show that the last transaction has not halted it.
    PassingLastTx(u64),
    /// The block at this height must become final on the node.
    Finalizing(u64),
    /// The node has the blocks, but must stop syncing or find a peer.
    Rejoining,
    Done,
}

impl Settle {
    pub(crate) const fn catch_up(&self) -> Option<&CatchUp> {
        self.catch_up.as_ref()
    }

    pub(crate) const fn goal(&self) -> Option<u64> {
        self.goal
    }

    /// Returns when the latest wait of the final recovery began; `None` during the steps.
    pub(crate) fn since(&self) -> Option<Ms> {
        let since = self.catch_up.as_ref()?.since();
        Some(self.last_tx.map_or(since, |(_, began)| began.max(since)))
    }

    /// Returns the height that the nodes must pass after the last transaction, once it is known.
    pub(crate) fn last_tx_height(&self) -> Option<u64> {
        self.last_tx.map(|(height, _)| height)
    }

    /// Begins the wait for a block after the last transaction, which may have halted the chain.
    pub(super) fn await_block_after_txs(&mut self, run: &Run, chain: &Chain, txs: &Txs) {
        let mut heights = Vec::new();
        for step in &run.plan().steps {
            // Any block so far may hold a transaction whose commit is unknown. Those of a load are only sampled.
            match &step.action {
                Action::Load(_) => heights.push(chain.max_height()),
                Action::Tx(tx) => {
                    if let Some(track) = txs.by_id().get(&tx.id).filter(|track| track.was_accepted()) {
                        heights.push(track.height().unwrap_or(chain.max_height()));
                    }
                }
                _ => {}
            }
        }
        if let Some(height) = heights.into_iter().max() {
            // The blocks just after it may have been made before it was executed, so a new one must follow them.
            let newest = chain.max_height().clamp(height, height.saturating_add(REQUIRED_BLOCKS));
            self.last_tx = Some((newest.min(chain.highest_possible_height(run)), run.now()));
        }
    }

    /// Begins a new quiet period if `record` shows an action during the steps.
    pub(super) fn on_record(&mut self, run: &Run, chain: &Chain, record: &Record) {
        if run.ready().is_some() && self.goal.is_none() && !is_quiet(run, record) {
            self.quiet = Some(QuietPeriod::begin(run, chain));
        }
    }

    pub(super) fn begin(&mut self, run: &Run, chain: &Chain, steps: &Steps) {
        let quiet = self.quiet.take();
        self.goal.get_or_insert(chain.quorum_height());
        self.restart(run, chain);
        self.quiet = quiet.and_then(|quiet| quiet.end(run, chain, steps));
    }

    /// Restarts the wait for the nodes to catch up after the last step. Called when a fault's revert is verified.
    pub(super) fn restart(&mut self, run: &Run, chain: &Chain) {
        if self.goal.is_some() && run.auditing().is_none() {
            self.catch_up = Some(CatchUp::new(chain.max_height(), run.now()));
            self.quiet = None;
        }
    }

    /// Whether the last block of the steps shows that the chain is live. If the run lasts until the recovery times
    /// out, a further block must have followed.
    pub(crate) fn accepts_last_block(&self, run: &Run) -> bool {
        let Some((quiet, catch_up)) = self.quiet.as_ref().zip(self.catch_up.as_ref()) else {
            return false;
        };
        let end = run.auditing().unwrap_or(run.now());
        quiet.ends_with_block() && end <= catch_up.since() + run.plan().timeouts.settle
    }

    /// Whether `node`, which is now at `height`, has caught up after the last step.
    pub(crate) fn has_caught_up(&self, run: &Run, node: NodeId, height: u64) -> bool {
        let Some(catch_up) = &self.catch_up else { return false };
        if catch_up.has_caught_up(node) {
            return true;
        }
        let is_current = height > catch_up.mark() || height == catch_up.mark() && self.accepts_last_block(run);
        is_current
            && self
                .quiet
                .as_ref()
                .is_some_and(|quiet| quiet.has_followed(node, height))
    }

    /// Counts a poll of `node`. `has_passed` says whether the node has caught up beyond a given height.
    pub(super) fn count_poll(&mut self, run: &Run, node: NodeId, sent: Ms, has_passed: impl Fn(u64) -> bool) {
        // The result of the recovery is fixed once the audit begins.
        if run.auditing().is_some() {
            return;
        }
        let quiet = self.quiet.as_mut().map(QuietPeriod::catch_up_mut);
        for catch_up in self.catch_up.iter_mut().chain(quiet) {
            let is_caught_up = sent >= catch_up.since() && has_passed(catch_up.mark());
            catch_up.count_poll(node, is_caught_up);
        }
    }
}
