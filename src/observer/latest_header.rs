//! Reads a node's latest header while the task for its headers and states is busy with older heights.
//!
//! The judge does not accept pruning for heights at which a node has reported no header for long. That must not result
//! from trialnet's own backlog, as when a node with a slow RPC returns from a fault.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use trialnet_model::record::Record;
use trialnet_rpc::Rpc;

use crate::{Closed, NodeView, QueryRecorder};

/// After this many new heights in a row without a header, the latest header is requested. The judge allows five.
const MAX_UNREAD_TIPS: u32 = 3;
/// The least time for which the other task may be behind.
const MIN_PATIENCE: Duration = Duration::from_millis(500);

pub(crate) struct LatestHeader {
    pub(crate) recorder: QueryRecorder,
    pub(crate) rpc: Rpc,
    /// The number of latest blocks that are not final.
    pub(crate) depth: u64,
    /// Set by the other task whenever it records a header.
    pub(crate) has_read: Arc<AtomicBool>,
}

impl LatestHeader {
    /// Follows the node's status. `pause` is the time between two rounds of the other task.
    pub(crate) async fn run(self, mut view: watch::Receiver<NodeView>, pause: Duration) -> Result<(), Closed> {
        let patience = MIN_PATIENCE.max(2 * pause);
        let mut tip = 0;
        let mut unread_tips = 0;
        let mut unread_since = Instant::now();
        loop {
            view.changed().await.map_err(|_| Closed)?;
            let height = view.borrow_and_update().height.saturating_sub(self.depth);
            if height <= std::mem::replace(&mut tip, height) {
                continue;
            }
            if self.has_read.swap(false, Ordering::Relaxed) || unread_tips == 0 {
                unread_tips = 0;
                unread_since = Instant::now();
            }
            unread_tips += 1;
            if unread_tips >= MAX_UNREAD_TIPS && unread_since.elapsed() >= patience && self.record(height).await? {
                unread_tips = 0;
            }
        }
    }

    /// Records the header at `height`, and returns whether the node has sent it. The other task reports errors.
    async fn record(&self, height: u64) -> Result<bool, Closed> {
        let QueryRecorder { node, output, .. } = &self.recorder;
        let sent = output.now();
        let mut headers = self.rpc.headers(height, height).await.unwrap_or_default();
        // A header counts as read only together with its evidence.
        headers.retain(|header| !header.has_evidence);
        if headers.is_empty() {
            return Ok(false);
        }
        let node = node.clone();
        output.write(Record::Headers { node, sent, headers }).await?;
        Ok(true)
    }
}
