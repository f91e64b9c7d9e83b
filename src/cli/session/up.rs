//! Starts a session.

use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use tokio::sync::mpsc;
use trialnet_agent::registry;
use trialnet_chain::adapter;
use trialnet_engine::Setup;
use trialnet_engine::backend::{Deployer, Teardown};
use trialnet_kubernetes::{Kubernetes, KubernetesOptions};
use trialnet_local::{Local, LocalOptions};
use trialnet_model::error::{InfraError, infra_error};
use trialnet_model::record::Event;
use trialnet_model::{AgentRequirements, BackendKind, FORMAT, Ms, Plan};
use trialnet_report::run_dir::{RunDir, RunDirError, default_path};
use trialnet_scenario::LoadedScenario;

use super::{Session, SessionState, save_file, unix_now};
use crate::run::{RunOptions, RunOutcome};

/// Options for starting a session.
#[derive(Clone, Debug)]
pub struct UpOptions {
    /// The options shared with runs. Node data is not kept afterwards.
    pub run: RunOptions,
    /// The time after which the session expires.
    pub lifetime: Ms,
}

/// The result of starting a session.
#[derive(Debug)]
pub enum UpOutcome {
    /// The network is ready and keeps running.
    Running(Session, Box<SessionState>),
    /// The network did not become ready, and was removed.
    Failed(Box<RunOutcome>),
}

/// An error while starting a session.
#[derive(Debug, thiserror::Error)]
pub enum UpError {
    /// The run directory is unusable.
    #[error(transparent)]
    RunDir(#[from] RunDirError),
    /// The network became ready but could not be detached, and was removed.
    #[error(transparent)]
    Infra(#[from] InfraError),
}

/// Starts a scenario's network as a run does, and detaches from it once it is ready. Does not run the steps.
///
/// # Errors
/// If the run directory is unusable, or detaching fails.
pub async fn up(
    loaded: LoadedScenario,
    options: UpOptions,
    mut watch: impl FnMut(&Path, &Event) + Send,
) -> Result<UpOutcome, UpError> {
    let (options, lifetime) = (options.run, options.lifetime);
    let LoadedScenario { plan, text, .. } = loaded;
    let plan = without_steps(plan);
    let run = crate::run::run_id();
    let path = match options.run_dir {
        Some(path) => path,
        None => default_path(Path::new("."), &plan.scenario, SystemTime::now(), &run)?,
    };
    let mut run_dir = RunDir::create(&path, &plan, &text)?;
    let path = std::path::absolute(&path).unwrap_or(path);
    let (records, events) = mpsc::unbounded_channel();
    let backend = match plan.backend {
        BackendKind::Kubernetes => {
            let (voting, min_available) = crate::run::min_available(&plan).unzip();
            let options = KubernetesOptions {
                exe: options.exe,
                run_dir: path.clone(),
                run_id: run.clone(),
                scenario: plan.scenario.clone(),
                settings: plan.kubernetes.clone(),
                flags: options.cluster,
                persistence: plan.network.persistence,
                // No process renews the lease between commands.
                lease: lifetime,
                start: plan.timeouts.start,
                voting: voting.unwrap_or_default(),
                min_available,
                agent_requirements: AgentRequirements::default(),
                dedicated: plan.dedicated_nodes(),
                outages: false,
            };
            Backend::Kubernetes(Kubernetes::new(options, records.clone()))
        }
        BackendKind::Local | BackendKind::Memory => {
            let local = LocalOptions {
                scenario: plan.scenario.clone(),
                ..LocalOptions::new(options.exe, path.clone(), run.clone())
            };
            Backend::Local(Local::new(local, records.clone()))
        }
    };
    let (mut write_error, mut last) = (None, None);
    let mut sink = |event: Event| {
        // A session has no verdict.
        if matches!(event, Event::Done(_)) {
            last = Some(event);
            return;
        }
        if let Err(error) = run_dir.event(&event) {
            write_error.get_or_insert(error);
        }
        watch(&path, &event);
    };
    let plan = Arc::new(plan);
    let setup = Setup {
        plan: Arc::clone(&plan),
        run: run.clone(),
        deployer: backend.deployer(),
        records,
        events,
        adapter: adapter(&plan.network.chain),
        cancel: options.cancel.clone(),
        // There are no faults to heal until a later command injects one.
        heal_requests: trialnet_engine::heal_channel().1,
        sink: &mut sink,
        keep: options.keep,
    };
    let (finished, resources) = Box::pin(trialnet_engine::up(setup)).await;
    if let Some(error) = write_error {
        drop(backend.deployer().destroy(IMMEDIATE_TEARDOWN).await);
        return Err(error.into());
    }
    let Some(resources) = resources else {
        if let Some(event) = last {
            run_dir.event(&event)?;
            watch(&path, &event);
        }
        return Ok(UpOutcome::Failed(Box::new(RunOutcome {
            report: finished.report,
            leftovers: finished.leftovers,
            run_dir: path,
        })));
    };
    let held = trialnet_engine::FaultSet::initial(&plan);
    let state = SessionState {
        format: FORMAT,
        run: run.clone(),
        plan: (*plan).clone(),
        resources,
        faults: Vec::new(),
        present: held.present,
        until: unix_now() + lifetime.0,
    };
    match Box::pin(backend.detach(&state, &path, lifetime)).await {
        Ok(session) => Ok(UpOutcome::Running(session, Box::new(state))),
        Err(error) => {
            drop(backend.deployer().destroy(IMMEDIATE_TEARDOWN).await);
            Err(error.into())
        }
    }
}

/// Strips everything from a plan except starting the network.
fn without_steps(plan: Plan) -> Plan {
    Plan {
        steps: Vec::new(),
        repeats: Vec::new(),
        quorum: Vec::new(),
        chaos: None,
        outcome: None,
        ..plan
    }
}

enum Backend {
    Local(Local),
    Kubernetes(Kubernetes),
}

impl Backend {
    fn deployer(&self) -> Arc<dyn Deployer> {
        match self {
            Self::Local(local) => Arc::new(local.clone()),
            Self::Kubernetes(kubernetes) => Arc::new(kubernetes.clone()),
        }
    }

    /// Saves the state and detaches, leaving the network running for `time`.
    async fn detach(&self, state: &SessionState, run_dir: &Path, time: Ms) -> Result<Session, InfraError> {
        match self {
            Self::Local(local) => {
                save_file(run_dir, state)?;
                local.detach(time).await?;
                let mut entries = registry::list_runs().into_iter();
                let entry = entries.find(|entry| entry.run == state.run);
                let missing = || {
                    let detail = format!("no entry for run {}", state.run);
                    infra_error("infra/session-state", "cannot find the session in the registry", detail)
                };
                Ok(Session::Local(Box::new(entry.ok_or_else(missing)?)))
            }
            Self::Kubernetes(kubernetes) => {
                let session = kubernetes.detach(&super::state_json(state)?, time).await?;
                Ok(Session::Cluster(Box::new(session)))
            }
        }
    }
}

/// Teardown for a network that could not be detached.
const IMMEDIATE_TEARDOWN: Teardown = Teardown {
    grace: Ms(0),
    keep_homes: false,
};

/// Checks that the plan's network can run as a session.
///
/// # Errors
/// The reason why it cannot.
pub fn check_supported(plan: &Plan) -> Result<(), String> {
    if plan.network.attach.is_some() {
        return Err("the scenario attaches to existing pods, so there is no network to start".to_owned());
    }
    Ok(())
}
