//! The rules by which a scenario, a service or a chain definition is merged with its base.

use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// The keys that say which program a component runs. A new `binary`, `url` or `image` inherits none of them.
const PROGRAM_KEYS: [&str; 7] = ["binary", "url", "sha256", "image", "program", "user", "version"];

/// Applies the keys of `own` to the `inherited` table at the dotted `path`. Tables are merged, jobs are replaced by
/// name, and other values are replaced.
pub(crate) fn merge<'a>(inherited: &mut DeTable<'a>, own: DeTable<'a>, path: &str) {
    if ["binary", "url", "image"].iter().any(|key| own.contains_key(*key)) {
        let replaced: &[&str] = match path.split('.').collect::<Vec<_>>()[..] {
            ["components", _, ""] => &PROGRAM_KEYS,
            // An inherited image would run another version than the new binary.
            ["services" | "versions", _, ""] => &["binary", "url", "sha256", "image"],
            ["versions", _, "components", _, ""] | [.., "app", ""] => &["url", "sha256"],
            _ => &[],
        };
        for key in replaced {
            inherited.remove(*key);
        }
    }
    for (key, value) in own {
        let name = key.get_ref().to_string();
        let span = value.span();
        // The keys of a query or an outcome belong together, so they cannot be mixed.
        let is_whole = matches!(path, "queries." | "diagnostics.")
            || name == "outcome"
            || name == "ready" && path.starts_with("services.");
        match (
            inherited.get_mut(name.as_str()).map(Spanned::get_mut),
            value.into_inner(),
        ) {
            (Some(DeValue::Table(inherited)), DeValue::Table(own)) if !is_whole => {
                merge(inherited, own, &format!("{path}{name}."));
            }
            (Some(DeValue::Array(jobs)), DeValue::Array(own)) if path.is_empty() && name == "jobs" => {
                for job in own {
                    match jobs.iter().position(|other| name_of(other) == name_of(&job)) {
                        Some(index) => jobs.as_mut()[index] = job,
                        None => jobs.push(job),
                    }
                }
            }
            // A new default keeps the parameter's other keys.
            (Some(DeValue::Table(parameter)), value) if path == "params." => {
                parameter.insert(Spanned::new(key.span(), "default".into()), Spanned::new(span, value));
            }
            (_, value) => {
                // `insert` would keep the inherited key, and diagnostics would point at that.
                inherited.remove(name.as_str());
                inherited.insert(key, Spanned::new(span, value));
            }
        }
    }
}

fn name_of<'j>(job: &'j Spanned<DeValue<'_>>) -> Option<&'j str> {
    job.get_ref().get("name")?.get_ref().as_str()
}
