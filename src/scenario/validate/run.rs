//! Validates `run` steps, and provides the template variables with which steps are checked.

use serde_json::{Value, json};
use trialnet_chain::service::service_layout;
use trialnet_chain::template::{NetworkVariables, PLACEHOLDER, Variables, placeholder_addresses};
use trialnet_model::codes::scenario as code;
use trialnet_model::command::{Place, Run};
use trialnet_model::{Action, Ms, Step};

use super::{Checker, NamedStep, StepContext};
use crate::raw::{self, At, Named};

impl Checker<'_> {
    /// Returns placeholders for the variables that the current step can use, including those of the node with the index
    /// `node`. `None` if the network is invalid.
    pub(super) fn step_variables(&self, node: Option<usize>) -> Option<Variables> {
        let variables = self.placeholder_variables(node)?;
        let is_running = |step: &NamedStep| match self.plan.steps.iter().find(|own| own.index == step.index) {
            // Only the network that runs a background step knows when it is joined.
            Some(planned) if planned.remote().is_some() => step.background,
            _ => self.unjoined_steps().any(|own: &Step| own.index == step.index),
        };
        let finished =
            (self.ids.iter()).filter(|step| step.action == "run" && step.index < self.current && !is_running(step));
        let steps: Value = finished
            .map(|step| (&step.id, json!({ "stdout": PLACEHOLDER, "stderr": PLACEHOLDER })))
            .collect();
        let networks = self.networks.all.iter();
        let networks: Option<Vec<_>> = networks
            .map(|(name, known)| Some((name.clone(), known.clone()?)))
            .collect();
        Some(variables.with("steps", &steps).with_networks(networks?))
    }

    /// Returns placeholders for the variables of the network, and of the node with the index `node`. `None` if the
    /// network is invalid.
    pub(super) fn placeholder_variables(&self, node: Option<usize>) -> Option<Variables> {
        let (plan, chain) = (&self.plan, self.chain.filter(|_| self.nodes_known)?);
        let outputs = chain.placeholder_outputs(plan);
        let addresses = placeholder_addresses(chain, plan);
        let network = NetworkVariables::new(chain, plan, &addresses, &outputs);
        Some(node.map_or_else(|| network.shared.clone(), |node| network.of_node(node)))
    }

    pub(super) fn run(&mut self, ctx: &StepContext, run: &At<raw::Run>) -> Option<Action> {
        let timeout = (run.timeout.as_ref()).map_or(Some(Ms::secs(60)), |timeout| self.check_timeout(timeout));
        let exit_code = self.number_or(&run.exit_code, "exit_code", 0..=255, 0);
        let window = self.window(ctx, &run.window);
        let (node, place) = self.locate_command(run)?;
        let (variables, command) = (self.step_variables(node)?, run.command.as_ref()?);
        self.check_env(run.env.as_ref(), &variables);
        let commands = self.check_template(&command.at, variables.render_commands(command))?;
        if !matches!(&commands[..], [args] if !args.is_empty()) {
            let message = "`run` takes exactly one command";
            let help = "end a line with `\\` to continue it; for several commands, use several steps or a script";
            return self.reject(code::TEMPLATE, &command.at, message, "not one command", help);
        }
        let rpc_node = node.or(self.timeline.healthy_nodes().first().copied());
        Some(Action::Run(Run {
            command: command.value.clone(),
            env: Named::to_map(run.env.as_ref()),
            place,
            rpc_node: self.plan.network.nodes.get(rpc_node.unwrap_or(0))?.name.clone(),
            timeout: timeout?,
            exit_code: exit_code?.try_into().ok()?,
            window: window?,
        }))
    }

    /// Returns where a command runs, and the index of its node unless that is the host or a service.
    fn locate_command(&mut self, run: &raw::Run) -> Option<(Option<usize>, Place)> {
        let Some(name) = &run.node else {
            if let Some(component) = run.component.as_ref().filter(|_| !run.present.has("node")) {
                let (message, help) = ("`component` requires `node`", "add `node`, or remove `component`");
                return self.reject(code::NO_EFFECT, &component.key, message, "no effect", help);
            }
            let directory = self.directory.clone();
            return Some((None, Place::Host { directory }));
        };
        self.require_supervisor("`run` with `node`", &name.key)?;
        let service = self.plan.service(name).map(service_layout);
        let known_index = self.plan.target_indices::<Vec<_>>([&name.value]).pop();
        let index = known_index.or_else(|| self.resolve_node(name))?;
        self.require_started(&[index].into(), &name.at)?;
        let known = service.unwrap_or(self.chain?.layout(&self.plan.network)).components;
        let component = self.find_component(run.component.as_ref(), &known)?;
        let node = name.value.clone();
        Some((self.plan.node_index(name), Place::Node { node, component }))
    }
}
