//! Hard fork heights: the part of the genesis that can change on a running chain.
//!
//! At each start, geth reads the fork heights from its configured genesis, provided that the genesis block is unchanged
//! (`core/genesis.go`, `SetupGenesisBlockWithOverride`). If a fork height changes and the node is already past it, the
//! node discards its blocks from that height on.

use std::collections::BTreeMap;

use serde_json::Value;
use trialnet_chain::ConfigProblem;
use trialnet_model::definition::spec::NodeSpec;

type Config = BTreeMap<String, Value>;

/// The hard forks that are always active from genesis. Trialnet's transactions and receipt parsing need Istanbul.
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
/// The hard forks whose height a scenario may set, in order. Forks after London have no effect with Clique.
const SCHEDULED: [&str; 2] = ["Berlin", "London"];

/// The lowest fork height that a node may set differently from the network. A fork at height 0 can change the genesis
/// block, and for a fork at height 1, geth does not check that its stored blocks are still valid.
const MIN_CHANGEABLE_HEIGHT: i64 = 2;

/// Returns the configuration key and height of each enabled fork. The node's keys (`own`) override the `network`'s.
pub(super) fn keys(network: &Config, own: &Config) -> Vec<(String, toml::Value)> {
    let always = ALWAYS.map(|fork| (fork, Some(0)));
    let all = always.into_iter().chain(heights(network, own));
    all.filter_map(|(fork, height)| Some((key(fork), height?.into())))
        .collect()
}

/// Checks a node's hard fork heights: those of the `network`, overridden by the node's `own` keys. The forks must be in
/// order, and the overrides must not change a fork at height 0 or 1.
pub(super) fn check(network: &Config, own: &Config) -> Result<(), ConfigProblem> {
    let now = heights(network, own);
    for ((fork, first), (_, height)) in heights(network, &Config::new()).into_iter().zip(now) {
        if first != height && (is_early(first) || is_early(height)) {
            let message =
                format!("the {fork} fork must be active from genesis on all nodes or on none, also after an upgrade");
            let help = format!(
                "start without the fork by setting `\"{}\" = false` in `[network.config]`, and set a height of \
                 {MIN_CHANGEABLE_HEIGHT} or more here",
                key(fork)
            );
            return Err(ConfigProblem::of_value(message).with_help(help));
        }
    }
    let [(earlier, from), (later, height)] = now;
    if height.is_some_and(|height| from.is_none_or(|from| from > height)) {
        let message = format!("{later} cannot activate before {earlier}");
        let help = format!("set `{}` to the same height or a lower one", key(earlier));
        return Err(ConfigProblem::of_value(message).with_help(help));
    }
    Ok(())
}

fn is_early(height: Option<i64>) -> bool {
    height.is_some_and(|height| height < MIN_CHANGEABLE_HEIGHT)
}

/// Returns the name and height of each fork in [`SCHEDULED`]; `None` if it is disabled with `false`. A fork that
/// neither the node (`own`) nor the `network` sets activates with the previous one.
fn heights(network: &Config, own: &Config) -> [(&'static str, Option<i64>); 2] {
    let mut heights = SCHEDULED.map(|fork| (fork, None));
    let mut previous = Some(0);
    for (fork, height) in &mut heights {
        let key = key(fork);
        *height = match own.get(&key).or_else(|| network.get(&key)) {
            Some(given) => given.as_i64(),
            None => previous,
        };
        previous = *height;
    }
    heights
}

/// Returns whether a configuration key is the height of a fork that a scenario may set.
pub(super) fn is_scheduled(name: &str) -> bool {
    SCHEDULED.into_iter().any(|fork| key(fork) == name)
}

/// Describes the fork heights in a node's `config.toml`, such as "Berlin at height 5, no London".
pub(super) fn describe_configured(spec: &NodeSpec) -> Option<String> {
    let mut files = spec.components.iter().flat_map(|component| &component.files);
    let file = files.find(|file| file.path.as_os_str() == super::CONFIG)?;
    let document: toml::Table = toml::from_slice(file.content.inline_bytes()).ok()?;
    let config = document.get("Eth")?.get("Genesis")?.get("Config")?;
    Some(describe(|fork| config.get(format!("{fork}Block"))?.as_integer()))
}

/// Describes the fork heights that a node reports, in the same format as [`describe_configured`].
pub(super) fn describe_reported(config: &Value) -> String {
    describe(|fork| config[format!("{}Block", fork.to_lowercase())].as_i64())
}

fn describe(height: impl Fn(&str) -> Option<i64>) -> String {
    let parts = SCHEDULED.map(|fork| match height(fork) {
        Some(height) => format!("{fork} at height {height}"),
        None => format!("no {fork}"),
    });
    parts.join(", ")
}

fn key(fork: &str) -> String {
    format!("Eth.Genesis.Config.{fork}Block")
}
