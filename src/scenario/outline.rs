//! Reads the keys by which runs are listed and selected, without validating the scenario.
//!
//! So a scenario that is not selected may need another backend, or a parameter that has no value on this host.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::json;
use sha2::{Digest as _, Sha256};
use toml::Spanned;
use toml::de::{DeArray, DeTable, DeValue};
use trialnet_model::record::reading::text_of;

use crate::compose::bases::read_scenario;
use crate::compose::params::{Assignments, read_values};
use crate::compose::substitute::substitute;
use crate::compose::{Paths, read_document};
use crate::diag::Problem;
use crate::raw::{self, At, Case, OptionalKey as _};
use crate::source::Source;

/// One run of a scenario file, after its base files, its parameters and its `[matrix]` have been applied.
#[derive(Clone, Debug)]
pub struct RunOutline {
    /// The run's position among those that loading the file returns.
    pub position: usize,
    /// The scenario's `name`.
    pub scenario: String,
    /// The scenario's `name`, followed by this run's `[matrix]` values if it has any.
    pub name: String,
    /// The scenario's `description`.
    pub description: Option<String>,
    /// The name or the path of each network's chain. An inline definition has neither.
    pub chains: Vec<String>,
    /// The scenario's `tags`.
    pub tags: Vec<String>,
    /// Why the run is skipped; `None` if it is not.
    pub skip: Option<String>,
    /// The names of the scenario's parameters.
    pub params: Vec<String>,
    /// The parameters that have a value, by name, without the secret ones and those of the `[matrix]`.
    pub values: BTreeMap<String, ParamValue>,
    /// The SHA-256 checksum of what the run does. It is the same in any directory, under any name, and with any
    /// parameters outside the `[matrix]`.
    pub hash: String,
}

/// The value of a parameter in one run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParamValue {
    /// The text that `--set` takes for it.
    pub text: String,
    /// Whether the value comes from `--set` or the environment, and not from the scenario.
    pub is_given: bool,
}

/// Returns the runs of `file`, whose content is `text`. A `seed` replaces the seeds of its `[matrix]`.
///
/// Returns `None` if a mistake could hide a run, its name, its tags or its `skip`. Loading the file then reports it.
#[must_use]
pub fn outline(file: &Path, text: &str, assignments: &Assignments, seed: Option<u64>) -> Option<Vec<RunOutline>> {
    let source = Source::new(&file.display().to_string(), text);
    let mut problems = Vec::new();
    let root = read_document(&source, assignments, Paths::AsWritten, &mut problems)?;
    // An unknown key may be a misspelling of `tags`.
    let known = raw::keys_of::<raw::Scenario>();
    let has_known_keys = root.keys().all(|key| known.contains(&key.get_ref().as_ref()));
    let has_network = root.contains_key("network") || root.contains_key("networks");
    let cases = raw::cases(root, seed, &mut problems);
    if !has_known_keys || !has_network || !problems.is_empty() {
        return None;
    }
    let mut given: Vec<String> = assignments.keys().cloned().collect();
    if cases[0].root.contains_key("params") {
        given.extend(find_set_variables(&Source::new(source.name(), text)));
    }
    let cases = cases.iter().enumerate();
    cases
        .map(|(position, case)| outline_case(position, case, &given))
        .collect()
}

/// Returns the names of the parameters whose environment variable has a value.
fn find_set_variables(source: &Source) -> Vec<String> {
    let root = read_scenario(source, &mut Vec::new()).unwrap_or_default();
    let params = root.get("params").and_then(|params| params.get_ref().as_table());
    let mut names = Vec::new();
    for (name, parameter) in params.into_iter().flatten() {
        if let Some(variable) = parameter.get_ref().get("env").and_then(|env| env.get_ref().as_str())
            && std::env::var_os(variable).is_some_and(|value| !value.is_empty())
        {
            names.push(name.get_ref().to_string());
        }
    }
    names
}

fn hash_case(case: &Case<'_>) -> String {
    let mut keys = case.root.clone();
    for key in ["name", "description", "tags", "skip", "params"] {
        keys.remove(key);
    }
    let content = json!([raw::to_json(&DeValue::Table(keys)), case.values]);
    hex::encode(Sha256::digest(content.to_string()))
}

fn outline_case(position: usize, case: &Case<'_>, given: &[String]) -> Option<RunOutline> {
    let mut keys = DeTable::new();
    for name in ["name", "description", "tags", "skip"] {
        if let Some((key, value)) = case.root.get_key_value(name) {
            keys.insert(key.clone(), value.clone());
        }
    }
    let chains = Spanned::new(0..0, DeValue::Array(find_chains(&case.root)));
    keys.insert(Spanned::new(0..0, "chains".into()), chains);
    // A parameter without a value matters only if one of these keys uses it.
    let values = read_values(&case.root, &mut Vec::new());
    let mut problems = Vec::new();
    substitute(&mut keys, &values, &mut problems);

    let scenario = read_key::<String>(&keys, "name", &mut problems).value()?;
    let params = case.root.get("params").and_then(|params| params.get_ref().as_table());
    let mut own_values = BTreeMap::new();
    for (name, value) in &values.public {
        if !case.values.contains_key(&format!("params.{name}")) {
            let value = ParamValue {
                text: text_of(value),
                is_given: given.contains(name),
            };
            own_values.insert(name.clone(), value);
        }
    }
    let run = RunOutline {
        values: own_values,
        hash: hash_case(case),
        position,
        name: raw::run_name(&scenario, &case.suffix),
        scenario,
        description: read_key(&keys, "description", &mut problems).value(),
        chains: raw::values(read_key(&keys, "chains", &mut Vec::new()).as_ref()),
        tags: raw::values(read_key(&keys, "tags", &mut problems).as_ref()),
        skip: skip_reason(read_key(&keys, "skip", &mut problems).as_ref()),
        params: params
            .into_iter()
            .flatten()
            .map(|(name, _)| name.get_ref().to_string())
            .collect(),
    };
    problems.is_empty().then_some(run)
}

fn read_key<T: raw::Read>(keys: &DeTable<'_>, name: &str, out: &mut Vec<Problem>) -> Option<At<T>> {
    let (key, value) = keys.get_key_value(name)?;
    raw::Input::entry(key, value).read(out)
}

/// Returns the `chain` of each network that names one.
fn find_chains<'a>(root: &DeTable<'a>) -> DeArray<'a> {
    let named = root.get("networks").and_then(|networks| networks.get_ref().as_table());
    let mut networks: Vec<_> = named.into_iter().flatten().map(|(_, network)| network).collect();
    networks.extend(root.get("network"));
    let mut chains = DeArray::new();
    for network in networks {
        if let Some(chain) = network.get_ref().get("chain")
            && chain.get_ref().is_str()
        {
            chains.push(chain.clone());
        }
    }
    chains
}

/// Returns the reason that a `skip` key gives. An empty one lets a file or a parameter cancel the skip.
pub(crate) fn skip_reason(skip: Option<&At<String>>) -> Option<String> {
    let reason = skip?.trim();
    if reason.is_empty() {
        None
    } else {
        Some(reason.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NETWORK: &str = "network = { chain = 'devnode', validators = 1 }\n";

    fn runs(keys: &str) -> Option<Vec<RunOutline>> {
        outline(
            Path::new("a.toml"),
            &format!("{NETWORK}{keys}"),
            &Assignments::new(),
            None,
        )
    }

    #[test]
    fn each_run_has_its_own_parameters() {
        let keys = "params = { size = 'small', token.env = 'NO_SUCH_VARIABLE' }\n\
                    matrix.params.size = ['small', 'large']\ntags = ['smoke', '{{ params.size }}']\n\
                    skip = \"{{ 'too slow' if params.size == 'large' else '' }}\"";
        let [small, large] = runs(keys).unwrap().try_into().unwrap();
        assert_eq!((small.name.as_str(), small.skip), ("a-size-small", None));
        assert_eq!(
            (large.tags.join(" "), large.skip.unwrap()),
            ("smoke large".into(), "too slow".into())
        );
    }

    #[test]
    fn the_hash_follows_what_a_run_does() {
        let hash = |keys| runs(keys).unwrap().remove(0).hash;
        let plain = hash("params.size = 1");
        assert_eq!(
            hash("name = 'b' # renamed\ntags = ['x']\nskip = 'slow'\nparams.size = 2"),
            plain
        );
        assert_ne!(hash("params.size = 1\nsteps = [{ wait = '1s' }]"), plain);
        assert_ne!(
            hash("params.size = 1\nmatrix.params.size = [2]"),
            hash("params.size = 1\nmatrix.params.size = [3]")
        );
    }

    #[test]
    fn a_value_is_given_by_an_assignment_or_a_variable() {
        let text =
            format!("{NETWORK}params = {{ a = 1, b = 1, c = {{ env = 'PATH' }}, d = 1 }}\nmatrix.params.d = [2]");
        let assignments = [("b".to_owned(), "2".to_owned())].into();
        let run = outline(Path::new("a.toml"), &text, &assignments, None)
            .unwrap()
            .remove(0);
        let given = run.values.iter().map(|(name, value)| (name.as_str(), value.is_given));
        assert_eq!(Vec::from_iter(given), [("a", false), ("b", true), ("c", true)]);
    }

    #[test]
    fn a_mistake_that_could_change_the_selection_leaves_no_outline() {
        for keys in [
            "tgas = ['smoke']",
            "tags = [1]",
            "skip = true",
            "skip = '{{ params.missing }}'",
            "matrix.seed = []",
        ] {
            assert!(runs(keys).is_none(), "{keys}");
        }
        assert!(runs("steps = [{ wiat = '1s' }]").is_some());
    }
}
