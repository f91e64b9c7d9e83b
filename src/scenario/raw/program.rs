//! Rewrites a network's `binary`, `image` and `program` as an entry of `[versions]`, so that later stages see only the
//! long form.

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::matrix::insert_dotted;

/// The keys of a network that are short for those of its version.
const PROGRAM_KEYS: [&str; 3] = ["binary", "image", "program"];
/// The version of a network that names a program and no version.
const OWN_VERSION: &str = "custom";

/// Moves each network's [`PROGRAM_KEYS`] into its version. Leaves one that the version also has, for validation.
pub(crate) fn expand_programs(root: &mut DeTable<'_>) {
    let mut shared = root.remove_entry("versions");
    for (key, value) in root.iter_mut() {
        match (key.get_ref().as_ref(), value.get_mut()) {
            ("network", DeValue::Table(network)) => expand(network, &mut shared),
            ("networks", DeValue::Table(networks)) => {
                for (_, network) in networks.iter_mut() {
                    let DeValue::Table(network) = network.get_mut() else {
                        continue;
                    };
                    // A network's own `versions` replace the scenario's, so they begin as a copy.
                    if PROGRAM_KEYS.iter().any(|key| network.contains_key(*key)) {
                        let mut own = network.remove_entry("versions").or_else(|| shared.clone());
                        expand(network, &mut own);
                        network.extend(own);
                    }
                }
            }
            _ => {}
        }
    }
    root.extend(shared);
}

/// The key `versions` and its value.
type Versions<'i> = Option<(Spanned<toml::de::DeString<'i>>, Spanned<DeValue<'i>>)>;

fn expand<'i>(network: &mut DeTable<'i>, versions: &mut Versions<'i>) {
    for key in PROGRAM_KEYS {
        let Some(program) = network.get(key).filter(|value| value.get_ref().is_str()).cloned() else {
            continue;
        };
        let span = program.span();
        let empty = || Spanned::new(span.clone(), DeValue::Table(DeTable::new()));
        if !network.contains_key("version") {
            let name = Spanned::new(span.clone(), DeValue::String(OWN_VERSION.into()));
            insert_dotted(network, "version", &span, &name);
        }
        let (_, all) = versions.get_or_insert_with(|| (Spanned::new(span.clone(), "versions".into()), empty()));
        if let Some(name) = network["version"].get_ref().as_str().map(str::to_owned)
            && let DeValue::Table(all) = all.get_mut()
            && let DeValue::Table(version) = all
                .entry(Spanned::new(span.clone(), name.into()))
                .or_insert_with(empty)
                .get_mut()
            && !version.contains_key(key)
        {
            version.extend(network.remove_entry(key));
        }
    }
}
