//! Validates a single step for a running network (a session).

use trialnet_model::codes::scenario as code;
use trialnet_model::{Action, BackendKind, Fault, FaultDuration, Ms, NodeName, OnRestart, Plan, SyncMode};

use super::steps::ACTIONS;
use super::{Checker, NamedStep, StepContext};
use crate::diag::{Problem, list};
use crate::raw::At;
use crate::select::TrackedFault;
use crate::{ActiveFaultRef, NetworkContext, Options, raw};

/// Actions that are available in a session.
const SESSION_ACTIONS: [&str; 11] = [
    "kill",
    "pause",
    "stop",
    "start",
    "restart",
    "partition",
    "isolate",
    "delay",
    "bandwidth",
    "misbehave",
    "tx",
];

/// Validates a step against a running network.
///
/// # Errors
/// All problems, including those passed in.
pub(crate) fn step(
    raw: &At<raw::Step>,
    source: &str,
    problems: Vec<Problem>,
    id: Option<&str>,
    given: &NetworkContext<'_>,
    options: &Options<'_>,
) -> Result<trialnet_model::Step, Vec<Problem>> {
    let mut check = Checker::new(source, problems, options);
    check.adapter = Some(trialnet_chain::adapter(&given.plan.network.chain));
    check.load_session(given);
    check.session_step(raw, id);
    match check.plan.steps.pop() {
        Some(step) if check.problems.is_empty() => Ok(step),
        _ => Err(check.problems),
    }
}

impl Checker<'_> {
    /// Initializes the validation state from the running network.
    fn load_session(&mut self, given: &NetworkContext<'_>) {
        self.plan = Plan {
            steps: Vec::new(),
            ..given.plan.clone()
        };
        self.nodes_known = true;
        self.powers = self.plan.network.nodes.iter().map(|node| node.power).collect();
        self.node_versions = (self.plan.network.nodes.iter())
            .map(|node| node.version.clone())
            .collect();
        let index =
            |names: &mut dyn Iterator<Item = &NodeName>| names.filter_map(|name| given.plan.node_index(name)).collect();
        self.timeline.started = index(&mut given.started.iter());
        for ActiveFaultRef { fault, targets } in &given.active {
            let fault: Fault = (*fault).clone();
            let target_nodes: super::Nodes = index(&mut targets.iter());
            self.ids.push(NamedStep {
                id: fault.id.clone(),
                at: 0..0,
                index: self.current,
                action: fault.kind.keyword().to_owned(),
                background: false,
                never: false,
            });
            self.current += 1;
            let touched = self.impaired_nodes(&fault, &target_nodes);
            self.timeline.faults.push(TrackedFault {
                impaired: touched,
                targets: target_nodes,
                since: self.timeline.elapsed,
                repeat_span: Ms(0),
                ended: fault.duration == FaultDuration::Immediate,
                restart_timeout: self.plan.auto_restarts(&fault).then_some(self.plan.timeouts.start),
                fault,
            });
        }
    }

    /// Returns why an action needs a full run, and optionally specific help. `ran` is the set of nodes that were
    /// already started.
    fn reason_to_require_run(
        &self,
        action: &Action,
        ran: &super::Nodes,
    ) -> Option<(&'static str, Option<&'static str>)> {
        let in_pods = self.plan.backend != BackendKind::Local;
        let begins_with_state = |node: &NodeName| {
            let index = self.plan.node_index(node);
            let new = index.filter(|index| !ran.contains(index));
            new.is_some_and(|index| self.plan.network.nodes[index].sync == SyncMode::State)
        };
        match action {
            Action::Fault(fault) if in_pods && fault.kind.loses_packets() => {
                Some(("packet rules expire unless a run renews them", None))
            }
            Action::Fault(fault) if fault.kind.is_link_fault() && self.plan.has_packet_links() => Some((
                "packet rules expire unless a run renews them",
                Some("write a scenario and `trialnet run` it, or start the network without `link_faults`"),
            )),
            Action::Fault(fault) if fault.on_restart == OnRestart::Drop => Some((
                "`on_restart = \"drop\"` requires a run: restarts are not monitored after this command exits",
                Some("remove `on_restart`, or write a scenario and `trialnet run` it"),
            )),
            Action::Start { nodes } if in_pods && nodes.iter().any(begins_with_state) => Some((
                "starting a node with state sync requires a run, because its pod must be replaced",
                Some("write a scenario and `trialnet run` it, or start the network without `sync`"),
            )),
            _ => None,
        }
    }

    fn session_step(&mut self, step: &At<raw::Step>, id: Option<&str>) {
        let Some((keyword, key)) = self.action_key(step) else {
            return;
        };
        // `bandwidth` works locally because the link proxies belong to the local supervisor, which outlives this
        // command.
        let in_pods = self.plan.backend != BackendKind::Local;
        let help_for = |keyword: &str| match keyword {
            "heal" => "use `trialnet heal`".to_owned(),
            _ => {
                let mut here = SESSION_ACTIONS.to_vec();
                here.retain(|keyword| !(in_pods && *keyword == "bandwidth"));
                format!(
                    "write a scenario and `trialnet run` it; actions available on a running network: {}",
                    list(&here, here.len())
                )
            }
        };
        for (found, at) in &step.table {
            let unsupported = if ACTIONS.contains(&found.as_str()) {
                !SESSION_ACTIONS.contains(&found.as_str())
            } else {
                found != "id" && found != "name"
            };
            if unsupported {
                let problem = Problem::new(
                    code::UNSUPPORTED,
                    at,
                    format!("`{found}` is only supported in scenario files"),
                )
                .label("not supported in a session")
                .help(help_for(found));
                self.problems.push(problem);
            }
        }
        if !self.problems.is_empty() {
            return;
        }
        let at = step.id.as_ref().map_or_else(|| key.clone(), |id| id.at.clone());
        let named = step.id.as_ref().map(|id| id.value.clone()).or(id.map(str::to_owned));
        let id = named.unwrap_or_else(|| self.unused_id(keyword));
        let name = At {
            key: at.clone(),
            at: at.clone(),
            value: id.clone(),
        };
        if !self.check_name("ID", &name, 40) {
            return;
        }
        if self.ids.iter().any(|other| other.id == id) {
            let problem = Problem::new(
                code::DUPLICATE_ID,
                &at,
                format!("an active fault already has the ID `{id}`"),
            )
            .label("duplicate ID")
            .help("choose another ID, or `trialnet heal` the active fault first");
            self.problems.push(problem);
            return;
        }
        let here = StepContext {
            id: id.clone(),
            action: keyword,
            key,
            background: false,
            continue_on_failure: false,
            no_repeat_reason: Some("this command exits after the first injection"),
        };
        if !self.check_attach_support(&here) {
            return;
        }
        let ran = self.timeline.started.clone();
        let Some(action) = self.action(&here, step) else {
            return;
        };
        if let Some((message, help)) = self.reason_to_require_run(&action, &ran) {
            let help = help.map_or_else(|| help_for(here.action), str::to_owned);
            let problem = Problem::new(code::UNSUPPORTED, &here.key, message)
                .label("not supported in a session")
                .help(help);
            self.problems.push(problem);
            return;
        }
        let id = matches!(action, Action::Fault(_) | Action::Tx(_)).then_some(id);
        self.plan.steps.push(trialnet_model::Step {
            index: self.current,
            id,
            name: step.name.as_ref().map(|name| name.value.clone()),
            when: None,
            continue_on_failure: false,
            background: false,
            line: 1,
            action,
        });
    }

    /// Returns the first unused ID of the form `kill-1`, `kill-2`, …
    fn unused_id(&self, keyword: &str) -> String {
        let free = |id: &String| !self.ids.iter().any(|other| other.id == *id);
        let mut ids = (1..).map(|number| format!("{keyword}-{number}"));
        ids.find(free).unwrap_or_default()
    }
}
