//! The `trialnet doctor` checks of the host that runs trialnet.

use nix::sys::resource::{Resource, getrlimit, rlim_t};
use trialnet_agent::registry::{self, GcReport};
use trialnet_model::BackendKind;

use super::Check;

/// The approximate number of open files that a local network of 100 nodes needs.
const MIN_OPEN_FILES: rlim_t = 4096;

pub(super) fn checks(backend: BackendKind) -> Vec<Check> {
    // A container has a network of its own.
    let loopback = (!backend.properties().runs_images).then(check_loopback);
    let others = [check_registry(), check_open_files(), check_leftovers()];
    loopback.into_iter().chain(others).collect()
}

/// Checks that this host can listen on loopback addresses other than 127.0.0.1, which local nodes use on Linux.
fn check_loopback() -> Check {
    let (name, help) = (
        "loopback addresses",
        "bring the loopback interface up: ip link set lo up",
    );
    match std::net::TcpListener::bind(("127.126.1.1", 0)) {
        Ok(_) => Check::pass(name, "each node and link gets its own address"),
        Err(_) if !cfg!(target_os = "linux") => Check::pass(name, "nodes share 127.0.0.1 and use separate ports"),
        Err(error) => Check::fail(name, format!("cannot listen on 127.126.1.1: {error}"), help),
    }
}

fn check_registry() -> Check {
    let (name, help) = ("run registry", "set TRIALNET_STATE_DIR to a writable directory");
    match registry::state_dir() {
        Ok(dir) => Check::pass(name, dir.to_string_lossy()),
        Err(error) => Check::fail(name, error.to_string(), help),
    }
}

fn check_open_files() -> Check {
    let detail = match getrlimit(Resource::RLIMIT_NOFILE) {
        Ok((_, hard)) if hard >= MIN_OPEN_FILES => return Check::pass("open files", format!("up to {hard}")),
        Ok((_, hard)) => format!("limit is {hard}; a network of 100 nodes needs {MIN_OPEN_FILES}"),
        Err(error) => error.to_string(),
    };
    Check::fail("open files", detail, "raise the hard limit of open files (ulimit -Hn)")
}

fn check_leftovers() -> Check {
    let (name, GcReport { done, left }) = ("left-over resources", registry::gc(true));
    match [left, done].concat().as_slice() {
        [] => Check::pass(name, "none"),
        resources => Check::fail(name, resources.join("; "), "run `trialnet gc` to remove them").optional(),
    }
}
