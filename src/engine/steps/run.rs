//! Runs the commands of `run` steps, and provides the template variables of a running network.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::json;
use tokio::time::{Instant, sleep};
use trialnet_chain::template::{NetworkVariables, TemplateError, Variables, placeholder_addresses};
use trialnet_chain::{RPC, chain_id};
use trialnet_model::command::{Exec, Exit, Place, Run, format_command};
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::reading::{Predicate, Reading};
use trialnet_model::record::{Record, RpcFailure};
use trialnet_model::spec::Addresses;
use trialnet_model::sync::lock;
use trialnet_model::{Ms, Step, Window};

use super::StepFailure;
use crate::network::Network;
use crate::prepare::RenderInputs;

/// The pause between two attempts of a step that has `within`, `for` or `never`.
const REPEAT_INTERVAL: Ms = Ms(500);

impl Network {
    /// Returns the network's template variables, with the addresses that nodes use, and the output of finished `run`
    /// steps as `steps`.
    pub(crate) fn variables(&self) -> Variables {
        self.add_networks(self.variables_at(&self.addresses(), None), false)
    }

    /// Returns the variables for these `addresses`, and those of the node with the index `node`, if any. They lack
    /// `steps` and `networks`.
    pub(crate) fn variables_at(&self, addresses: &Addresses, node: Option<usize>) -> Variables {
        let outputs = self.prepared.inputs.as_ref().map(|inputs| &inputs.outputs);
        let network = NetworkVariables::new(&self.plan, addresses, outputs.unwrap_or(&BTreeMap::new()));
        node.map_or_else(|| network.shared.clone(), |node| network.of_node(node))
    }

    /// Returns the addresses at which nodes reach each other. Attached pods have only those that the host reaches.
    pub(crate) fn addresses(&self) -> Addresses {
        (self.prepared.inputs.as_ref()).map_or_else(|| self.host_addresses(), RenderInputs::addresses)
    }

    /// Returns the addresses at which the host reaches the nodes, which may be port-forwards.
    pub(crate) fn host_addresses(&self) -> Addresses {
        let reserved = self.prepared.inputs.as_ref().map(RenderInputs::addresses);
        let mut addresses = reserved.unwrap_or_else(|| placeholder_addresses(&self.plan));
        for (name, node) in &mut addresses.nodes {
            node.ports.retain(|port, number| {
                let address = self.ops.nodes.endpoint(name, port).map(|endpoint| endpoint.address);
                let found = address.map(|at| (node.ip, node.host, *number) = (at.ip(), at.ip().to_string(), at.port()));
                found.is_ok()
            });
        }
        addresses
    }

    /// Runs the command of a `run` step as often as its window requires.
    pub(super) async fn run_command(self: &Arc<Self>, step: &Step, run: &Run) -> Result<(), StepFailure> {
        let exec = self.render_command(run).map_err(|error| {
            StepFailure::infra(InfraCode::Render, format!("`{}` can be rendered", run.command), error)
        })?;
        let inputs = Arc::new((Arc::clone(self), step.clone(), run.clone(), exec.clone()));
        let attempt = move || {
            let inputs = Arc::clone(&inputs);
            async move {
                let (network, step, run, exec) = &*inputs;
                network.attempt(step, run, exec).await
            }
        };
        self.engine.record(Record::Test {
            step: step.index,
            expected: format!("`{}` {}", format_command(&exec.args), run.describe_outcome()),
            predicate: Box::new(Predicate {
                equals: Some(run.exit_code.into()),
                ..Predicate::default()
            }),
        });
        self.record_attempts(step.index, run.window, attempt).await
    }

    /// Records the results of `attempt` until the judge has decided the step. With `never`, the attempts after the
    /// first run in the background. An error means that trialnet could not make an attempt.
    pub(super) async fn record_attempts<Attempt>(
        self: &Arc<Self>,
        step: usize,
        window: Window,
        attempt: impl Fn() -> Attempt + Send + Sync + 'static,
    ) -> Result<(), StepFailure>
    where
        Attempt: Future<Output = Result<(Reading, String), StepFailure>> + Send,
    {
        match window {
            Window::Now => self.record_attempt(step, attempt()).await,
            Window::Within(_) | Window::For(_) => self.repeat_attempts(step, &attempt).await,
            Window::Never => {
                self.record_attempt(step, attempt()).await?;
                let network = Arc::clone(self);
                self.spawn(async move {
                    sleep(REPEAT_INTERVAL.duration()).await;
                    if let Err(failure) = network.repeat_attempts(step, &attempt).await {
                        network.record_step(step, failure.into());
                    }
                });
                Ok(())
            }
        }
    }

    async fn repeat_attempts<Attempt>(&self, step: usize, attempt: impl Fn() -> Attempt) -> Result<(), StepFailure>
    where
        Attempt: Future<Output = Result<(Reading, String), StepFailure>>,
    {
        let repeat = async {
            loop {
                self.record_attempt(step, attempt()).await?;
                sleep(REPEAT_INTERVAL.duration()).await;
            }
        };
        tokio::select! {
            biased;
            _ = self.wait_for_judgment(step) => Ok(()),
            failed = repeat => failed,
        }
    }

    async fn record_attempt(
        &self,
        step: usize,
        attempt: impl Future<Output = Result<(Reading, String), StepFailure>>,
    ) -> Result<(), StepFailure> {
        let began = Instant::now();
        let (reading, observed) = attempt.await?;
        self.engine.record(Record::Attempt {
            step,
            took: began.elapsed().into(),
            reading,
            observed,
        });
        Ok(())
    }

    /// Renders a step's command and environment, with the addresses that are reachable from where it runs.
    fn render_command(&self, run: &Run) -> Result<Exec, TemplateError> {
        let (addresses, node) = match &run.place {
            Place::Host { .. } => (self.host_addresses(), None),
            Place::Node { node, .. } => (self.addresses(), self.plan.node_index(node)),
        };
        let on_host = matches!(run.place, Place::Host { .. });
        let mut env = self.command_env(on_host, &run.rpc_node);
        let variables = self.add_networks(self.variables_at(&addresses, node), on_host);
        for (name, template) in &run.env {
            env.insert(name.clone(), variables.render(template)?);
        }
        let (args, timeout) = (variables.render_args(&run.command)?, run.timeout);
        Ok(Exec {
            args,
            env,
            files: BTreeMap::new(),
            timeout,
        })
    }

    /// Returns the environment variables that describe all networks to a command on the host or in a node.
    pub(crate) fn command_env(&self, on_host: bool, rpc_node: &str) -> BTreeMap<String, String> {
        let mut env = BTreeMap::new();
        if on_host {
            env.clone_from(&self.host_env);
            self.export_network(&mut env, "", &self.host_addresses(), rpc_node);
        } else {
            self.export_network(&mut env, "", &self.addresses(), rpc_node);
        }
        for (name, network, addresses) in self.all_networks(on_host) {
            network.export_network(&mut env, &format!("{name}-"), &addresses, network.first_node());
        }
        env
    }

    /// Adds this network's environment variables to `env`, with `prefix` after `TRIALNET_`. `RPC` is that of
    /// `rpc_node`.
    fn export_network(&self, env: &mut BTreeMap<String, String>, prefix: &str, addresses: &Addresses, rpc_node: &str) {
        let mut set = |name: &str, value| {
            env.insert(
                format!("TRIALNET_{prefix}{name}").to_uppercase().replace('-', "_"),
                value,
            )
        };
        set("chain-id", chain_id(&self.plan));
        let accounts = trialnet_chain::describe_accounts(&self.plan);
        for account in accounts.as_array().into_iter().flatten() {
            let text = |field: &str| account[field].as_str().unwrap_or_default().to_owned();
            for field in ["address", "private_key"] {
                set(&format!("account-{}-{field}", text("name")), text(field));
            }
        }
        for (name, node) in &addresses.nodes {
            let Some(port) = node.ports.get(RPC) else { continue };
            let url = format!("http://{}:{port}", node.host);
            if name == rpc_node {
                set(RPC, url.clone());
            }
            set(&format!("{RPC}-{name}"), url);
        }
    }

    /// Runs a step's command once, and saves its output. Returns its exit code, and a description of the result.
    async fn attempt(&self, step: &Step, run: &Run, exec: &Exec) -> Result<(Reading, String), StepFailure> {
        let output = match &run.place {
            Place::Host { directory } => self.ops.nodes.exec_on_host(exec, directory).await,
            Place::Node { node, component } => self.ops.nodes.exec(node, component, exec).await,
        };
        let not_run = |error: InfraError| StepFailure::infra(error.code(), format!("`{}` runs", run.command), error);
        let output = output.map_err(not_run)?;
        let file = (self.ops.nodes.log(&run.rpc_node, "")).with_file_name(format!("step.{}.out", step.index + 1));
        if let Err(error) = std::fs::write(&file, output.to_log(&exec.args)) {
            tracing::warn!("cannot write {}: {error}", file.display());
        }
        let printed = json!({ "stdout": output.stdout.trim(), "stderr": output.stderr.trim() });
        lock(&self.step_outputs).extend(step.id.clone().map(|id| (id, printed)));
        let is_match = output.exit == Exit::Code(run.exit_code.into());
        let mut observed = format!("the command {}", output.exit.describe(run.timeout));
        if is_match == (run.window == Window::Never) {
            observed += &output.explain();
        }
        if !is_match && let Some(lost) = self.find_needed_port_forward(run) {
            let expected = format!("`{}` reaches the nodes", format_command(&exec.args));
            return Err(StepFailure::infra(
                InfraCode::PortForward,
                expected,
                format!("{observed}; but {lost}"),
            ));
        }
        let reading = match output.exit {
            Exit::Code(code) => Reading::Value(code.into()),
            _ => Reading::Missing("no exit code".to_owned()),
        };
        Ok((reading, observed))
    }

    /// Returns the error of a port-forward to any port of this network, if one is down.
    fn find_lost_port_forward(&self) -> Option<String> {
        let addresses = self.host_addresses();
        let ports = (addresses.nodes.iter()).flat_map(|(name, node)| node.ports.keys().map(move |port| (name, port)));
        let endpoints = ports.filter_map(|(name, port)| self.ops.nodes.endpoint(name, port).ok());
        let mut failures = endpoints.filter_map(|endpoint| endpoint.port_forward?.last_failure());
        let lost = failures.find(|(cause, _)| matches!(cause, RpcFailure::PortForward | RpcFailure::Opening));
        lost.map(|(_, error)| error)
    }

    /// Returns the error of a port-forward that is down, if the command of `run` may have needed it.
    fn find_needed_port_forward(&self, run: &Run) -> Option<String> {
        let networks = self.coordinator.networks();
        let networks = std::iter::once(self).chain(networks.iter().map(|(_, network)| &**network));
        let mut used = networks.filter(|_| matches!(run.place, Place::Host { .. }));
        used.find_map(Self::find_lost_port_forward)
    }
}
