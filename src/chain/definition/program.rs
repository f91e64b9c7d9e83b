//! Resolves the binary or image that a component or a job runs at a node's version.

use std::collections::BTreeSet;

use trialnet_model::definition::spec::{Program, repository_name};
use trialnet_model::definition::{Component, Definition, Executable, Job};
use trialnet_model::plan::binary::split_version;
use trialnet_model::plan::service::Service;
use trialnet_model::{Capability, Node, Plan};
use trialnet_template::Variables;

use crate::adapter::Chain;
use crate::error::ChainError;

/// The programs of a node, each with a display name.
type Programs = Result<Vec<(String, Program)>, ChainError>;

impl dyn Chain + '_ {
    /// Returns each version that a plan runs, at the start or after an upgrade, with its programs.
    /// The last element has no version, and lists the programs of the services. Attached pods have none.
    #[must_use]
    pub fn plan_programs(&self, plan: &Plan) -> Vec<(String, Programs)> {
        let mut programs = Vec::new();
        if plan.network_has(Capability::StartedByRun) {
            let mut nodes = plan.network.nodes.clone();
            // The first node stands in for those that an upgrade changes.
            if let Some(first) = plan.network.nodes.first() {
                for (_, upgrade) in plan.upgrades() {
                    nodes.push(Node {
                        version: upgrade.to.clone(),
                        ..first.clone()
                    });
                }
            }
            let mut versions = BTreeSet::new();
            for node in nodes {
                if versions.insert(node.version.clone()) {
                    programs.push((node.version.clone(), self.programs(plan, &node)));
                }
            }
        }
        let services = plan
            .services
            .iter()
            .map(|service| (format!("service {}", service.name), service_program(service)));
        programs.push((String::new(), Ok(services.collect())));
        programs
    }

    /// Returns the binaries that a node and its jobs run, each with a display name such as `version 0.38.17`.
    ///
    /// # Errors
    /// If the plan names no binary or image for the node's version.
    pub fn programs(&self, plan: &Plan, node: &Node) -> Result<Vec<(String, Program)>, ChainError> {
        let definition = self.definition(&plan.network);
        let mut programs = Vec::new();
        for component in &definition.components {
            let (resolved, program) = resolve_component(self, plan, node, component, None)?;
            let name = if component.runs_node_version() {
                "version"
            } else {
                &component.name
            };
            programs.push((format!("{name} {}", resolved.version), program));
        }
        for job in definition.jobs.iter().filter(|job| job.executable.is_set()) {
            programs.push((
                format!("job {}", job.name),
                resolve_job(self, plan, node, &definition, job)?.0,
            ));
        }
        Ok(programs)
    }
}

/// Returns a component as `node` runs it, and its program. The `program` and `user` of a `job` replace the component's.
pub(super) fn resolve_component(
    chain: &dyn Chain,
    plan: &Plan,
    node: &Node,
    component: &Component,
    job: Option<&Job>,
) -> Result<(Component, Program), ChainError> {
    let mut resolved = component.at_version(plan, &node.version);
    let is_node_version = resolved.runs_node_version();
    if is_node_version {
        // If the plan defines the version, its omitted fields are intentional and get no defaults.
        let defined = plan.versions.get(&node.version).cloned();
        let version = defined.or_else(|| chain.version(&node.version)).unwrap_or_default();
        resolved.executable = version.executable().or(&component.executable);
        resolved.version.clone_from(&node.version);
    }
    if let Some(job) = job {
        resolved.executable = job.executable.clone().or(&resolved.executable);
    }
    let table = if plan.network.app.is_some() && !is_node_version {
        "`[network.app]`".to_owned()
    } else if resolved.version == component.version {
        format!("`[components.{}]` of the chain definition", component.name)
    } else {
        format!("`[versions.\"{}\"]`", resolved.version)
    };
    let has_image = resolved.executable.image.is_some() && plan.backend.properties().runs_images;
    if is_node_version && !chain.info().needs_binary && resolved.executable.binary.is_none() && !has_image {
        return Ok((resolved, Program::Trialnet));
    }
    let mut program = to_program(&resolved.executable, table);
    if let Program::Chain { hint, unset_env, .. } = &mut program {
        let is_downloaded = resolved.executable.download.is_some();
        if is_node_version {
            if !is_downloaded {
                *hint = describe_installation(chain, node, &resolved.executable)?;
            }
            unset_env.extend(chain.info().unset_env.iter().map(|prefix| (*prefix).to_owned()));
        } else if chain.info().is_declarative
            && !is_downloaded
            && let Some(install) = chain.info().install_hint
        {
            install.clone_into(hint);
        }
    }
    Ok((resolved, program))
}

/// Returns the program that runs a job at the version of `node`, and its user ID.
pub(super) fn resolve_job(
    chain: &dyn Chain,
    plan: &Plan,
    node: &Node,
    definition: &Definition,
    job: &Job,
) -> Result<(Program, Option<u32>), ChainError> {
    if !job.executable.is_set()
        && let Some(component) = definition.components.get(job.component)
    {
        let (component, program) = resolve_component(chain, plan, node, component, Some(job))?;
        return Ok((program, component.executable.user));
    }
    let table = format!("the job `{}`", job.name);
    Ok((to_program(&job.executable, table), job.executable.user))
}

/// Returns the binary or image that a service runs.
pub(crate) fn service_program(service: &Service) -> Program {
    if service.is_builtin() {
        return Program::Trialnet;
    }
    to_program(&service.component.executable, format!("`[services.{}]`", service.name))
}

/// Adds the variable `program`: the name that stands for `program` in a command.
pub(super) fn with_program(variables: Variables, program: &Program) -> Variables {
    variables.with("program", &program.aliases().into_iter().next().into())
}

/// Explains how to get the `executable` of a node's version. Fails if it has neither a binary nor an image.
fn describe_installation(chain: &dyn Chain, node: &Node, executable: &Executable) -> Result<String, ChainError> {
    let info = chain.info();
    let version = &node.version;
    let set_binary = format!("set `[versions.\"{version}\"] binary = \"/path/to/it\"`");
    if !executable.is_set() {
        let reason = format!("version {version} has no binary or image; {set_binary}");
        return Err(ChainError::new(&node.name, reason));
    }
    if !info.needs_binary {
        let name = info.name;
        return Ok(format!(
            "a {name}'s `binary` must be a build of trialnet; omit it to use the running trialnet"
        ));
    }
    // The hint does not apply to a version that is named after another binary.
    let install = match info.install_hint {
        Some(hint) if chain.version(version).is_some() && split_version(version).is_none() => {
            hint.replace("{version}", version) + ". Or "
        }
        _ => String::new(),
    };
    Ok(format!("{install}{set_binary} in the scenario to use another binary"))
}

/// Returns the names that the program may have in an image; `None` if the scenario sets `program` for it.
fn guess_names(executable: &Executable, binary_name: Option<&str>) -> Option<Vec<String>> {
    if executable.program.is_some() && !executable.inherits_program {
        return None;
    }
    let plain = binary_name.and_then(split_version).map(|(name, _)| name);
    let mut names = Vec::new();
    for name in [plain, executable.program.as_deref(), binary_name]
        .into_iter()
        .flatten()
    {
        if !names.iter().any(|known| known == name) {
            names.push(name.to_owned());
        }
    }
    Some(names)
}

/// Converts an executable to a [`Program`]. `table` names the TOML table that sets it, for error messages.
fn to_program(executable: &Executable, table: String) -> Program {
    let file_name = executable
        .binary
        .as_deref()
        .and_then(|binary| binary.rsplit('/').next());
    let binary_name = file_name.or(executable.replaced_binary.as_deref());
    let program = executable.program.as_deref().or(binary_name);
    let program = program.or(executable.image.as_deref().map(repository_name));
    let values = match executable.download {
        Some(_) => "the program's path in the archive",
        None => "a name on PATH or to a path",
    };
    Program::Chain {
        binary: executable.binary.clone(),
        download: executable.download.clone(),
        image: executable.image.clone(),
        program: program.unwrap_or_default().to_owned(),
        guesses: guess_names(executable, binary_name),
        hint: format!("set `binary` in {table} to {values}"),
        table,
        unset_env: Vec::new(),
    }
}
