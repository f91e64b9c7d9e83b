//! The format of a network's saved state.
//!
//! An archive is a tar file whose first entry is [`MANIFEST`], followed by `NAME.tar` for each node and service. A run
//! directory that has kept its homes holds the same manifest in `homes`.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::Path;

use serde::{Deserialize, Serialize};
use trialnet_model::Plan;
use trialnet_model::spec::JobOutput;

/// The file name of the [`Manifest`].
pub const MANIFEST: &str = "state.json";

/// Everything besides the nodes' files that a later run needs in order to continue a chain.
#[derive(Serialize, Deserialize)]
pub struct Manifest {
    /// The plan of the run, with its sent steps and the configuration keys that the chain has detected.
    pub plan: Plan,
    /// The nodes and services whose files are saved, each with its last height (0 for a service).
    pub heights: BTreeMap<String, u64>,
    /// The secret from which all private keys derive.
    pub key_secret: [u8; 32],
    /// The Unix time, in seconds, at which the setup of the chain's first run began.
    pub time: u64,
    /// The outputs of the setup jobs, which do not run again.
    pub outputs: BTreeMap<String, JobOutput>,
}

impl Manifest {
    /// Reads the manifest of an archive or of a run directory.
    ///
    /// # Errors
    /// If it is missing or truncated, or was written by a version of trialnet with another format.
    pub fn read(path: &Path) -> io::Result<Self> {
        let parse = |from: &mut dyn Read| Ok(serde_json::from_reader(io::BufReader::new(from))?);
        if path.is_dir() {
            return parse(&mut fs_err::File::open(path.join("homes").join(MANIFEST))?);
        }
        let file = fs_err::File::open(path)?;
        let size = file.metadata()?.len();
        let mut archive = tar::Archive::new(file);
        let mut entries = archive.entries_with_seek()?;
        let manifest: Self = match entries.next() {
            Some(Ok(mut entry)) if *entry.path_bytes() == *MANIFEST.as_bytes() => parse(&mut entry)?,
            _ => return Err(io::Error::other("the file is not a state that trialnet has saved")),
        };
        let complete = entries
            .map_while(Result::ok)
            .filter(|entry| entry.raw_file_position() + entry.size() <= size);
        if complete.count() < manifest.heights.len() {
            return Err(io::Error::other("the archive is truncated"));
        }
        Ok(manifest)
    }
}
