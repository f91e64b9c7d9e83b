//! Ethereum with proof of stake. `ethereum_pos/definition.toml` is an ordinary chain definition; this module adds only the
//! built-in versions and the validation of its `config`.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde_json::Value;
use trialnet_chain::config::ValueKind;
use trialnet_chain::workload::Workload;
use trialnet_chain::{Accounts, Chain, ChainCapabilities, ChainInfo, ConfigProblem, Configuration};
use trialnet_model::definition::Executable;
use trialnet_model::definition::query::Queries;
use trialnet_model::{Network, Plan, Version};
use trialnet_rpc::{Connection, NodeClient};

use crate::declarative::CUSTOM;

/// The [`Chain`] of `chain = "ethereum"`, and of the definitions that extend it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ProofOfStake;

/// The forks of the consensus layer, in order. The first is always active; each of the others has a key `NAME_epoch`.
const FORKS: [&str; 5] = ["bellatrix", "capella", "deneb", "electra", "fulu"];
/// The configuration key that names the last fork in the execution client's genesis.
const LAST_FORK: &str = "execution_last_fork";

static INFO: LazyLock<ChainInfo> = LazyLock::new(|| ChainInfo {
    template: Some(include_str!("ethereum_pos/starter.toml")),
    ..ChainInfo::from_definition_file(include_str!("ethereum_pos/definition.toml"))
});

impl Chain for ProofOfStake {
    fn info(&self) -> &ChainInfo {
        &INFO
    }

    /// Returns a version such as `geth-1.13.15`, which replaces the components that run this client.
    fn version(&self, name: &str) -> Option<Version> {
        let (client, number) = name.split_once('-')?;
        let (components, repository, label): (&[&str], _, _) = match client {
            "geth" => (&["execution"], "ethereum/client-go", "execution"),
            "lodestar" => (&["beacon", "validator"], "chainsafe/lodestar", "beacon"),
            _ => return None,
        };
        let executable = Executable {
            binary: Some(name.to_owned()),
            image: Some(format!("{repository}:v{number}")),
            ..Executable::default()
        };
        let components = components.iter().map(|name| ((*name).to_owned(), executable.clone()));
        let parts: Vec<_> = number.split('.').map(|part| part.parse::<u16>().ok()).collect();
        if !matches!(
            (client, &parts[..]),
            (_, [Some(1), Some(_), Some(_)]) | ("lodestar", [Some(2), Some(_), Some(_)])
        ) {
            return None;
        }
        Some(Version {
            components: components.collect(),
            reported_version: Some(format!("{label} {number}")),
            ..Version::default()
        })
    }

    fn plan_variables(&self, plan: &Plan) -> Value {
        CUSTOM.plan_variables(plan)
    }

    fn accounts(&self, network: &Network) -> Option<&'static dyn Accounts> {
        CUSTOM.accounts(network)
    }

    fn client(&self, connection: Connection, queries: Option<&Queries>) -> Box<dyn NodeClient> {
        CUSTOM.client(connection, queries)
    }

    fn configuration(&self) -> &dyn Configuration {
        self
    }

    fn workload(&self, network: &Network) -> Option<Workload> {
        CUSTOM.workload(network)
    }

    fn capabilities(&self) -> ChainCapabilities {
        CUSTOM.capabilities()
    }
}

impl Configuration for ProofOfStake {
    /// Checks the keys of the built-in definition. One that extends it may declare others.
    fn check_config(&self, _version: &str, key: &str, value: &Value) -> Result<(), ConfigProblem> {
        let is_epoch = key.strip_suffix("_epoch").is_some_and(|fork| FORKS.contains(&fork));
        match key {
            LAST_FORK => ValueKind::OneOf(&FORKS).check(key, value).map(drop),
            "execution_args" | "beacon_args" | "validator_args" => ValueKind::TextList.check(key, value).map(drop),
            _ if is_epoch && !value.is_u64() && *value != false => {
                Err(ConfigProblem::wrong_value(key, "an epoch, or `false` for never", value))
            }
            _ => Ok(()),
        }
    }

    /// Checks that a node's forks are in order, and that its genesis block is that of the network.
    fn check_combined_config(&self, network: &Network, own: &BTreeMap<String, Value>) -> Result<(), ConfigProblem> {
        let forks = schedule(network, own);
        let of_network = schedule(network, &BTreeMap::new());
        if let Some(pair) = forks.windows(2).find(|pair| pair[0].epoch > pair[1].epoch) {
            let earlier = pair[0].name;
            let later = pair[1].name;
            let problem = ConfigProblem::of_value(format!("{later} cannot activate before {earlier}"));
            return Err(problem.with_help(format!("set `{later}_epoch` to a later epoch, or to `false`")));
        }
        for (fork, shared) in forks.iter().zip(&of_network) {
            let is_from_genesis = fork.epoch == 0;
            let differs_from_network = is_from_genesis != (shared.epoch == 0);
            let differs_between_clients = is_from_genesis && !fork.is_in_execution_genesis;
            if differs_from_network || differs_between_clients {
                let name = fork.name;
                let message = format!("{name} must be active from genesis in all clients or in none");
                let help = format!("set `{name}_epoch` to 1 or more, both here and in `[network.config]`");
                return Err(ConfigProblem::of_value(message).with_help(help));
            }
        }
        Ok(())
    }

    fn initial_height(&self, network: &Network) -> Option<u64> {
        CUSTOM.initial_height(network)
    }
}

/// A fork as one node is configured for it.
struct Fork {
    name: &'static str,
    /// The epoch at which the fork activates; `u64::MAX` for never.
    epoch: u64,
    /// Whether the execution client's genesis has the fork.
    is_in_execution_genesis: bool,
}

/// Returns the configurable forks, in order, for a node whose keys (`own`) override those of the network.
fn schedule(network: &Network, own: &BTreeMap<String, Value>) -> Vec<Fork> {
    let last = setting(network, own, LAST_FORK).and_then(|last| FORKS.iter().position(|name| *last == *name));
    let mut forks = Vec::new();
    // The first fork is always active.
    for (index, name) in FORKS.into_iter().enumerate().skip(1) {
        let epoch = setting(network, own, &format!("{name}_epoch")).and_then(Value::as_u64);
        forks.push(Fork {
            name,
            epoch: epoch.unwrap_or(u64::MAX),
            is_in_execution_genesis: last.is_none_or(|last| index <= last),
        });
    }
    forks
}

/// Returns the value of `key` in a node's `own` keys, or else in those of the network.
fn setting<'a>(network: &'a Network, own: &'a BTreeMap<String, Value>, key: &str) -> Option<&'a Value> {
    own.get(key).or_else(|| network.config.get(key))
}
