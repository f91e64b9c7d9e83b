//! Asks a binary for its version.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant, SystemTime};

use nix::sys::signal::Signal;
use trialnet_model::plan::binary::parse_version;
use trialnet_model::sync::lock;

use crate::process_table;

/// The arguments that make a binary print its version. The flag comes first, because a program without subcommands
/// might ignore a word and start.
const ARGUMENTS: [&str; 2] = ["--version", "version"];
/// How long a binary may take to print its version.
const TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The path of a binary, and the time of its last modification.
type Build = (PathBuf, Option<SystemTime>);

/// The answers so far. A run looks for the same binary once for each node.
static ANSWERS: Mutex<BTreeMap<Build, Result<String, String>>> = Mutex::new(BTreeMap::new());

/// Returns the version of the binary at `path`, such as `0.38.17`. Blocks while the binary runs.
///
/// # Errors
/// The reason why the version is unknown, such as the binary's error message.
pub fn read_version(path: &Path) -> Result<String, String> {
    let modified = path.metadata().and_then(|metadata| metadata.modified());
    let mut answers = lock(&ANSWERS);
    let answer = answers.entry((path.to_owned(), modified.ok()));
    answer.or_insert_with(|| ask_for_version(path)).clone()
}

fn ask_for_version(path: &Path) -> Result<String, String> {
    let mut reason = String::new();
    for argument in ARGUMENTS {
        let (succeeded, output) = run(path, argument).map_err(|error| format!("`{argument}` failed: {error}"))?;
        if succeeded && let Some(version) = parse_version(&output) {
            // Some releases report the number of an earlier one, but `go install` has recorded theirs.
            let content = std::fs::read(path).unwrap_or_default();
            return Ok(find_module_release(&content).unwrap_or(version).to_owned());
        }
        reason = match output.trim().lines().next() {
            Some(line) => format!("`{argument}` printed \"{line:.200}\""),
            None => format!("`{argument}` printed nothing"),
        };
    }
    Err(reason)
}

/// Runs a binary, and returns whether it has succeeded, and its standard output followed by its standard error.
fn run(path: &Path, argument: &str) -> io::Result<(bool, String)> {
    // Some binaries create their configuration in the home directory, whatever the command.
    let home = tempfile::tempdir()?;
    let outputs = ["stdout", "stderr"].map(|name| home.path().join(name));
    let mut child = Command::new(std::path::absolute(path)?)
        .arg(argument)
        .env("HOME", home.path())
        .current_dir(home.path())
        .stdin(Stdio::null())
        .stdout(std::fs::File::create(&outputs[0])?)
        .stderr(std::fs::File::create(&outputs[1])?)
        .process_group(0)
        .spawn()?;
    let deadline = Instant::now() + TIMEOUT;
    let status = loop {
        if let Some(status) = child.try_wait()? {
            break status;
        }
        if Instant::now() > deadline {
            process_table::signal_group(child.id(), Signal::SIGKILL);
            child.wait()?;
            return Err(io::ErrorKind::TimedOut.into());
        }
        std::thread::sleep(POLL_INTERVAL);
    };
    let output = [std::fs::read(&outputs[0])?, std::fs::read(&outputs[1])?].join(&b'\n');
    Ok((status.success(), String::from_utf8_lossy_owned(output)))
}

/// Returns the release of the main module in the build information of a Go `binary`, as `go version -m` prints it.
/// `None` if the binary was not built from a tag.
fn find_module_release(binary: &[u8]) -> Option<&str> {
    const MARKER: &[u8] = b"\nmod\t";
    let start = memchr::memmem::find(binary, MARKER)? + MARKER.len();
    let field = binary[start..].split(|byte| b"\t\n".contains(byte)).nth(1)?;
    let release = str::from_utf8(field).ok()?.strip_prefix('v')?;
    release
        .split('.')
        .all(|part| part.parse::<u32>().is_ok())
        .then_some(release)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_go_module_tells_a_release_that_reports_an_earlier_one() {
        let binary = |module: &str| format!("\0mod\t\0path\ta/cmd\nmod\ta\t{module}\th1:x=\ndep\tb\tv0.38.9\t\n");
        for (module, expected) in [
            ("v0.38.18", Some("0.38.18")),
            ("v0.40.1", Some("0.40.1")),
            ("(devel)", None),
            ("v0.38.18-0.20270101000000-abcdef012345", None),
            ("v0.38.18+dirty", None),
        ] {
            assert_eq!(find_module_release(binary(module).as_bytes()), expected, "{module}");
        }
        assert_eq!(find_module_release(b"#!/bin/sh"), None);
    }
}
