//! Starts a session: a network that keeps running after `trialnet up` exits.

use std::path::Path;

use trialnet_agent::registry;
use trialnet_engine::{FaultSet, Finished};
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::record::Event;
use trialnet_model::{FORMAT, Ms, Plan};
use trialnet_report::terminal::Terminal;
use trialnet_scenario::LoadedScenario;

use super::state::{SessionState, unix_now};
use super::{Session, teardown};
use crate::backend::Backend;
use crate::error::CommandError;
use crate::run::{Launch, RunOptions};

pub(crate) enum UpOutcome {
    /// The network is ready and keeps running.
    Running(Session),
    /// The network did not become ready, and was removed.
    Failed(Box<Finished>),
}

/// Starts a scenario's network as a run does, without its steps, and detaches from it once it is ready. The network
/// expires after `lifetime`. After an error, nothing is left running.
pub(crate) async fn up(
    mut loaded: LoadedScenario,
    options: RunOptions,
    lifetime: Ms,
    mut terminal: Terminal,
) -> Result<UpOutcome, CommandError> {
    if loaded.plan.network.attach.is_some() {
        let message = "the scenario attaches to existing pods, so there is no network to start";
        return Err(CommandError::usage(message));
    }
    if loaded.plan.has_attached_nodes() || !loaded.plan.kubernetes.contexts.is_empty() {
        let message = "a session cannot have a group with `deploy` or `context`; use `trialnet run`";
        return Err(CommandError::usage(message));
    }
    let plan = Plan {
        steps: Vec::new(),
        repeats: Vec::new(),
        quorum: Vec::new(),
        chaos: None,
        outcome: None,
        ..loaded.plan
    };
    loaded.plan = plan.clone();
    // No process renews the lease between commands.
    let (launch, mut store) = Launch::prepare(loaded, options, lifetime).map_err(CommandError::during_run)?;
    let (run, run_dir, backend) = (launch.run_id.clone(), launch.run_dir.clone(), launch.backend.clone());
    let mut sink = |event: Event| match event {
        // A network that keeps running has no verdict.
        Event::Done(_) => {}
        event => terminal.event(&run_dir, &store.store(event)),
    };
    // There are no faults to heal until a later command injects one.
    let setup = launch.into_setup(trialnet_engine::heal_channel().1, &mut sink);
    let (mut finished, resources) = Box::pin(trialnet_engine::up(setup)).await;
    let Some(resources) = resources else {
        let done = store.store(Event::Done(finished.report.clone()));
        terminal.event(&run_dir, &done);
        finished.report = store.with_write_error(finished.report);
        return Ok(UpOutcome::Failed(Box::new(finished)));
    };
    let state = SessionState {
        format: FORMAT,
        run,
        present: FaultSet::initial(&plan).present,
        plan,
        resources,
        faults: Vec::new(),
        until: unix_now() + lifetime.0,
    };
    let session = match store.write_error {
        Some(error) => Err(CommandError::during_run(error)),
        None => Box::pin(detach(&backend, &state, &run_dir, lifetime))
            .await
            .map_err(Into::into),
    };
    if session.is_err() {
        drop(backend.deployer().destroy(teardown(Ms(0))).await);
    }
    session.map(UpOutcome::Running)
}

/// Saves the session state and tells the backend to keep the network running for `lifetime` after this process exits.
async fn detach(backend: &Backend, state: &SessionState, run_dir: &Path, lifetime: Ms) -> Result<Session, InfraError> {
    match backend {
        Backend::Local(local) => {
            state.save_file(run_dir)?;
            local.detach(lifetime).await?;
            let entry = registry::list_runs().into_iter().find(|entry| entry.run == state.run);
            let message = format!("cannot find run {} in this host's run registry", state.run);
            let entry = entry.ok_or_else(|| InfraError::new(InfraCode::SessionState, message))?;
            Ok(Session::Local(Box::new(entry)))
        }
        Backend::Kubernetes(kubernetes) => {
            let namespace = kubernetes.detach(&state.to_json(), lifetime).await?;
            Ok(Session::Cluster(Box::new(namespace)))
        }
        Backend::Clusters(_) | Backend::Attached(_) => unreachable!("`up` rejects these networks"),
    }
}
