//! The keys of CometBFT's `config.toml` that a scenario may set, based on the output of `cometbft init` (0.37.18,
//! 0.38.17, 1.0.1).

use serde_json::Value;
use trialnet_chain::ConfigProblem;
use trialnet_chain::config::ValueKind::{AtLeast, Flag, Managed, Matching, OneOf, Text, TextList, True};
use trialnet_chain::config::{FILES, LISTENS, NODE_NAME, PEERS, PORT, ValueKind};
use trialnet_model::Ms;

use super::Family::{self, V0_37, V0_38, V1};

const SEEDS: &str = "a node is a seed node if a group lists it in `seeds`";

/// The backends of cometbft-db that keep their data across a restart. A binary's build tags decide which ones it has.
const DATABASES: &[&str] = &["goleveldb", "pebbledb", "rocksdb", "badgerdb", "boltdb", "cleveldb"];

const INTEGER: ValueKind = AtLeast(0);
const DURATION: ValueKind = Matching("a duration such as \"500ms\" or \"3s\"", |text| {
    parse_duration(text).is_some()
});

const ALL: &[Family] = &[V0_37, V0_38, V1];
const LEGACY: &[Family] = &[V0_37, V0_38];
const RECENT: &[Family] = &[V0_38, V1];

/// The known keys of `config.toml`, each with its type and the release series that have it.
const KEYS: &[(&str, ValueKind, &[Family])] = &[
    ("proxy_app", OneOf(&["persistent_kvstore", "kvstore", "noop"]), ALL),
    ("moniker", Managed(NODE_NAME), ALL),
    (
        "version",
        Managed("the value is the version of the CometBFT binary"),
        RECENT,
    ),
    ("block_sync", Flag, &[V0_37]),
    ("db_backend", OneOf(DATABASES), ALL),
    ("db_dir", Managed(FILES), ALL),
    ("log_level", Text, ALL),
    ("log_format", OneOf(&["plain", "json"]), ALL),
    ("genesis_file", Managed(FILES), ALL),
    ("priv_validator_key_file", Managed(FILES), ALL),
    ("priv_validator_state_file", Managed(FILES), ALL),
    (
        super::SIGNER_KEY,
        True("trialnet assigns the address: the signer dials the node's port `signer`"),
        ALL,
    ),
    ("node_key_file", Managed(FILES), ALL),
    ("abci", Managed("the ABCI transport is not configurable"), ALL),
    ("filter_peers", Flag, ALL),
    ("rpc.laddr", Managed(LISTENS), ALL),
    ("rpc.cors_allowed_origins", TextList, ALL),
    ("rpc.cors_allowed_methods", TextList, ALL),
    ("rpc.cors_allowed_headers", TextList, ALL),
    ("rpc.grpc_laddr", Managed(PORT), LEGACY),
    ("rpc.grpc_max_open_connections", INTEGER, LEGACY),
    ("rpc.unsafe", Flag, ALL),
    ("rpc.max_open_connections", INTEGER, ALL),
    ("rpc.max_subscription_clients", INTEGER, ALL),
    ("rpc.max_subscriptions_per_client", INTEGER, ALL),
    ("rpc.experimental_subscription_buffer_size", INTEGER, ALL),
    ("rpc.experimental_websocket_write_buffer_size", INTEGER, ALL),
    ("rpc.experimental_close_on_slow_client", Flag, ALL),
    ("rpc.timeout_broadcast_tx_commit", DURATION, ALL),
    ("rpc.max_request_batch_size", INTEGER, RECENT),
    ("rpc.max_body_bytes", INTEGER, ALL),
    ("rpc.max_header_bytes", INTEGER, ALL),
    ("rpc.tls_cert_file", Managed("trialnet only uses plain HTTP"), ALL),
    ("rpc.tls_key_file", Managed("trialnet only uses plain HTTP"), ALL),
    (super::PPROF_KEY, Flag, ALL),
    ("grpc.laddr", Managed(PORT), &[V1]),
    ("grpc.version_service.enabled", Flag, &[V1]),
    ("grpc.block_service.enabled", Flag, &[V1]),
    ("grpc.block_results_service.enabled", Flag, &[V1]),
    ("grpc.privileged.laddr", Managed(PORT), &[V1]),
    ("grpc.privileged.pruning_service.enabled", Flag, &[V1]),
    ("p2p.laddr", Managed(LISTENS), ALL),
    ("p2p.external_address", Managed(LISTENS), ALL),
    ("p2p.seeds", Managed(SEEDS), ALL),
    ("p2p.persistent_peers", Managed(PEERS), ALL),
    ("p2p.addr_book_file", Managed(FILES), ALL),
    ("p2p.addr_book_strict", Managed(PEERS), ALL),
    ("p2p.max_num_inbound_peers", INTEGER, ALL),
    ("p2p.max_num_outbound_peers", INTEGER, ALL),
    ("p2p.unconditional_peer_ids", Text, ALL),
    ("p2p.persistent_peers_max_dial_period", DURATION, ALL),
    ("p2p.flush_throttle_timeout", DURATION, ALL),
    ("p2p.max_packet_msg_payload_size", INTEGER, ALL),
    ("p2p.send_rate", INTEGER, ALL),
    ("p2p.recv_rate", INTEGER, ALL),
    ("p2p.pex", Flag, ALL),
    ("p2p.seed_mode", Managed(SEEDS), ALL),
    ("p2p.private_peer_ids", Text, ALL),
    ("p2p.allow_duplicate_ip", Managed(PEERS), ALL),
    ("p2p.handshake_timeout", DURATION, ALL),
    ("p2p.dial_timeout", DURATION, ALL),
    ("mempool.version", OneOf(&["v0", "v1"]), &[V0_37]),
    ("mempool.type", OneOf(&["flood", "nop"]), ALL),
    ("mempool.recheck", Flag, ALL),
    ("mempool.recheck_timeout", DURATION, RECENT),
    ("mempool.broadcast", Flag, ALL),
    ("mempool.wal_dir", Text, ALL),
    ("mempool.size", INTEGER, ALL),
    ("mempool.max_txs_bytes", INTEGER, ALL),
    ("mempool.cache_size", INTEGER, ALL),
    ("mempool.keep-invalid-txs-in-cache", Flag, ALL),
    ("mempool.max_tx_bytes", INTEGER, ALL),
    ("mempool.max_batch_bytes", INTEGER, LEGACY),
    ("mempool.ttl-duration", DURATION, &[V0_37]),
    ("mempool.ttl-num-blocks", INTEGER, &[V0_37]),
    (
        "mempool.experimental_max_gossip_connections_to_persistent_peers",
        INTEGER,
        ALL,
    ),
    (
        "mempool.experimental_max_gossip_connections_to_non_persistent_peers",
        INTEGER,
        ALL,
    ),
    ("statesync.enable", Flag, ALL),
    ("statesync.rpc_servers", Text, ALL),
    ("statesync.trust_height", INTEGER, ALL),
    ("statesync.trust_hash", Text, ALL),
    ("statesync.trust_period", DURATION, ALL),
    ("statesync.discovery_time", DURATION, ALL),
    ("statesync.temp_dir", Text, ALL),
    ("statesync.chunk_request_timeout", DURATION, ALL),
    ("statesync.chunk_fetchers", INTEGER, ALL),
    ("statesync.max_snapshot_chunks", INTEGER, &[V0_37]),
    ("blocksync.version", OneOf(&["v0"]), ALL),
    ("consensus.wal_file", Managed(FILES), ALL),
    ("consensus.timeout_propose", DURATION, ALL),
    ("consensus.timeout_propose_delta", DURATION, ALL),
    ("consensus.timeout_prevote", DURATION, ALL),
    ("consensus.timeout_prevote_delta", DURATION, ALL),
    ("consensus.timeout_precommit", DURATION, ALL),
    ("consensus.timeout_precommit_delta", DURATION, ALL),
    ("consensus.timeout_commit", DURATION, ALL),
    ("consensus.double_sign_check_height", INTEGER, ALL),
    ("consensus.skip_timeout_commit", Flag, ALL),
    (super::EMPTY_BLOCKS, Flag, ALL),
    (super::EMPTY_BLOCKS_INTERVAL, DURATION, ALL),
    ("consensus.peer_gossip_sleep_duration", DURATION, ALL),
    ("consensus.peer_gossip_intraloop_sleep_duration", DURATION, &[V1]),
    ("consensus.peer_query_maj23_sleep_duration", DURATION, ALL),
    ("storage.discard_abci_responses", Flag, ALL),
    ("storage.experimental_db_key_layout", OneOf(&["v1", "v2"]), &[V1]),
    ("storage.compact", Flag, &[V1]),
    ("storage.compaction_interval", INTEGER, &[V1]),
    ("storage.pruning.interval", DURATION, &[V1]),
    ("storage.pruning.data_companion.enabled", Flag, &[V1]),
    (
        "storage.pruning.data_companion.initial_block_retain_height",
        INTEGER,
        &[V1],
    ),
    (
        "storage.pruning.data_companion.initial_block_results_retain_height",
        INTEGER,
        &[V1],
    ),
    ("tx_index.indexer", OneOf(&["kv", "null"]), ALL),
    ("tx_index.psql-conn", Text, ALL),
    (super::METRICS_KEY, Flag, ALL),
    ("instrumentation.prometheus_listen_addr", Managed(LISTENS), ALL),
    ("instrumentation.max_open_connections", INTEGER, ALL),
    ("instrumentation.namespace", Text, ALL),
];

/// Validates a `config.toml` key and returns its value as TOML. If `family` is `None`, keys of any release are valid.
pub(crate) fn check(family: Option<Family>, key: &str, value: &Value) -> Result<toml::Value, ConfigProblem> {
    match KEYS.iter().find(|(known, ..)| *known == key) {
        Some((super::PPROF_KEY, ..)) => check_pprof(value),
        Some((_, kind, families)) if is_among(family, families) => kind.check(key, value),
        Some((.., families)) => {
            let series: Vec<&str> = families.iter().copied().map(series_name).collect();
            let problem = ConfigProblem::of_key(format!("this version of CometBFT has no key `{key}`"));
            Err(problem.with_help(format!("the key exists only in CometBFT {}", series.join(" and "))))
        }
        None => {
            let settable = KEYS
                .iter()
                .filter(|(_, kind, families)| kind.is_settable() && is_among(family, families));
            let known: Vec<&str> = settable.map(|(known, ..)| *known).collect();
            let help = "keys are written as `section.key`, as in CometBFT's config.toml, for example \
                        `consensus.timeout_propose`";
            let problem = ConfigProblem::of_key(format!("CometBFT has no configuration key `{key}`"));
            Err(problem.with_help(help).with_suggestion(key, &known))
        }
    }
}

/// Returns whether `family` is one of `families`. `None` stands for any release.
fn is_among(family: Option<Family>, families: &[Family]) -> bool {
    family.is_none_or(|family| families.contains(&family))
}

/// Returns whether any release of CometBFT has this key.
pub(crate) fn is_known(key: &str) -> bool {
    KEYS.iter().any(|(known, ..)| *known == key)
}

/// Returns whether trialnet sets this key itself.
pub(super) fn is_managed(key: &str) -> bool {
    KEYS.iter().any(|(known, kind, _)| *known == key && !kind.is_settable())
}

/// Returns whether a value in a configuration file is a URL or has the form `HOST:PORT`.
pub(crate) fn is_address(text: &str) -> bool {
    text.contains("://")
        || text
            .rsplit_once(':')
            .is_some_and(|(_, port)| port.parse::<u16>().is_ok())
}

/// Validates the key that turns pprof on or off. The default address, written as a template, means `true`.
fn check_pprof(value: &Value) -> Result<toml::Value, ConfigProblem> {
    if *value == "{{ node.ip }}:6060" {
        return Ok(true.into());
    }
    let help = "pprof is on by default, at an address that trialnet assigns; a `run` step finds its URL in \
                `TRIALNET_PPROF`, and a template its port in `node.ports.pprof`";
    Flag.check(super::PPROF_KEY, value)
        .map_err(|problem| problem.with_help(help))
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

fn series_name(family: Family) -> &'static str {
    match family {
        V0_37 => "0.37",
        V0_38 => "0.38",
        V1 => "1.x",
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn values_must_have_the_right_type() {
        let good = [
            ("consensus.timeout_propose", json!("1.5s"), toml::Value::from("1.5s")),
            ("mempool.size", json!(10), 10.into()),
            ("mempool.recheck", json!(false), false.into()),
            ("log_level", json!("consensus:debug"), "consensus:debug".into()),
            ("proxy_app", json!("kvstore"), "kvstore".into()),
            ("rpc.cors_allowed_origins", json!(["*"]), vec!["*"].into()),
            ("consensus.create_empty_blocks", json!(true), true.into()),
        ];
        for (key, value, expected) in good {
            assert_eq!(check(Some(V0_38), key, &value), Ok(expected), "{key}");
        }
        let bad = [
            ("consensus.timeout_propose", json!(3)),
            ("consensus.timeout_propose", json!("3")),
            ("mempool.size", json!(-1)),
            ("mempool.size", json!("10")),
            ("mempool.recheck", json!("no")),
            ("log_level", json!(1)),
            ("proxy_app", json!("tcp://127.0.0.1:1")),
            ("rpc.cors_allowed_origins", json!([1])),
            ("priv_validator_laddr", json!(false)),
        ];
        for (key, value) in bad {
            let problem = check(Some(V0_38), key, &value).unwrap_err();
            assert!(!problem.key, "{problem:?}");
            assert!(problem.message.contains(key), "{problem:?}");
        }
    }

    #[test]
    fn unknown_keys_get_a_suggestion() {
        let help = |key: &str| check(Some(V0_38), key, &json!(1)).unwrap_err().help.unwrap();
        assert_eq!(help("timeout_commit"), "did you mean `consensus.timeout_commit`?");
        assert_eq!(
            help("consensus.timeout_comit"),
            "did you mean `consensus.timeout_commit`?"
        );
        assert!(help("wholly.unlike_anything").contains("section.key"));
    }

    #[test]
    fn keys_are_checked_per_version() {
        let key = "mempool.ttl-num-blocks";
        assert!(check(Some(V0_37), key, &json!(5)).is_ok());
        assert!(check(None, key, &json!(5)).is_ok());
        let problem = check(Some(V1), key, &json!(5)).unwrap_err();
        assert_eq!(problem.help.as_deref(), Some("the key exists only in CometBFT 0.37"));
        assert!(problem.key);
    }

    #[test]
    fn managed_keys_are_rejected() {
        let problem = check(Some(V0_38), "p2p.persistent_peers", &json!("")).unwrap_err();
        assert!(problem.key);
        assert!(problem.message.contains("topology"), "{problem:?}");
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

    #[test]
    fn keys_are_unique() {
        for (position, (key, _, families)) in KEYS.iter().enumerate() {
            assert!(KEYS[position + 1..].iter().all(|(other, _, _)| other != key), "{key}");
            assert!(!families.is_empty());
        }
    }
}
