//! Answers which variables the templates of a definition, a step or a value read, without rendering them.

use std::borrow::Cow;

use serde_json::{Value as Json, json};
use trialnet_files::template_text;
use trialnet_model::Step;
use trialnet_model::definition::template_text::TemplateText;
use trialnet_model::definition::{Definition, FileSource};
use trialnet_model::kubernetes::objects::Change;

use crate::syntax::Reads;

/// The texts of some templates. An invalid one counts as reading whatever it names, so that it causes only one error.
#[derive(Debug, Default)]
pub struct Templates<'a>(Vec<Cow<'a, str>>);

impl<'a> Templates<'a> {
    /// Takes one template.
    #[must_use]
    pub fn of_text(template: &'a str) -> Self {
        Self(vec![template.into()])
    }

    /// Takes each string of a JSON value.
    #[must_use]
    pub fn of_json(value: Json) -> Self {
        let mut templates = Vec::new();
        let mut pending = vec![value];
        while let Some(value) = pending.pop() {
            match value {
                Json::String(text) if text.contains('{') => templates.push(text.into()),
                Json::Array(list) => pending.extend(list),
                Json::Object(table) => pending.extend(table.into_values()),
                _ => {}
            }
        }
        Self(templates)
    }

    /// Takes the templates of a chain definition, including those in files on the host.
    #[must_use]
    pub fn of_definition(definition: &'a Definition) -> Self {
        let mut templates = Self::of_json(json!(definition));
        let of_jobs = definition.jobs.iter().flat_map(|job| job.files.values());
        for source in definition.files.values().chain(of_jobs) {
            if let FileSource::Template(template) = source {
                templates.add_file(template);
            }
        }
        templates
    }

    /// Takes the templates of a change of Kubernetes objects.
    #[must_use]
    pub fn of_change(change: &'a Change) -> Self {
        let mut templates = Self::of_json(json!(change));
        if let Change::Apply(texts) = change {
            for text in texts {
                templates.add_file(text);
            }
        }
        templates
    }

    /// Takes the templates of a step.
    #[must_use]
    pub fn of_step(step: &'a Step) -> Self {
        let mut templates = Self::of_json(json!([step.action, step.when]));
        if let Some(change) = &step.change {
            templates.0.extend(Self::of_change(&change.change).0);
        }
        templates
    }

    /// Adds a template if it is a file on the host, of which JSON has only the path.
    fn add_file(&mut self, template: &'a TemplateText) {
        if let TemplateText::File(_) = template
            && let Ok(text) = template_text::read(template)
        {
            self.0.push(text.into());
        }
    }

    /// Returns whether a template can read the `variable`, or a part of it.
    #[must_use]
    pub fn read(&self, variable: &str) -> bool {
        self.any(variable, |reads| reads.paths.iter().any(|path| path[0] == variable))
    }

    /// Returns whether a template can read the entry `key` of the table `variable`, or a part of that entry.
    #[must_use]
    pub fn read_entry(&self, variable: &str, key: &str) -> bool {
        self.any(variable, |reads| {
            let mut paths = reads.paths.iter();
            paths.any(|path| path[0] == variable && path.get(1).is_none_or(|entry| entry == key))
        })
    }

    /// Returns whether a template selects a field with this `name` from any value.
    #[must_use]
    pub fn read_field(&self, name: &str) -> bool {
        self.any(name, |reads| reads.fields.contains(name))
    }

    /// Returns whether a template passes `test`, which none can that lacks the word `name`. Those are not parsed.
    fn any(&self, name: &str, test: impl Fn(&Reads) -> bool) -> bool {
        let mut candidates = self.0.iter().filter(|text| text.contains(name));
        candidates.any(|text| Reads::of(text).is_none_or(|reads| test(&reads)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_variable_is_read_only_by_an_expression() {
        for template in [
            "{{ chain_id }}",
            "{{ chain_id[:4] }}",
            "{% set chain_id = chain_id ~ '-1' %}",
            "{% set id = chain_id %}{{ id }}",
            "{% if false %}{% set chain_id = 1 %}{% endif %}{{ chain_id }}",
            "{% for chain_id in [1] %}{% endfor %}{{ chain_id }}",
            "{% filter set_toml({'id': chain_id}) %}{% endfilter %}",
            "{% macro id(value=chain_id) %}{{ value }}{% endmacro %}",
            "{{ chain_id",
        ] {
            assert!(Templates::of_text(template).read("chain_id"), "{template}");
        }
        for template in [
            "chain_id = \"fixed-1\"",
            "{# {{ chain_id }} #}",
            "{% raw %}{{ chain_id }}{% endraw %}",
            "{{ 'chain_id' }} {{ config.chain_id }} {{ my_chain_id }}",
            "{% set chain_id = 'fixed-1' %}{{ chain_id }}",
            "{% for chain_id in [1] %}{{ chain_id }}{% endfor %}",
        ] {
            assert!(!Templates::of_text(template).read("chain_id"), "{template}");
        }
    }

    #[test]
    fn an_entry_is_found_in_each_notation_and_through_aliases() {
        let reads_pay = |template| Templates::of_json(json!([{ "a": template }])).read_entry("steps", "pay");
        for template in [
            "{{ steps.pay.hash }}",
            "{{ steps['pay'] }}",
            "{{ steps [ \"pay\" ].height }}",
            "{% set all = steps %}{{ all.pay.height }}",
            "{% with all = steps %}{{ all['pay'].height }}{% endwith %}",
            "{% for id in ['pay'] %}{{ steps[id].height }}{% endfor %}",
            "{{ steps | tojson }}",
        ] {
            assert!(reads_pay(template), "{template}");
        }
        for template in [
            "{{ steps.payout.hash }}",
            "{{ steps['pay-2'] }}",
            "steps.pay {{ steps.other }}",
            "{% set all = steps %}{{ all.other.height }}",
        ] {
            assert!(!reads_pay(template), "{template}");
        }
    }

    #[test]
    fn a_field_is_found_on_any_value() {
        for template in [
            "{% for node in nodes %}{{ node.start }}{% endfor %}",
            "{{ nodes[0]['start'] }}",
            "{{ nodes | selectattr(\"start\", 'eq', 'auto') | length }}",
        ] {
            assert!(Templates::of_text(template).read_field("start"), "{template}");
        }
        assert!(!Templates::of_text("./node.start {{ 'start' }} {{ node.started }}").read_field("start"));
    }
}
