//! The directory of `trialnet up --state`, in which a network outlasts its sessions.
//!
//! ```text
//! homes/NAME/home/   the files of a node or service
//! homes/state.json   the manifest with which a session starts; it does not change during the session
//! homes/files.json   the names of the nodes' files, from the end of a session until the next one begins
//! homes/killed.txt   the local nodes that have not shut down cleanly, one per line; their supervisor writes it
//! checkpoint.json    the current manifest of the session; it fits `homes` only if the nodes run there
//! homes.new/         what the session saves, with the homes of nodes that run elsewhere; complete with a manifest
//! session.json       the session that is running, or that has ended without saving
//! incomplete         exists until a new network has a manifest in `homes`
//! ```
//!
//! Each change is atomic, so [`StateDir::recover`] finds a usable state after a crash at any point. Each JSON file
//! states its [format](trialnet_model::stored), and a directory with a later one cannot be locked.

use std::collections::BTreeSet;
use std::fs::{File, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use trialnet_chain::HOME;
use trialnet_files::confined::ConfinedDir;
use trialnet_files::text;
use trialnet_model::NodeName;
use trialnet_model::plan::data::SavedHashes;
use trialnet_model::stored::{Format, ReadError, Versioned};

use crate::inventory::{INVENTORY, write_inventory};
use crate::{MANIFEST, Manifest};

const HOMES: &str = "homes";
const DOWNLOAD: &str = "homes.new";
const CHECKPOINT: &str = "checkpoint.json";
const KILL_LIST: &str = "killed.txt";
const SESSION: &str = "session.json";
const INCOMPLETE: &str = "incomplete";
const GITIGNORE: &str = ".gitignore";

/// A run that uses a [`StateDir`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// The ID of the run.
    pub run: String,
    /// Whether the nodes run in the directory. Otherwise their data is saved only at the end of the run.
    pub is_in_place: bool,
}

impl Manifest {
    /// Notes the nodes and services that were `killed` before they had shut down. The next run then does not require
    /// the blocks that they may have lost.
    pub fn mark_killed(&mut self, mut killed: BTreeSet<NodeName>) {
        killed.retain(|name| self.heights.contains_key(name));
        for name in &killed {
            self.heights.insert(name.clone(), 0);
            // The nodes may replace lost blocks with others.
            self.hashes = SavedHashes::default();
        }
        self.plan.network.data.killed.extend(killed);
    }

    /// Reads the manifest next to the homes in `dir`, with the kills that have happened since it was written.
    pub(crate) fn read_in(dir: &ConfinedDir) -> io::Result<Self> {
        let mut manifest = Self::parse(dir.open_file(Path::new(HOMES).join(MANIFEST))?)?;
        manifest.mark_killed(read_kill_list(dir)?);
        Ok(manifest)
    }
}

fn read_kill_list(dir: &ConfinedDir) -> io::Result<BTreeSet<NodeName>> {
    match dir.open_file(Path::new(HOMES).join(KILL_LIST)) {
        Ok(file) => Ok(io::read_to_string(file)?.lines().map(NodeName::from).collect()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(BTreeSet::new()),
        Err(error) => Err(error),
    }
}

/// Returns the content of a file; empty if it cannot be read.
fn read_or_empty(path: &Path) -> Vec<u8> {
    let content = text::open(path).and_then(|file| text::read_bytes(file, u64::MAX - 1));
    content.unwrap_or_default()
}

/// Exclusive access to a state directory, until this is dropped or the process exits.
#[derive(Debug)]
pub struct StateDir {
    dir: ConfinedDir,
    path: PathBuf,
    _lock: File,
}

impl StateDir {
    /// Returns the parent of the nodes' home directories in the state directory at `path`.
    #[must_use]
    pub fn homes(path: &Path) -> PathBuf {
        path.join(HOMES)
    }

    /// Returns the file in which the local supervisor lists the nodes that it has killed. It outlives trialnet, which
    /// therefore cannot note them in the manifest.
    #[must_use]
    pub fn kill_list(path: &Path) -> PathBuf {
        Self::homes(path).join(KILL_LIST)
    }

    /// Returns the session that uses the directory at `path`, or that has ended without saving.
    #[must_use]
    pub fn read_session(path: &Path) -> Option<Session> {
        serde_json::from_slice(&read_or_empty(&path.join(SESSION))).ok()
    }

    /// Returns whether the directory at `path` has a network that a session can continue.
    #[must_use]
    pub fn has_network(path: &Path) -> bool {
        let is_in_place = Self::read_session(path).is_some_and(|session| session.is_in_place);
        Self::homes(path).join(MANIFEST).exists() || is_in_place && path.join(CHECKPOINT).exists()
    }

    /// Returns whether the directory at `path` lacks any trace of a session, as after the user has deleted it.
    #[must_use]
    pub fn is_unused(path: &Path) -> bool {
        let traces = [
            Self::homes(path).join(MANIFEST),
            path.join(SESSION),
            path.join(INCOMPLETE),
        ];
        !traces.iter().any(|trace| trace.exists())
    }

    /// Checks that this release can read the directory at `path`.
    ///
    /// # Errors
    /// `Unsupported` if a file has an unknown format.
    pub fn check_format(path: &Path) -> io::Result<()> {
        let manifests = [HOMES, DOWNLOAD].map(|homes| path.join(homes).join(MANIFEST));
        for file in [path.join(SESSION), path.join(CHECKPOINT)].iter().chain(&manifests) {
            // A file that is missing or invalid is reported when it is needed.
            if let Err(ReadError::Format(unknown)) = Format::of_document(&read_or_empty(file)) {
                return Err(io::Error::new(io::ErrorKind::Unsupported, unknown));
            }
        }
        Ok(())
    }

    /// Makes `to` a state directory without homes, with the current manifest of the session that runs in `path`.
    ///
    /// # Errors
    /// `NotFound` if no session has become ready there; otherwise the OS error.
    pub fn copy_checkpoint(path: &Path, to: &Path) -> io::Result<()> {
        std::fs::create_dir_all(Self::homes(to))?;
        std::fs::copy(path.join(CHECKPOINT), Self::homes(to).join(MANIFEST)).map(drop)
    }

    /// Returns the error for a directory that another session uses.
    #[must_use]
    pub fn busy() -> io::Error {
        io::Error::new(io::ErrorKind::ResourceBusy, "another session uses it")
    }

    /// Creates the directory if it is missing, and locks it.
    ///
    /// # Errors
    /// `ResourceBusy` if a session uses the directory, and `Unsupported` as [`Self::check_format`]; otherwise the OS
    /// error.
    pub fn lock(path: &Path) -> io::Result<Self> {
        Self::check_format(path)?;
        // It holds private keys.
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path)?;
        let lock = File::open(path)?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => Self::busy(),
            TryLockError::Error(error) => error,
        })?;
        Ok(Self {
            dir: ConfinedDir::open(path)?,
            path: path.to_owned(),
            _lock: lock,
        })
    }

    /// Completes or discards what an interrupted session has left. Returns whether there is a network to continue.
    ///
    /// # Errors
    /// `DirectoryNotEmpty` if the directory has other files and no state; otherwise the OS error.
    pub fn recover(&self) -> io::Result<bool> {
        let has_state = self.settle_manifest()?;
        if has_state {
            // The supervisor of the next session replaces the list.
            if !read_kill_list(&self.dir)?.is_empty() {
                self.write_durably(&Path::new(HOMES).join(MANIFEST), &Manifest::read_in(&self.dir)?)?;
            }
            self.dir.remove_all(Path::new(HOMES).join(KILL_LIST))?;
        }
        Ok(has_state)
    }

    /// Moves the latest manifest that fits the homes into place. Returns whether there is one.
    fn settle_manifest(&self) -> io::Result<bool> {
        let manifest = Path::new(HOMES).join(MANIFEST);
        if self.dir.exists(Path::new(DOWNLOAD).join(MANIFEST))? {
            self.dir.remove_all(CHECKPOINT)?;
            self.commit_download()?;
        } else if let Some(session) = Self::read_session(&self.path) {
            // The checkpoint fits the homes only if the nodes have run in them.
            if session.is_in_place && self.dir.exists(CHECKPOINT)? {
                self.dir.rename(Path::new(CHECKPOINT), &manifest)?;
            } else {
                self.dir.remove_all(CHECKPOINT)?;
            }
        }
        let has_state = self.dir.exists(&manifest)?;
        if !has_state && !self.dir.exists(INCOMPLETE)? {
            let is_empty = self.dir.list("")?.iter().all(|(name, _)| name == Path::new(GITIGNORE));
            let foreign = io::Error::new(io::ErrorKind::DirectoryNotEmpty, "it has other files, but no network");
            return if is_empty { Ok(false) } else { Err(foreign) };
        }
        self.dir.remove_all(DOWNLOAD)?;
        self.dir.remove_all(if has_state { INCOMPLETE } else { HOMES })?;
        Ok(has_state)
    }

    /// Records that `session` uses the directory.
    ///
    /// # Errors
    /// The OS error.
    pub fn begin(&self, session: &Session) -> io::Result<()> {
        if !self.dir.exists(Path::new(HOMES).join(MANIFEST))? {
            self.dir.write(INCOMPLETE, "", 0o600)?;
        }
        if !self.dir.exists(GITIGNORE)? {
            self.dir.write(GITIGNORE, "*\n", 0o644)?;
        }
        self.dir.create_dir_all(HOMES)?;
        // Running nodes delete files too.
        self.dir.remove_all(Path::new(HOMES).join(INVENTORY))?;
        self.write_durably(Path::new(SESSION), session)
    }

    /// Stores the current manifest. Nodes that run in the directory can be continued with it at any time.
    ///
    /// # Errors
    /// The OS error.
    pub fn write_checkpoint(&self, manifest: &Manifest) -> io::Result<()> {
        self.write_durably(Path::new(CHECKPOINT), manifest)
    }

    /// Reads the manifest that [`Self::write_checkpoint`] has stored; `None` if the network has not become ready.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn read_checkpoint(&self) -> io::Result<Option<Manifest>> {
        if !self.dir.exists(CHECKPOINT)? {
            return Ok(None);
        }
        Manifest::parse(self.dir.open_file(CHECKPOINT)?).map(Some)
    }

    /// Returns whether the directory or its content has been deleted since [`Self::begin`].
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        self.dir.exists(SESSION).is_ok_and(|exists| !exists)
    }

    /// Returns the empty directory into which the home of the node or service `name` is downloaded.
    ///
    /// # Errors
    /// The OS error.
    pub fn create_download(&self, name: &str) -> io::Result<ConfinedDir> {
        let home = Path::new(DOWNLOAD).join(name).join(HOME);
        self.dir.remove_all(&home)?;
        self.dir.create_dir_all(&home)?;
        self.dir.open_dir(home)
    }

    /// Makes `manifest` the one with which the next session starts, together with any downloaded homes. The nodes must
    /// be down.
    ///
    /// # Errors
    /// The OS error.
    pub fn save(&self, manifest: &Manifest) -> io::Result<()> {
        self.dir.create_dir_all(DOWNLOAD)?;
        self.write_durably(&Path::new(DOWNLOAD).join(MANIFEST), manifest)?;
        self.settle_manifest()?;
        // The nodes are down, and the manifest names those that were killed.
        self.dir.remove_all(Path::new(HOMES).join(KILL_LIST))?;
        write_inventory(&Self::homes(&self.path), manifest)
    }

    /// Records that the session has left nothing unsaved.
    ///
    /// # Errors
    /// The OS error.
    pub fn end(&self) -> io::Result<()> {
        self.dir.remove_all(SESSION)
    }

    /// Moves each downloaded home into place, and then the manifest. It can be repeated after an interruption.
    fn commit_download(&self) -> io::Result<()> {
        let mut names: Vec<_> = self.dir.list(DOWNLOAD)?.into_iter().map(|(name, _)| name).collect();
        // The manifest marks the download as complete, so it must stay there until all homes have moved.
        names.sort_by_key(|name| name == Path::new(MANIFEST));
        for name in names {
            let to = Path::new(HOMES).join(&name);
            self.dir.remove_all(&to)?;
            self.dir.rename(&Path::new(DOWNLOAD).join(name), &to)?;
        }
        Ok(())
    }

    /// Replaces a file, which must survive a power loss of the host.
    fn write_durably(&self, path: &Path, value: &impl Serialize) -> io::Result<()> {
        let json = serde_json::to_vec(&Versioned::new(value))?;
        self.dir.replace_file(path, 0o600, |file| {
            file.write_all(&json)?;
            file.sync_all()
        })?;
        Ok(())
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn manifest(time: u64) -> Manifest {
        Manifest {
            plan: trialnet_samples::plan("devnode", 1, 0),
            time,
            ..Manifest::default()
        }
    }

    fn begin(path: &Path) -> StateDir {
        let state = StateDir::lock(path).unwrap();
        state.recover().unwrap();
        let (run, is_in_place) = ("run".to_owned(), true);
        state.begin(&Session { run, is_in_place }).unwrap();
        state
    }

    #[test]
    fn a_directory_has_one_session_and_no_other_files() {
        let temp = tempfile::tempdir().unwrap();
        let state = StateDir::lock(temp.path()).unwrap();
        assert_eq!(
            StateDir::lock(temp.path()).unwrap_err().kind(),
            io::ErrorKind::ResourceBusy
        );
        std::fs::create_dir_all(temp.path().join("homes/mine")).unwrap();
        std::fs::write(temp.path().join(CHECKPOINT), "mine").unwrap();
        assert_eq!(state.recover().unwrap_err().kind(), io::ErrorKind::DirectoryNotEmpty);
        assert!(temp.path().join(CHECKPOINT).exists());
        assert!(temp.path().join("homes/mine").exists());
    }

    #[test]
    fn a_crash_keeps_the_homes_only_of_a_network_that_was_ready() {
        for was_ready in [false, true] {
            let temp = tempfile::tempdir().unwrap();
            let (state, block) = (begin(temp.path()), temp.path().join("homes/block"));
            std::fs::write(&block, "").unwrap();
            if was_ready {
                state.write_checkpoint(&manifest(1)).unwrap();
            }
            assert_eq!((state.recover().unwrap(), block.exists()), (was_ready, was_ready));
        }
    }

    #[test]
    fn the_kills_of_a_supervisor_reach_the_manifest_however_the_session_has_ended() {
        for has_checkpoint in [false, true] {
            let temp = tempfile::tempdir().unwrap();
            let mut saved = manifest(1);
            saved.heights = [("a", 5), ("b", 5), ("c", 5)]
                .map(|(name, height)| (name.into(), height))
                .into();
            saved.mark_killed(["a".into()].into());
            begin(temp.path()).save(&saved).unwrap();
            let state = begin(temp.path());
            if has_checkpoint {
                state.write_checkpoint(&saved).unwrap();
            }
            std::fs::write(StateDir::kill_list(temp.path()), "b\nwithout-data\n").unwrap();
            assert!(state.recover().unwrap());

            // A session that does not become ready leaves an empty list.
            std::fs::write(StateDir::kill_list(temp.path()), "").unwrap();
            let manifest = Manifest::read(temp.path()).unwrap();
            assert_eq!(Vec::from_iter(manifest.plan.network.data.killed), ["a", "b"]);
            assert_eq!(Vec::from_iter(manifest.heights.into_values()), [0, 0, 5]);
        }
    }

    #[test]
    fn a_later_format_in_any_file_prevents_the_lock() {
        for file in [SESSION, CHECKPOINT, "homes/state.json", "homes.new/state.json"] {
            let temp = tempfile::tempdir().unwrap();
            let path = temp.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(&path, r#"{ "format": 99 }"#).unwrap();
            let error = StateDir::lock(temp.path()).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::Unsupported, "{file}");
            assert!(error.to_string().starts_with("format 99 "), "{error}");
        }
    }

    #[test]
    fn only_a_complete_download_replaces_the_homes() {
        let temp = tempfile::tempdir().unwrap();
        let state = begin(temp.path());
        let download = |text: &str| state.create_download("a").unwrap().write("db", text, 0o600).unwrap();
        let read = || {
            let text = std::fs::read_to_string(temp.path().join("homes/a/home/db")).unwrap();
            (text, Manifest::read(temp.path()).unwrap().time)
        };
        download("first");
        state.save(&manifest(1)).unwrap();
        download("interrupted");
        assert!(state.recover().unwrap());
        assert_eq!(read(), ("first".to_owned(), 1));
        download("second");
        state.save(&manifest(2)).unwrap();
        assert_eq!(read(), ("second".to_owned(), 2));
    }
}
