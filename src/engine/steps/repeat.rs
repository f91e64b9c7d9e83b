//! Injects the later occurrences of repeated faults (`every`, `times`), concurrently with the following steps.

use std::sync::{Arc, Mutex};

use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::record::FaultState;
use trialnet_model::sync::lock;
use trialnet_model::{Action, Repeat, Step};

use super::chaos::wait_for_injection;
use crate::faults::FaultError;
use crate::network::Network;

/// A handle for stopping the repetitions of a fault (`every`, `times`).
#[derive(Clone, Debug)]
pub(crate) struct Series {
    /// Cancelled when the fault is healed, which prevents further occurrences.
    healed: CancellationToken,
    /// Cancelled when the task that injects the repetitions has ended.
    over: CancellationToken,
    /// The ID of the latest occurrence.
    last: Arc<Mutex<String>>,
}

impl Series {
    /// Stops further repetitions, and returns the ID of the occurrence that may still be active.
    pub(super) async fn end(&self) -> String {
        self.healed.cancel();
        self.over.cancelled().await;
        lock(&self.last).clone()
    }
}

impl Network {
    /// Spawns the repetitions of a step's fault, whose effect has just been verified.
    pub(super) fn repeat(self: &Arc<Self>, step: &Step, tasks: &mut JoinSet<()>) {
        let Action::Fault(first) = &step.action else { return };
        let of_step = self.plan.repeats.iter().filter(|repeat| repeat.step == step.index);
        let repeats: Vec<Repeat> = of_step.cloned().collect();
        if repeats.is_empty() {
            return;
        }
        let series = Series {
            healed: CancellationToken::new(),
            over: CancellationToken::new(),
            last: Arc::new(Mutex::new(first.id.clone())),
        };
        lock(&self.series).insert(first.id.clone(), series.clone());
        let (network, verified) = (Arc::clone(self), Instant::now());
        tasks.spawn(async move {
            let _over = series.over.clone().drop_guard();
            let mut left = repeats.into_iter();
            while let Some(repeat) = left.next() {
                tokio::select! {
                    biased;
                    () = series.healed.cancelled() => {}
                    () = tokio::time::sleep_until(verified + repeat.after.duration()) => {
                        if !network.inject_repeat(&repeat, &series).await {
                            return;
                        }
                    }
                }
                if series.healed.is_cancelled() {
                    let injected = *lock(&series.last) == repeat.fault.id;
                    let rest = (!injected).then_some(repeat).into_iter().chain(left);
                    return rest.for_each(|repeat| network.skip_repeat(&repeat));
                }
            }
        });
    }

    /// Injects the next occurrence once the previous one has ended. Returns whether the series continues.
    async fn inject_repeat(&self, Repeat { fault, .. }: &Repeat, series: &Series) -> bool {
        let (previous, max_delay) = (lock(&series.last).clone(), self.plan.max_repeat_delay(fault));
        let late = format!(
            "the revert of {previous:?} was not verified within {max_delay} after {:?} was due",
            fault.id
        );
        let ended = self
            .engine
            .wait_until(max_delay, move |judge| judge.is_fault_over(&previous));
        let targets = match series.healed.run_until_cancelled(ended).await {
            _ if series.healed.is_cancelled() => return true,
            Some(true) => self.resolve_targets(fault).await,
            _ => Err(InfraError::new(InfraCode::RepeatLate, late).with_help("increase `every`")),
        };
        let Ok(targets) = targets.map_err(|error| self.engine.record(error)) else {
            return false;
        };
        lock(&series.last).clone_from(&fault.id);
        wait_for_injection(self.faults.inject(fault.clone(), targets)).await
    }

    /// Records an occurrence that a `heal` has cancelled.
    fn skip_repeat(&self, Repeat { fault, .. }: &Repeat) {
        let reason = "the repeated fault was healed before this occurrence";
        self.engine
            .record_fault(&fault.id, FaultState::Skipped, fault.targets.nodes(), reason);
    }

    /// Stops further repetitions of these faults, and then heals their active occurrences.
    pub(super) async fn heal(&self, ids: &[String]) -> Result<(), FaultError> {
        let mut active = Vec::new();
        for id in ids {
            let series = lock(&self.series).remove(id);
            active.push(match series {
                Some(series) => series.end().await,
                None => id.clone(),
            });
        }
        self.faults.heal(active).await
    }
}
