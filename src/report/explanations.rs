//! The explanations of the error and finding codes.

use std::collections::BTreeMap;
use std::sync::LazyLock;

static EXPLANATIONS: LazyLock<BTreeMap<String, String>> =
    LazyLock::new(|| toml::from_str(include_str!("explanations.toml")).expect("a test parses the file"));

/// Returns the meaning and the remedy of a code such as `safety/fork`; empty if the code is unknown.
#[must_use]
pub fn explanation_of(code: &str) -> &'static str {
    EXPLANATIONS.get(code).map_or("", String::as_str)
}

#[cfg(test)]
mod tests {
    use trialnet_model::codes;

    use super::*;

    #[test]
    fn exactly_the_codes_have_an_explanation() {
        for (code, _) in codes::all() {
            assert!(explanation_of(code).len() > 15, "explain {code} in explanations.toml");
        }
        for code in EXPLANATIONS.keys() {
            assert!(codes::find(code).is_some(), "remove {code} from explanations.toml");
        }
    }
}
