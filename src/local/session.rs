//! Sessions, which outlive the trialnet process that started them: detaching from the local supervisor and reattaching
//! to it.

use std::path::PathBuf;
use std::sync::Arc;

use tokio::sync::mpsc;
use trialnet_agent::process_table::ProcessId;
use trialnet_agent::protocol::{ComponentProcess, LocalRequest, Reply};
use trialnet_agent::registry::RunEntry;
use trialnet_agent::{process_table, registry};
use trialnet_model::Ms;
use trialnet_model::error::{InfraError, infra_error};
use trialnet_model::record::Record;
use trialnet_model::spec::{Addresses, NodeSpec};

use super::client::{Client, unexpected_reply};
use super::{Generation, Local, LocalOptions, REQUEST_TIMEOUT, TrackedNode, lock};

impl Local {
    /// Lets the local supervisor and its nodes outlive this process for at most `time`. Active faults persist for as
    /// long.
    ///
    /// # Errors
    /// If nothing was reserved yet, or the supervisor cannot be made reachable in the registry directory.
    pub async fn detach(&self, time: Ms) -> Result<(), InfraError> {
        self.send_command(LocalRequest::Detach(time), REQUEST_TIMEOUT).await
    }

    /// Reconnects to the network of a session. Node events from now on are sent to `records`. Dropping the result
    /// leaves the network running.
    ///
    /// # Errors
    /// If its local supervisor has exited or does not respond.
    pub async fn reattach(
        entry: &RunEntry,
        exe: PathBuf,
        specs: Vec<NodeSpec>,
        addresses: Addresses,
        records: mpsc::UnboundedSender<Record>,
    ) -> Result<Self, InfraError> {
        let state_dir = registry::state_dir().map_err(|error| {
            infra_error(
                "infra/supervisor-setup",
                "an accessible registry directory",
                error.to_string(),
            )
        })?;
        let socket = registry::socket_path(&state_dir, &entry.run);
        let options = LocalOptions {
            scenario: entry.scenario.clone(),
            state_dir: Some(state_dir),
            ..LocalOptions::new(exe, entry.run_dir.clone(), entry.run.clone())
        };
        let local = Self::new(options, records);
        let shared = &local.shared;
        let client = Client::connect(&socket, entry.supervisor, Arc::downgrade(shared)).await;
        let client = client.map_err(|error| {
            infra_error(
                "infra/supervisor-exited",
                format!("the local supervisor of {} at {}", entry.run, socket.display()),
                error.to_string(),
            )
        })?;
        let baseline = crate::blocking(|| Ok(crate::traffic::Baseline::read_closed())).await?;
        // These cannot fail, since the value was just created.
        drop(shared.baseline.set(baseline));
        drop(shared.supervisor.set(client));
        drop(shared.addresses.set(addresses));
        let processes = match local
            .supervisor()
            .await?
            .request(LocalRequest::Describe, REQUEST_TIMEOUT)
            .await?
        {
            Reply::Nodes(processes) => processes,
            other => return Err(unexpected_reply(&other)),
        };
        let ours = process_table::pids_of_run(&entry.run);
        let mut nodes = lock(&shared.nodes);
        for spec in specs {
            let view = TrackedNode {
                spec,
                components: std::collections::BTreeMap::new(),
            };
            nodes.insert(view.spec.name.clone(), view);
        }
        for ComponentProcess {
            node,
            component,
            pid,
            generation,
        } in processes
        {
            let (Some(view), Some(pid)) = (nodes.get_mut(&node), pid) else {
                continue;
            };
            // The process may have exited and its PID been reused, so check that it still belongs to this run.
            let process = ProcessId::from_pid(pid).filter(|_| ours.contains(&pid));
            let number = generation;
            view.components.insert(component, Generation { number, pid, process });
        }
        drop(nodes);
        Ok(local)
    }
}
