//! Operations on a node's volume, and the results of probing it.

use serde::{Deserialize, Serialize};

/// What can be seen of a volume in a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeEvidence {
    /// The component whose container it is.
    pub component: String,
    /// What was seen.
    pub seen: Writable,
}

/// Whether a volume can be written to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Writable {
    /// What the mount says of itself.
    pub read_only: bool,
    /// Why no file could be made in it; `None`: one could, and was removed.
    pub refused: Option<String>,
}

/// A file of a node as it is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest {
    /// Its path below the node's first volume.
    pub file: String,
    /// In bytes.
    pub size: u64,
    /// The SHA-256 of what stands in it, in hex.
    pub sha256: String,
}

/// What is done to a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Damage {
    /// Its path below the node's first volume.
    pub file: String,
    /// What it has to be; nothing is done to it otherwise.
    pub sha256: String,
    /// The bytes to turn over.
    pub offsets: Vec<u64>,
}

/// What is done with the data in a node's first volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Copying {
    /// They are copied; an older copy of this name goes.
    Keep {
        /// Any text.
        name: String,
    },
    /// The copy of this name takes their place.
    PutBack {
        /// As it was kept.
        name: String,
        /// Files below the volume that stay what they are, as far as they are there: in them the node remembers what it has signed.
        signed: Vec<String>,
    },
    /// One file becomes another.
    Write {
        /// Its path below the volume.
        file: String,
        /// What stands in it then.
        text: String,
    },
}
