//! One step for a network that is up already.

use trialnet_model::codes::scenario as code;
use trialnet_model::{Action, BackendKind, Fault, Lasts, Ms, NodeName, OnRestart, Plan, SyncBy};

use super::steps::ACTIONS;
use super::{Check, Here, Id};
use crate::diag::{Problem, list};
use crate::raw::At;
use crate::select::Live;
use crate::{Given, On, Options, raw};

/// What can be done to a network without a scenario around it.
const AT_DESK: [&str; 11] = [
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

/// Checks a step against a network that is up.
///
/// # Errors
/// All problems, those found before included.
pub(crate) fn step(
    raw: &At<raw::Step>,
    source: &str,
    problems: Vec<Problem>,
    id: Option<&str>,
    given: &Given<'_>,
    options: &Options<'_>,
) -> Result<trialnet_model::Step, Vec<Problem>> {
    let mut check = Check::new(source, problems, options);
    check.adapter = Some((options.adapter)(given.plan.network.chain));
    check.take_up(given);
    check.desk_step(raw, id);
    match check.plan.steps.pop() {
        Some(step) if check.problems.is_empty() => Ok(step),
        _ => Err(check.problems),
    }
}

impl Check<'_> {
    /// Goes on from where the network is.
    fn take_up(&mut self, given: &Given<'_>) {
        self.plan = Plan {
            steps: Vec::new(),
            ..given.plan.clone()
        };
        self.sound = true;
        self.powers = self.plan.network.nodes.iter().map(|node| node.power).collect();
        self.runs = (self.plan.network.nodes.iter())
            .map(|node| node.version.clone())
            .collect();
        let index =
            |names: &mut dyn Iterator<Item = &NodeName>| names.filter_map(|name| given.plan.node_index(name)).collect();
        self.timeline.started = index(&mut given.present.iter());
        for On { fault, targets } in &given.on {
            let fault: Fault = (*fault).clone();
            let struck: super::Nodes = index(&mut targets.iter());
            self.ids.push(Id {
                id: fault.id.clone(),
                at: 0..0,
                index: self.current,
                word: fault.kind.word().to_owned(),
                background: false,
                never: false,
            });
            self.current += 1;
            let touched = self.touched(&fault, &struck);
            self.timeline.faults.push(Live {
                touched,
                targets: struck,
                since: self.timeline.elapsed,
                repeated: Ms(0),
                ended: fault.lasts == Lasts::Itself,
                comes_back: self.plan.comes_back(&fault).then_some(self.plan.limits.start),
                fault,
            });
        }
    }

    /// Why an action needs somebody who stays, and what to do instead where that is not just a scenario. `ran` were started before.
    fn needs_a_run(&self, action: &Action, ran: &super::Nodes) -> Option<(&'static str, Option<&'static str>)> {
        let in_pods = self.plan.backend != BackendKind::Local;
        let begins_with_state = |node: &NodeName| {
            let index = self.plan.node_index(node);
            let new = index.filter(|index| !ran.contains(index));
            new.is_some_and(|index| self.plan.network.nodes[index].sync == SyncBy::State)
        };
        match action {
            Action::Fault(fault) if in_pods && fault.kind.loses_packets() => {
                Some(("packets are held up only as long as somebody renews it", None))
            }
            Action::Fault(fault) if fault.kind.is_of_links() && self.plan.has_packet_links() => Some((
                "packet rules expire unless a run renews them",
                Some("write a scenario and `trialnet run` it, or bring the network up without `link_faults`"),
            )),
            Action::Fault(fault) if fault.on_restart == OnRestart::Drop => Some((
                "nobody is there to see a restart when this command has ended, so that a fault could be dropped with it",
                Some("leave `on_restart` out, or write a scenario and `trialnet run` it"),
            )),
            Action::Start { nodes } if in_pods && nodes.iter().any(begins_with_state) => Some((
                "a node that begins with a state gets another pod then, which only a run can make",
                Some("write a scenario and `trialnet run` it, or bring the network up without `sync`"),
            )),
            _ => None,
        }
    }

    fn desk_step(&mut self, step: &At<raw::Step>, id: Option<&str>) {
        let Some((word, key)) = self.action_word(step) else {
            return;
        };
        // The proxies of this machine's links are the guard's, which stays.
        let in_pods = self.plan.backend != BackendKind::Local;
        let elsewhere = |word: &str| match word {
            "heal" => "use `trialnet heal`".to_owned(),
            _ => {
                let mut here = AT_DESK.to_vec();
                here.retain(|word| !(in_pods && *word == "bandwidth"));
                format!(
                    "it needs a run around it: write a scenario and `trialnet run` it; here: {}",
                    list(&here, here.len())
                )
            }
        };
        for (found, at) in &step.table {
            let refused = if ACTIONS.contains(&found.as_str()) {
                !AT_DESK.contains(&found.as_str())
            } else {
                found != "id" && found != "name"
            };
            if refused {
                let problem = Problem::new(code::NOT_OFFERED, at, format!("`{found}` is for scenario files"))
                    .label("not here")
                    .help(elsewhere(found));
                self.problems.push(problem);
            }
        }
        if !self.problems.is_empty() {
            return;
        }
        let at = step.id.as_ref().map_or_else(|| key.clone(), |id| id.at.clone());
        let named = step.id.as_ref().map(|id| id.value.clone()).or(id.map(str::to_owned));
        let id = named.unwrap_or_else(|| self.free_id(word));
        let name = At {
            key: at.clone(),
            at: at.clone(),
            value: id.clone(),
        };
        if !self.name("an id", &name, 40) {
            return;
        }
        if self.ids.iter().any(|other| other.id == id) {
            let problem = Problem::new(code::DUPLICATE_ID, &at, format!("a fault that is on is called `{id}`"))
                .label("again")
                .help("give this one another id, or `trialnet heal` that one first");
            self.problems.push(problem);
            return;
        }
        let here = Here {
            id: id.clone(),
            word,
            key,
            background: false,
            go_on: false,
            once: Some("nobody is there to strike again when this command has ended"),
        };
        if !self.offered_on_found_nodes(&here) {
            return;
        }
        let ran = self.timeline.started.clone();
        let Some(action) = self.action(&here, step) else {
            return;
        };
        if let Some((message, help)) = self.needs_a_run(&action, &ran) {
            let help = help.map_or_else(|| elsewhere(here.word), str::to_owned);
            let problem = Problem::new(code::NOT_OFFERED, &here.key, message)
                .label("not here")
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
            go_on: false,
            background: false,
            line: 1,
            action,
        });
    }

    /// `kill-1`, or the next that is not on.
    fn free_id(&self, word: &str) -> String {
        let free = |id: &String| !self.ids.iter().any(|other| other.id == *id);
        let mut ids = (1..).map(|number| format!("{word}-{number}"));
        ids.find(free).unwrap_or_default()
    }
}
