//! The keys of geth's `config.toml` that a scenario may set, based on the output of `geth dumpconfig` (1.12.2,
//! 1.13.15).

use serde_json::Value;

use crate::ConfigProblem;

/// The key for the log level, from 0 to 5. It is passed as a flag instead of in the file.
pub(super) const VERBOSITY: &str = "verbosity";

/// The type of a key's value.
#[derive(Clone, Copy, Debug)]
enum ValueKind {
    /// `true` or `false`.
    Flag,
    /// An integer in this inclusive range.
    Integer(i64, i64),
    /// A non-negative number.
    Number,
    /// A height, or `false` for never.
    Height,
    /// Set by trialnet, for the given reason.
    Managed(&'static str),
}

use ValueKind::{Flag, Height, Integer, Managed, Number};

/// The largest TOML integer.
const MAX_INTEGER: i64 = i64::MAX;

const GENESIS: &str = "it is part of the genesis, which trialnet generates";
const NO_PRUNING: &str = "with pruning, a killed node would restart many blocks behind";
const LISTENS: &str = "the node listens on addresses that the backend reserves";
const PEERS: &str = "peers are determined by the network's topology";
const FILES: &str = "trialnet writes the node's files";

/// Every key, with its type.
const KEYS: &[(&str, ValueKind)] = &[
    (VERBOSITY, Integer(0, 5)),
    ("Eth.NetworkId", Managed(GENESIS)),
    ("Eth.SyncMode", Managed("each node executes every block")),
    ("Eth.NoPruning", Managed(NO_PRUNING)),
    ("Eth.NoPrefetch", Flag),
    ("Eth.DatabaseCache", Integer(16, 1 << 20)),
    ("Eth.TrieCleanCache", Integer(0, 1 << 20)),
    ("Eth.TrieDirtyCache", Integer(0, 1 << 20)),
    ("Eth.SnapshotCache", Integer(0, 1 << 20)),
    ("Eth.RPCGasCap", Integer(0, MAX_INTEGER)),
    ("Eth.RPCTxFeeCap", Number),
    ("Eth.Genesis.Timestamp", Managed(GENESIS)),
    ("Eth.Genesis.Difficulty", Managed(GENESIS)),
    ("Eth.Genesis.ExtraData", Managed(GENESIS)),
    ("Eth.Genesis.GasLimit", Integer(5_000, MAX_INTEGER)),
    ("Eth.Genesis.Config.ChainID", Managed(GENESIS)),
    (
        "Eth.Genesis.Config.Clique.Period",
        Managed("the block interval is set by `block_time`"),
    ),
    ("Eth.Genesis.Config.Clique.Epoch", Integer(1, MAX_INTEGER)),
    ("Eth.Genesis.Config.BerlinBlock", Height),
    ("Eth.Genesis.Config.LondonBlock", Height),
    ("Eth.Miner.Etherbase", Managed("each sealer has its own account")),
    ("Eth.Miner.GasCeil", Integer(5_000, MAX_INTEGER)),
    ("Eth.Miner.GasPrice", Integer(0, MAX_INTEGER)),
    ("Eth.TxPool.PriceLimit", Integer(1, MAX_INTEGER)),
    ("Eth.TxPool.PriceBump", Integer(1, 10_000)),
    ("Eth.TxPool.AccountSlots", Integer(1, MAX_INTEGER)),
    ("Eth.TxPool.GlobalSlots", Integer(1, MAX_INTEGER)),
    ("Eth.TxPool.AccountQueue", Integer(1, MAX_INTEGER)),
    ("Eth.TxPool.GlobalQueue", Integer(1, MAX_INTEGER)),
    ("Node.DataDir", Managed(FILES)),
    ("Node.UserIdent", Managed("it is the node's name")),
    ("Node.IPCPath", Managed(LISTENS)),
    ("Node.HTTPHost", Managed(LISTENS)),
    ("Node.HTTPPort", Managed(LISTENS)),
    ("Node.HTTPVirtualHosts", Managed(LISTENS)),
    (
        "Node.HTTPModules",
        Managed("trialnet enables the modules that it needs"),
    ),
    ("Node.WSHost", Managed("it needs an extra port, and none is reserved")),
    ("Node.WSPort", Managed("it needs an extra port, and none is reserved")),
    ("Node.AuthAddr", Managed(LISTENS)),
    ("Node.AuthPort", Managed(LISTENS)),
    ("Node.P2P.ListenAddr", Managed(LISTENS)),
    ("Node.P2P.NoDiscovery", Managed(PEERS)),
    ("Node.P2P.MaxPeers", Managed(PEERS)),
    ("Node.P2P.DialRatio", Managed(PEERS)),
    ("Node.P2P.BootstrapNodes", Managed(PEERS)),
    ("Node.P2P.StaticNodes", Managed(PEERS)),
    ("Node.P2P.TrustedNodes", Managed(PEERS)),
    ("Node.P2P.NetRestrict", Managed(PEERS)),
];

/// Validates a key and its value, and returns the value as TOML.
pub(super) fn check(key: &str, value: &Value) -> Result<toml::Value, ConfigProblem> {
    let known = KEYS.iter().find(|(known, _)| *known == key);
    let (_, kind) = known.ok_or_else(|| unknown_key(key))?;
    let wrong = |what: String| ConfigProblem {
        message: format!("`{key}` takes {what}, not {value}"),
        help: None,
        key: false,
    };
    match *kind {
        Managed(reason) => Err(ConfigProblem {
            message: format!("`{key}` is set by trialnet: {reason}"),
            help: Some("remove the key".into()),
            key: true,
        }),
        Flag => {
            let flag = value.as_bool().ok_or_else(|| wrong("true or false".into()))?;
            Ok(flag.into())
        }
        Integer(min, max) => {
            let number = value.as_i64().filter(|number| (min..=max).contains(number));
            let range = || {
                if max == MAX_INTEGER {
                    format!("{min} or more")
                } else {
                    format!("{min} to {max}")
                }
            };
            Ok(number.ok_or_else(|| wrong(format!("an integer, {}", range())))?.into())
        }
        Height => match value.as_i64() {
            Some(height @ 0..) => Ok(height.into()),
            _ if *value == false => Ok(false.into()),
            _ => Err(wrong("a height, or false for never".into())),
        },
        Number => {
            let number = value.as_f64().filter(|number| *number >= 0.0);
            Ok(number.ok_or_else(|| wrong("a non-negative number".into()))?.into())
        }
    }
}

fn unknown_key(key: &str) -> ConfigProblem {
    let known: Vec<&str> = KEYS
        .iter()
        .filter(|(_, kind)| !matches!(kind, Managed(_)))
        .map(|(known, _)| *known)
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
        message: format!("`{key}` is not a supported geth configuration key"),
        help: Some(match guess {
            Some(guess) => format!("did you mean `{guess}`?"),
            None => {
                "keys are written as in geth's config.toml, for example `Eth.TxPool.GlobalSlots`; supported keys: "
                    .to_owned()
                    + &known.join(", ")
            }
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
            ("Eth.TxPool.GlobalSlots", json!(4096), toml::Value::from(4096)),
            ("Eth.NoPrefetch", json!(true), true.into()),
            ("Eth.RPCTxFeeCap", json!(0), 0.0.into()),
            ("verbosity", json!(5), 5.into()),
        ];
        for (key, value, expected) in good {
            assert_eq!(check(key, &value), Ok(expected), "{key}");
        }
        let bad = [
            ("Eth.TxPool.GlobalSlots", json!(0)),
            ("Eth.TxPool.GlobalSlots", json!("4096")),
            ("Eth.NoPrefetch", json!(1)),
            ("Eth.RPCTxFeeCap", json!(-1)),
            ("verbosity", json!(6)),
        ];
        for (key, value) in bad {
            let problem = check(key, &value).unwrap_err();
            assert!(!problem.key && problem.message.contains(key), "{problem:?}");
        }
    }

    #[test]
    fn unknown_and_managed_keys_are_rejected() {
        let help = |key: &str| check(key, &json!(1)).unwrap_err().help.unwrap();
        assert_eq!(help("GlobalSlots"), "did you mean `Eth.TxPool.GlobalSlots`?");
        assert_eq!(help("Eth.TxPool.GlobalSlot"), "did you mean `Eth.TxPool.GlobalSlots`?");
        assert!(help("wholly.unlike_anything").contains("config.toml"));
        let problem = check("Node.P2P.StaticNodes", &json!([])).unwrap_err();
        assert!(problem.key && problem.message.contains("topology"), "{problem:?}");
    }

    #[test]
    fn keys_are_unique() {
        for (position, (key, _)) in KEYS.iter().enumerate() {
            assert!(KEYS[position + 1..].iter().all(|(other, _)| other != key), "{key}");
        }
    }
}
