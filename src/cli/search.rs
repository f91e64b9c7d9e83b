//! Connects `explore` and `shrink` to the backends and to the exit codes.

use std::num::NonZeroUsize;
use std::path::Path;

use futures::future::BoxFuture;
use trialnet_model::ScenarioPlan;
use trialnet_model::record::Event;
use trialnet_report::exit;
use trialnet_report::layout::RunDirError;
use trialnet_run::RunOptions;
use trialnet_run::scheduler::{Demand, Scheduler, Slot};
use trialnet_search::{Admission, ScenarioRunner, SearchError, Trial, TrialOutcome};

use crate::error::CommandError;

/// Runs each trial with the same options, but in its own directory and until its own `stop`.
pub(crate) struct TrialRunner {
    options: RunOptions,
    scheduler: Scheduler,
}

impl TrialRunner {
    pub(crate) fn new(options: RunOptions, max_jobs: Option<NonZeroUsize>) -> Self {
        tracing::debug!(?max_jobs, "scheduling trials");
        Self {
            scheduler: Scheduler::new(max_jobs, options.cluster.clone()),
            options,
        }
    }
}

impl ScenarioRunner for TrialRunner {
    fn admit<'a>(&'a self, plan: &'a ScenarioPlan, is_alone: bool) -> BoxFuture<'a, Box<dyn Admission>> {
        let mut demand = Demand::of(plan);
        if is_alone {
            demand.require_host_alone();
        }
        Box::pin(async move {
            let admitted = AdmittedTrial {
                slot: self.scheduler.admit(plan, demand).await,
                options: self.options.clone(),
            };
            Box::new(admitted) as Box<dyn Admission>
        })
    }
}

struct AdmittedTrial {
    options: RunOptions,
    slot: Slot,
}

impl Admission for AdmittedTrial {
    fn run<'a>(
        self: Box<Self>,
        trial: Trial,
        watch: &'a mut (dyn FnMut(&Path, &Event) + Send),
    ) -> BoxFuture<'a, Result<TrialOutcome, RunDirError>> {
        let Self { mut options, slot } = *self;
        options.run_dir = Some(trial.run_dir);
        options.cancel.stop = trial.stop;
        // Killing one trial must not kill the later ones.
        options.cancel.kill = options.cancel.kill.child_token();
        Box::pin(async move {
            let plan = trial.scenario.plan.clone();
            let observe = |dir: &Path, event: &Event| {
                slot.observe(event);
                watch(dir, event);
            };
            let outcome = trialnet_run::run(trial.scenario, options, observe).await?;
            Ok(TrialOutcome {
                was_starved: slot.was_starved(&plan, &outcome.report),
                report: outcome.report,
                leftovers: outcome.leftovers,
            })
        })
    }
}

impl From<SearchError> for CommandError {
    fn from(error: SearchError) -> Self {
        let exit_code = match error {
            SearchError::ReadRun(cause) => return cause.into(),
            SearchError::CreateRun(cause) => return Self::during_run(cause),
            SearchError::Unsuitable { .. } => exit::USAGE,
            SearchError::InvalidCandidate { .. } => exit::SCENARIO_INVALID,
            SearchError::BaseFails { blames_chain: true, .. } => exit::SCENARIO_FAILED,
            SearchError::BaseFails { .. } | SearchError::Store(_) | SearchError::Leftovers(_) => exit::INFRASTRUCTURE,
            SearchError::NotReproduced { .. } | SearchError::Unwritable(_) => exit::INCONCLUSIVE,
            SearchError::Interrupted => exit::INTERRUPTED,
            SearchError::Panic(_) => exit::INTERNAL_ERROR,
        };
        let converted = Self::wrap(exit_code, &error);
        match error.help() {
            Some(help) => converted.with_help(help),
            None => converted,
        }
    }
}
