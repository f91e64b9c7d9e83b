//! Hard forks: the part of a genesis that a running chain can be given anew.
//!
//! At each start geth takes the heights of the forks from its genesis, as long as the first block stays the same (`core/genesis.go`,
//! `SetupGenesisBlockWithOverride`). A node that is beyond a height which has changed throws away its blocks from there on.

use std::collections::BTreeMap;

use serde_json::Value;
use trialnet_model::spec::NodeSpec;

use crate::ConfigProblem;

type Config = BTreeMap<String, Value>;

/// In force from the first block on: the transactions that trialnet sends, and the receipts that it reads, are those of the last.
const ALWAYS: [&str; 8] = [
    "Homestead",
    "EIP150",
    "EIP155",
    "EIP158",
    "Byzantium",
    "Constantinople",
    "Petersburg",
    "Istanbul",
];
/// Those that a file may put at a height, in their order. Clique knows no later one that changes anything.
const SCHEDULED: [&str; 2] = ["Berlin", "London"];

/// Below this height a fork belongs to how the chain begins: London at 0 makes another first block, and geth takes a change at 1 without a look at the blocks that it has.
const CHANGEABLE: i64 = 2;

/// The configuration keys of the forks that come, with their heights, for a node with `own` keys over those of the network.
pub(super) fn keys(network: &Config, own: &Config) -> Vec<(String, toml::Value)> {
    let always = ALWAYS.map(|fork| (fork, Some(0)));
    let all = always.into_iter().chain(heights(network, own));
    all.filter_map(|(fork, height)| Some((key(fork), height?.into())))
        .collect()
}

/// Whether geth would start with these forks, on the chain that the network's keys begin.
pub(super) fn check(network: &Config, own: &Config) -> Result<(), ConfigProblem> {
    let problem = |message, help| ConfigProblem {
        message,
        help: Some(help),
        key: false,
    };
    let now = heights(network, own);
    for ((fork, first), (_, height)) in heights(network, &Config::new()).into_iter().zip(now) {
        if first != height && first.into_iter().chain(height).any(|height| height < CHANGEABLE) {
            return Err(problem(
                format!("whether the chain begins with {fork} is the same for all nodes, and for good"),
                format!(
                    "begin without it, by `\"{}\" = false` in `[network.config]`, and give it a height of {CHANGEABLE} or more here",
                    key(fork)
                ),
            ));
        }
    }
    let [(earlier, from), (later, height)] = now;
    if height.is_some_and(|height| from.is_none_or(|from| from > height)) {
        return Err(problem(
            format!("{later} cannot come before {earlier}"),
            format!("give `{}` the same height or a lower one", key(earlier)),
        ));
    }
    Ok(())
}

/// `false` is never; a fork of which nothing is said comes with the one before it.
fn heights(network: &Config, own: &Config) -> [(&'static str, Option<i64>); 2] {
    let mut height = Some(0);
    SCHEDULED.map(|fork| {
        let given = own.get(&key(fork)).or_else(|| network.get(&key(fork)));
        height = given.map_or(height, Value::as_i64);
        (fork, height)
    })
}

/// Whether a configuration key is the height of a fork that a file may set.
pub(super) fn is_scheduled(name: &str) -> bool {
    SCHEDULED.into_iter().any(|fork| key(fork) == name)
}

/// The forks in the files of a node, in words.
pub(super) fn given(spec: &NodeSpec) -> Option<String> {
    let mut files = spec.components.iter().flat_map(|component| &component.files);
    let file = files.find(|file| file.path.as_os_str() == super::CONFIG)?;
    let document: toml::Table = toml::from_slice(&file.content).ok()?;
    let config = document.get("Eth")?.get("Genesis")?.get("Config")?;
    Some(words(|fork| config.get(format!("{fork}Block"))?.as_integer()))
}

/// The forks in the chain's configuration as a node tells it, in the same words.
pub(super) fn told(config: &Value) -> String {
    words(|fork| config[format!("{}Block", fork.to_lowercase())].as_i64())
}

fn words(height: impl Fn(&str) -> Option<i64>) -> String {
    let one = |fork| match height(fork) {
        Some(height) => format!("{fork} at height {height}"),
        None => format!("no {fork}"),
    };
    SCHEDULED.map(one).join(", ")
}

fn key(fork: &str) -> String {
    format!("Eth.Genesis.Config.{fork}Block")
}
