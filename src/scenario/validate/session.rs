//! Validates a single step for a running network (a session).

use trialnet_chain::service::render_service;
use trialnet_model::codes::scenario as code;
use trialnet_model::service::Readiness;
use trialnet_model::{Action, BackendKind, Ms, NodeName, OnRestart, Plan, Step, SyncMode, TxBody};

use super::{Checker, NamedStep, StepContext};
use crate::diag::Problem;
use crate::fault_type::{FaultType, Sessions};
use crate::raw::{At, OptionalKey as _};
use crate::{ActiveFaultRef, NetworkContext, Options, raw};

const SERVICE_NEEDS_RUN: &str =
    "in a cluster, only `trialnet run` can start a service that uses `latest`, `steps` or `ready.log`";

impl<'a> Checker<'a> {
    /// Returns a [`Checker`] that validates a step against the running network `given` instead of a scenario file.
    pub(crate) fn for_session(
        source: &'a crate::source::Source,
        problems: Vec<Problem>,
        options: &'a Options<'a>,
        given: &NetworkContext<'_>,
    ) -> Self {
        let mut check = Self::new(source, problems, options);
        check.chain = Some(trialnet_chain::chain_by_name(&given.plan.network.chain));
        check.plan = Plan {
            steps: Vec::new(),
            ..given.plan.clone()
        };
        check.nodes_known = true;
        check.reset_node_state();
        check.mark_started(&given.plan.target_indices(given.started));
        for ActiveFaultRef { fault, targets } in &given.active {
            check.ids.push(NamedStep {
                id: fault.id.clone(),
                at: 0..0,
                index: check.current,
                action: fault.keyword.clone(),
                background: false,
            });
            check.current += 1;
            check.track_fault(fault, targets, Ms(0));
        }
        check
    }

    /// Returns an error message and optional help if `action` works only in `trialnet run`, or `None` if it also works
    /// in `trialnet inject`. `ran` is the set of nodes that were started before the action.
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
        let reads_log = |name: &NodeName| {
            (self.plan.service(name)).is_some_and(|service| matches!(service.ready, Some(Readiness::Log(_))))
        };
        let needs_run = |name: &NodeName| {
            let late = self.plan.service(name).zip(self.placeholder_variables(None));
            reads_log(name) || late.is_some_and(|(service, variables)| render_service(service, &variables).is_err())
        };
        let takes_messages = self.chain.is_some_and(|chain| chain.capabilities().messages.is_some());
        match action {
            Action::Tx(tx) if takes_messages && matches!(tx.body, TxBody::Raw(_)) => Some((
                "the genesis funds the sender of a `value` only for the steps of `trialnet run`",
                Some("send a `message` from one of the scenario's `accounts`"),
            )),
            Action::Fault(fault) if in_pods && fault.impact().drops_packets => {
                Some(("packet-level faults expire unless `trialnet run` renews them", None))
            }
            Action::Fault(fault) if fault.impact().on_links && self.plan.has_packet_links() => Some((
                "packet-level faults expire unless `trialnet run` renews them",
                Some("write a scenario and `trialnet run` it, or start the network without `link_faults`"),
            )),
            Action::Fault(fault) if fault.on_restart == OnRestart::Drop => Some((
                "`on_restart = \"drop\"` requires `trialnet run`: restarts are not monitored in a session",
                Some("remove `on_restart`, or write a scenario and `trialnet run` it"),
            )),
            Action::Start { nodes } if in_pods && nodes.iter().any(begins_with_state) => Some((
                "starting a node with state sync requires `trialnet run`, because its pod must be replaced",
                Some("write a scenario and `trialnet run` it, or start the network without `sync`"),
            )),
            Action::Start { nodes } if in_pods && nodes.iter().any(needs_run) => Some((SERVICE_NEEDS_RUN, None)),
            Action::Fault(fault) if in_pods && fault.targets.nodes().iter().any(reads_log) => {
                Some((SERVICE_NEEDS_RUN, None))
            }
            _ => None,
        }
    }

    /// Validates a step against the running network. `id` is the step's ID if the step sets none.
    pub(crate) fn session_step(&mut self, step: &At<raw::Step>, id: Option<&str>) -> Option<Step> {
        let (keyword, key) = self.action_key(step)?;
        let is_local = self.plan.backend == BackendKind::Local;
        let actions = |is_local: bool| -> Vec<&str> {
            let accepted =
                |kind: &&FaultType| kind.sessions == Sessions::All || is_local && kind.sessions == Sessions::LocalOnly;
            FaultType::all()
                .filter(accepted)
                .map(|kind| kind.keyword)
                .chain(["start", "tx"])
                .collect()
        };
        let help_for = |keyword: &str| match keyword {
            "heal" => "use `trialnet heal`".to_owned(),
            _ => format!(
                "write a scenario and `trialnet run` it; actions available on a running network: {}",
                actions(is_local).join(", ")
            ),
        };
        // An action that works only locally gets a specific reason below.
        for (found, at) in &step.present.0 {
            if found != "id" && found != "name" && !actions(true).contains(&found.as_str()) {
                let message = format!("`{found}` is only supported in scenario files");
                let help = help_for(found);
                self.report(code::UNSUPPORTED, at, message, "not supported in a session", help);
            }
        }
        if !self.problems.is_empty() {
            return None;
        }
        let at = step.id.as_ref().map_or_else(|| key.clone(), |id| id.at.clone());
        let named = step.id.value().or(id.map(str::to_owned));
        let id = named.unwrap_or_else(|| self.unused_id(keyword));
        if !self.check_name("ID", &At::new(&at, id.clone()), 40) {
            return None;
        }
        if self.ids.iter().any(|other| other.id == id) {
            let message = format!("an active fault already has the ID `{id}`");
            let help = "choose another ID, or `trialnet heal` the active fault first";
            return self.reject(code::DUPLICATE_ID, &at, message, "duplicate ID", help);
        }
        let ctx = StepContext {
            no_repeat_reason: Some("this command exits after the first injection"),
            ..StepContext::new(id.clone(), keyword, key)
        };
        let ran = self.timeline.started.clone();
        let action = self.action(&ctx, step)?;
        if let Some((message, help)) = self.reason_to_require_run(&action, &ran) {
            let help = help.map_or_else(|| help_for(ctx.action), str::to_owned);
            return self.reject(code::UNSUPPORTED, key, message, "not supported in a session", help);
        }
        let id = matches!(action, Action::Fault(_) | Action::Tx(_)).then_some(id);
        Some(Step {
            index: self.current,
            id,
            name: step.name.value(),
            when: None,
            change: None,
            continue_on_failure: false,
            background: false,
            allow: Vec::new(),
            line: 1,
            action,
        })
    }

    /// Returns the first unused ID of the form `kill-1`, `kill-2`, …
    fn unused_id(&self, keyword: &str) -> String {
        let free = |id: &String| !self.ids.iter().any(|other| other.id == *id);
        let mut ids = (1..).map(|number| format!("{keyword}-{number}"));
        ids.find(free).unwrap_or_default()
    }
}
