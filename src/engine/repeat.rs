//! Injects the later occurrences of repeated faults (`every`, `times`), concurrently with the following steps.

use std::sync::{Arc, Mutex};

use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use trialnet_model::record::{FaultState, Record};
use trialnet_model::{Action, Repeat, Step};

use super::faults::Request;
use super::steps::Network;
use super::{Message, lock};

/// A handle for healing a running series.
#[derive(Clone, Debug)]
pub(super) struct Series {
    /// Cancelled to prevent further occurrences.
    healed: CancellationToken,
    /// Cancelled when the series has stopped.
    over: CancellationToken,
    /// The ID of the latest occurrence.
    last: Arc<Mutex<String>>,
}

impl Series {
    /// Stops the series, and returns the ID of the occurrence that may still be active.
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
        let before = lock(&series.last).clone();
        let max_delay = self.plan.max_repeat_delay(fault);
        let over = self
            .engine
            .query_within(max_delay, |reply| Message::FaultEnded(before.clone(), reply));
        let over = tokio::select! {
            biased;
            () = series.healed.cancelled() => return true,
            over = over => over,
        };
        if over.is_none() {
            self.engine.record(Record::InfraError {
                code: "infra/repeat-late".to_owned(),
                node: None,
                expected: format!(
                    "\"{before}\" has ended at most {max_delay} after \"{}\" is due",
                    fault.id
                ),
                observed: "its revert was not verified in time; increase `every`".to_owned(),
            });
            return false;
        }
        let targets = match self.resolve_targets(fault).await {
            Ok(targets) => targets,
            Err(observed) => {
                self.engine.record(Record::InfraError {
                    code: "infra/fault-failed".to_owned(),
                    node: None,
                    expected: format!("a target for \"{}\" ({})", fault.id, fault.kind.keyword()),
                    observed,
                });
                return false;
            }
        };
        lock(&series.last).clone_from(&fault.id);
        let injected = self
            .faults
            .request(|reply| Request::Inject(fault.clone(), targets, reply))
            .await;
        // Failures have already been recorded.
        let injected = injected.and_then(|injected| injected);
        injected.inspect_err(|observed| tracing::warn!("{observed}")).is_ok()
    }

    /// Records an occurrence that a `heal` has cancelled.
    fn skip_repeat(&self, Repeat { fault, .. }: &Repeat) {
        self.engine.record(Record::Fault {
            id: fault.id.clone(),
            state: FaultState::Skipped,
            targets: fault.targets.nodes().to_vec(),
            detail: "the series was healed before this occurrence".to_owned(),
        });
    }

    /// Stops the series among these faults, and then heals the active ones.
    pub(super) async fn heal(&self, ids: &[String]) -> Result<(), String> {
        let mut on = Vec::new();
        for id in ids {
            let series = lock(&self.series).remove(id);
            on.push(match series {
                Some(series) => series.end().await,
                None => id.clone(),
            });
        }
        self.faults.request(|reply| Request::Heal(on, reply)).await?
    }
}
