//! Operations on a node's volume, and the results of probing it.

use serde::{Deserialize, Serialize};

/// The result of probing a volume in one container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeEvidence {
    /// The component's name.
    pub component: String,
    /// Whether the component can write to the volume.
    pub observed: Writable,
}

/// Whether a volume is writable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Writable {
    /// Whether the mount is flagged read-only.
    pub read_only: bool,
    /// The error from creating a test file; `None` if that succeeded (the file is then removed).
    pub write_error: Option<String>,
}

/// The size and hash of a node's file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest {
    /// The file's path, relative to the node's home volume.
    pub file: String,
    /// The size in bytes.
    pub size: u64,
    /// The SHA-256 of the content, in hex.
    pub sha256: String,
}

/// The corruption of one file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Damage {
    /// The file's path, relative to the node's home volume.
    pub file: String,
    /// The file's expected SHA-256, in hex. If the file has another hash, it is left unchanged.
    pub sha256: String,
    /// The offsets of the bytes to invert.
    pub offsets: Vec<u64>,
}

/// An operation on a node's home volume: saving or restoring a snapshot, or overwriting a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SnapshotOp {
    /// Saves a snapshot, replacing any older one of the same name.
    Save {
        /// The snapshot's name, which may contain any characters.
        name: String,
    },
    /// Replaces the data with a snapshot.
    Restore {
        /// The snapshot's name.
        name: String,
        /// The paths, relative to the volume, of the files that hold the validator's signing state. The restore leaves
        /// these files unchanged if they exist.
        signed: Vec<String>,
    },
    /// Packs files into an archive for another node. The node may be running; it is then paused meanwhile, so that the
    /// archive is as consistent as the volume after a crash.
    Pack {
        /// The files and directories to pack, relative to the volume. Those that do not exist are skipped. An empty
        /// path stands for all data.
        paths: Vec<String>,
    },
    /// Replaces files with those in an archive that was written to this volume, and deletes the archive.
    Unpack {
        /// The files and directories that were packed.
        paths: Vec<String>,
    },
    /// Overwrites one file.
    Write {
        /// The path relative to the volume.
        file: String,
        /// The file's new content.
        text: String,
    },
}

impl SnapshotOp {
    /// The directory, relative to the volume, of the archive of [`Self::Pack`].
    pub const ARCHIVE: &str = ".trialnet-snapshots/archive";
    /// The file that holds the size of that archive in bytes, in decimal.
    pub const ARCHIVE_SIZE: &str = ".trialnet-snapshots/archive/size";

    /// Returns how long the operation may take beyond an ordinary request. An archive may hold a mainnet's database.
    #[must_use]
    pub const fn extra_time(&self) -> std::time::Duration {
        match self {
            Self::Pack { .. } | Self::Unpack { .. } => std::time::Duration::from_hours(2),
            Self::Save { .. } | Self::Restore { .. } | Self::Write { .. } => std::time::Duration::ZERO,
        }
    }

    /// Returns the path of a part of the archive. The parts are text files that each fit into one request. They are
    /// numbered from 0, and the last one is empty.
    #[must_use]
    pub fn archive_part(number: u64) -> String {
        format!("{}/{number}", Self::ARCHIVE)
    }
}
