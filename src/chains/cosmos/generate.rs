//! Generated inputs for any Cosmos SDK chain, from the message types that its node describes. No module has code here.
//!
//! The parent's `schema` reads the types. `builder` fills their fields, mostly with values from `facts`, which the chain has shown
//! before. `search` simulates messages and changes them until they succeed, and `load` sends them. `reads` finds
//! queries whose answers change from block to block, and repeats them.
//!
//! A correct chain survives all of this. The messages never need the governance authority, and they move at most
//! [`MAX_AMOUNT`](builder::MAX_AMOUNT) tokens each, so that the generator's accounts gain no say in consensus.

mod actors;
mod builder;
mod facts;
mod load;
mod reads;
mod search;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;
use trialnet_chain::{InputGenerator, InputTarget, JobOutputs};
use trialnet_model::Load;
use trialnet_model::random::SeededRng;
use trialnet_rpc::RpcFuture;

use super::{APP, CosmosSdk};

/// How long to wait after a node has failed to respond.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The pruning of a differing node: it starts within a short run, but keeps the heights that checks read.
const PRUNING: [(&str, &str); 3] = [
    ("pruning", "custom"),
    ("pruning-keep-recent", "30"),
    ("pruning-interval", "10"),
];

impl InputGenerator for CosmosSdk {
    fn send_transactions<'a>(&'a self, target: InputTarget<'a>, load: &'a Load) -> RpcFuture<'a, !> {
        Box::pin(load::send_transactions(target, load))
    }

    fn send_reads<'a>(&'a self, target: InputTarget<'a>) -> RpcFuture<'a, !> {
        Box::pin(reads::send_reads(target))
    }

    /// Inverts a third of the flags in the `app.toml` that `init` writes, and may add pruning and stack traces.
    fn draw_settings(&self, outputs: &JobOutputs, rng: &mut SeededRng) -> BTreeMap<String, Value> {
        let file = outputs
            .get("genesis")
            .and_then(|job| job.files.get("genesis/config/app.toml"));
        let defaults: toml::Table = file.and_then(|bytes| toml::from_slice(bytes).ok()).unwrap_or_default();
        let mut flags = vec![(format!("{APP}trace"), false)];
        list_flags(APP, &defaults, &mut flags);
        let mut settings = BTreeMap::new();
        for (key, default) in flags {
            if rng.one_in(3) {
                settings.insert(key, Value::Bool(!default));
            }
        }
        // SDK 0.45 has another key, which must fit the snapshot interval.
        if rng.one_in(2) && !defaults.contains_key("pruning-keep-every") {
            settings.extend(PRUNING.map(|(key, value)| (format!("{APP}{key}"), value.into())));
        }
        settings
    }
}

/// Adds the boolean keys of `table` to `flags`, except those that start or stop a server.
fn list_flags(prefix: &str, table: &toml::Table, flags: &mut Vec<(String, bool)>) {
    for (key, value) in table {
        match value {
            toml::Value::Table(inner) => list_flags(&format!("{prefix}{key}."), inner, flags),
            toml::Value::Boolean(value) if key != "enable" && key != "enabled" => {
                flags.push((format!("{prefix}{key}"), *value));
            }
            _ => {}
        }
    }
}
