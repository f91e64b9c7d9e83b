//! Sessions, which outlive the trialnet process that started them: detaching from the local supervisor and reattaching
//! to it.

use std::path::PathBuf;

use tokio::sync::mpsc;
use trialnet_agent::registry::{self, RunEntry};
use trialnet_agent::supervise::local::protocol::{ComponentProcess, LocalRequest};
use trialnet_agent::wire::Helper;
use trialnet_model::Ms;
use trialnet_model::error::{Context, InfraCode, InfraError};
use trialnet_model::record::Record;
use trialnet_model::spec::{Addresses, NodeSpec};

use super::traffic::Baseline;
use super::{Local, LocalOptions, REQUEST_TIMEOUT, SUPERVISOR, blocking};

impl Local {
    /// Turns the run into a session: its nodes and active faults outlive this process, for at most `time`.
    ///
    /// # Errors
    /// If the local supervisor does not respond, or cannot listen on its Unix socket in the registry directory.
    pub async fn detach(&self, time: Ms) -> Result<(), InfraError> {
        self.command(LocalRequest::Detach(time)).await
    }

    /// Reconnects to the network of a session. Node events from now on are sent to `records`. Dropping the result
    /// leaves the network running.
    ///
    /// # Errors
    /// If the session's local supervisor has exited or does not respond.
    pub async fn reattach(
        entry: &RunEntry,
        exe: PathBuf,
        specs: Vec<NodeSpec>,
        addresses: Addresses,
        records: mpsc::UnboundedSender<Record>,
    ) -> Result<Self, InfraError> {
        let options = LocalOptions::new(exe, entry.run_dir.clone(), entry.run.clone());
        let local = Self::new(options, records);
        local.track(&specs);
        let baseline = blocking(Baseline::read_closed).await?;
        local.shared.network.get_or_init(|| (addresses, baseline));
        let socket = registry::socket_path(&local.shared.options.open_state_dir()?, &entry.run);
        let failure = format!(
            "cannot reach the local supervisor of {} at {}",
            entry.run,
            socket.display()
        );
        let connect = || Helper::connect(SUPERVISOR, (&socket, entry.supervisor), local.event_handler());
        let supervisor = local.shared.supervisor.get_or_try_init(connect).await;
        let supervisor = supervisor.context(InfraCode::SupervisorExited, failure)?;
        let processes: Vec<ComponentProcess> = supervisor.request(LocalRequest::Attach, REQUEST_TIMEOUT).await?;
        for started in processes {
            (local.shared).track_process(&started.node, started.component, started.generation, started.process);
        }
        Ok(local)
    }
}
