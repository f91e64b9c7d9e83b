//! The format of a network's saved state.
//!
//! An archive is a tar file whose first entry is [`MANIFEST`], followed by `NAME.tar` for each node and service. A run
//! directory that has kept its homes holds the same manifest in `homes`, and so does a [`StateDir`].

mod identity;
mod inventory;
mod state_dir;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use trialnet_chain::{Chain, HOME};
use trialnet_files::archive::{self, Selection, reject};
use trialnet_files::confined::ConfinedDir;
use trialnet_files::text;
use trialnet_model::definition::spec::JobOutput;
use trialnet_model::plan::data::SavedHashes;
use trialnet_model::stored::{Format, ReadError};
use trialnet_model::{NodeName, Plan};

pub use self::identity::{find_rendered_genesis, hash_copied_genesis, identify_accounts, restore_genesis};
pub use self::inventory::{check_saved_homes, write_inventory};
pub use self::state_dir::{Session, StateDir};

/// The file name of the [`Manifest`].
pub const MANIFEST: &str = "state.json";

/// Everything besides the nodes' files that a later run needs in order to continue a chain.
#[derive(Default, Serialize, Deserialize)]
pub struct Manifest {
    /// The plan of the run, with its sent steps and the configuration keys that the chain has detected.
    pub plan: Plan,
    /// The nodes and services whose files are saved, each with its last height (0 for a service).
    pub heights: BTreeMap<NodeName, u64>,
    /// The hashes that the nodes have reported.
    #[serde(default)]
    pub hashes: SavedHashes,
    /// The version that each node has run last, if the run has upgraded any. Only a [`StateDir`] stores them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub versions: BTreeMap<NodeName, String>,
    /// The secret from which all private keys derive.
    pub key_secret: [u8; 32],
    /// The Unix time, in seconds, at which the setup of the chain's first run began.
    pub time: u64,
    /// The outputs of the setup jobs, which do not run again.
    pub outputs: BTreeMap<String, JobOutput>,
    /// The result of [`hash_copied_genesis`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub genesis_digest: Option<String>,
    /// The result of [`find_rendered_genesis`]. Later runs give it to their nodes instead of rendering it again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub genesis: Option<String>,
    /// The result of [`identify_accounts`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub accounts: BTreeMap<String, String>,
    /// The SHA-256 checksum, in hex, of the file that this was read from.
    #[serde(skip)]
    pub digest: String,
}

impl Manifest {
    /// Reads the manifest of an archive or of a run directory.
    ///
    /// # Errors
    /// If it is missing or truncated, has a later format (`Unsupported`), or has an entry that trialnet does not save
    /// (`InvalidData`).
    pub fn read(path: &Path) -> io::Result<Self> {
        if path.is_dir() {
            return Self::read_in(&ConfinedDir::open(path)?);
        }
        Ok(read_index(&open_archive(path)?)?.0)
    }

    /// Checks that this is the manifest with which `plan` was validated.
    ///
    /// # Errors
    /// If another run has saved its state in that place since.
    pub fn check_unchanged(&self, plan: &Plan) -> io::Result<()> {
        match &plan.network.data.manifest_digest {
            Some(digest) if *digest != self.digest => Err(io::Error::other(
                "it has been replaced since the scenario was validated; validate the scenario, and run it again",
            )),
            _ => Ok(()),
        }
    }

    fn parse(mut from: impl Read) -> io::Result<Self> {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes)?;
        if let Err(ReadError::Format(unknown)) = Format::of_document(&bytes) {
            return Err(io::Error::new(io::ErrorKind::Unsupported, unknown));
        }
        Ok(Self {
            digest: hex::encode(Sha256::digest(&bytes)),
            ..trialnet_model::json::parse(&bytes)?
        })
    }
}

fn open_archive(path: &Path) -> io::Result<File> {
    text::open(path).map_err(|error| io::Error::new(error.kind(), format!("cannot open {}: {error}", path.display())))
}

/// Returns the manifest of an archive, and the position of the files of each node and service in it.
fn read_index(file: &File) -> io::Result<(Manifest, BTreeMap<String, Range<u64>>)> {
    let size = file.metadata()?.len();
    let mut archive = tar::Archive::new(file);
    let mut entries = archive.entries_with_seek()?;
    let manifest = match entries.next() {
        // A sparse entry could expand to any size in memory.
        Some(Ok(entry)) if *entry.path_bytes() == *MANIFEST.as_bytes() && entry.header().entry_type().is_file() => {
            Manifest::parse(entry)?
        }
        _ => return Err(io::Error::other("the file is not a state that trialnet has saved")),
    };
    let mut index = BTreeMap::new();
    for entry in entries.map_while(Result::ok) {
        let path = entry.path()?;
        let start = entry.raw_file_position();
        let name = path.to_str().and_then(|path| path.strip_suffix(".tar"));
        let Some(name) = name.filter(|name| manifest.heights.contains_key(*name)) else {
            return Err(reject(&path, "belongs to no node or service"));
        };
        if !entry.header().entry_type().is_file() {
            return Err(reject(&path, "is not a regular file"));
        }
        let range = start..start.saturating_add(entry.size());
        if index.insert(name.to_owned(), range).is_some() {
            return Err(reject(&path, "occurs twice"));
        }
    }
    if index.values().filter(|range| range.end <= size).count() < manifest.heights.len() {
        return Err(io::Error::other("the archive is truncated"));
    }
    Ok((manifest, index))
}

/// Returns the paths in the home of a node or service that belong to its state. An empty path stands for all.
#[must_use]
pub fn saved_paths(plan: &Plan, chain: &dyn Chain, name: &str) -> Vec<String> {
    let definition = chain.definition(&plan.network);
    // A job may have left files anywhere, and does not run again.
    if plan.service(name).is_some()
        || plan.network.data.state_dir.is_some()
        || plan.network.data.directories.contains_key(name)
        || definition.data_files.is_empty()
        || definition.jobs.iter().any(|job| job.per_node)
    {
        return vec![String::new()];
    }
    let signing_state = definition.signing_state.unwrap_or_default();
    [definition.data_files, signing_state, definition.key_files].concat()
}

/// The saved files of one node or service.
#[derive(Debug)]
pub enum SavedFiles {
    /// A tar file in an archive.
    Packed(Section),
    /// Files in a home that a run directory has kept.
    Kept(Selection),
}

/// Checks the saved files of each node and service that `plan` starts from a saved state, and passes them to `visit`.
///
/// # Errors
/// Names the node, and the entry or link that could reach outside its home.
pub fn visit_saved_files(
    plan: &Plan,
    chain: &dyn Chain,
    mut visit: impl FnMut(&str, SavedFiles) -> io::Result<()>,
) -> io::Result<()> {
    let Some(from) = &plan.network.data.from else {
        return Ok(());
    };
    check_saved_homes(plan, chain)?;
    // The archive is opened once, so that all nodes get the same state even if another run replaces it.
    let mut archive = None;
    if !from.is_dir() {
        let file = open_archive(from)?;
        let (manifest, index) = read_index(&file)?;
        manifest.check_unchanged(plan)?;
        archive = Some((file, index));
    }
    for name in plan.network.data.heights.keys() {
        let files = match &archive {
            Some((file, index)) => open_packed(file, index, name),
            None => open_kept(from, plan, chain, name),
        };
        let files = files.map_err(|error| io::Error::new(error.kind(), format!("in the home of {name}, {error}")))?;
        visit(name, files)?;
    }
    Ok(())
}

/// Opens and checks the files of the node or service `name` in `archive`.
fn open_packed(archive: &File, index: &BTreeMap<String, Range<u64>>, name: &str) -> io::Result<SavedFiles> {
    let mut section = Section {
        file: archive.try_clone()?,
        range: index.get(name).ok_or(io::ErrorKind::NotFound)?.clone(),
        position: 0,
    };
    archive::check(&mut section)?;
    section.rewind()?;
    Ok(SavedFiles::Packed(section))
}

/// Selects the files of the node or service `name` in the directory at `path`, which has kept its homes.
fn open_kept(path: &Path, plan: &Plan, chain: &dyn Chain, name: &str) -> io::Result<SavedFiles> {
    let home = ConfinedDir::open(path)?.open_dir(Path::new("homes").join(name).join(HOME))?;
    Ok(SavedFiles::Kept(Selection::new(home, &saved_paths(plan, chain, name))?))
}

/// Reads a range of a file as if it were a file of its own.
#[derive(Debug)]
pub struct Section {
    file: File,
    range: Range<u64>,
    /// The offset from the start of the range.
    position: u64,
}

impl Section {
    /// Returns the size in bytes.
    #[must_use]
    pub const fn size(&self) -> u64 {
        self.range.end - self.range.start
    }
}

impl Read for Section {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = (self.size() - self.position).min(buffer.len() as u64) as usize;
        let read = self
            .file
            .read_at(&mut buffer[..length], self.range.start + self.position)?;
        self.position += read as u64;
        Ok(read)
    }
}

impl Seek for Section {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let position = match to {
            SeekFrom::Start(position) => Some(position),
            SeekFrom::Current(offset) => self.position.checked_add_signed(offset),
            SeekFrom::End(offset) => self.size().checked_add_signed(offset),
        };
        let position = position.filter(|position| *position <= self.size());
        self.position = position.ok_or_else(|| io::Error::other("the archive is truncated"))?;
        Ok(self.position)
    }
}
