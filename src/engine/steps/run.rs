//! Runs the commands of `run` steps.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;

use trialnet_logs::crash::explain_output;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::plan::command::{Exec, ExecOutput, Exit, Place, Run, format_command};
use trialnet_model::record::reading::{Predicate, Reading};
use trialnet_model::record::{NodeEvent, Record};
use trialnet_model::{NodeName, Step, Window};
use trialnet_secrets::write_masked;
use trialnet_template::TemplateError;

use super::attempts::record_attempts;
use super::failure::StepFailure;
use crate::environment::Environment;
use crate::logs::record_assertions;
use crate::network::Network;
use crate::steps::inputs::run_operation;

/// Runs commands on the host or in a node, and saves their output.
pub(super) struct Commands {
    environment: Arc<Environment>,
}

impl Commands {
    pub(super) fn new(environment: Arc<Environment>) -> Self {
        Self { environment }
    }

    /// Runs the command of a `run` step as often as its window requires.
    pub(super) async fn run_command(
        self: &Arc<Self>,
        network: &Arc<Network>,
        step: &Step,
        run: &Run,
    ) -> Result<(), StepFailure> {
        let exec = self.render_command(network, run).map_err(|error| {
            StepFailure::infra(InfraCode::Render, format!("`{}` can be rendered", run.command), error)
        })?;
        let inputs = Arc::new((
            Arc::clone(self),
            Arc::clone(network),
            step.clone(),
            run.clone(),
            exec.clone(),
        ));
        let attempt = move || {
            let inputs = Arc::clone(&inputs);
            async move {
                let (commands, network, step, run, exec) = &*inputs;
                commands.attempt(network, step, run, exec).await
            }
        };
        network.engine.record(Record::Test {
            step: step.index,
            expected: format!("`{}` {}", format_command(&exec.args), run.describe_outcome()),
            predicate: Box::new(Predicate {
                equals: Some(run.exit_code.into()),
                ..Predicate::default()
            }),
        });
        record_attempts(network, step.index, run.window, attempt).await
    }

    /// Checks that the host has the program of a command that runs there.
    pub(super) fn check_program(&self, network: &Network, run: &Run) -> Result<(), InfraError> {
        // A template may need a result that does not exist yet.
        let (Place::Host { directory }, Ok(exec)) = (&run.place, self.render_command(network, run)) else {
            return Ok(());
        };
        let name = exec.args.first().map_or("", String::as_str);
        let search_path = exec
            .env
            .get("PATH")
            .map(Into::into)
            .or_else(|| std::env::var_os("PATH"));
        let exists = match search_path {
            _ if name.contains('/') => is_executable(&directory.join(name)),
            Some(paths) => std::env::split_paths(&paths).any(|path| is_executable(&directory.join(path).join(name))),
            None => true,
        };
        if exists {
            return Ok(());
        }
        let message = format!("cannot start `{name}` in {}: no such executable", directory.display());
        Err(InfraError::new(InfraCode::Command, message))
    }

    /// Renders a step's command and environment, with the addresses that are reachable from where it runs.
    fn render_command(&self, network: &Network, run: &Run) -> Result<Exec, TemplateError> {
        let (addresses, node) = match &run.place {
            Place::Host { .. } => (network.host_addresses(), None),
            Place::Node { node, .. } => (network.addresses(), network.plan.node_index(node)),
        };
        let on_host = matches!(run.place, Place::Host { .. });
        let mut env = self.environment.command_env(network, on_host, &run.rpc_node);
        env.extend(network.plan.invariants.assertion_variable());
        let variables = self
            .environment
            .add_networks(network, network.variables_at(&addresses, node), on_host);
        for (name, template) in &run.env {
            env.insert(name.clone(), variables.render(template)?);
        }
        let args = variables.render_args(&run.command)?;
        let timeout = run.timeout;
        Ok(Exec {
            args,
            env,
            files: BTreeMap::new(),
            timeout,
        })
    }

    /// Runs a step's command once, and saves its output. Returns its exit code, and a description of the result.
    async fn attempt(
        &self,
        network: &Network,
        step: &Step,
        run: &Run,
        exec: &Exec,
    ) -> Result<(Reading, String), StepFailure> {
        let output = match &run.place {
            Place::Node { node, .. } if let Some(name) = &run.operation => {
                Box::pin(attempt_operation(network, step, run, node, name)).await
            }
            Place::Host { directory } => {
                let output = network.ops.nodes.exec_on_host(exec, directory).await;
                output.inspect(|output| record_assertions(&network.engine, &run.rpc_node, "", output))
            }
            Place::Node { node, component } => network.exec(node, component, exec).await,
        };
        let has_started = !matches!(&output, Err(error) if error.code() == InfraCode::Command);
        if run.changes_data
            && has_started
            && let Place::Node { node, .. } = &run.place
        {
            network.engine.record_node(node, NodeEvent::Wiped);
        }
        let output =
            output.map_err(|error| StepFailure::infra(error.code(), format!("`{}` runs", run.command), error))?;
        let node_log = network.ops.nodes.log(&run.rpc_node, "");
        let file = node_log.with_file_name(format!("step.{}.out", step.index + 1));
        if let Err(error) = write_masked(&file, output.to_log(&exec.args)) {
            tracing::warn!("{error}");
        }
        if let Some(id) = &step.id {
            self.environment.save_output(id, &output);
        }
        let is_match = output.exit == Exit::Code(run.exit_code.into());
        let mut observed = format!("the command {}", output.exit.describe(run.timeout));
        if run.optional && !is_match {
            return Ok((
                Reading::Value(run.exit_code.into()),
                observed + &explain_output(&output),
            ));
        }
        if is_match == (run.window == Window::Never) {
            observed += &explain_output(&output);
        }
        if !is_match && let Some(lost) = self.environment.find_needed_port_forward(network, run) {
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
}

fn is_executable(path: &Path) -> bool {
    path.metadata()
        .is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
}

/// Runs the operation `name` of a step, and returns its result as that of a command: the exit code 1 for any failure.
async fn attempt_operation(
    network: &Network,
    step: &Step,
    run: &Run,
    node: &NodeName,
    name: &str,
) -> Result<ExecOutput, InfraError> {
    let definition = network.chain.definition(&network.plan.network);
    let operation = (name, &definition.operations[name]);
    let mut output = ExecOutput::default();
    if let Err(error) = run_operation(network, node, operation, step.index, run.timeout).await {
        if error.to_failure().0.is_infrastructure() && !run.optional {
            return Err(InfraError::new(InfraCode::Rpc, error.to_string()));
        }
        (output.exit, output.stderr) = (Exit::Code(1), error.to_string());
    }
    Ok(output)
}
