//! Injects the later occurrences of repeated faults (`every`, `times`), concurrently with the following steps.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::record::FaultState;
use trialnet_model::sync::lock;
use trialnet_model::{Action, Fault, Repeat, Step, StepId};

use super::chaos::wait_for_injection;
use super::leader::resolve_targets;
use super::membership::ValidatorSet;
use crate::faults::FaultError;
use crate::network::Network;

/// A handle for stopping the repetitions of a fault (`every`, `times`).
#[derive(Debug)]
struct Series {
    /// Cancelled when the fault is healed, which prevents further occurrences.
    healed: CancellationToken,
    /// The ID of the fault's latest occurrence. The task that injects the repetitions holds this lock until it ends.
    last: Arc<tokio::sync::Mutex<StepId>>,
}

/// Injects the later occurrences of repeated faults until they are healed.
pub(super) struct RepeatedFaults {
    validators: Arc<ValidatorSet>,
    /// The repeated faults, by the ID of the first occurrence.
    series: Mutex<BTreeMap<StepId, Series>>,
}

impl RepeatedFaults {
    pub(super) fn new(validators: Arc<ValidatorSet>) -> Self {
        Self {
            validators,
            series: Mutex::default(),
        }
    }

    /// If the step injected a fault with `every`, spawns a task that injects the fault's later occurrences. Call this
    /// right after the first occurrence has been verified.
    pub(super) async fn repeat(self: &Arc<Self>, network: &Arc<Network>, step: &Step, tasks: &mut JoinSet<()>) {
        let Action::Fault(first) = &step.action else { return };
        let of_step = network.plan.repeats.iter().filter(|repeat| repeat.step == step.index);
        let repeats: Vec<Repeat> = of_step.cloned().collect();
        if repeats.is_empty() {
            return;
        }
        let healed = CancellationToken::new();
        let cancelled = healed.clone();
        let last = Arc::new(tokio::sync::Mutex::new(first.id.clone()));
        let mut previous = Arc::clone(&last).lock_owned().await;
        lock(&self.series).insert(first.id.clone(), Series { healed, last });
        let this = Arc::clone(self);
        let network = Arc::clone(network);
        let verified = Instant::now();
        tasks.spawn(async move {
            for Repeat { fault, after, .. } in repeats {
                cancelled
                    .run_until_cancelled(tokio::time::sleep_until(verified + after.duration()))
                    .await;
                if !this.inject_repeat(&network, &fault, &mut previous, &cancelled).await {
                    return;
                }
            }
        });
    }

    /// Injects the next occurrence of a repeated fault once the previous one, whose ID is `last`, has ended. Updates
    /// `last`. Skips the occurrence if `healed` is cancelled. Returns `false` if the injection failed.
    async fn inject_repeat(
        &self,
        network: &Network,
        fault: &Fault,
        last: &mut StepId,
        healed: &CancellationToken,
    ) -> bool {
        let previous = last.clone();
        let max_delay = network.plan.max_repeat_delay(fault);
        let late = format!(
            "the revert of {previous:?} was not verified within {max_delay} after {:?} was due",
            fault.id
        );
        let ended = network
            .engine
            .wait_until(max_delay, move |judge| judge.view().is_fault_over(&previous));
        let targets = match healed.run_until_cancelled(ended).await {
            _ if healed.is_cancelled() => {
                let reason = "the repeated fault was healed before this occurrence";
                network
                    .engine
                    .record_fault(&fault.id, FaultState::Skipped, fault.targets.nodes(), reason);
                return true;
            }
            Some(true) => resolve_targets(network, &self.validators, fault).await,
            _ => Err(InfraError::new(InfraCode::RepeatLate, late).with_help("increase `every`")),
        };
        let Ok(targets) = targets.map_err(|error| network.engine.record(error)) else {
            return false;
        };
        last.clone_from(&fault.id);
        wait_for_injection(network.faults.inject(fault.clone(), targets)).await
    }

    /// Skips the remaining occurrences of all repeated faults. The current ones stay active until they expire.
    pub(super) fn skip_remaining(&self) {
        for series in lock(&self.series).values() {
            series.healed.cancel();
        }
    }

    /// Heals these faults. For a repeated fault, cancels the remaining occurrences and heals the current one.
    pub(super) async fn heal(&self, network: &Network, ids: &[StepId]) -> Result<(), FaultError> {
        let mut active = Vec::new();
        for id in ids {
            let series = lock(&self.series).remove(id);
            active.push(match series {
                Some(Series { healed, last }) => {
                    healed.cancel();
                    last.lock().await.clone()
                }
                None => id.clone(),
            });
        }
        network.faults.heal(active).await
    }
}
