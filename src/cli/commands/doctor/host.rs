//! The `trialnet doctor` checks of the host that runs trialnet.

use nix::sys::resource::{Resource, getrlimit, rlim_t};
use trialnet_host::registry::{self, GcReport};
use trialnet_model::BackendKind;

use super::CheckResult;

/// The approximate number of open files that a local network of 100 nodes needs.
const MIN_OPEN_FILES: rlim_t = 4096;

pub(super) fn checks(backend: BackendKind) -> Vec<CheckResult> {
    // A container has a network of its own.
    let loopback = (!backend.properties().runs_images).then(check_loopback);
    let others = [check_registry(), check_open_files(), check_leftovers()];
    loopback.into_iter().chain(others).collect()
}

/// Checks that this host can listen on loopback addresses other than 127.0.0.1, which local nodes use on Linux.
fn check_loopback() -> CheckResult {
    let (name, help) = (
        "loopback addresses",
        "bring the loopback interface up: ip link set lo up",
    );
    match std::net::TcpListener::bind(("127.126.1.1", 0)) {
        Ok(_) => CheckResult::pass(name, "each node and link gets its own address"),
        Err(_) if !cfg!(target_os = "linux") => CheckResult::pass(name, "nodes share 127.0.0.1 and use separate ports"),
        Err(error) => CheckResult::fail(name, format!("cannot listen on 127.126.1.1: {error}"), help),
    }
}

fn check_registry() -> CheckResult {
    let (name, help) = ("run registry", "set TRIALNET_STATE_DIR to a writable directory");
    match registry::state_dir() {
        Ok(dir) => CheckResult::pass(name, dir.to_string_lossy()),
        Err(error) => CheckResult::fail(name, error.to_string(), help),
    }
}

fn check_open_files() -> CheckResult {
    let detail = match getrlimit(Resource::RLIMIT_NOFILE) {
        Ok((_, hard)) if hard >= MIN_OPEN_FILES => return CheckResult::pass("open files", format!("up to {hard}")),
        Ok((_, hard)) => format!("limit is {hard}; a network of 100 nodes needs {MIN_OPEN_FILES}"),
        Err(error) => error.to_string(),
    };
    CheckResult::fail("open files", detail, "raise the hard limit of open files (ulimit -Hn)")
}

fn check_leftovers() -> CheckResult {
    let (name, GcReport { done, left }) = ("left-over resources", registry::gc(true));
    match [left, done].concat().as_slice() {
        [] => CheckResult::pass(name, "none"),
        resources => CheckResult::fail(name, resources.join("; "), "run `trialnet gc` to remove them").optional(),
    }
}
