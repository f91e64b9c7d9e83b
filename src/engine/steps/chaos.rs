//! Runs the `[chaos]` schedule concurrently with the steps.

use tokio::time::Instant;
use trialnet_model::record::FaultState;
use trialnet_model::{Ms, ScheduledFault, StepId};

use crate::faults::Outcome;
use crate::network::Network;

/// Injects each fault of the chaos schedule at its scheduled offset from now, and returns when all have ended.
///
/// Each fault is verified before the next is injected, except for restarts, which run concurrently. A fault that
/// would take down more nodes than the chain tolerates is recorded as skipped. In a generated schedule, it first waits
/// for the earlier faults' targets to catch up, for at most `recovery` beyond the schedule's last start.
pub(crate) async fn run_chaos(network: &Network) {
    let Some(chaos) = &network.plan.chaos else { return };
    let mut ready = Instant::now();
    let last_start = chaos.schedule.last().map_or(Ms(0), |last| last.at);
    let mut restarts = Vec::new();
    for ScheduledFault { at, fault } in &chaos.schedule {
        tokio::time::sleep_until(ready + at.duration()).await;
        // The generator's `margin` is only an estimate of the time that nodes take to catch up.
        if chaos.margin > Ms(0) {
            let deadline = ready + (last_start + chaos.recovery).duration();
            let _ = tokio::time::timeout_at(deadline, wait_for_budget(network, fault.id.clone())).await;
        }
        let id = fault.id.clone();
        let targets = fault.targets.nodes().to_vec();
        let conflict = network.engine.query(move |judge| judge.view().budget_conflict(&id));
        if let Some(reason) = conflict.await {
            network
                .engine
                .record_fault(&fault.id, FaultState::Skipped, &targets, reason);
        } else if fault.impact().restarts() {
            restarts.push(network.faults.inject(fault.clone(), targets));
        } else {
            let begun = Instant::now();
            wait_for_injection(network.faults.inject(fault.clone(), targets)).await;
            // A new node takes seconds to catch up. Otherwise the faults that are due meanwhile would collide.
            if fault.impact().starts_double_signers() {
                ready += begun.elapsed();
            }
        }
    }
    for restart in restarts {
        wait_for_injection(restart).await;
    }
    network
        .engine
        .wait_for_condition(|judge| judge.view().is_chaos_idle())
        .await;
}

/// Waits until the chaos fault `id` fits the budget, or until only the faults of steps can be in its way.
async fn wait_for_budget(network: &Network, id: StepId) {
    let has_room = network.engine.wait_for_condition(move |judge| {
        let view = judge.view();
        view.has_chaos_settled() || view.budget_conflict(&id).is_none()
    });
    has_room.await;
}

/// Waits for the injection of a chaos fault or a repeated fault, and returns whether it succeeded. A failure is only
/// logged here, because the fault controller records it.
pub(super) async fn wait_for_injection(injection: Outcome) -> bool {
    injection.await.inspect_err(|error| tracing::warn!("{error}")).is_ok()
}
