//! The reductions of a candidate of `trialnet explore`.

use std::ops::Range;

use trialnet_model::plan::explore::{Candidate, CandidateStep};
use trialnet_model::{Fault, Plan};
use trialnet_scenario::document::Document;
use trialnet_scenario::explore::Base;
use trialnet_scenario::fault_text::write_fault;

use super::minimize::Reducer;

impl Reducer for Base {
    type Case = Candidate;

    fn plan(&self, candidate: &Candidate) -> Option<Plan> {
        self.check(candidate).ok()
    }

    fn count_parts(&self, candidate: &Candidate) -> usize {
        generated_parts(candidate).len()
    }

    fn without_parts(&self, candidate: &Candidate, positions: Range<usize>) -> Candidate {
        candidate.without_parts(&generated_parts(candidate)[positions])
    }

    /// Omits the faults that explore no feature. They are an operator's actions, which a correct chain may need, such
    /// as the restart of all targets of a disk fault.
    fn faults(&self, candidate: &Candidate) -> Vec<Fault> {
        let plan = self.check(candidate);
        let faults = plan.iter().flat_map(Plan::faults);
        let explored = faults.filter(|(step, _)| {
            candidate
                .steps
                .get(step.index)
                .is_some_and(|step| step.feature.is_some())
        });
        explored.map(|(_, fault)| fault.clone()).collect()
    }

    fn with_fault(&self, candidate: &Candidate, fault: &Fault) -> Option<Candidate> {
        let action = write_fault(&self.check(candidate).ok()?, fault)?;
        let mut smaller = candidate.clone();
        let step = find_step(&mut smaller, &fault.id)?;
        let mut keys: Document = step.keys.parse().ok()?;
        keys.remove(&[&fault.keyword]);
        step.keys = format!("{keys}{action}");
        Some(smaller)
    }

    /// Removes the trigger for which the fault waits.
    fn with_earlier_start(&self, candidate: &Candidate, id: &str) -> Option<Candidate> {
        let mut smaller = candidate.clone();
        find_step(&mut smaller, id)?.trigger.take()?;
        Some(smaller)
    }

    /// Changes only a size that the generator has chosen, because the chain may need the base's other nodes.
    fn with_group_size(&self, candidate: &Candidate, group: &str, size: usize) -> Option<Candidate> {
        let mut smaller = candidate.clone();
        let mut settings = smaller.settings.iter_mut();
        let count = settings.rfind(|setting| setting.path == ["network", "groups", group, "count"])?;
        count.value = size.into();
        Some(smaller)
    }
}

/// Returns the numbers of all parts but 0, which is the base's.
fn generated_parts(candidate: &Candidate) -> Vec<usize> {
    candidate.parts().into_iter().filter(|part| *part > 0).collect()
}

fn find_step<'a>(candidate: &'a mut Candidate, id: &str) -> Option<&'a mut CandidateStep> {
    let id_of = |step: &CandidateStep| step.keys.parse::<Document>().ok()?.get(&["id"]);
    candidate.steps.iter_mut().find(|step| id_of(step) == Some(id.into()))
}

#[cfg(test)]
mod tests {
    use trialnet_model::BackendKind;
    use trialnet_model::plan::explore::Setting;
    use trialnet_scenario::explore::Generator;

    use super::*;
    use crate::shrink::minimize::minimize_with;

    fn generator() -> Generator {
        let text = "format = 2\n[network]\nchain = 'cometbft'\nvalidators = 7\n[[steps]]\nwait = '1s'";
        let runs = trialnet_scenario::load_all_text("base", text, &crate::run::options(BackendKind::Local, None));
        Generator::new(&runs.unwrap()[0], true).unwrap()
    }

    fn setting(part: usize, path: &str, value: impl Into<serde_json::Value>) -> Setting {
        Setting {
            part,
            feature: None,
            path: path.split('.').map(str::to_owned).collect(),
            value: value.into(),
        }
    }

    /// Returns a step that restarts the first three validators after a trigger.
    fn restart(part: usize) -> CandidateStep {
        CandidateStep {
            part,
            feature: Some("restart".to_owned()),
            keys: format!("id = 'restart-{part}'\nrestart.nodes = ['validator-0', 'validator-1', 'validator-2']"),
            trigger: Some(("after".to_owned(), "{ after = '1s' }".to_owned())),
        }
    }

    #[tokio::test]
    async fn only_what_the_failure_needs_is_kept() {
        let generator = generator();
        let base = generator.base();
        let candidate = Candidate {
            seed: 1,
            settings: vec![
                setting(1, "network.groups.validator.count", 6),
                setting(2, "network.block_time", "300ms"),
            ],
            steps: (3..12).map(restart).collect(),
        };
        let fails = |candidate: &Candidate| {
            let plan = base.check(candidate).unwrap();
            let restarts = |id: &str, node: &str| {
                let mut faults = plan.faults().filter(|(_, fault)| fault.id == id);
                faults.any(|(_, fault)| fault.targets.nodes().contains(&node.to_owned()))
            };
            let waits = |step: &CandidateStep| step.part == 5 && step.trigger.is_some();
            (4..7).contains(&plan.network.nodes.len())
                && restarts("restart-5", "validator-0")
                && restarts("restart-9", "validator-2")
                && candidate.steps.iter().any(waits)
        };
        let (smallest, runs) = minimize_with(base, candidate, fails).await;
        assert_eq!(smallest.parts(), [1, 5, 9].into());
        assert_eq!(smallest.settings[0].value, 4);
        assert_eq!(smallest.steps[1].trigger, None);
        let faults = base.faults(&smallest);
        let targets: Vec<_> = faults.iter().map(|fault| fault.targets.nodes()).collect();
        assert_eq!(targets, [["validator-0"], ["validator-2"]]);
        assert!(runs <= 40, "{runs} runs");
    }

    #[tokio::test]
    async fn a_candidate_that_a_correct_chain_may_fail_is_never_run() {
        let generator = generator();
        let wipe = CandidateStep {
            keys: "id = 'wipe'\nrestart = { nodes = ['validator-0'], wipe = true }".to_owned(),
            ..restart(2)
        };
        let candidate = Candidate {
            seed: 1,
            settings: vec![setting(1, "network.groups.validator.count", 6)],
            steps: vec![wipe],
        };
        let fails = |candidate: &Candidate| candidate.parts().len() == 2;
        let (smallest, _) = minimize_with(generator.base(), candidate, fails).await;
        // Three validators cannot tolerate one that has lost its data.
        assert_eq!(smallest.settings[0].value, 4);
    }
}
