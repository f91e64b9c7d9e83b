//! The logic that the local supervisor and a container's supervisor share: controlling nodes and link proxies, and
//! reverting their faults when the fault lease expires.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::Instant;
use trialnet_host::process_table::Member;
use trialnet_logs::crash::ExitLog;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::fault::clock::ClockSkew;
use trialnet_model::fault::link::LinkShape;
use trialnet_model::fault::volume::SnapshotOp;
use trialnet_model::record::NodeEvent;
use trialnet_model::{Ms, NodeName, StopLimits};

use super::node::{Exit, Node, Process};
use super::protocol::{ComponentDef, NodeDef, SupervisorRequest};
use crate::data::{corrupt, snapshots};
use crate::lease::Lease;
use crate::net::proxy::{LinkRateLimit, Links};
use crate::wire::{self, Responder, Response};

/// How often the supervisor checks for remaining processes of a component whose main process has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How often the supervisor looks for new processes of a node whose clock is skewed.
const CLOCK_INTERVAL: Duration = Duration::from_millis(50);

/// The operations that differ between the supervisor in a container and the local supervisor on the host.
pub(super) trait Platform {
    /// Starts a component in a new process group and returns its PID. The line `marker` precedes its output in the log.
    fn spawn(&mut self, node: &NodeDef, component: &ComponentDef, marker: String) -> Result<u32, InfraError>;

    /// Waits until a child exits, and returns its PID. Cancel safe.
    async fn next_exit(&mut self) -> (u32, Exit);

    /// Lists the live processes of all nodes, including every process in one of the process `groups`.
    fn members(&self, groups: &[u32]) -> Vec<Member>;

    /// Passes the remaining output and assertions of a component to its log, once all of its processes have exited.
    /// `leader` is the PID of its main process.
    fn flush_output(&mut self, node: &NodeName, leader: u32);

    /// Returns the last output of a component that has exited unexpectedly or with an error.
    async fn exit_log(&mut self, node: &NodeName, component: &str, exit: Exit) -> ExitLog;

    /// Saves the state of a process for the next container. Does nothing in the local supervisor, which never restarts.
    fn save(&mut self, _process: &Process) {}

    /// Sends a start or exit event of `node` to the connected clients. `process` is the state after the event.
    fn publish(&mut self, node: &NodeName, event: NodeEvent, process: &Process);

    /// Sends an infrastructure error to the connected clients as an event.
    fn report(&mut self, error: InfraError);
}

/// The reason why [`Supervisor::wait`] has returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wakeup {
    /// A child has exited or a shutdown must be checked, so the caller must call [`Supervisor::poll_processes`].
    Poll,
    /// The fault lease has expired. The caller must call [`Supervisor::revert_faults`] and
    /// [`Supervisor::restart_held`].
    LeaseExpired,
}

/// The nodes, link proxies and fault lease of a supervisor, whether it runs in a container or on the host.
pub(super) struct Supervisor<P> {
    pub(super) platform: P,
    pub(super) nodes: BTreeMap<NodeName, Node>,
    pub(super) links: Links,
    /// How long faults stay active without a lease renewal.
    pub(super) lease_duration: Ms,
    lease: Lease,
    next_poll: Option<Instant>,
}

impl<P: Platform> Supervisor<P> {
    /// Creates a supervisor without nodes or links. The link proxies will run on `proxies`.
    pub(super) fn new(platform: P, proxies: Handle, lease_duration: Ms) -> Self {
        Self {
            platform,
            nodes: BTreeMap::new(),
            links: Links::new(proxies),
            lease_duration,
            lease: Lease::default(),
            next_poll: None,
        }
    }

    /// Adds a node, or replaces its definition. Components that are running get their new command at their next start.
    /// A node whose list of components changes must be down.
    pub(super) fn define(&mut self, def: NodeDef) -> Result<(), InfraError> {
        if let Some(node) = self.nodes.get_mut(&def.name)
            && component_names(&node.def).eq(component_names(&def))
        {
            node.def = def;
            return Ok(());
        }
        let previous = self.nodes.get(&def.name);
        if let Some(node) = previous {
            require_down(node, "redefining it")?;
        }
        let node = Node::new(def, previous);
        self.nodes.insert(node.def.name.clone(), node);
        Ok(())
    }

    /// Handles a request about the processes or files of node `name`. If `component` is set, a kill or a stop affects
    /// only that component.
    pub(super) fn handle(&mut self, name: &str, component: Option<&str>, request: SupervisorRequest, to: Responder) {
        let Some(node) = self.nodes.get_mut(name) else {
            return to.fail(InfraError::new(InfraCode::Io, "the supervisor has no node with this name").on_node(name));
        };
        let platform = &mut self.platform;
        match request {
            SupervisorRequest::Start => return to.respond(node.start(platform)),
            SupervisorRequest::SkewClock(skew) => {
                node.clock = skew;
                to.respond(node.apply_clock(&platform.members(&node.groups().collect::<Vec<_>>()), true));
                self.next_poll = Some(Instant::now());
            }
            SupervisorRequest::StartLeased => {
                for process in &mut node.processes {
                    process.leased = true;
                }
                to.respond(node.start(platform));
            }
            SupervisorRequest::Copy(op) if !op.extra_time().is_zero() && !node.is_running() => {
                // The supervisor must answer the renewals of the lease meanwhile.
                let name = node.def.name.clone();
                let volume = data_volume(&node.def).map(Path::to_owned);
                std::thread::spawn(move || {
                    let copied = volume.and_then(|volume| snapshots::copy(&volume, &op));
                    to.respond(copied.map_err(|error| error.on_node(&name)));
                });
                return;
            }
            SupervisorRequest::Copy(op @ SnapshotOp::Pack { .. }) => {
                let packed = node.while_paused(platform, |node| snapshots::copy(data_volume(&node.def)?, &op));
                to.respond(packed.map_err(|error| error.on_node(name)));
            }
            SupervisorRequest::Kill | SupervisorRequest::Stop(_) => {
                let which = component.and_then(|component| node.index_of(component));
                if let (Some(unknown), None) = (component, which) {
                    return to.fail(node.error(InfraCode::Io, format!("the node has no component {unknown}")));
                }
                for process in node.selected(which) {
                    process.held_down = true;
                }
                match request {
                    SupervisorRequest::Stop(limits) => {
                        let members = platform.members(&node.groups().collect::<Vec<_>>());
                        node.stop(which, limits, &members, platform);
                    }
                    _ => node.kill(which, platform),
                }
                node.respond_after_exit(which, to);
            }
            SupervisorRequest::Pause | SupervisorRequest::Resume if !node.is_running() => {
                return to.fail(node.error(InfraCode::NodeDown, "the node is down"));
            }
            SupervisorRequest::Pause => {
                node.pause(platform);
                to.respond(Ok(()));
            }
            SupervisorRequest::Resume => {
                node.resume(&platform.members(&[]));
                return to.respond(Ok(()));
            }
            other => return to.respond(access_files(node, other).map_err(|error| error.on_node(name))),
        }
        // The request has injected a fault.
        self.acquire_lease();
    }

    /// Sets the cuts, delays and rate limits of all links. If any link has a fault afterwards, starts the fault lease.
    pub(super) fn set_links(&mut self, shapes: &[LinkShape], rates: &[LinkRateLimit]) -> Result<(), InfraError> {
        self.links.apply(shapes, rates)?;
        if self.links.shaped_count() > 0 {
            self.acquire_lease();
        }
        Ok(())
    }

    /// Terminates all nodes because the supervisor is about to exit. Sends SIGTERM and, at the `limits`, SIGKILL; or
    /// SIGKILL at once without any.
    pub(super) fn terminate_all(&mut self, limits: Option<StopLimits>) {
        let members = self.platform.members(&[]);
        for node in self.nodes.values_mut() {
            match limits {
                Some(limits) => node.stop(None, limits, &members, &mut self.platform),
                None => node.kill(None, &mut self.platform),
            }
        }
    }

    /// Returns whether any node is running.
    pub(super) fn is_running(&self) -> bool {
        self.nodes.values().any(Node::is_running)
    }

    fn processes(&self) -> impl Iterator<Item = &Process> {
        self.nodes.values().flat_map(|node| &node.processes)
    }

    /// Waits until [`Self::poll_processes`] is due or the fault lease expires. Cancel safe.
    pub(super) async fn wait(&mut self) -> Wakeup {
        loop {
            let checks = self
                .processes()
                .filter_map(|process| Some(process.shutdown?.next_check()));
            let due = checks.chain(self.next_poll).min();
            tokio::select! {
                // Collect all exits first, so that one read of the process table serves them all.
                biased;
                (pid, exit) = self.platform.next_exit() => {
                    self.nodes.values_mut().for_each(|node| node.on_child_exit(pid, exit));
                    self.next_poll = Some(Instant::now());
                }
                () = self.lease.expired() => return Wakeup::LeaseExpired,
                () = tokio::time::sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => return Wakeup::Poll,
            }
        }
    }

    /// Kills the components whose grace period is over, reports those that have exited, and skews new processes.
    pub(super) async fn poll_processes(&mut self) {
        let groups: Vec<u32> = self.nodes.values().flat_map(Node::groups).collect();
        let members = self.platform.members(&groups);
        for node in self.nodes.values_mut() {
            node.report_exits(&members, &mut self.platform).await;
            node.kill_overdue(&members);
        }
        let is_exiting = self.processes().any(|process| process.leader_exit.is_some());
        self.next_poll = is_exiting.then(|| Instant::now() + POLL_INTERVAL);
        for node in self.nodes.values().filter(|node| node.is_skewed()) {
            // The probe notices a process that stays unskewed.
            drop(node.apply_clock(&members, false));
            self.next_poll.get_or_insert(Instant::now() + CLOCK_INTERVAL);
        }
    }

    /// Starts or extends the fault lease. Called when a fault is injected.
    pub(super) fn acquire_lease(&mut self) {
        self.lease.renew(self.lease_duration);
    }

    /// Extends the fault lease, unless it has expired or was never started.
    pub(super) fn renew_lease(&mut self) {
        if self.lease.deadline().is_some() {
            self.acquire_lease();
        }
    }

    /// Lists the selected nodes after a label, as in "resumed: a, b"; `None` if there are none.
    fn list_nodes(&self, label: &str, selects: fn(&Node) -> bool) -> Option<String> {
        let nodes = self.nodes.values().filter(|node| selects(node));
        let names: Vec<&str> = nodes.map(|node| node.def.name.as_str()).collect();
        (!names.is_empty()).then(|| format!("{label}: {}", names.join(", ")))
    }

    /// Handles an expired fault lease: removes all link faults, resumes paused nodes, and reports an error that lists
    /// the reverted faults, if any. `also` adds the faults that the caller reverts itself to the error's list.
    pub(super) fn revert_faults(&mut self, also: Vec<String>) {
        let reverted = [
            describe_count("cleared", self.links.shaped_count(), "link"),
            self.list_nodes("resumed", |node| node.paused),
            self.list_nodes("restarted", is_held_by_fault),
            self.list_nodes("killed", runs_under_lease),
            self.list_nodes("reset the clock", Node::is_skewed),
        ];
        let reverted: Vec<String> = reverted.into_iter().flatten().chain(also).collect();
        if reverted.is_empty() {
            return;
        }
        let lease = self.lease_duration;
        let reverted = reverted.join("; ");
        let message = format!("the fault lease was not renewed within {lease}; {reverted}");
        self.platform.report(InfraError::new(InfraCode::LeaseLost, message));
        self.links.clear_faults();
        for node in self.nodes.values_mut().filter(|node| runs_under_lease(node)) {
            node.kill(None, &mut self.platform);
        }
        let members = self.platform.members(&[]);
        for node in self.nodes.values_mut().filter(|node| node.is_skewed()) {
            node.clock = ClockSkew::default();
            let members = self.platform.members(&node.groups().collect::<Vec<_>>());
            if let Err(error) = node.apply_clock(&members, false) {
                self.platform.report(error);
            }
        }
        for node in self.nodes.values_mut().filter(|node| node.paused) {
            node.resume(&members);
        }
    }

    /// Restarts the nodes that a fault has killed or stopped. If a node is still exiting or cannot start, starts a new
    /// fault lease, so that the restart is tried again when that lease expires.
    pub(super) fn restart_held(&mut self) {
        for node in self.nodes.values_mut().filter(|node| is_held_by_fault(node)) {
            if let Err(error) = node.start(&mut self.platform)
                && error.code() != InfraCode::NodeRunning
            {
                self.platform.report(error);
            }
        }
        if self.nodes.values().any(is_held_by_fault) {
            self.acquire_lease();
        }
    }
}

/// Describes an action on `count` things, such as "cleared 2 links"; `None` if there are none.
pub(super) fn describe_count(verb: &str, count: usize, noun: &str) -> Option<String> {
    (count > 0).then(|| format!("{verb} {count} {noun}{}", if count == 1 { "" } else { "s" }))
}

fn is_held_by_fault(node: &Node) -> bool {
    node.processes.iter().any(Process::is_held_by_fault)
}

fn runs_under_lease(node: &Node) -> bool {
    node.processes.iter().any(|process| process.leased && process.running)
}

fn require_down(node: &Node, action: &str) -> Result<(), InfraError> {
    if node.is_running() {
        let message = format!("the node is running; stop it before {action}");
        return Err(node.error(InfraCode::NodeRunning, message));
    }
    Ok(())
}

/// Returns the path of the volume that holds a node's data, which is its first.
pub(super) fn data_volume(node: &NodeDef) -> Result<&Path, InfraError> {
    match node.volumes.first() {
        Some(volume) => Ok(volume),
        None => Err(InfraError::new(InfraCode::Home, "the node has no volume").on_node(&node.name)),
    }
}

fn component_names(node: &NodeDef) -> impl Iterator<Item = &str> {
    node.components.iter().map(|component| component.name.as_str())
}

/// Handles a request that reads or changes a node's files.
fn access_files(node: &Node, request: SupervisorRequest) -> Response {
    match request {
        SupervisorRequest::Read(file) => return wire::encode(snapshots::read(data_volume(&node.def)?, &file)?),
        SupervisorRequest::Wipe(keep) => {
            require_down(node, "wiping its data")?;
            node.def
                .volumes
                .iter()
                .try_for_each(|volume| snapshots::wipe(volume, &keep))?;
        }
        SupervisorRequest::Corrupt(damages) => {
            require_down(node, "corrupting its files")?;
            corrupt::corrupt_files(data_volume(&node.def)?, &damages)?;
        }
        SupervisorRequest::Copy(op) => {
            require_down(node, "copying its data")?;
            snapshots::copy(data_volume(&node.def)?, &op)?;
        }
        _ => {
            let message = "the supervisor does not support this type of request";
            return Err(node.error(InfraCode::SupervisorProtocol, message));
        }
    }
    wire::encode(())
}
