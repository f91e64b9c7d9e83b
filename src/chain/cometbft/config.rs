//! The keys of CometBFT's `config.toml` that a scenario may set, based on the output of `cometbft init` (0.37.18,
//! 0.38.17, 1.0.1).

use serde_json::Value;
use trialnet_model::Ms;

use super::Family::{self, V0_37, V0_38, V1};
use crate::ConfigProblem;

/// The type of a key's value.
#[derive(Clone, Copy, Debug)]
enum ValueKind {
    /// A string.
    Text,
    /// `true` or `false`.
    Flag,
    /// A non-negative integer. CometBFT itself writes some of these as strings.
    Integer,
    /// A duration in Go's format.
    Duration,
    /// A list of strings.
    TextList,
    /// One of these strings.
    OneOf(&'static [&'static str]),
    /// Must be `true`, for the given reason.
    True(&'static str),
    /// Set by trialnet, for the given reason.
    Managed(&'static str),
}

use ValueKind::{Duration, Flag, Integer, Managed, OneOf, Text, TextList, True};

const ALL: &[Family] = &[V0_37, V0_38, V1];
const LEGACY: &[Family] = &[V0_37, V0_38];
const RECENT: &[Family] = &[V0_38, V1];

const PEERS: &str = "peers are determined by the network's topology";
const FILES: &str = "trialnet writes the node's files";
const LISTENS: &str = "the node listens on addresses that the backend reserves";
const PORT: &str = "it needs an extra port, and none is reserved";

/// Every key, with its type and the versions that have it.
const KEYS: &[(&str, ValueKind, &[Family])] = &[
    ("proxy_app", OneOf(&["persistent_kvstore", "kvstore", "noop"]), ALL),
    ("moniker", Managed("it is the node's name"), ALL),
    ("version", Managed("the binary determines it"), RECENT),
    ("block_sync", Flag, &[V0_37]),
    ("db_backend", OneOf(&["goleveldb", "pebbledb"]), ALL),
    ("db_dir", Managed(FILES), ALL),
    ("log_level", Text, ALL),
    ("log_format", OneOf(&["plain", "json"]), ALL),
    ("genesis_file", Managed(FILES), ALL),
    ("priv_validator_key_file", Managed(FILES), ALL),
    ("priv_validator_state_file", Managed(FILES), ALL),
    ("priv_validator_laddr", Managed(FILES), ALL),
    ("node_key_file", Managed(FILES), ALL),
    ("abci", Managed("the application is built in"), ALL),
    ("filter_peers", Flag, ALL),
    ("rpc.laddr", Managed(LISTENS), ALL),
    ("rpc.cors_allowed_origins", TextList, ALL),
    ("rpc.cors_allowed_methods", TextList, ALL),
    ("rpc.cors_allowed_headers", TextList, ALL),
    ("rpc.grpc_laddr", Managed(PORT), LEGACY),
    ("rpc.grpc_max_open_connections", Integer, LEGACY),
    ("rpc.unsafe", Flag, ALL),
    ("rpc.max_open_connections", Integer, ALL),
    ("rpc.max_subscription_clients", Integer, ALL),
    ("rpc.max_subscriptions_per_client", Integer, ALL),
    ("rpc.experimental_subscription_buffer_size", Integer, ALL),
    ("rpc.experimental_websocket_write_buffer_size", Integer, ALL),
    ("rpc.experimental_close_on_slow_client", Flag, ALL),
    ("rpc.timeout_broadcast_tx_commit", Duration, ALL),
    ("rpc.max_request_batch_size", Integer, RECENT),
    ("rpc.max_body_bytes", Integer, ALL),
    ("rpc.max_header_bytes", Integer, ALL),
    ("rpc.tls_cert_file", Managed("trialnet only uses plain HTTP"), ALL),
    ("rpc.tls_key_file", Managed("trialnet only uses plain HTTP"), ALL),
    ("rpc.pprof_laddr", Managed(PORT), ALL),
    ("grpc.laddr", Managed(PORT), &[V1]),
    ("grpc.version_service.enabled", Flag, &[V1]),
    ("grpc.block_service.enabled", Flag, &[V1]),
    ("grpc.block_results_service.enabled", Flag, &[V1]),
    ("grpc.privileged.laddr", Managed(PORT), &[V1]),
    ("grpc.privileged.pruning_service.enabled", Flag, &[V1]),
    ("p2p.laddr", Managed(LISTENS), ALL),
    ("p2p.external_address", Managed(LISTENS), ALL),
    ("p2p.seeds", Managed(PEERS), ALL),
    ("p2p.persistent_peers", Managed(PEERS), ALL),
    ("p2p.addr_book_file", Managed(FILES), ALL),
    ("p2p.addr_book_strict", Managed(PEERS), ALL),
    ("p2p.max_num_inbound_peers", Integer, ALL),
    ("p2p.max_num_outbound_peers", Integer, ALL),
    ("p2p.unconditional_peer_ids", Text, ALL),
    ("p2p.persistent_peers_max_dial_period", Duration, ALL),
    ("p2p.flush_throttle_timeout", Duration, ALL),
    ("p2p.max_packet_msg_payload_size", Integer, ALL),
    ("p2p.send_rate", Integer, ALL),
    ("p2p.recv_rate", Integer, ALL),
    ("p2p.pex", Managed(PEERS), ALL),
    ("p2p.seed_mode", Managed(PEERS), ALL),
    ("p2p.private_peer_ids", Text, ALL),
    ("p2p.allow_duplicate_ip", Managed(PEERS), ALL),
    ("p2p.handshake_timeout", Duration, ALL),
    ("p2p.dial_timeout", Duration, ALL),
    ("mempool.version", OneOf(&["v0", "v1"]), &[V0_37]),
    ("mempool.type", OneOf(&["flood", "nop"]), ALL),
    ("mempool.recheck", Flag, ALL),
    ("mempool.recheck_timeout", Duration, RECENT),
    ("mempool.broadcast", Flag, ALL),
    ("mempool.wal_dir", Text, ALL),
    ("mempool.size", Integer, ALL),
    ("mempool.max_txs_bytes", Integer, ALL),
    ("mempool.cache_size", Integer, ALL),
    ("mempool.keep-invalid-txs-in-cache", Flag, ALL),
    ("mempool.max_tx_bytes", Integer, ALL),
    ("mempool.max_batch_bytes", Integer, LEGACY),
    ("mempool.ttl-duration", Duration, &[V0_37]),
    ("mempool.ttl-num-blocks", Integer, &[V0_37]),
    (
        "mempool.experimental_max_gossip_connections_to_persistent_peers",
        Integer,
        ALL,
    ),
    (
        "mempool.experimental_max_gossip_connections_to_non_persistent_peers",
        Integer,
        ALL,
    ),
    ("statesync.enable", Flag, ALL),
    ("statesync.rpc_servers", Text, ALL),
    ("statesync.trust_height", Integer, ALL),
    ("statesync.trust_hash", Text, ALL),
    ("statesync.trust_period", Duration, ALL),
    ("statesync.discovery_time", Duration, ALL),
    ("statesync.temp_dir", Text, ALL),
    ("statesync.chunk_request_timeout", Duration, ALL),
    ("statesync.chunk_fetchers", Integer, ALL),
    ("statesync.max_snapshot_chunks", Integer, &[V0_37]),
    ("blocksync.version", OneOf(&["v0"]), ALL),
    ("consensus.wal_file", Managed(FILES), ALL),
    ("consensus.timeout_propose", Duration, ALL),
    ("consensus.timeout_propose_delta", Duration, ALL),
    ("consensus.timeout_prevote", Duration, ALL),
    ("consensus.timeout_prevote_delta", Duration, ALL),
    ("consensus.timeout_precommit", Duration, ALL),
    ("consensus.timeout_precommit_delta", Duration, ALL),
    ("consensus.timeout_commit", Duration, ALL),
    ("consensus.double_sign_check_height", Integer, ALL),
    ("consensus.skip_timeout_commit", Flag, ALL),
    (
        "consensus.create_empty_blocks",
        True("a chain without empty blocks cannot be distinguished from a stalled one"),
        ALL,
    ),
    (
        "consensus.create_empty_blocks_interval",
        Managed("the block interval is set by `block_time`"),
        ALL,
    ),
    ("consensus.peer_gossip_sleep_duration", Duration, ALL),
    ("consensus.peer_gossip_intraloop_sleep_duration", Duration, &[V1]),
    ("consensus.peer_query_maj23_sleep_duration", Duration, ALL),
    ("storage.discard_abci_responses", Flag, ALL),
    ("storage.experimental_db_key_layout", OneOf(&["v1", "v2"]), &[V1]),
    ("storage.compact", Flag, &[V1]),
    ("storage.compaction_interval", Integer, &[V1]),
    ("storage.pruning.interval", Duration, &[V1]),
    ("storage.pruning.data_companion.enabled", Flag, &[V1]),
    (
        "storage.pruning.data_companion.initial_block_retain_height",
        Integer,
        &[V1],
    ),
    (
        "storage.pruning.data_companion.initial_block_results_retain_height",
        Integer,
        &[V1],
    ),
    ("tx_index.indexer", OneOf(&["kv", "null"]), ALL),
    ("tx_index.psql-conn", Text, ALL),
    ("instrumentation.prometheus", Managed(PORT), ALL),
    ("instrumentation.prometheus_listen_addr", Managed(PORT), ALL),
    ("instrumentation.max_open_connections", Integer, ALL),
    ("instrumentation.namespace", Text, ALL),
];

/// Validates a key and its value for a family (`None`: any family), and returns the value as TOML.
pub(super) fn check(family: Option<Family>, key: &str, value: &Value) -> Result<toml::Value, ConfigProblem> {
    let (_, kind, families) = KEYS
        .iter()
        .find(|(known, _, _)| *known == key)
        .ok_or_else(|| unknown_key(family, key))?;
    if family.is_some_and(|family| !families.contains(&family)) {
        let of: Vec<&str> = families.iter().map(|family| series_name(*family)).collect();
        return Err(ConfigProblem {
            message: format!("this version of CometBFT has no key `{key}`"),
            help: Some(format!("CometBFT {} has it", of.join(" and "))),
            key: true,
        });
    }
    let wrong = |what: &str| ConfigProblem {
        message: format!("`{key}` takes {what}, not {value}"),
        help: None,
        key: false,
    };
    match (kind, value) {
        (Managed(reason), _) => Err(ConfigProblem {
            message: format!("`{key}` is set by trialnet: {reason}"),
            help: Some("remove the key".into()),
            key: true,
        }),
        (True(_), Value::Bool(true)) => Ok(true.into()),
        (True(reason), _) => Err(ConfigProblem {
            help: Some((*reason).to_owned()),
            ..wrong("`true`")
        }),
        (Text, Value::String(text)) => Ok(text.as_str().into()),
        (Text, _) => Err(wrong("a string")),
        (Flag, Value::Bool(flag)) => Ok((*flag).into()),
        (Flag, _) => Err(wrong("`true` or `false`")),
        (Integer, value) => {
            let number = value.as_i64().filter(|number| *number >= 0);
            number.map(Into::into).ok_or_else(|| wrong("a non-negative integer"))
        }
        (Duration, value) => {
            let text = value.as_str().filter(|text| parse_duration(text).is_some());
            text.map(Into::into)
                .ok_or_else(|| wrong("a duration such as \"500ms\" or \"3s\""))
        }
        (TextList, value) => string_list(value).ok_or_else(|| wrong("a list of strings")),
        (OneOf(choices), value) => {
            let choice = value.as_str().filter(|text| choices.contains(text));
            choice.map(Into::into).ok_or_else(|| wrong(&one_of(choices)))
        }
    }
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

fn string_list(value: &Value) -> Option<toml::Value> {
    let list = value.as_array()?.iter().map(Value::as_str);
    let list: Option<Vec<&str>> = list.collect();
    list.map(Into::into)
}

fn one_of(choices: &[&str]) -> String {
    let quoted: Vec<String> = choices.iter().map(|choice| format!("\"{choice}\"")).collect();
    quoted.join(" or ")
}

fn series_name(family: Family) -> &'static str {
    match family {
        V0_37 => "0.37",
        V0_38 => "0.38",
        V1 => "1.x",
    }
}

fn unknown_key(family: Option<Family>, key: &str) -> ConfigProblem {
    let known: Vec<&str> = KEYS
        .iter()
        .filter(|(_, kind, families)| {
            !matches!(kind, Managed(_)) && family.is_none_or(|family| families.contains(&family))
        })
        .map(|(known, _, _)| *known)
        .collect();
    // The most likely mistake is a missing section, followed by a typo.
    let same_end = known.iter().find(|known| known.rsplit('.').next() == Some(key));
    let near = known
        .iter()
        .map(|known| (strsim::damerau_levenshtein(known, key), *known))
        .min()
        .filter(|(distance, _)| *distance <= 1 + key.len() / 5);
    let guess = same_end.copied().or(near.map(|(_, known)| known));
    ConfigProblem {
        message: format!("CometBFT has no configuration key `{key}`"),
        help: Some(match guess {
            Some(guess) => format!("did you mean `{guess}`?"),
            None => "keys are written as `section.key`, as in CometBFT's config.toml, for example \
                 `consensus.timeout_propose`"
                .into(),
        }),
        key: true,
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
            ("consensus.create_empty_blocks", json!(false)),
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
        assert_eq!(problem.help.as_deref(), Some("CometBFT 0.37 has it"));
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
