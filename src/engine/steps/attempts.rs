//! Repeats the attempts of a `run` or `expect.resource` step as often as its window requires.

use std::sync::Arc;

use tokio::time::{Instant, sleep};
use trialnet_model::record::Record;
use trialnet_model::record::reading::Reading;
use trialnet_model::{Ms, Window};

use super::failure::StepFailure;
use crate::network::Network;

/// The pause between two attempts of a step that has `within`, `for` or `never`.
const REPEAT_INTERVAL: Ms = Ms(500);

/// Records the results of `attempt` until the judge has decided the step. With `never`, the attempts after the
/// first run in the background. An error means that trialnet could not make an attempt.
pub(super) async fn record_attempts<Attempt>(
    network: &Arc<Network>,
    step: usize,
    window: Window,
    attempt: impl Fn() -> Attempt + Send + Sync + 'static,
) -> Result<(), StepFailure>
where
    Attempt: Future<Output = Result<(Reading, String), StepFailure>> + Send,
{
    match window {
        Window::Now => record_attempt(network, step, attempt()).await,
        Window::Within(_) | Window::For(_) => repeat_attempts(network, step, &attempt).await,
        Window::Never => {
            record_attempt(network, step, attempt()).await?;
            let repeating = {
                let network = Arc::clone(network);
                async move {
                    sleep(REPEAT_INTERVAL.duration()).await;
                    if let Err(failure) = repeat_attempts(&network, step, &attempt).await {
                        network.record_step(step, failure.into());
                    }
                }
            };
            network.spawn(repeating);
            Ok(())
        }
    }
}

async fn repeat_attempts<Attempt>(
    network: &Network,
    step: usize,
    attempt: impl Fn() -> Attempt,
) -> Result<(), StepFailure>
where
    Attempt: Future<Output = Result<(Reading, String), StepFailure>>,
{
    let repeat = async {
        loop {
            record_attempt(network, step, attempt()).await?;
            sleep(REPEAT_INTERVAL.duration()).await;
        }
    };
    tokio::select! {
        biased;
        _ = network.wait_for_judgment(step) => Ok(()),
        failed = repeat => failed,
    }
}

async fn record_attempt(
    network: &Network,
    step: usize,
    attempt: impl Future<Output = Result<(Reading, String), StepFailure>>,
) -> Result<(), StepFailure> {
    let began = Instant::now();
    let (reading, observed) = attempt.await?;
    network.engine.record(Record::Attempt {
        step,
        took: began.elapsed().into(),
        reading,
        observed,
    });
    Ok(())
}
