//! The starts and exits of a node's processes.

use std::collections::BTreeSet;
use std::ops::Range;

use trialnet_model::Ms;
use trialnet_model::fault::disk::MAX_SYNC_HOLD;

/// What the backend has reported about the processes of one node or service.
#[derive(Clone, Debug, Default)]
pub(crate) struct Process {
    /// Whether the process is running; `None` until the backend reports it.
    alive: Option<bool>,
    /// When a process was last started.
    started_at: Ms,
    /// The least and the greatest height that the chain can have had then; 0 if the process started with the network.
    start_heights: (u64, u64),
    /// The last period in which trialnet held a sync of the node for a trigger. Its end is the latest possible one
    /// until the sync is released.
    held_sync: Range<Ms>,
    /// When the process last exited, if no poll had succeeded shortly before. The node's last height is then unknown.
    exited_unobserved: Option<Ms>,
    /// Whether the process exited unexpectedly. The node's RPC failures are then not a separate finding.
    crashed: bool,
    /// A description of the last exit that trialnet did not request, including its last log lines.
    exit: Option<String>,
    /// The code of the last exit that trialnet did not request; cleared when the node starts again.
    exit_code: Option<i32>,
    /// The components that have restarted since trialnet last began to terminate them.
    restarted: BTreeSet<String>,
    /// How often a process exited or restarted unexpectedly, that is, without a step or a fault causing it.
    restarts: u64,
    /// Whether the node's supervisor has stopped answering.
    supervisor_silent: bool,
}

impl Process {
    pub(crate) const fn alive(&self) -> Option<bool> {
        self.alive
    }

    /// Whether the backend has reported an exit, and no start since.
    pub(crate) const fn has_exited(&self) -> bool {
        matches!(self.alive, Some(false))
    }

    pub(crate) const fn started_at(&self) -> Ms {
        self.started_at
    }

    pub(crate) const fn start_heights(&self) -> (u64, u64) {
        self.start_heights
    }

    pub(crate) const fn held_sync(&self) -> &Range<Ms> {
        &self.held_sync
    }

    pub(crate) const fn exited_unobserved(&self) -> Option<Ms> {
        self.exited_unobserved
    }

    pub(crate) const fn crashed(&self) -> bool {
        self.crashed
    }

    pub(crate) fn exit(&self) -> Option<&str> {
        self.exit.as_deref()
    }

    pub(crate) const fn exit_code(&self) -> Option<i32> {
        self.exit_code
    }

    pub(crate) const fn restarted(&self) -> &BTreeSet<String> {
        &self.restarted
    }

    pub(crate) const fn restarts(&self) -> u64 {
        self.restarts
    }

    /// Whether the process may have exited without its supervisor reporting that.
    pub(crate) fn is_unsupervised(&self) -> bool {
        self.supervisor_silent && self.alive == Some(true)
    }

    /// Records that a component has been started for the `generation`-th time, with the chain between `heights`.
    pub(in crate::view) fn on_started(&mut self, now: Ms, heights: (u64, u64), component: &str, generation: u32) {
        self.start_heights = heights;
        self.alive = Some(true);
        self.started_at = now;
        self.crashed = false;
        self.exit_code = None;
        if generation > 1 {
            self.restarted.insert(component.to_owned());
        }
    }

    /// Records any exit. `was_observed` says whether a poll has succeeded shortly before.
    pub(in crate::view) const fn on_exited(&mut self, now: Ms, was_observed: bool) {
        // Of several components, the first one to exit counts.
        if self.has_exited() {
            return;
        }
        self.alive = Some(false);
        self.exited_unobserved = if was_observed { None } else { Some(now) };
    }

    /// Stores the description and the code of an exit that trialnet did not request.
    pub(in crate::view) fn set_exit(&mut self, description: String, code: Option<i32>) {
        self.exit = Some(description);
        self.exit_code = code;
    }

    pub(in crate::view) const fn mark_crashed(&mut self) {
        self.crashed = true;
    }

    pub(in crate::view) const fn count_unexpected_restart(&mut self) {
        self.restarts += 1;
    }

    /// Forgets the earlier restarts of the components that trialnet now `terminates`.
    pub(in crate::view) fn forget_restarts(&mut self, terminates: impl Fn(&str) -> bool) {
        self.restarted.retain(|component| !terminates(component));
    }

    pub(in crate::view) fn on_sync_hold(&mut self, now: Ms, is_held: bool) {
        if is_held {
            self.held_sync = now..now + MAX_SYNC_HOLD;
        } else {
            self.held_sync.end = self.held_sync.end.min(now);
        }
    }

    pub(in crate::view) const fn on_supervisor_status(&mut self, responds: bool) {
        self.supervisor_silent = !responds;
    }
}

/// Describes a process exit by its signal or its exit code.
pub(crate) fn describe_exit(component: &str, code: Option<i32>, signal: Option<i32>) -> String {
    match (code, signal) {
        (_, Some(signal)) => format!("{component} was terminated by signal {signal}"),
        (Some(code), None) => format!("{component} exited with code {code}"),
        (None, None) => format!("{component} exited"),
    }
}
