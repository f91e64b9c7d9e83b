//! Faults on the disk I/O of a running node, and the results of probing them.

use serde::{Deserialize, Serialize};

use crate::Ms;

/// The start of the name of every file that a probe creates in a node's home.
pub const PROBE_FILE_PREFIX: &str = ".trialnet-";

/// The file in a node's home that a probe writes and syncs before a power loss. It must keep its content.
pub const SYNCED_MARKER: &str = ".trialnet-marker-synced";

/// The file in a node's home that a probe writes without a sync before a power loss. It must lose its content.
pub const UNSYNCED_MARKER: &str = ".trialnet-marker-unsynced";

crate::keywords! {
    /// An operation on a file that a fault can delay or fail.
    pub enum DiskOperation {
        /// A read of data that is not in the page cache.
        Read = "read",
        /// A write.
        Write = "write",
        /// `fsync` or `fdatasync`.
        Sync = "sync",
    }

    /// The error with which a disk operation fails.
    pub enum DiskError {
        /// Input/output error.
        Io = "EIO",
        /// No space left on device.
        NoSpace = "ENOSPC",
    }
}

/// A command to the file system under a node's home.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskCommand {
    /// The unsynced writes become permanent, as if the node had synced them.
    WriteBack,
    /// Each file returns to the content that it had at its last sync. The node must be down.
    Discard,
    /// Like [`Self::Discard`], but each file keeps its unsynced writes below a random sector boundary.
    Tear,
    /// Holds one of the node's next syncs before it takes effect, and with it all later writes and syncs. The hold
    /// ends after [`MAX_SYNC_HOLD`], and does not delay SIGKILL.
    HoldSync {
        /// Which sync to hold, from 1.
        nth: u64,
        /// How long to wait for that sync.
        within: Ms,
    },
    /// Ends or cancels a [`Self::HoldSync`].
    ReleaseSync,
}

/// The longest time for which a sync is held, so that the node continues if trialnet dies.
pub const MAX_SYNC_HOLD: Ms = Ms::secs(10);

/// What one fault does to the operations on a node's home volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskFault {
    /// The affected operations.
    pub operations: Vec<DiskOperation>,
    /// The time that each operation waits.
    pub latency: Ms,
    /// The error, and the percentage of operations that fail with it; `None` if none fail.
    pub error: Option<(DiskError, u8)>,
}

/// Returns the total latency that `faults` add to an operation, and each error with its percentage.
#[must_use]
pub fn combined_effect(faults: &[DiskFault], operation: DiskOperation) -> (Ms, Vec<(DiskError, u8)>) {
    let matching = faults.iter().filter(|fault| fault.operations.contains(&operation));
    let latency = matching.clone().fold(Ms(0), |sum, fault| sum + fault.latency);
    (latency, matching.filter_map(|fault| fault.error).collect())
}

/// The result of repeating one operation on a test file in a node's home.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskSample {
    /// How many operations were made.
    pub attempts: u32,
    /// How many of them failed.
    pub failures: u32,
    /// The last error; empty if there was none.
    pub error: String,
    /// The duration of the fastest operation.
    pub fastest: Ms,
}

/// A node's own use of its disk, without the operations of trialnet's probes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskActivity {
    /// Whether the node has ever written to a file.
    pub has_written: bool,
    /// The active faults that have delayed or failed an operation of the node.
    pub affected_by: Vec<DiskFault>,
    /// The name of the file whose sync is being held, if any.
    #[serde(default)]
    pub held_sync: Option<String>,
}
