//! Stores large files, and receives them in a pod.
//!
//! A large file is stored once, read-only, and the node's file is a symbolic link to it. A restart, a wipe or a
//! snapshot therefore never copies it, and a `corrupt_files` step never changes it.
//!
//! In a pod, an init container runs `receive`. For each file that is missing, it sends the name and a newline to its
//! client, which responds with exactly the file's bytes. The protocol needs no token, because only a port-forward can
//! reach the port before the node's containers start.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use sha2::{Digest as _, Sha256};
use trialnet_files::archive;
use trialnet_files::confined::ConfinedDir;
use trialnet_files::progress::Progress;
use trialnet_model::definition::spec::{Content, WritePolicy};
use trialnet_model::format_size;

/// The directory for large files in a pod's first volume. Wipes and snapshots skip it.
pub const DIRECTORY: &str = ".trialnet-files";
/// The port on 127.0.0.1 at which a pod's init container receives large files.
pub const PORT: u16 = 20_999;
/// How long a transfer may make no progress before it starts again on a new connection.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The size of the buffer for copying a large file, in bytes.
pub const CHUNK: usize = 256 << 10;

/// The mode of a stored file. All containers of a pod have the same group.
const MODE: u32 = 0o440;

/// Returns the file name under which `content` is stored.
#[must_use]
pub fn derive_name(content: &Content) -> String {
    let identity = match content {
        Content::Bytes(bytes) => &bytes[..],
        // The file does not change during a run, so there is no need to read it.
        Content::Path { path, .. } => path.as_os_str().as_encoded_bytes(),
    };
    hex::encode(&Sha256::digest(identity)[..16])
}

/// Makes `content` available as a read-only file in the directory `scratch`, and returns its path. Copies the content
/// only if it is not there yet.
///
/// # Errors
/// The OS error, with the path; or if the file on the host is shorter than `content` states.
pub fn import(scratch: &Path, content: &Content) -> io::Result<PathBuf> {
    let name = derive_name(content);
    let to = scratch.join(&name);
    match content {
        Content::Path { path, .. } if path.starts_with(scratch) => {
            return make_read_only(path).map(|()| path.clone());
        }
        _ if to.try_exists()? => {}
        Content::Path { path, size } => {
            let progress = Progress::start(format!("copying {}", path.display()), *size);
            store(
                progress.track(fs_err::File::open(path)?),
                *size,
                &ConfinedDir::create(scratch)?,
                &name,
            )?;
        }
        Content::Bytes(bytes) => store(&bytes[..], content.size(), &ConfinedDir::create(scratch)?, &name)?,
    }
    Ok(to)
}

/// Makes the `stored` file available in a node's `volume`: as a link at the path `at` or, for an archive, unpacked.
///
/// # Errors
/// The OS error, with the path; or if the path or an entry of the archive leads outside the volume.
pub fn install(stored: &Path, volume: &ConfinedDir, at: &Path, policy: WritePolicy) -> io::Result<()> {
    match policy {
        WritePolicy::Unpack => unpack_once(stored, volume),
        _ => link(stored, volume, at),
    }
}

fn unpack_once(stored: &Path, volume: &ConfinedDir) -> io::Result<()> {
    volume.create_dir_all(DIRECTORY)?;
    // The containers of a pod start concurrently. Some file systems cannot lock a directory.
    let directory = volume.open_for_locking(DIRECTORY).ok();
    let _lock = directory.filter(|directory| directory.lock().is_ok());
    let marker = Path::new(DIRECTORY).join("unpacked");
    if volume.metadata(&marker)?.is_some() {
        return Ok(());
    }
    let file = fs_err::File::open(stored)?;
    let progress = Progress::start("unpacking the initial data", file.metadata()?.len());
    archive::unpack(progress.track(file), volume)?;
    volume.write(marker, "", MODE)
}

/// Makes `at` a symbolic link to `target`, replacing any file there atomically.
fn link(target: &Path, volume: &ConfinedDir, at: &Path) -> io::Result<()> {
    if volume.read_link(at).is_ok_and(|current| current == target) {
        return Ok(());
    }
    // The containers of a pod may create the same link at once.
    let next = at.with_extension(format!("trialnet-{:08x}", rand::random::<u32>()));
    volume.symlink(target, &next)?;
    volume.rename(&next, at)
}

fn make_read_only(path: &Path) -> io::Result<()> {
    fs_err::set_permissions(path, std::fs::Permissions::from_mode(MODE))
}

/// Copies exactly `size` bytes to the read-only file `name`, which exists only once it is complete.
fn store(from: impl Read, size: u64, directory: &ConfinedDir, name: &str) -> io::Result<()> {
    let mut from = io::BufReader::with_capacity(CHUNK, from.take(size));
    directory.replace_file(name, MODE, |file| {
        let copied = io::copy(&mut from, file)?;
        if copied < size {
            let message = format!("the content ends after {copied} of {size} bytes");
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, message));
        }
        Ok(())
    })?;
    Ok(())
}

/// Arguments of the subcommand `supervise-receive`, which receives a node's large files from trialnet.
#[derive(Clone, Debug, clap::Args)]
pub struct ReceiveArgs {
    /// The directory in which the files are stored
    pub directory: PathBuf,
    /// The files, each as NAME=BYTES
    #[arg(value_parser = parse_file)]
    pub files: Vec<(String, u64)>,
}

fn parse_file(text: &str) -> Result<(String, u64), &'static str> {
    if let Some((name, size)) = text.split_once('=')
        && let Ok(size) = size.parse()
    {
        return Ok((name.to_owned(), size));
    }
    Err("expected NAME=BYTES")
}

/// Waits until trialnet has sent each file that is not stored yet.
pub(crate) fn receive(args: &ReceiveArgs) -> io::Result<()> {
    receive_from(&TcpListener::bind((Ipv4Addr::LOCALHOST, PORT))?, args)
}

fn receive_from(listener: &TcpListener, ReceiveArgs { directory, files }: &ReceiveArgs) -> io::Result<()> {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, TimedOut, UnexpectedEof, WouldBlock};
    const BROKEN: [io::ErrorKind; 6] = [
        BrokenPipe,
        ConnectionAborted,
        ConnectionReset,
        TimedOut,
        UnexpectedEof,
        WouldBlock,
    ];
    let mut client = None;
    while let Some((name, size)) = files.iter().find(|(name, _)| !directory.join(name).exists()) {
        let mut stream = match client.take() {
            Some(stream) => stream,
            None => listener.accept()?.0,
        };
        stream.set_read_timeout(Some(STALL_TIMEOUT))?;
        match writeln!(stream, "{name}").and_then(|()| store(&stream, *size, &ConfinedDir::create(directory)?, name)) {
            Ok(()) => client = Some(stream),
            // Trialnet connects again.
            Err(error) if BROKEN.contains(&error.kind()) => {}
            Err(error) => {
                let size = format_size(*size);
                return Err(io::Error::other(format!(
                    "error: cannot store a file of {size} in the node's volume: {error}"
                )));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::BufRead;
    use std::net::TcpStream;

    use super::*;
    use crate::data::snapshots;

    #[test]
    fn a_file_outside_the_scratch_directory_is_copied_once() {
        let dir = tempfile::tempdir().unwrap();
        let (scratch, path) = (dir.path().join("scratch"), dir.path().join("export.json"));
        fs::write(&path, "state").unwrap();
        let of = |path: &Path, size| Content::Path {
            path: path.to_owned(),
            size,
        };
        let error = import(&scratch, &of(&path, 6)).unwrap_err();
        assert_eq!(error.to_string(), "the content ends after 5 of 6 bytes");
        let stored = import(&scratch, &of(&path, 5)).unwrap();
        assert!(!path.metadata().unwrap().permissions().readonly());
        fs::remove_file(&path).unwrap();
        assert_eq!(import(&scratch, &of(&path, 5)).unwrap(), stored);
        assert_eq!(import(&scratch, &of(&stored, 5)).unwrap(), stored);
        assert_eq!(fs::read_to_string(&stored).unwrap(), "state");
        assert!(stored.metadata().unwrap().permissions().readonly());
        assert_eq!(fs::read_dir(&scratch).unwrap().count(), 1);
    }

    #[test]
    fn a_wipe_removes_only_the_link() {
        let volume = tempfile::tempdir().unwrap();
        let stored = import(&volume.path().join(DIRECTORY), &"state".into()).unwrap();
        let genesis = volume.path().join("config/genesis.json");
        for _ in 0..2 {
            link(
                &stored,
                &ConfinedDir::open(volume.path()).unwrap(),
                "config/genesis.json".as_ref(),
            )
            .unwrap();
            assert_eq!(fs::read_to_string(&genesis).unwrap(), "state");
            snapshots::wipe(volume.path(), &[]).unwrap();
            assert!(!genesis.exists());
        }
    }

    #[test]
    fn only_missing_files_are_requested_and_a_broken_transfer_starts_again() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("a"), "old").unwrap();
        let args = ReceiveArgs {
            directory: dir.path().to_owned(),
            files: ["a=3", "b=4", "c=1"].map(|file| parse_file(file).unwrap()).into(),
        };
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = listener.local_addr().unwrap();
        let receiver = std::thread::spawn(move || receive_from(&listener, &args));
        for transfers in [&[("b", "12")][..], &[("b", "1234"), ("c", "5")]] {
            let stream = TcpStream::connect(address).unwrap();
            let mut names = io::BufReader::new(&stream).lines();
            for (name, content) in transfers {
                assert_eq!(names.next().unwrap().unwrap(), *name);
                (&stream).write_all(content.as_bytes()).unwrap();
            }
        }
        receiver.join().unwrap().unwrap();
        let read = |name| fs::read_to_string(dir.path().join(name)).unwrap();
        assert_eq!(["a", "b", "c"].map(read), ["old", "1234", "5"]);
    }
}
