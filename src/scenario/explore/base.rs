//! Turns a candidate into a scenario.

use std::fmt::Write as _;
use std::path::PathBuf;

use toml_edit::{DocumentMut, InlineTable, Item, TableLike, value};
use trialnet_model::plan::explore::{Candidate, SearchSpace, Setting};
use trialnet_model::verdict::Finding;
use trialnet_model::{Capability, Plan};

use super::rules;
use crate::quorum_analysis::analyze_plan;
use crate::source::Source;
use crate::{LoadedScenario, Options, build_plan, load_all_text, raw, text_of_run};

/// The keys of a base scenario that candidates do not inherit.
const REPLACED_KEYS: [&str; 6] = ["steps", "chaos", "outcome", "prepare", "seed", "description"];

/// The scenario to which candidates apply.
pub struct Base {
    /// The scenario without [`REPLACED_KEYS`].
    document: DocumentMut,
    pub(super) plan: Plan,
    /// The `[explore]` tables of the chain's definition and of the scenario, merged.
    pub(super) space: SearchSpace,
    has_fuse: bool,
}

impl Base {
    pub(super) fn new(scenario: &LoadedScenario, has_fuse: bool) -> Result<Self, String> {
        let plan = scenario.plan.first().clone();
        if scenario.plan.is_combined() {
            return Err("it has `[networks]`, and a candidate has one network".to_owned());
        }
        if !plan.network_has(Capability::StartedByRun) {
            return Err("it attaches to existing pods, and each candidate must start its own network".to_owned());
        }
        let text = text_of_run(&scenario.text, &plan).unwrap_or_else(|| scenario.text.clone());
        // Its relative path would be wrong in a candidate's file.
        let text: String = text
            .split_inclusive('\n')
            .filter(|line| !line.starts_with("#:schema"))
            .collect();
        let mut document: DocumentMut = text.parse().expect("the scenario is valid");
        document.retain(|key, _| !REPLACED_KEYS.contains(&key));
        if plan.network.data.save.is_some() {
            return Err("every candidate would overwrite the archive of `data.save`".to_owned());
        }

        let own = plan.explore.clone();
        let mut space = trialnet_chain::chain_by_name(&plan.network.chain)
            .definition(&plan.network)
            .explore;
        // A value that the scenario sets is deliberate.
        space
            .vary
            .retain(|key, _| !is_set(document.as_item(), &path_of(key).join(".")));
        space.vary.extend(own.vary);
        space.exclude.extend(own.exclude);
        space.gossip = own.gossip.or(space.gossip);
        space.log_triggers.extend(own.log_triggers);
        space.upgrades.extend(own.upgrades);
        space.known.extend(own.known);
        Ok(Self {
            document,
            plan,
            space,
            has_fuse,
        })
    }

    /// Returns the plan of the base scenario.
    #[must_use]
    pub const fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Returns the IDs of the known signatures.
    #[must_use]
    pub fn known_signatures(&self) -> &[String] {
        &self.space.known
    }

    /// Returns the base as the text of a scenario without steps.
    #[must_use]
    pub fn text(&self) -> String {
        self.document.to_string()
    }

    /// Returns the base's keys and values without `[explore]`. Results apply to all bases for which this is equal.
    #[must_use]
    pub fn identity(&self) -> toml::Table {
        let mut keys: toml::Table = self.text().parse().expect("the scenario is valid");
        keys.remove("explore");
        keys
    }

    /// Returns the files that are read when the base is validated, such as its chain definition.
    #[must_use]
    pub fn included_files(&self) -> Vec<PathBuf> {
        let source = Source::new("the base", &self.text());
        let root = raw::parse_document(source.text(), &mut Vec::new()).unwrap_or_default();
        for case in raw::cases(root, None, &mut Vec::new()) {
            drop(build_plan(case, &source, 0, &self.options()));
        }
        source.included_paths()
    }

    /// Returns the table of a node group.
    pub(super) fn group(&self, name: &str) -> serde_json::Value {
        serde_json::json!(self.identity()["network"]["groups"][name])
    }

    /// Returns the scenario of a candidate. If it has failed with `finding`, its `[outcome]` expects that.
    ///
    /// # Errors
    /// The reason why the scenario is invalid, or why a correct chain could fail it.
    pub fn load(&self, candidate: &Candidate, finding: Option<&Finding>) -> Result<LoadedScenario, String> {
        let plan = self.check(candidate)?;
        let mut candidate = candidate.clone();
        let problems = analyze_plan(&plan, plan.network.consensus).problems;
        for of_step in problems.chunk_by(|one, next| one.step == next.step) {
            let codes: Vec<_> = of_step.iter().map(|problem| problem.code).collect();
            let keys = &mut candidate.steps[of_step[0].step].keys;
            *keys = format!("{keys}\nallow = {codes:?}");
        }
        let mut text = self.render(&candidate);
        if let Some(Finding { class, code, .. }) = finding {
            text = format!(
                "{text}\n[outcome]\nverdict = \"{}\"\ncode = \"{code}\"\n",
                class.as_str()
            );
        }
        self.validate(&text)
    }

    /// Like [`Self::load`], but returns only the plan.
    pub(super) fn check(&self, candidate: &Candidate) -> Result<Plan, String> {
        let plan = self.plan_of(candidate)?;
        rules::check(&plan)?;
        Ok(plan)
    }

    /// Returns the plan of a candidate that can run, even if a correct chain could fail it.
    pub(super) fn plan_of(&self, candidate: &Candidate) -> Result<Plan, String> {
        let plan = self.validate(&self.render(candidate))?.plan.into_first();
        if !self.has_fuse && !plan.fuse_nodes().is_empty() {
            return Err("it needs access to /dev/fuse".to_owned());
        }
        Ok(plan)
    }

    fn options(&self) -> Options {
        Options {
            seed: None,
            backend: self.plan.backend,
        }
    }

    fn validate(&self, text: &str) -> Result<LoadedScenario, String> {
        match load_all_text("a candidate", text, &self.options()) {
            Ok(mut runs) => Ok(runs.remove(0)),
            Err(diagnostics) => {
                let error = diagnostics
                    .problems()
                    .iter()
                    .find(|problem| problem.severity == crate::Severity::Error);
                Err(error.map(|error| error.message.clone()).unwrap_or_default())
            }
        }
    }

    fn render(&self, candidate: &Candidate) -> String {
        let mut document = self.document.clone();
        document.remove("explore");
        document["seed"] = value(candidate.seed.cast_signed());
        for setting in &candidate.settings {
            apply_setting(document.as_table_mut(), setting);
        }
        let mut text = document.to_string();
        for step in &candidate.steps {
            text.push_str("\n[[steps]]\n");
            text.extend(step.trigger.iter().map(|(_, when)| format!("when = {when}\n")));
            writeln!(text, "{}", step.keys).expect("a string accepts every write");
        }
        text
    }
}

/// Returns the TOML keys that lead to the value of a key of `explore.vary`.
pub(super) fn path_of(key: &str) -> Vec<String> {
    let path = match key.split_once("config.") {
        // The keys of `config` have dots of their own.
        Some((table, rest)) => table.split_terminator('.').chain(["config", rest]).collect::<Vec<_>>(),
        None => key.split('.').collect(),
    };
    let root = (path[0] != "load").then_some("network");
    root.into_iter().chain(path).map(str::to_owned).collect()
}

/// Returns whether `item` has a value at a dotted `path`, any part of which may be written as one quoted key.
fn is_set(item: &Item, path: &str) -> bool {
    let mut entries = item.as_table_like().into_iter().flat_map(TableLike::iter);
    entries.any(|(key, inner)| {
        key == path
            || path
                .strip_prefix(&format!("{key}."))
                .is_some_and(|rest| is_set(inner, rest))
    })
}

fn apply_setting(mut table: &mut dyn TableLike, setting: &Setting) -> Option<()> {
    let (last, parents) = setting.path.split_last()?;
    for key in parents {
        if !table.get(key).is_some_and(Item::is_table_like) {
            table.insert(key, value(InlineTable::new()));
        }
        table = table.get_mut(key)?.as_table_like_mut()?;
    }
    table.insert(
        last,
        toml::Value::try_from(&setting.value).ok()?.to_string().parse().ok()?,
    );
    table.fmt();
    Some(())
}
