//! Validates the form of `[explore]`. The generator checks its names and values against the network.

use trialnet_model::codes::scenario as code;
use trialnet_model::plan::explore::{SIGNATURE_ID_LENGTH, SearchSpace};

use super::reporter::Reporter;
use super::steps::expect::readings::check_regex;
use crate::raw::{self, OptionalKey as _};

pub(super) fn validate_explore(keys: Option<&raw::Explore>, out: &mut Reporter<'_>) -> SearchSpace {
    let Some(keys) = keys else {
        return SearchSpace::default();
    };
    let patterns = keys.log_triggers.iter().flat_map(|patterns| &patterns.value);
    let mut space = SearchSpace {
        exclude: raw::values(keys.exclude.as_ref()),
        gossip: keys.gossip.value(),
        log_triggers: patterns.filter_map(|pattern| check_regex(pattern, out)).collect(),
        upgrades: raw::values(keys.upgrades.as_ref()),
        plans: raw::Named::to_map(keys.plans.as_ref()),
        known: raw::values(keys.known.as_ref()),
        ..SearchSpace::default()
    };
    for id in keys.known.iter().flat_map(|known| &known.value) {
        if id.len() != SIGNATURE_ID_LENGTH || !id.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f')) {
            let help = "use the name of the signature's file in `failures`, without `.toml`";
            out.report(
                code::BAD_NAME,
                &id.at,
                format!("`{id}` is not the ID of a signature"),
                "invalid ID",
                help,
            );
        }
    }
    for (key, values) in keys.vary.iter().flat_map(|vary| &vary.value.0) {
        if let Some(list) = values.as_array().filter(|list| !list.is_empty()) {
            space.vary.insert(key.value.clone(), list.clone());
        } else {
            let help = "list the values to try; to keep a key as it is, name it in `exclude`";
            out.report(
                code::WRONG_TYPE,
                &values.at,
                format!("expected a list of values for `{key}`"),
                "no values",
                help,
            );
        }
    }
    space
}
