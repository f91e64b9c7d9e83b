//! The results of `trialnet explore`, grouped by signature, as text and as an HTML page.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;

use indexmap::IndexMap;
use itertools::Itertools as _;
use serde_json::{Value, json};
use trialnet_model::duration::format_seconds;
use trialnet_model::plan::explore::{CandidateResult, Entry, Failure, Feature};
use trialnet_model::{Ms, count};

use crate::text::strip_controls;

/// The page of an exploration directory.
pub const PAGE: &str = "index.html";

/// The most candidates that the page lists.
const MAX_LISTED: usize = 1000;

/// A candidate, as the page lists it.
#[derive(Clone, Debug)]
struct Listed {
    seed: u64,
    took: Ms,
    features: String,
    /// The ID of its signature; `None` if it has passed.
    failure: Option<String>,
}

/// The runs that have one signature.
#[derive(Clone, Debug)]
pub struct Group {
    /// The failure of the smallest candidate.
    pub example: Failure,
    /// The seeds of the candidates that had this signature.
    pub seeds: Vec<u64>,
    /// How many reruns of `example` had the signature, and the number of reruns; `None` before it has been shrunk.
    pub rate: Option<(usize, usize)>,
}

/// The sum of an exploration's entries since its inputs last changed.
#[derive(Clone, Debug, Default)]
pub struct Results {
    known: Vec<String>,
    /// The latest checksum of each input, by name.
    inputs: BTreeMap<String, String>,
    /// The failures of the chain with earlier inputs that have not been run again, by signature ID.
    outdated: IndexMap<String, Failure>,
    /// The seeds of all candidates, including those with earlier inputs.
    seeds: BTreeSet<u64>,
    candidates: usize,
    /// The last [`MAX_LISTED`] of them, the latest first.
    latest: VecDeque<Listed>,
    /// How many candidates used a feature and had a verdict on the chain.
    judged: usize,
    /// The groups by signature ID, in the order in which they were found.
    groups: IndexMap<String, Group>,
    /// For each feature, how many of its candidates had a verdict on the chain, and how many of those failed.
    uses: BTreeMap<String, (usize, usize)>,
    goals: BTreeMap<String, bool>,
}

/// Returns the path of a signature's scenario in an exploration directory.
#[must_use]
pub fn scenario_path(id: &str) -> String {
    format!("failures/{id}.toml")
}

/// Returns the path of a candidate's run directory in an exploration directory.
#[must_use]
pub fn run_path(seed: u64) -> String {
    format!("runs/{seed}")
}

/// The directory, in an exploration directory, with the reports of the latest candidates whose runs are not kept.
pub const REPORTS: &str = "reports";

/// Returns the path of such a report.
#[must_use]
pub fn report_path(seed: u64) -> String {
    format!("{REPORTS}/{seed}.html")
}

impl Results {
    /// Creates empty results, in which the signatures with the `known` IDs are not new.
    #[must_use]
    pub fn new(known: Vec<String>) -> Self {
        Self {
            known,
            ..Self::default()
        }
    }

    /// Adds an entry. Returns `false` if it adds nothing, as when a pod's log is read again.
    pub fn add(&mut self, entry: &Entry) -> bool {
        match entry {
            Entry::Candidate(result) if self.seeds.insert(result.seed) => self.add_candidate(result),
            Entry::Reproducer(reproducer)
                if let Some(group) = self
                    .groups
                    .get_mut(&reproducer.failure.id)
                    .filter(|group| group.rate.is_none()) =>
            {
                if reproducer.reruns == 0 && group.example.scenario.len() <= reproducer.failure.scenario.len() {
                    return false;
                }
                group.example = reproducer.failure.clone();
                group.rate = (reproducer.reruns > 0).then_some((reproducer.reproduced, reproducer.reruns));
            }
            Entry::Inputs(inputs) => return self.add_inputs(inputs),
            Entry::Fixed(id) => return self.outdated.shift_remove(id).is_some(),
            _ => return false,
        }
        true
    }

    fn add_inputs(&mut self, inputs: &BTreeMap<String, String>) -> bool {
        if !self.changed_inputs(inputs).is_empty() {
            for (id, group) in std::mem::take(&mut self.groups) {
                if group.example.blames_chain {
                    self.outdated.insert(id, group.example);
                }
            }
            self.candidates = 0;
            self.latest.clear();
            self.judged = 0;
            self.uses.clear();
            self.goals.clear();
        }
        let before = self.inputs.clone();
        self.inputs.extend(inputs.clone());
        self.inputs != before
    }

    /// Returns the names of the `inputs` that have had another checksum so far.
    #[must_use]
    pub fn changed_inputs<'a>(&self, inputs: &'a BTreeMap<String, String>) -> Vec<&'a str> {
        let mut changed = Vec::new();
        for (name, checksum) in inputs {
            if self.inputs.get(name).is_some_and(|earlier| earlier != checksum) {
                changed.push(name.as_str());
            }
        }
        changed
    }

    /// Returns the failures with earlier inputs that are not known, and have not been run again.
    pub fn outdated_failures(&self) -> impl Iterator<Item = &Failure> {
        self.outdated
            .values()
            .filter(|failure| !self.known.contains(&failure.id))
    }

    fn add_candidate(&mut self, result: &CandidateResult) {
        self.candidates += 1;
        self.latest.truncate(MAX_LISTED - 1);
        self.latest.push_front(Listed {
            seed: result.seed,
            took: result.took,
            features: result.features.iter().join(", "),
            failure: result.failure.as_ref().map(|failure| failure.id.clone()),
        });
        for (goal, is_reached) in &result.goals {
            *self.goals.entry(goal.clone()).or_default() |= is_reached;
        }
        if let Some(failure) = &result.failure {
            self.outdated.shift_remove(&failure.id);
            let new = || Group {
                example: failure.clone(),
                seeds: Vec::new(),
                rate: None,
            };
            let group = self.groups.entry(failure.id.clone()).or_insert_with(new);
            group.seeds.push(result.seed);
            if matches!(group.rate, Some((0, _))) {
                // This candidate may fail more reliably.
                (group.example, group.rate) = (failure.clone(), None);
            }
            if group.rate.is_none() && failure.candidate.count_parts() < group.example.candidate.count_parts() {
                group.example = failure.clone();
            }
            if !failure.blames_chain {
                return;
            }
        }
        self.judged += usize::from(!result.features.is_empty());
        for feature in &result.features {
            let (judged, failed) = self.uses.entry(feature.clone()).or_default();
            *judged += 1;
            *failed += usize::from(result.failure.is_some());
        }
    }

    /// Returns whether the candidate of this seed has run.
    #[must_use]
    pub fn has_seed(&self, seed: u64) -> bool {
        self.seeds.contains(&seed)
    }

    /// Returns whether any candidate has run, with any inputs.
    #[must_use]
    pub fn has_history(&self) -> bool {
        !self.seeds.is_empty()
    }

    /// Returns the number of candidates that have run with the current inputs.
    #[must_use]
    pub const fn candidates(&self) -> usize {
        self.candidates
    }

    /// Returns the number of candidates that had a verdict on the chain, without the runs of the base itself.
    #[must_use]
    pub const fn judged(&self) -> usize {
        self.judged
    }

    /// Returns the number of candidates that were inconclusive or had an infrastructure error.
    #[must_use]
    pub fn unjudged(&self) -> usize {
        self.count_failures(false)
    }

    fn count_failures(&self, blames_chain: bool) -> usize {
        let groups = self
            .groups
            .values()
            .filter(|group| group.example.blames_chain == blames_chain);
        groups.map(|group| group.seeds.len()).sum()
    }

    /// Returns the group of the signature with this ID.
    #[must_use]
    pub fn group(&self, id: &str) -> Option<&Group> {
        self.groups.get(id)
    }

    /// Returns the failures of the chain whose signatures are not known.
    pub fn new_groups(&self) -> impl Iterator<Item = &Group> {
        self.groups
            .values()
            .filter(|group| group.example.blames_chain && !self.known.contains(&group.example.id))
    }

    /// Returns `new`, `known` or `not judged`.
    #[must_use]
    pub fn label(&self, failure: &Failure) -> &'static str {
        match failure.blames_chain {
            true if self.known.contains(&failure.id) => "known",
            true => "new",
            false => "not judged",
        }
    }

    /// Returns the counts, such as `12 candidates: 10 passed, 2 failed, 0 not judged; 1 new signature`.
    #[must_use]
    pub fn totals(&self) -> String {
        let failed = self.count_failures(true);
        format!(
            "{}: {} passed, {failed} failed, {} not judged; {}",
            count(self.candidates(), "candidate"),
            self.candidates() - failed - self.unjudged(),
            self.unjudged(),
            count(self.new_groups().count(), "new signature")
        )
    }

    /// Returns the groups with the new ones first.
    fn ranked_groups(&self) -> Vec<&Group> {
        let mut groups: Vec<_> = self.groups.values().collect();
        groups.sort_by_key(|group| (!group.example.blames_chain, self.known.contains(&group.example.id)));
        groups
    }

    /// Returns the summary for the terminal, of the exploration in `dir`.
    #[must_use]
    pub fn summary(&self, dir: &Path) -> String {
        let mut paragraphs = vec![self.totals()];
        for group in self.ranked_groups() {
            let Failure { id, signature, .. } = &group.example;
            paragraphs.push(format!(
                "{} {id}: {}\n  {}; {}\n  trialnet run {}",
                self.label(&group.example),
                strip_controls(signature),
                count(group.seeds.len(), "candidate"),
                describe_rate(group),
                dir.join(scenario_path(id)).display()
            ));
        }
        paragraphs.push(format!("report: {}", dir.join(PAGE).display()));
        paragraphs.join("\n\n")
    }

    /// Returns the HTML page of the exploration of the scenario `name` in `dir`.
    ///
    /// # Panics
    /// If the template is invalid, which a unit test rules out.
    #[must_use]
    pub fn page(&self, name: &str, features: &[Feature], dir: &Path) -> String {
        let describe_group = |group: &Group| {
            let runs = group
                .seeds
                .iter()
                .map(|seed| run_path(*seed))
                .filter(|path| dir.join(path).exists());
            json!({
                "failure": group.example, "label": self.label(&group.example), "count": group.seeds.len(),
                "rate": describe_rate(group), "file": scenario_path(&group.example.id), "runs": runs.into_iter().collect::<Vec<_>>(),
            })
        };
        let describe_feature = |feature: &Feature| {
            let (judged, failed) = self.uses.get(&feature.name).copied().unwrap_or_default();
            json!({ "name": feature.name, "kind": feature.kind, "reason": feature.unavailable, "judged": judged, "failed": failed })
        };
        let describe_candidate = |listed: &Listed| {
            let failure = listed.failure.as_ref().map(|id| &self.groups[id].example);
            let (result, color) = match failure {
                None => ("passed".to_owned(), "good"),
                Some(failure) if failure.blames_chain => (format!("failed: {}", failure.id), "bad"),
                Some(failure) => (format!("not judged: {}", failure.id), "warn"),
            };
            let reports = [
                format!("{}/{}", run_path(listed.seed), crate::page::FILE),
                report_path(listed.seed),
            ];
            let report = reports.into_iter().find(|path| dir.join(path).exists());
            json!({
                "seed": listed.seed, "time": format_seconds(listed.took), "features": listed.features,
                "result": result, "color": color, "report": report,
            })
        };
        let variables = json!({
            "name": name,
            "candidates": Value::from_iter(self.latest.iter().map(describe_candidate)),
            "unlisted": self.candidates - self.latest.len(),
            "totals": self.totals(),
            "groups": Value::from_iter(self.ranked_groups().into_iter().map(describe_group)),
            "features": Value::from_iter(features.iter().map(describe_feature)),
            "goals": self.goals,
        });
        crate::html::render(
            &format!("Exploration of {name}"),
            include_str!("html/exploration.html"),
            &variables,
            None,
        )
    }
}

fn describe_rate(group: &Group) -> String {
    group
        .rate
        .map_or("rate not measured".to_owned(), |(reproduced, reruns)| {
            format!("reproduced in {reproduced} of {reruns} reruns")
        })
}

#[cfg(test)]
mod tests {
    use trialnet_model::Ms;
    use trialnet_model::plan::explore::{Candidate, FeatureKind};

    use super::*;

    fn entry(seed: u64, feature: &str, failure: Option<(&str, bool)>) -> Entry {
        let failure = failure.map(|(id, blames_chain)| Failure {
            id: id.into(),
            signature: "<script>".into(),
            blames_chain,
            message: String::new(),
            candidate: Candidate::default(),
            scenario: String::new(),
            transactions: Vec::new(),
        });
        Entry::Candidate(CandidateResult {
            seed,
            took: Ms(1),
            features: [feature.into()].into(),
            goals: [].into(),
            failure,
        })
    }

    #[test]
    fn groups_failures_and_counts_only_judged_features() {
        let mut results = Results::new(vec!["old".into()]);
        assert!(results.add(&entry(1, "kill", None)));
        assert!(!results.add(&entry(1, "kill", None)));
        results.add(&entry(2, "kill", Some(("bug", true))));
        results.add(&entry(3, "kill", Some(("bug", true))));
        results.add(&entry(4, "kill", Some(("old", true))));
        results.add(&entry(5, "pause", Some(("host", false))));
        assert_eq!(
            results.totals(),
            "5 candidates: 1 passed, 3 failed, 1 not judged; 1 new signature"
        );

        let features = ["kill", "pause"].map(|name| Feature {
            name: name.into(),
            kind: FeatureKind::Fault,
            unavailable: None,
        });
        let page = results.page("base", &features, Path::new("missing"));
        let (_, features) = page.split_once("<h2>Explored").unwrap();
        let (explored, unexplored) = features.split_once("Not explored").unwrap();
        assert!(explored.contains("kill") && !explored.contains("pause") && unexplored.contains("pause"));
        assert!(page.contains("&lt;script&gt;") && !page.contains("<script>"));
        let (_, candidates) = page.split_once("id=\"candidates\"").unwrap();
        let (candidates, _) = candidates.split_once("</table>").unwrap();
        assert_eq!(candidates.matches("<tr>").count(), 1 + results.candidates());
    }

    #[test]
    fn a_changed_input_sets_all_results_aside_until_their_failures_have_run_again() {
        let inputs = |name: &str, checksum: &str| Entry::Inputs([(name.into(), checksum.into())].into());
        let mut results = Results::new(vec!["old".into()]);
        for (seed, failure) in [
            (1, ("a", true)),
            (2, ("b", true)),
            (3, ("old", true)),
            (4, ("host", false)),
        ] {
            results.add(&entry(seed, "kill", Some(failure)));
        }
        assert!(results.add(&inputs("node", "1")) && !results.add(&inputs("node", "1")));
        assert!(results.add(&inputs("next release", "2")));
        assert_eq!(results.new_groups().count(), 2);

        assert!(results.add(&inputs("node", "3")));
        assert_eq!(results.totals(), Results::default().totals());
        assert_eq!((results.outdated_failures().count(), results.judged()), (2, 0));
        assert!(results.has_seed(1));

        results.add(&entry(5, "kill", Some(("a", true))));
        results.add(&Entry::Fixed("b".into()));
        assert_eq!(
            (results.outdated_failures().count(), results.new_groups().count()),
            (0, 1)
        );
    }
}
