//! Keeps the values that the scenario has given each Helm release so far.
//!
//! Helm's `--reuse-values` would also keep the defaults of the previous chart, and cannot render a step before its
//! release is installed. So the backend gets all of the scenario's values with each change.

use std::collections::BTreeMap;

use serde_json::Value;
use trialnet_files::template_text;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::kubernetes::objects::Change;
use trialnet_model::kubernetes::yaml;

/// The rendered values by release name.
#[derive(Clone, Default)]
pub(super) struct ReleaseValues(BTreeMap<String, Value>);

impl ReleaseValues {
    /// Returns a rendered `change` with all values of its release: the earlier ones, then those of its files, then its
    /// own. Any other change is returned as it is.
    ///
    /// # Errors
    /// If a values file has changed since the scenario was loaded.
    pub(super) fn complete(&self, mut change: Change) -> Result<Change, InfraError> {
        if let Change::Release(release) = &mut change {
            let mut values = self.0.get(&release.name).cloned().unwrap_or_default();
            for file in std::mem::take(&mut release.values_files) {
                let failure = "cannot read a values file";
                let text = template_text::read(&file).context(InfraCode::Helm, failure)?;
                let document = yaml::parse_document(text).context(InfraCode::Helm, failure)?;
                // A file with only comments sets nothing.
                if document.is_object() {
                    merge(&mut values, document);
                }
            }
            merge(&mut values, release.values.take());
            release.values = values;
        }
        Ok(change)
    }

    /// Notes that a change from [`Self::complete`] has been made.
    pub(super) fn keep(&mut self, change: &Change) {
        if let Change::Release(release) = change {
            self.0.insert(release.name.clone(), release.values.clone());
        }
    }
}

/// Merges as Helm merges values files: tables key by key. A null is kept, because it removes a default of the chart.
fn merge(values: &mut Value, later: Value) {
    match (values, later) {
        (Value::Object(values), Value::Object(later)) => {
            for (key, value) in later {
                merge(values.entry(key).or_insert(Value::Null), value);
            }
        }
        (values, later) => *values = later,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use trialnet_model::definition::template_text::TemplateText;
    use trialnet_model::kubernetes::objects::Release;

    use super::*;

    fn release(name: &str, files: &[&str], values: Value) -> Change {
        let to_file = |text: &&str| TemplateText::Inline((*text).to_owned());
        Change::Release(Release {
            name: name.to_owned(),
            values_files: files.iter().map(to_file).collect(),
            values,
            ..Release::default()
        })
    }

    #[test]
    fn later_values_override_earlier_ones_key_by_key() {
        let mut known = ReleaseValues::default();
        let files = [
            "image: { name: a, tag: '1' }\nargs: [a, b]\nhost: '{{ .Release.Name }}'",
            "# nothing\n",
            "image: { tag: '2' }\nargs: [c]\nprobe: null\nreplicas: 1",
        ];
        let first = known.complete(release("a", &files, json!({ "replicas": 2 }))).unwrap();
        let mut expected = json!({
            "image": { "name": "a", "tag": "2" }, "args": ["c"], "host": "{{ .Release.Name }}", "probe": null,
            "replicas": 2,
        });
        assert_eq!(first, release("a", &[], expected.clone()));

        known.keep(&first);
        let second = known.complete(release("a", &["image: { name: b }"], json!({})));
        expected["image"]["name"] = "b".into();
        assert_eq!(second.unwrap(), release("a", &[], expected));
        let other = release("b", &[], json!({}));
        assert_eq!(known.complete(other.clone()).unwrap(), other);
    }
}
