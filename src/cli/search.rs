//! Connects `explore` and `shrink` to the backends and to the exit codes.

use std::path::Path;

use futures::future::BoxFuture;
use trialnet_model::record::Event;
use trialnet_report::exit;
use trialnet_report::layout::RunDirError;
use trialnet_run::RunOptions;
use trialnet_search::{ScenarioRunner, SearchError, Trial, TrialOutcome};

use crate::error::CommandError;

/// Runs each trial with these options, but in its own directory and until its own `stop`.
pub(crate) struct TrialRunner(pub(crate) RunOptions);

impl ScenarioRunner for TrialRunner {
    fn run<'a>(
        &'a self,
        trial: Trial,
        watch: &'a mut (dyn FnMut(&Path, &Event) + Send),
    ) -> BoxFuture<'a, Result<TrialOutcome, RunDirError>> {
        let mut options = self.0.clone();
        options.run_dir = Some(trial.run_dir);
        options.cancel.stop = trial.stop;
        // Killing one trial must not kill the later ones.
        options.cancel.kill = self.0.cancel.kill.child_token();
        Box::pin(async move {
            let outcome = trialnet_run::run(trial.scenario, options, watch).await?;
            Ok(TrialOutcome {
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
