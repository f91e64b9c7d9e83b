//! Every environment variable that trialnet reads or sets, in one place. An empty value counts as unset.

use std::path::PathBuf;

use trialnet_model::{BackendKind, Ms};

/// Comma-separated test prerequisites (`chains`, `cluster`, `multi-node`). Tests that lack one are ignored instead of
/// failing.
pub const SKIP: &str = "TRIALNET_SKIP";
/// The backend for scenario tests: `local` (the default) or `kubernetes`.
pub const BACKEND: &str = "TRIALNET_BACKEND";
/// The directory in which trialnet registers its active runs, for `trialnet ps` and `trialnet gc`.
pub const STATE_DIR: &str = "TRIALNET_STATE_DIR";
/// A tracing-subscriber filter for trialnet's own log on stderr, for example `trialnet=debug`.
pub const LOG: &str = "TRIALNET_LOG";
/// If set to `1`, tests overwrite the generated files (schema, reference) instead of comparing against them.
pub const BLESS: &str = "TRIALNET_BLESS";
/// The seed of a run's random choices, if `--seed` is not given.
pub const SEED: &str = "TRIALNET_SEED";
/// The run ID, which trialnet sets in every process that it starts for a run. Cleanup kills only such processes.
pub const RUN: &str = "TRIALNET_RUN";
/// The control socket of the run that commands such as `inject` address by default. Set for `run` steps on the host.
pub const CONTROL: &str = "TRIALNET_CONTROL";
/// For trialnet's own tests: the seconds after which a run's namespace counts as abandoned unless it is renewed.
pub const EXPIRY: &str = "TRIALNET_EXPIRY";
/// For trialnet's own tests: the seconds after which faults are reverted automatically if trialnet stops responding.
pub const LEASE: &str = "TRIALNET_LEASE";
/// The node image of the kind clusters that trialnet creates, unless the scenario sets one.
pub const NODE_IMAGE: &str = "TRIALNET_NODE_IMAGE";
/// The variable with the default of `--cluster-file`. Scenario tests use it too.
pub const CLUSTER_FILE: &str = "TRIALNET_CLUSTER_FILE";
/// kind's variable for the container engine that runs its cluster nodes; detected if unset.
pub const KIND_PROVIDER: &str = "KIND_EXPERIMENTAL_PROVIDER";
/// The base of the run registry if [`STATE_DIR`] is unset.
pub const XDG_RUNTIME_DIR: &str = "XDG_RUNTIME_DIR";
/// The base of the directory that holds downloaded binaries.
pub const XDG_CACHE_HOME: &str = "XDG_CACHE_HOME";
/// Any value disables color, unless `--color always` is given (no-color.org).
pub const NO_COLOR: &str = "NO_COLOR";
/// Set by CI services. Selects plain lines instead of a live progress display.
pub const CI: &str = "CI";
/// Set by GitHub Actions. Makes trialnet annotate the scenario files with their errors and failures.
pub const GITHUB_ACTIONS: &str = "GITHUB_ACTIONS";
/// The terminal type. `dumb` (no cursor movement) selects plain lines instead of a live progress display.
pub const TERM: &str = "TERM";

/// The user-facing variables with their descriptions, for `--help`.
const TABLE: [(&str, &str); 10] = [
    (SEED, "the default seed, used without --seed"),
    (STATE_DIR, "where active runs are registered, for ps and gc"),
    (CONTROL, "the control socket of the run for status, inject and down"),
    (LOG, "the filter for trialnet's own log, such as trialnet=debug"),
    (NODE_IMAGE, "the node image of kind clusters that trialnet creates"),
    (SKIP, "ignore tests that lack: chains, cluster, multi-node"),
    (BACKEND, "the backend for scenario tests: local or kubernetes"),
    (BLESS, "1: tests update the generated files that they check"),
    (NO_COLOR, "any value: disable color"),
    (CI, "any value: plain lines instead of live progress"),
];

/// An environment variable with an invalid value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{name} is {value:?}, expected {expected}")]
pub struct EnvError {
    name: &'static str,
    value: String,
    /// A description of the valid values.
    expected: String,
}

/// Returns an environment variable's value; `None` if it is unset, empty or not UTF-8.
#[must_use]
pub fn var(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Returns Cargo's target directory, where tests store their run directories.
#[must_use]
pub fn target_dir() -> PathBuf {
    var("CARGO_TARGET_DIR").map_or_else(|| PathBuf::from("target"), PathBuf::from)
}

/// Returns the user's cache directory: [`XDG_CACHE_HOME`], or else `~/.cache`.
#[must_use]
pub fn cache_home() -> Option<PathBuf> {
    // The XDG specification says to ignore a relative path.
    let configured = var(XDG_CACHE_HOME).map(PathBuf::from).filter(|path| path.is_absolute());
    configured.or_else(|| Some(std::env::home_dir()?.join(".cache")))
}

/// Returns whether [`SKIP`] lists this prerequisite.
#[must_use]
pub fn skips(prerequisite: &str) -> bool {
    var(SKIP).is_some_and(|list| list_contains(&list, prerequisite))
}

/// Returns the backend for scenario tests from [`BACKEND`]; local if unset.
///
/// # Errors
/// If the value is not the name of a backend.
pub fn backend() -> Result<BackendKind, EnvError> {
    var(BACKEND).map_or(Ok(BackendKind::default()), parse_backend)
}

/// Returns the filter for trialnet's own log from [`LOG`], if set.
#[must_use]
pub fn log_filter() -> Option<String> {
    var(LOG)
}

/// Returns the node image for new kind clusters from [`NODE_IMAGE`], if set.
#[must_use]
pub fn node_image() -> Option<String> {
    var(NODE_IMAGE)
}

/// Returns the value of [`EXPIRY`] as a duration, if it is set.
///
/// # Errors
/// If the value is not a whole number of seconds from 1 to 86400.
pub fn expiry() -> Result<Option<Ms>, EnvError> {
    seconds(EXPIRY)
}

/// Returns the value of [`LEASE`] as a duration, if it is set.
///
/// # Errors
/// If the value is not a whole number of seconds from 1 to 86400.
pub fn lease() -> Result<Option<Ms>, EnvError> {
    seconds(LEASE)
}

/// Returns the default seed from [`SEED`], if set.
///
/// # Errors
/// If the value is not a whole number from 0 to 2^64-1.
pub fn seed() -> Result<Option<u64>, EnvError> {
    var(SEED).map(parse_seed).transpose()
}

/// Returns whether trialnet runs in CI. `CI=false` and `CI=0` count as unset.
#[must_use]
pub fn ci() -> bool {
    var(CI).is_some_and(|value| value != "false" && value != "0")
}

/// Returns the `--help` section on environment variables.
#[must_use]
pub fn help() -> String {
    let lines = TABLE.map(|(name, meaning)| format!("  {name:<19}  {meaning}"));
    format!("Environment variables:\n{}", lines.join("\n"))
}

fn list_contains(list: &str, prerequisite: &str) -> bool {
    list.split(',').any(|name| name.trim() == prerequisite)
}

fn parse_backend(value: String) -> Result<BackendKind, EnvError> {
    let found = BackendKind::selectable().find(|backend| backend.as_str() == value);
    found.ok_or_else(|| {
        let names: Vec<&str> = BackendKind::selectable().map(BackendKind::as_str).collect();
        EnvError {
            name: BACKEND,
            value,
            expected: names.join(" or "),
        }
    })
}

fn seconds(name: &'static str) -> Result<Option<Ms>, EnvError> {
    var(name).map(|value| parse_seconds(name, value)).transpose()
}

fn parse_seconds(name: &'static str, value: String) -> Result<Ms, EnvError> {
    match value.trim().parse() {
        Ok(seconds @ 1..=86_400) => Ok(Ms::secs(seconds)),
        _ => Err(EnvError {
            name,
            value,
            expected: "a whole number of seconds from 1 to 86400".to_owned(),
        }),
    }
}

fn parse_seed(value: String) -> Result<u64, EnvError> {
    value.trim().parse().map_err(|_| EnvError {
        name: SEED,
        value,
        expected: "a whole number from 0 to 18446744073709551615".to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_is_a_whole_number() {
        assert_eq!(parse_seed(" 42 ".into()), Ok(42));
        let error = parse_seed("-1".into()).unwrap_err();
        assert_eq!(
            error.to_string(),
            "TRIALNET_SEED is \"-1\", expected a whole number from 0 to 18446744073709551615"
        );
    }

    #[test]
    fn unknown_backend_is_an_error() {
        assert_eq!(parse_backend("kubernetes".into()), Ok(BackendKind::Kubernetes));
        let error = parse_backend("docker".into()).unwrap_err();
        assert_eq!(
            error.to_string(),
            "TRIALNET_BACKEND is \"docker\", expected local or kubernetes"
        );
    }

    #[test]
    fn expiry_is_whole_seconds() {
        assert_eq!(parse_seconds(EXPIRY, "5".into()), Ok(Ms::secs(5)));
        assert!(parse_seconds(EXPIRY, "0".into()).is_err() && parse_seconds(LEASE, "5m".into()).is_err());
    }

    #[test]
    fn prerequisites_are_a_list() {
        assert!(list_contains("geth, cometbft", "cometbft"));
        assert!(!list_contains("cometbft-0.38", "cometbft"));
    }
}
