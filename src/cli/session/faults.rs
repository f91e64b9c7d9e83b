//! Injects and heals the faults of a session.

use std::collections::BTreeSet;
use std::time::Duration;

use itertools::Itertools;
use tokio::sync::{mpsc, watch};
use trialnet_engine::StoredFault;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::record::{FaultState, Record, TxEvent};
use trialnet_model::{Action, FaultDuration, Ms, Step};
use trialnet_report::describe::format_node_names;
use trialnet_report::ui::Ui;
use trialnet_scenario::{ActiveFaultRef, Diagnostics, NetworkContext};

use super::Session;
use super::state::{SessionFault, SessionState};
use crate::commands::Context;
use crate::commands::load::print_diagnostics;
use crate::error::CommandError;
use crate::{exit, run};

/// How long `trialnet inject` waits for a transaction to be committed.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long `inject` and `heal` wait for their remaining progress lines to be printed before they continue.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// A fault that `inject` left active.
pub(crate) struct Injected {
    pub(crate) id: String,
    /// How long the fault lasts before the caller must heal it; `None` if it stays until `trialnet heal`.
    pub(crate) duration: Option<Ms>,
}

impl Session {
    /// Runs the scenario step `text` and waits until its effect is verified. Returns the injected fault if it stays
    /// active. If the step fails, any partial effect is reverted.
    pub(crate) async fn inject(
        &self,
        context: Context<'_>,
        text: &str,
        id: Option<&str>,
    ) -> Result<Option<Injected>, CommandError> {
        self.modify(context.ui, async |state, printer| {
            let step = parse_step(&state, text, id).map_err(|diagnostics| {
                print_diagnostics(&diagnostics, context.ui);
                CommandError::already_printed(exit::USAGE)
            })?;
            Box::pin(self.run_step(context, state, step, printer)).await
        })
        .await
    }

    async fn run_step(
        &self,
        context: Context<'_>,
        mut state: SessionState,
        mut step: Step,
        printer: RecordPrinter,
    ) -> Result<Option<Injected>, CommandError> {
        let client = Box::pin(self.attach(context.exe, &state, printer.records)).await?;
        let (mut fault, mut duration) = (None, None);
        if let Action::Fault(step_fault) = &mut step.action {
            // The caller reverts a timed fault, so that the lock is not held in the meantime.
            if let FaultDuration::For(time) = step_fault.duration {
                (step_fault.duration, duration) = (FaultDuration::UntilHealed, Some(time));
            }
            fault = Some(step_fault.clone());
        }
        if let Some(fault) = fault.clone().filter(|fault| fault.duration != FaultDuration::Immediate) {
            // Save the fault before injecting it, so that it can be healed even if this process dies.
            let (targets, started) = (fault.targets.nodes().to_vec(), BTreeSet::new());
            let stored = StoredFault {
                fault,
                targets,
                started,
            };
            let mut intended = state.clone();
            intended.faults.push(SessionFault::starting_now(stored, duration));
            self.save(&intended).await?;
        }
        let result = tokio::select! {
            result = client.act(&step) => result.map_err(CommandError::from),
            () = context.cancel.stop.cancelled() => {
                Err(CommandError::new(exit::INTERRUPTED, "interrupted; partial changes were reverted"))
            }
        };
        if let Some(fault) = &fault
            && (result.is_err() || state.plan.auto_restarts(fault))
        {
            // Revert a failed injection, or wait for the kubelet to restart the targets. If that fails, the saved state
            // still lists the fault, so `heal` can retry.
            client.heal(vec![fault.id.clone()]).await?;
        }
        state.update(client.fault_set(), duration);
        self.save(&state).await?;
        result?;
        if matches!(step.action, Action::Tx(_)) && !wait_for_commit(printer.committed).await {
            let message = format!("the transaction was accepted, but not committed within {COMMIT_TIMEOUT:?}");
            return Err(CommandError::new(exit::SCENARIO_FAILED, message));
        }
        let active = fault.filter(|fault| state.faults.iter().any(|active| active.id() == fault.id));
        Ok(active.map(|fault| Injected { id: fault.id, duration }))
    }

    /// Reverts the faults in `ids` (all faults if `ids` is empty), verifies the reverts and returns the healed IDs.
    pub(crate) async fn heal(&self, context: Context<'_>, ids: &[String]) -> Result<Vec<String>, InfraError> {
        self.modify(context.ui, async |mut state, printer| {
            let mut active = state.faults.iter().map(|fault| fault.id().to_owned()).collect_vec();
            if let Some(unknown) = ids.iter().find(|id| !active.contains(id)) {
                let list = if active.is_empty() {
                    "none".to_owned()
                } else {
                    active.join(", ")
                };
                let error = InfraError::new(InfraCode::SessionFault, format!("fault {unknown} is not active"));
                return Err(error.with_help(format!("active faults: {list}")));
            }
            // Heal in injection order, regardless of the order of `ids`.
            active.retain(|id| ids.is_empty() || ids.contains(id));
            if !active.is_empty() {
                let client = Box::pin(self.attach(context.exe, &state, printer.records)).await?;
                // On failure, the saved state still lists the faults, so `heal` can retry.
                client.heal(active.clone()).await?;
                state.update(client.fault_set(), None);
                self.save(&state).await?;
            }
            Ok(active)
        })
        .await
    }

    /// Locks the session and runs `action` on its stored state. Prints the progress of faults and transactions while
    /// `action` runs.
    async fn modify<T, E: From<InfraError>>(
        &self,
        ui: &Ui,
        action: impl AsyncFnOnce(SessionState, RecordPrinter) -> Result<T, E>,
    ) -> Result<T, E> {
        let (printer, printing) = RecordPrinter::spawn(ui.clone());
        let action = Box::pin(async { action(self.load_state().await?, printer).await });
        let result = Box::pin(self.with_lock(action)).await;
        drop(tokio::time::timeout(DRAIN_TIMEOUT, printing).await);
        result?
    }
}

fn parse_step(state: &SessionState, text: &str, id: Option<&str>) -> Result<Step, Diagnostics> {
    let active = state.faults.iter().map(|fault| ActiveFaultRef {
        fault: &fault.stored.fault,
        targets: fault.remaining_targets(),
    });
    let network = NetworkContext {
        plan: &state.plan,
        started: &state.present,
        active: active.collect(),
    };
    let options = run::options(state.plan.backend, Some(state.plan.seed));
    trialnet_scenario::load_step("the step", text, id, &network, &options)
}

async fn wait_for_commit(mut committed: watch::Receiver<bool>) -> bool {
    let commit = committed.wait_for(|committed| *committed);
    matches!(tokio::time::timeout(COMMIT_TIMEOUT, commit).await, Ok(Ok(_)))
}

/// The handle of a background task that prints the progress of faults and transactions.
struct RecordPrinter {
    records: mpsc::UnboundedSender<Record>,
    /// Becomes `true` when a transaction that the command sent is committed.
    committed: watch::Receiver<bool>,
}

impl RecordPrinter {
    /// Starts the task that prints records. The task ends when all senders of records are dropped.
    fn spawn(ui: Ui) -> (Self, tokio::task::JoinHandle<()>) {
        let (records, mut receiver) = mpsc::unbounded_channel();
        let (on_commit, committed) = watch::channel(false);
        let task = tokio::spawn(async move {
            while let Some(record) = receiver.recv().await {
                if let Some(line) = format_record(&record) {
                    ui.out(&line);
                }
                if let Record::Tx {
                    event: TxEvent::Committed { .. },
                    ..
                } = record
                {
                    on_commit.send_replace(true);
                }
            }
        });
        (Self { records, committed }, task)
    }
}

/// Formats a record as a progress line of `inject` or `heal`; `None` for a record that these commands do not print.
fn format_record(record: &Record) -> Option<String> {
    match record {
        Record::Fault {
            id,
            state,
            targets,
            detail,
            ..
        } => {
            let state = match state {
                FaultState::Planned
                | FaultState::ManualHeal
                | FaultState::AlreadyEnded
                | FaultState::Skipped
                | FaultState::Dropped => return None,
                FaultState::Injected => "injected",
                FaultState::Verified => "verified",
                FaultState::NoEffect => "NO EFFECT",
                FaultState::ExceededScope => "EXCEEDED SCOPE",
                FaultState::Reverted => "reverted",
                FaultState::RevertVerified => "revert verified",
                FaultState::RevertFailed => "REVERT FAILED",
            };
            let detail = if detail.is_empty() {
                format_node_names(targets)
            } else {
                detail.clone()
            };
            Some(format!("{id}: {state}: {detail}"))
        }
        Record::Tx { event, .. } => match event {
            TxEvent::Accepted { node, hash } => Some(format!("transaction {hash} accepted by {node}")),
            TxEvent::Committed { node, height, code } => Some(format!(
                "transaction committed at height {height} with code {code}, reported by {node}"
            )),
            TxEvent::Refused { node, reason } => Some(format!("transaction rejected by {node}: {reason}")),
            TxEvent::Failed { reason } => Some(format!("transaction failed {reason}")),
            TxEvent::Lookup { .. } | TxEvent::Lost { .. } => None,
        },
        Record::InfraError(error) => Some(format!("{}: {error}", error.code())),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_transaction_is_not_committed_when_the_records_end() {
        for is_committed in [false, true] {
            let (_, committed) = watch::channel(is_committed);
            assert_eq!(wait_for_commit(committed).await, is_committed);
        }
    }
}
