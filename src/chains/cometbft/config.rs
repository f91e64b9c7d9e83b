//! The rules for the keys of CometBFT's `config.toml`.
//!
//! Validation knows only the keys that trialnet itself sets or reads. Each release and each fork has its own further
//! keys, so those are compared with the file that the binary's `init` writes, before the nodes start.

use std::collections::BTreeMap;

use serde_json::Value;
use trialnet_chain::ConfigProblem;
use trialnet_chain::config::ValueKind::{Flag, Managed, Matching, OneOf, True};
use trialnet_chain::config::{FILES, LISTENS, NODE_NAME, PEERS, PORT, ValueKind};
use trialnet_model::Ms;

/// The prefix of a key that goes into `config.toml` although the binary's `init` does not write it.
pub(crate) const UNCHECKED: &str = "core.";
/// The key that names the built-in application, or the TCP address of an external one.
pub(super) const PROXY_APP: &str = "proxy_app";
pub(crate) const INDEXER: &str = "tx_index.indexer";
pub(super) const LIBP2P: &str = "p2p.libp2p.enabled";
/// The path of the configuration file in a node's home.
pub(crate) const CONFIG_FILE: &str = "config/config.toml";
/// The key of `config.toml` that turns peer exchange on or off.
pub(super) const PEX: &str = "p2p.pex";
/// The configuration key that turns on the Prometheus endpoint.
pub(super) const METRICS_KEY: &str = "instrumentation.prometheus";
/// The configuration key that makes a node wait for a remote signer on its port `signer`.
pub(super) const SIGNER_KEY: &str = "priv_validator_laddr";
/// The configuration key that turns off the port `pprof` if it is `false`.
pub(super) const PPROF_KEY: &str = "rpc.pprof_laddr";
/// The configuration keys that make a validator wait for transactions, without a limit or for at most an interval.
pub(super) const EMPTY_BLOCKS: &str = "consensus.create_empty_blocks";
pub(super) const EMPTY_BLOCKS_INTERVAL: &str = "consensus.create_empty_blocks_interval";
/// The milliseconds that consensus adds to `timeout_commit` per block. Measured with four local validators in
/// `tests/it/chain.rs`.
pub(super) const CONSENSUS_OVERHEAD_MS: u64 = 60;

const SEEDS: &str = "a node is a seed node if a group lists it in `seeds`";
const PLAIN_HTTP: &str = "trialnet only uses plain HTTP";

const DURATION: ValueKind = Matching("a duration such as \"500ms\" or \"3s\"", |text| {
    parse_duration(text).is_some()
});
const APPLICATION: ValueKind = Matching(
    "\"persistent_kvstore\", \"kvstore\", \"noop\" or an address such as \"tcp://{{ node.ip }}:26658\"",
    |text| ["persistent_kvstore", "kvstore", "noop"].contains(&text) || text.starts_with("tcp://"),
);
const DATABASE: ValueKind = Matching("a database that survives a restart, such as \"goleveldb\"", |text| {
    text != "memdb"
});

/// The keys that trialnet sets or reads.
const KEYS: &[(&str, ValueKind)] = &[
    (PROXY_APP, APPLICATION),
    ("moniker", Managed(NODE_NAME)),
    ("version", Managed("the value is the version of the CometBFT binary")),
    ("db_backend", DATABASE),
    ("db_dir", Managed(FILES)),
    ("genesis_file", Managed(FILES)),
    ("priv_validator_key_file", Managed(FILES)),
    ("priv_validator_state_file", Managed(FILES)),
    (
        SIGNER_KEY,
        True("trialnet assigns the address: the signer dials the node's port `signer`"),
    ),
    ("node_key_file", Managed(FILES)),
    ("rpc.laddr", Managed(LISTENS)),
    ("rpc.grpc_laddr", Managed(PORT)),
    ("rpc.tls_cert_file", Managed(PLAIN_HTTP)),
    ("rpc.tls_key_file", Managed(PLAIN_HTTP)),
    (PPROF_KEY, Flag),
    ("grpc.laddr", Managed(PORT)),
    ("grpc.privileged.laddr", Managed(PORT)),
    ("p2p.laddr", Managed(LISTENS)),
    ("p2p.external_address", Managed(LISTENS)),
    ("p2p.seeds", Managed(SEEDS)),
    ("p2p.persistent_peers", Managed(PEERS)),
    ("p2p.addr_book_file", Managed(FILES)),
    ("p2p.addr_book_strict", Managed(PEERS)),
    (PEX, Flag),
    ("p2p.seed_mode", Managed(SEEDS)),
    ("p2p.allow_duplicate_ip", Managed(PEERS)),
    ("consensus.wal_file", Managed(FILES)),
    ("consensus.timeout_propose", DURATION),
    ("consensus.timeout_propose_delta", DURATION),
    ("consensus.timeout_prevote", DURATION),
    ("consensus.timeout_prevote_delta", DURATION),
    ("consensus.timeout_precommit", DURATION),
    ("consensus.timeout_precommit_delta", DURATION),
    ("consensus.timeout_commit", DURATION),
    (EMPTY_BLOCKS, Flag),
    (EMPTY_BLOCKS_INTERVAL, DURATION),
    (INDEXER, OneOf(&["kv", "null"])),
    (METRICS_KEY, Flag),
    ("instrumentation.prometheus_listen_addr", Managed(LISTENS)),
];

fn kind_of(key: &str) -> Option<ValueKind> {
    KEYS.iter().find(|(known, _)| *known == key).map(|(_, kind)| *kind)
}

/// Validates a key of `config.toml` as far as that needs no binary, and returns its value as TOML.
pub(crate) fn check(key: &str, value: &Value) -> Result<toml::Value, ConfigProblem> {
    let plain = key.trim_prefix(UNCHECKED);
    match kind_of(plain) {
        Some(_) if plain != key => {
            let problem = ConfigProblem::of_key(format!("`{UNCHECKED}` is only for keys that `init` does not write"));
            Err(problem.with_help(format!("write `\"{plain}\"`")))
        }
        Some(_) if key == PPROF_KEY => check_pprof(value),
        Some(kind) => kind.check(key, value),
        None if plain == LIBP2P && *value != false => {
            let problem = ConfigProblem::of_value("trialnet cannot connect nodes that use libp2p".to_owned());
            Err(problem.with_help("remove the key"))
        }
        None => {
            let settable = KEYS.iter().filter(|(_, kind)| kind.is_settable());
            if let Some(meant) = settable.map(|(known, _)| known).find(|known| is_typo_of(key, known)) {
                let problem = ConfigProblem::of_key(format!("CometBFT has no configuration key `{key}`"));
                return Err(problem.with_help(format!("did you mean `{meant}`?")));
            }
            toml::Value::try_from(value).map_err(|_| ConfigProblem::wrong_value(key, "a TOML value", value))
        }
    }
}

/// Returns whether `key` is so close to the `known` one that no release would have both.
fn is_typo_of(key: &str, known: &str) -> bool {
    known.rsplit('.').next() == Some(key) || strsim::damerau_levenshtein(key, known) == 1
}

/// Returns whether only the binary can tell whether a key of `config.toml` exists.
pub(crate) fn needs_binary(key: &str) -> bool {
    !is_known(key) && !key.starts_with(UNCHECKED)
}

/// Returns whether trialnet sets or reads this key.
pub(super) fn is_known(key: &str) -> bool {
    kind_of(key).is_some()
}

/// Returns whether trialnet sets this key itself.
pub(super) fn is_managed(key: &str) -> bool {
    kind_of(key).is_some_and(|kind| !kind.is_settable())
}

/// Checks a scenario's `key` against the configuration `file` that a binary has written. In the scenario, the keys of
/// that file start with `prefix`. A file that is no TOML tells nothing.
pub(crate) fn check_in_file(file: &[u8], prefix: &str, key: &str, value: &Value) -> Result<(), ConfigProblem> {
    let text = String::from_utf8_lossy(file);
    let mut defaults = BTreeMap::new();
    for (known, default) in flatten(toml::from_str(&text).unwrap_or_default()) {
        defaults.insert(format!("{prefix}{known}"), default);
    }
    if let Some(default) = defaults.get(key) {
        return check_type(key, value, default);
    }
    // A file lists a key without a default as a comment, and does not list the entries of a list or an empty table.
    let name = key.rsplit('.').next().unwrap_or_default();
    let is_comment = |line: &str| {
        let commented = line.trim_start().strip_prefix('#').unwrap_or_default();
        commented.split_once('=').is_some_and(|(left, _)| left.trim() == name)
    };
    let is_container = |(end, _)| matches!(defaults.get(&key[..end]), Some(Value::Array(_) | Value::Object(_)));
    if defaults.is_empty() || text.lines().any(is_comment) || key.match_indices('.').any(is_container) {
        return Ok(());
    }
    let known: Vec<&str> = defaults.keys().map(String::as_str).collect();
    let problem = ConfigProblem::of_key(format!("its `init` writes no key `{key}`, which would have no effect"));
    Err(problem.with_suggestion(name, &known).with_suggestion(key, &known))
}

/// Checks that a binary can read `value` like the `default` of `key`. Viper converts between numbers and text.
fn check_type(key: &str, value: &Value, default: &Value) -> Result<(), ConfigProblem> {
    let is_number = |value: &Value| value.is_number() || value.as_str().is_some_and(|text| text.parse::<f64>().is_ok());
    match default {
        Value::Bool(_) => Flag.check(key, value).map(drop),
        Value::Number(_) if !is_number(value) => Err(ConfigProblem::wrong_value(key, "a number", value)),
        Value::Array(_) if !value.is_array() => Err(ConfigProblem::wrong_value(key, "a list", value)),
        Value::String(text) if text != "0" && parse_duration(text).is_some() => DURATION.check(key, value).map(drop),
        Value::String(_) if !value.is_string() && !value.is_number() => {
            Err(ConfigProblem::wrong_value(key, "a string", value))
        }
        _ => Ok(()),
    }
}

/// Returns the values of a configuration file by dotted key. Lists and empty tables are values.
pub(crate) fn flatten(root: serde_json::Map<String, Value>) -> BTreeMap<String, Value> {
    let mut values = BTreeMap::new();
    let mut pending: Vec<_> = root.into_iter().collect();
    while let Some((key, value)) = pending.pop() {
        match value {
            Value::Object(table) if !table.is_empty() => {
                pending.extend(table.into_iter().map(|(name, inner)| (format!("{key}.{name}"), inner)));
            }
            value => drop(values.insert(key, value)),
        }
    }
    values
}

/// Returns whether a value in a configuration file is a URL or has the form `HOST:PORT`.
pub(crate) fn is_address(text: &str) -> bool {
    text.contains("://")
        || text
            .rsplit_once(':')
            .is_some_and(|(_, port)| port.parse::<u16>().is_ok())
}

/// Validates the key that turns pprof on or off. The default address, written as a template, means `true`, and
/// an empty one `false`.
fn check_pprof(value: &Value) -> Result<toml::Value, ConfigProblem> {
    if *value == "{{ node.ip }}:6060" {
        return Ok(true.into());
    }
    if *value == "" {
        return Ok(false.into());
    }
    let help = "pprof is on by default, at an address that trialnet assigns; a `run` step finds its URL in \
                `TRIALNET_PPROF`, and a template its port in `node.ports.pprof`";
    Flag.check(PPROF_KEY, value).map_err(|problem| problem.with_help(help))
}

/// Parses a non-negative duration like Go's `time.ParseDuration` (`1h2m`, `1.5s`, `500ms`, `0`), rounded down to
/// milliseconds.
pub(super) fn parse_duration(text: &str) -> Option<Ms> {
    if text == "0" {
        return Some(Ms(0));
    }
    let mut rest = text;
    let mut nanos = 0_f64;
    while !rest.is_empty() {
        let end = rest.find(|char: char| !char.is_ascii_digit() && char != '.')?;
        let (number, unit) = rest.split_at(end);
        let end = unit
            .find(|char: char| char.is_ascii_digit() || char == '.')
            .unwrap_or(unit.len());
        let (unit, after) = unit.split_at(end);
        let scale = match unit {
            "ns" => 1.0,
            "us" | "µs" | "μs" => 1e3,
            "ms" => 1e6,
            "s" => 1e9,
            "m" => 60e9,
            "h" => 3_600e9,
            _ => return None,
        };
        nanos += number.parse::<f64>().ok()? * scale;
        rest = after;
    }
    // Go counts nanoseconds in 63 bits.
    if text.is_empty() || nanos >= 9.2e18 {
        return None;
    }
    let whole = std::time::Duration::from_secs_f64(nanos / 1e9);
    Some(whole.into())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const WRITTEN: &str = "log_level = 'info'\n[mempool]\nsize = 5000\nrecheck = true\nreap_interval = '500ms'\n\
                           # limit =\n[rpc]\norigins = []\n[statesync]\nchunk_fetchers = '4'\n[empty]\n";

    fn check_written(key: &str, value: &Value) -> Result<(), ConfigProblem> {
        check_in_file(WRITTEN.as_bytes(), "", key, value)
    }

    #[test]
    fn validation_checks_the_keys_that_trialnet_reads() {
        for (key, value) in [
            ("consensus.timeout_propose", json!(3)),
            ("proxy_app", json!("unix://a.sock")),
            ("db_backend", json!("memdb")),
            ("priv_validator_laddr", json!(false)),
        ] {
            let problem = check(key, &value).unwrap_err();
            assert!(!problem.key && problem.message.contains(key), "{problem:?}");
        }
        assert!(check(LIBP2P, &json!(true)).is_err());
        assert_eq!(check(PPROF_KEY, &json!("")), Ok(false.into()));
        for key in ["timeout_commit", "consensus.timeout_comit"] {
            let help = check(key, &json!("1s")).unwrap_err().help.unwrap();
            assert_eq!(help, "did you mean `consensus.timeout_commit`?");
        }
        for key in ["p2p.persistent_peers", "core.p2p.persistent_peers"] {
            assert!(check(key, &json!("")).unwrap_err().key, "{key}");
        }
    }

    #[test]
    fn validation_leaves_other_keys_to_the_binary() {
        for key in ["consensus.timeout_vote", "blocksync.adaptive_sync", LIBP2P] {
            assert_eq!(check(key, &json!(false)), Ok(false.into()));
            assert!(needs_binary(key));
        }
        assert!(!needs_binary("core.p2p.test_fuzz"));
    }

    #[test]
    fn a_value_must_have_the_type_of_the_default() {
        for (key, good, bad) in [
            ("log_level", json!("debug"), json!(true)),
            ("mempool.size", json!(1), json!("many")),
            ("mempool.recheck", json!(false), json!("no")),
            ("mempool.reap_interval", json!("1s"), json!(1)),
            ("rpc.origins", json!(["*"]), json!("*")),
            ("statesync.chunk_fetchers", json!(2), json!([])),
        ] {
            assert_eq!(check_written(key, &good), Ok(()));
            assert!(!check_written(key, &bad).unwrap_err().key, "{key}");
        }
    }

    #[test]
    fn a_key_that_the_binary_lacks_gets_a_suggestion() {
        for key in ["mempool.sise", "size", "rpc.size"] {
            let help = check_written(key, &json!(1)).unwrap_err().help.unwrap();
            assert_eq!(help, "did you mean `mempool.size`?");
        }
        for key in ["mempool.limit", "empty.anything"] {
            assert_eq!(check_written(key, &json!(1)), Ok(()));
        }
    }

    #[test]
    fn durations_parse_as_in_go() {
        let good = [
            ("500ms", 500),
            ("1.5s", 1_500),
            ("1h2m3s", 3_723_000),
            ("0", 0),
            ("0s", 0),
            ("168h0m0s", 604_800_000),
            ("900us", 0),
            ("2000µs", 2),
        ];
        for (text, expected) in good {
            assert_eq!(parse_duration(text), Some(Ms(expected)), "{text}");
        }
        for text in ["", "5", "ms", "-1s", "1 s", "1d", "1.2.3s", "s1", "9999999999h"] {
            assert_eq!(parse_duration(text), None, "{text}");
        }
    }
}
