//! The reductions of a candidate of `trialnet explore`.

use std::ops::Range;

use trialnet_model::{Fault, Plan};
use trialnet_scenario::step::FaultSpec;

use super::minimize::Reducer;
use crate::candidate::{Candidate, CandidateStep};
use crate::generate::Base;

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
        let Ok(plan) = self.check(candidate) else {
            return Vec::new();
        };
        let mut explored = Vec::new();
        for (step, fault) in plan.faults() {
            // The steps for the differing nodes follow those of the candidate.
            if let Some(step) = candidate.steps.get(step.index)
                && step.feature.is_some()
            {
                explored.push(fault.clone());
            }
        }
        explored
    }

    fn with_fault(&self, candidate: &Candidate, fault: &Fault) -> Option<Candidate> {
        let action = FaultSpec::of(&self.check(candidate).ok()?, fault)?;
        let mut smaller = candidate.clone();
        find_step(&mut smaller, &fault.id)?.spec.action = action.into();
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
    let mut steps = candidate.steps.iter_mut();
    steps.find(|step| step.spec.id.as_deref() == Some(id))
}

#[cfg(test)]
mod tests {
    use trialnet_model::BackendKind;
    use trialnet_model::plan::explore::Setting;
    use trialnet_scenario::step::StepSpec;

    use super::*;
    use crate::candidate::Trigger;
    use crate::generate::Generator;
    use crate::shrink::minimize::minimize_with;
    use crate::tests::generator_of;

    fn generator() -> Generator {
        let text = "format = 2\n[network]\nchain = 'cometbft'\nvalidators = 7\n[[steps]]\nwait = '1s'";
        generator_of(text, BackendKind::Local).unwrap()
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
        let keys = "restart.nodes = ['validator-0', 'validator-1', 'validator-2']";
        CandidateStep {
            part,
            feature: Some("restart".to_owned()),
            spec: keys.parse::<StepSpec>().unwrap().with_id(&format!("restart-{part}")),
            trigger: Some(Trigger {
                feature: "after".to_owned(),
                when: "{ after = '1s' }".parse().unwrap(),
            }),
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
                faults.any(|(_, fault)| fault.targets.nodes().contains(&node.to_owned().as_str().into()))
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
            spec: "id = 'wipe'\nrestart = { nodes = ['validator-0'], wipe = true }"
                .parse()
                .unwrap(),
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
