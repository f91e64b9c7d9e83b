//! The local supervisor: a separate process that owns the nodes of one run on the host. It cleans up on request, or
//! when trialnet exits for any reason.

mod logs;
pub mod protocol;

use crate::net::proxy::OnRefusal;
use std::collections::BTreeSet;
use std::io;
use std::process::ExitCode;
use std::sync::{Arc, Mutex};
use trialnet_host::files::ignore_not_found;
use trialnet_host::process_table::{self, Member};
use trialnet_host::registry::{self, RunEntry, Slot};
use trialnet_model::sync::lock;

use tokio::runtime::Handle;
use trialnet_files::confined::ConfinedDir;
use trialnet_logs::crash::ExitLog;
use trialnet_model::error::{Context, InfraCode, InfraError};
use trialnet_model::record::NodeEvent;
use trialnet_model::{Ms, NodeName, StopLimits};

use self::logs::Logs;
use self::protocol::{LocalRequest, Setup};
use super::children::Children;
use super::node::{Exit, KILL_TIMEOUT, Node, Process};
use super::protocol::{ComponentDef, Event, NodeDef};
use super::supervisor::{Platform, Supervisor, Wakeup};
use crate::process::process_group::{self, Signals};
use crate::process::secrets::set_env;
use crate::process::shim;
use crate::wire::{Connection, Outbox, Responder};

/// How many refused connections to advertised addresses a run reports.
const MAX_REPORTED_REFUSALS: usize = 2;

/// Runs the local supervisor until teardown.
pub fn run() -> ExitCode {
    let result = process_group::reset_signals().and_then(|()| super::run_main_loop(serve));
    result.map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

/// Serves requests until trialnet requests teardown or exits.
async fn serve(proxies: Handle) -> io::Result<()> {
    let mut parent = Connection::stdio()?;
    let mut signals = Signals::install()?;
    if let Some((LocalRequest::Setup(setup), responder)) = parent.next_request().await {
        match LocalSupervisor::new(setup, proxies, parent.outbox()) {
            Ok(supervisor) => {
                responder.respond(Ok(()));
                supervisor.serve(&mut parent, &mut signals).await;
            }
            Err(error) => responder.fail(error),
        }
    }
    parent.outbox().flush().await;
    Ok(())
}

struct LocalSupervisor {
    core: Supervisor<Host>,
    entry: RunEntry,
    slot: Option<Slot>,
}

impl LocalSupervisor {
    /// Registers the run and creates the parent directory of the nodes' home directories.
    fn new(setup: Setup, proxies: Handle, parent: Outbox) -> Result<Self, InfraError> {
        let entry = RunEntry {
            keeps_homes: setup.keeps_homes,
            ..RunEntry::new(&setup.run, &setup.scenario, setup.owner, &setup.run_dir)?
        };
        let lease = setup.lease;
        let host = Host {
            logs: Logs::new(setup.run_dir.clone(), parent.clone()),
            setup,
            children: Children::adopt().context(InfraCode::SupervisorSetup, "cannot watch child processes")?,
            clients: vec![parent],
        };
        let supervisor = Self {
            core: Supervisor::new(host, proxies, lease),
            entry,
            slot: None,
        };
        supervisor.register()?;
        registry::create_homes(&supervisor.entry.homes, &supervisor.entry.run)
            .context(InfraCode::SupervisorSetup, "cannot create the nodes' home directories")?;
        Ok(supervisor)
    }

    fn register(&self) -> Result<(), InfraError> {
        registry::write_entry(&self.core.platform.setup.state_dir, &self.entry)
            .context(InfraCode::SupervisorSetup, "cannot write to the run registry")
    }

    /// Handles requests and process exits until the run ends, then removes the network.
    async fn serve(mut self, parent: &mut Connection, signals: &mut Signals) {
        let teardown = loop {
            let request = tokio::select! {
                request = parent.next_request() => request,
                wakeup = self.core.wait() => {
                    self.on_wakeup(wakeup).await;
                    continue;
                }
                () = signals.terminated() => break None,
            };
            match request {
                Some((LocalRequest::Teardown { grace, keep_homes }, responder)) => {
                    break Some((grace, keep_homes, responder));
                }
                Some((request, responder)) => self.handle(request, responder),
                // Trialnet has exited or sent an invalid request.
                None => break None,
            }
        };
        match teardown {
            Some((grace, keep_homes, responder)) => {
                responder.respond(Ok(self.tear_down(StopLimits::fixed(grace), keep_homes).await))
            }
            None => drop(self.tear_down(self.core.platform.setup.orphan_limits, false).await),
        }
    }

    async fn on_wakeup(&mut self, wakeup: Wakeup) {
        match wakeup {
            Wakeup::Poll => self.core.poll_processes().await,
            Wakeup::LeaseExpired => {
                self.core.revert_faults(Vec::new());
                self.core.restart_held();
            }
        }
    }

    fn handle(&mut self, request: LocalRequest, responder: Responder) {
        let core = &mut self.core;
        let result = match request {
            LocalRequest::Setup(_) | LocalRequest::Teardown { .. } => Err(InfraError::new(
                InfraCode::SupervisorProtocol,
                "the local supervisor received a second setup request",
            )),
            LocalRequest::Node {
                node,
                component,
                request,
            } => return core.handle(&node, component.as_deref(), request, responder),
            LocalRequest::Claim { except } => return responder.respond(self.claim_slot(&except)),
            LocalRequest::Mask(secrets) => {
                trialnet_secrets::replace(secrets);
                Ok(())
            }
            LocalRequest::SyncLogs(node) => core.platform.logs.sync(&node),
            LocalRequest::Define(defs) => self.define(defs),
            LocalRequest::OpenLinks(defs) => {
                core.links
                    .open_local(defs, &self.entry.run, &report_first_refusals(&core.platform.clients))
            }
            LocalRequest::SetLinks { shapes, rates } => core.set_links(&shapes, &rates),
            LocalRequest::Renew => {
                core.renew_lease();
                Ok(())
            }
        };
        responder.respond(result);
    }

    fn define(&mut self, defs: Vec<NodeDef>) -> Result<(), InfraError> {
        for def in defs {
            self.core.define(def)?;
        }
        self.write_kill_list(|_| true)
            .context(InfraCode::Home, "cannot write to the state directory")
    }

    /// Replaces the [list of killed nodes](Setup::kill_list), unless its directory has been deleted.
    fn write_kill_list(&self, is_killed: impl Fn(&Node) -> bool) -> io::Result<()> {
        let path = self.core.platform.setup.kill_list.as_deref();
        let Some((directory, name)) = path.and_then(|path| path.parent().zip(path.file_name())) else {
            return Ok(());
        };
        let mut list = String::new();
        for node in self.core.nodes.values().filter(|node| is_killed(node)) {
            list.extend([&node.def.name, "\n"]);
        }
        let written = ConfinedDir::open(directory).and_then(|directory| directory.write(name, list, 0o600));
        written.or_else(ignore_not_found)
    }

    fn claim_slot(&mut self, except: &[u8]) -> Result<Option<u8>, InfraError> {
        // Release the current slot first, so that it can be claimed again.
        self.slot = None;
        self.slot = Slot::take(except);
        self.entry.slot = self.slot.as_ref().map(|slot| slot.number);
        self.register()?;
        Ok(self.entry.slot)
    }

    /// Reverts faults, terminates all processes, and removes the nodes' home directories and the registry entry.
    /// Returns a description of each process or directory that could not be removed.
    async fn tear_down(&mut self, limits: StopLimits, keep_homes: bool) -> Vec<String> {
        let core = &mut self.core;
        core.links.clear_faults();
        let has_grace = limits.total > Ms(0);
        for node in core.nodes.values_mut() {
            node.has_missed_stop_limits |= !has_grace && node.is_running();
        }
        core.terminate_all(has_grace.then_some(limits));
        let all_exited = async {
            while core.is_running() {
                if core.wait().await == Wakeup::Poll {
                    core.poll_processes().await;
                }
            }
        };
        drop(tokio::time::timeout(limits.total.duration() + KILL_TIMEOUT, all_exited).await);
        core.links.close();
        // After an error, the list still has all nodes, which is the safe assumption.
        drop(self.write_kill_list(|node| node.has_missed_stop_limits || node.is_running()));
        let homes = (!keep_homes && !self.entry.keeps_homes).then_some(self.entry.homes.as_path());
        let left = registry::clean_up(Some(&self.core.platform.setup.state_dir), &self.entry.run, homes);
        self.slot = None;
        left
    }
}

/// Returns a callback that tells the `clients` about the first few different refusals. With peer exchange and a sparse
/// topology, nodes cause them throughout a run.
fn report_first_refusals(clients: &[Outbox]) -> OnRefusal {
    let clients = clients.to_vec();
    let reported = Mutex::new(BTreeSet::new());
    Arc::new(move |text| {
        let mut reported = lock(&reported);
        if reported.len() < MAX_REPORTED_REFUSALS && reported.insert(text.clone()) {
            Event::Refused(text).broadcast(&mut clients.clone());
        }
    })
}

/// The [`Platform`] of the local supervisor. It runs nodes on the host, and identifies their processes by the run ID
/// and node name in their environment variables.
struct Host {
    setup: Setup,
    logs: Logs,
    children: Children,
    /// The connections that receive events.
    clients: Vec<Outbox>,
}

impl Host {
    fn spawn_process(&mut self, node: &NodeDef, component: &ComponentDef, marker: &str) -> io::Result<u32> {
        let output = self.logs.open(node, component, marker)?;
        let mut command = shim::command(&[&self.setup.exe], &component.binary, &component.args);
        set_env(command.env_clear().current_dir(&node.home), &component.env)?;
        self.children
            .spawn_leader(&mut command, &self.setup.run_dir, output.into())
    }
}

impl Platform for Host {
    fn spawn(&mut self, node: &NodeDef, component: &ComponentDef, marker: String) -> Result<u32, InfraError> {
        let failure = format!("cannot start {}", component.binary.display());
        self.spawn_process(node, component, &marker)
            .context(InfraCode::StartFailed, failure)
    }

    async fn next_exit(&mut self) -> (u32, Exit) {
        self.children.next_exit().await
    }

    fn members(&self, groups: &[u32]) -> Vec<Member> {
        process_table::members(&self.setup.run, groups)
    }

    fn flush_output(&mut self, node: &NodeName, leader: u32) {
        self.children.finish_assertions(leader);
        self.logs.flush(node);
    }

    async fn exit_log(&mut self, node: &NodeName, component: &str, _: Exit) -> ExitLog {
        self.logs.read_end(node, component)
    }

    fn publish(&mut self, node: &NodeName, event: NodeEvent, _: &Process) {
        let node = node.to_owned();
        Event::Node { number: 0, node, event }.broadcast(&mut self.clients);
    }

    fn report(&mut self, error: InfraError) {
        Event::Error { id: 0, error }.broadcast(&mut self.clients);
    }
}
