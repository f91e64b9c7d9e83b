//! Limits each stage of a network's start to `timeouts.start`.

use tokio::time::timeout;
use trialnet_model::Ms;
use trialnet_observer::clock::Clock;

use crate::dispatcher::EngineHandle;

/// A timer that starts again at each [`Milestone`](trialnet_model::record::Milestone) of the backend, so that a start
/// on a slow cluster does not time out while it makes progress.
pub(crate) struct StartTimer<'a> {
    engine: &'a EngineHandle,
    clock: Clock,
    limit: Ms,
    begun: Ms,
}

impl<'a> StartTimer<'a> {
    pub(crate) fn start(engine: &'a EngineHandle, clock: Clock, limit: Ms) -> Self {
        let begun = clock.now();
        Self {
            engine,
            clock,
            limit,
            begun,
        }
    }

    /// Returns the time that the current stage has left.
    pub(crate) async fn remaining(&self) -> Ms {
        let milestone = self.engine.query(|judge| judge.view().last_milestone()).await;
        self.limit.since(self.clock.now().since(self.begun.max(milestone)))
    }

    /// Returns the output of `stages`; `None` if one of them times out. The caller still has the future then, so that
    /// the backend can tell what it is waiting for.
    pub(crate) async fn run<F: Future + Unpin>(&self, stages: &mut F) -> Option<F::Output> {
        let mut remaining = self.limit;
        while remaining > Ms(0) {
            if let Ok(output) = timeout(remaining.duration(), &mut *stages).await {
                return Some(output);
            }
            remaining = self.remaining().await;
        }
        None
    }
}
