//! The keys of geth's `config.toml` that a scenario may set, based on the output of `geth dumpconfig` (1.12.2,
//! 1.13.15).

use serde_json::Value;
use trialnet_chain::ConfigProblem;
use trialnet_chain::config::ValueKind::{AtLeast, Between, Flag, Height, Managed, Number};
use trialnet_chain::config::{BLOCK_TIME, FILES, LISTENS, NODE_NAME, PEERS, PORT, ValueKind};

/// The configuration key for geth's log level, from 0 to 5. It becomes a command line flag, not a `config.toml` entry.
pub(super) const VERBOSITY: &str = "verbosity";

/// The configuration key for the seconds between blocks. With 0, a sealer makes a block only for a transaction.
pub(super) const PERIOD: &str = "Eth.Genesis.Config.Clique.Period";

const GENESIS: &str = "the value is part of the genesis, which trialnet generates";
const NO_PRUNING: &str = "with pruning, a killed node would restart many blocks behind";

/// The known geth configuration keys, each with the type of its value.
const KEYS: &[(&str, ValueKind)] = &[
    (VERBOSITY, Between(0, 5)),
    ("Eth.NetworkId", Managed(GENESIS)),
    (
        "Eth.SyncMode",
        Managed("every node must use full sync, so that it executes every block"),
    ),
    ("Eth.NoPruning", Managed(NO_PRUNING)),
    ("Eth.NoPrefetch", Flag),
    ("Eth.DatabaseCache", Between(16, 1 << 20)),
    ("Eth.TrieCleanCache", Between(0, 1 << 20)),
    ("Eth.TrieDirtyCache", Between(0, 1 << 20)),
    ("Eth.SnapshotCache", Between(0, 1 << 20)),
    ("Eth.RPCGasCap", AtLeast(0)),
    ("Eth.RPCTxFeeCap", Number),
    ("Eth.Genesis.Timestamp", Managed(GENESIS)),
    ("Eth.Genesis.Difficulty", Managed(GENESIS)),
    ("Eth.Genesis.ExtraData", Managed(GENESIS)),
    ("Eth.Genesis.GasLimit", AtLeast(5_000)),
    (
        "Eth.Genesis.Config.ChainID",
        Managed("the value is the network's `chain_id`"),
    ),
    (PERIOD, Managed(BLOCK_TIME)),
    ("Eth.Genesis.Config.Clique.Epoch", AtLeast(1)),
    ("Eth.Genesis.Config.BerlinBlock", Height),
    ("Eth.Genesis.Config.LondonBlock", Height),
    ("Eth.Miner.Etherbase", Managed("each sealer has its own account")),
    ("Eth.Miner.GasCeil", AtLeast(5_000)),
    ("Eth.Miner.GasPrice", AtLeast(0)),
    ("Eth.TxPool.PriceLimit", AtLeast(1)),
    ("Eth.TxPool.PriceBump", Between(1, 10_000)),
    ("Eth.TxPool.AccountSlots", AtLeast(1)),
    ("Eth.TxPool.GlobalSlots", AtLeast(1)),
    ("Eth.TxPool.AccountQueue", AtLeast(1)),
    ("Eth.TxPool.GlobalQueue", AtLeast(1)),
    ("Node.DataDir", Managed(FILES)),
    ("Node.UserIdent", Managed(NODE_NAME)),
    ("Node.IPCPath", Managed(LISTENS)),
    ("Node.HTTPHost", Managed(LISTENS)),
    ("Node.HTTPPort", Managed(LISTENS)),
    ("Node.HTTPVirtualHosts", Managed(LISTENS)),
    (
        "Node.HTTPModules",
        Managed("trialnet enables the modules that it needs"),
    ),
    ("Node.WSHost", Managed(PORT)),
    ("Node.WSPort", Managed(PORT)),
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

/// Validates a geth configuration key that a scenario sets, and its value. Returns the value as TOML.
pub(super) fn check(key: &str, value: &Value) -> Result<toml::Value, ConfigProblem> {
    if key.starts_with(super::genesis::ALLOC) {
        return super::genesis::check_alloc(key, value);
    }
    if key == PERIOD && *value == 0 {
        return Ok(0.into());
    }
    if let Some((_, kind)) = KEYS.iter().find(|(known, _)| *known == key) {
        return kind.check(key, value);
    }
    let settable = KEYS.iter().filter(|(_, kind)| kind.is_settable());
    let known: Vec<&str> = settable.map(|(known, _)| *known).collect();
    let help = format!(
        "keys are written as in geth's config.toml, for example `Eth.TxPool.GlobalSlots`; supported keys: {}",
        known.join(", ")
    );
    let problem = ConfigProblem::of_key(format!("`{key}` is not a supported geth configuration key"));
    Err(problem.with_help(help).with_suggestion(key, &known))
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
