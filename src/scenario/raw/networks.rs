//! Splits a scenario with `[networks]` into one document per network, in which that network is `[network]`.
//!
//! The values keep their spans, so each network is validated like a separate file, and diagnostics point at the
//! original text.

use std::borrow::Cow;

use toml::Spanned;
use toml::de::{DeTable, DeValue};
use trialnet_model::codes::scenario as code;

use super::read::{At, Input};
use crate::diag::Problem;

/// The top-level tables that a network in `[networks]` may replace with its own.
const OWN_TABLES: [&str; 6] = ["versions", "invariants", "load", "chaos", "outcome", "prepare"];

#[allow(
    dead_code,
    reason = "only for the schema: `split_networks` moves the keys before they are parsed"
)]
mod schema {
    use crate::raw::{Chaos, Invariants, Named, Network, Outcome, Prepare, SteadyLoad, Version, tables};

    tables! {
        /// One of several networks. It has the keys of `[network]`, and may replace some top-level tables.
        NamedNetwork "a network" {
            /// Replaces the top-level `versions` for this network.
            versions: Named<Version>,
            /// Replaces the top-level `invariants` for this network.
            invariants: Invariants,
            /// Replaces the top-level `load` for this network.
            load: SteadyLoad,
            /// Replaces the top-level `chaos` for this network.
            chaos: Chaos,
            /// Replaces the top-level `outcome` for this network. A network without an outcome must have no findings.
            outcome: Outcome,
            /// Replaces the top-level `prepare` for this network.
            prepare: Prepare,
            ..network: Network,
        }
    }
}
pub(crate) use schema::NamedNetwork;

/// Returns the name and the document of each network in `[networks]`, in file order. Reports a problem and returns
/// nothing if `[networks]` is invalid.
pub(crate) fn split_networks<'i>(mut root: DeTable<'i>, out: &mut Vec<Problem>) -> Vec<(At<String>, DeTable<'i>)> {
    let Some((key, value)) = root.remove_entry("networks") else {
        return Vec::new();
    };
    let entries = Input::entry(&key, &value).table("`networks`", out).unwrap_or_default();
    let has_both = root.contains_key("network");
    if out.is_empty() && (has_both || entries.is_empty()) {
        let message = "a scenario must have either `[network]` or at least one `[networks.NAME]`";
        let problem = Problem::new(code::NETWORKS, &key.span(), message).label("invalid `networks`");
        out.push(problem.help("give each network a name: `[networks.hub]`, `[networks.zone]`"));
        return Vec::new();
    }
    let mut documents = Vec::new();
    for entry in &entries {
        let mut document = root.clone();
        let mut network = entry.value.clone();
        if let DeValue::Table(network) = &mut network {
            for (key, value) in OWN_TABLES.iter().filter_map(|key| network.remove_entry(*key)) {
                // Remove first, because `insert` would keep the old key's span.
                document.remove(key.get_ref().as_ref());
                document.insert(key, value);
            }
        }
        let key = Spanned::new(entry.key.clone(), Cow::Borrowed("network"));
        document.insert(key, Spanned::new(entry.at.clone(), network));
        documents.push((At::new(&entry.key, entry.name.to_owned()), document));
    }
    documents
}
