//! The setup jobs of a chain definition, and the files that they pass to later jobs and to the nodes.

use std::collections::BTreeMap;
use std::path::Path;

use trialnet_model::definition::spec::{Addresses, File, Job, JobOutput, WritePolicy};
use trialnet_model::definition::{self, Definition};
use trialnet_model::{Node, Plan};
use trialnet_template::{PLACEHOLDER, Variables};

use super::program::{resolve_job, with_program};
use super::{file, host_files, render_env, render_files};
use crate::adapter::layout::HOME;
use crate::adapter::{Chain, JobOutputs};
use crate::definition::overrides;
use crate::error::ChainError;
use crate::variables::NetworkVariables;

/// File contents by relative path.
type Contents = BTreeMap<String, Vec<u8>>;

/// Returns the next round of the chain's setup jobs, which run concurrently; empty once `outputs` has all of them.
///
/// # Errors
/// If a job has no program, or one of its templates or inputs is invalid.
pub fn next_jobs(
    chain: &dyn Chain,
    plan: &Plan,
    addresses: &Addresses,
    outputs: &JobOutputs,
) -> Result<Vec<Job>, ChainError> {
    let definition = chain.definition(&plan.network);
    for job in &definition.jobs {
        if instances(plan, job).iter().any(|(name, _)| !outputs.contains_key(name)) {
            return build_pending(chain, plan, &definition, job, addresses, outputs);
        }
    }
    // A node never overwrites a file with an input, because it may hold state. A last job without commands therefore
    // replaces the files that earlier jobs left at the same paths.
    let Some(last) = definition.jobs.iter().rfind(|job| job.per_node) else {
        return Ok(Vec::new());
    };
    let copy_inputs = definition::Job {
        name: "copy_inputs".to_owned(),
        per_node: true,
        inputs: definition.inputs.clone(),
        timeout: last.timeout,
        ..definition::Job::default()
    };
    let mut jobs = build_pending(chain, plan, &definition, &copy_inputs, addresses, outputs)?;
    // The genesis needs no such job, because it is the one input that a node does overwrite.
    let genesis = definition.genesis.as_deref().map(Path::new);
    jobs.retain(|job| job.files.iter().any(|file| genesis != Some(file.path.as_path())));
    Ok(jobs)
}

/// Returns a run of `job` for the whole network, as if that had `version`.
///
/// # Errors
/// As [`next_jobs`].
pub fn job_at_version(
    chain: &dyn Chain,
    plan: &Plan,
    job: &definition::Job,
    version: &str,
    addresses: &Addresses,
    outputs: &JobOutputs,
) -> Result<Job, ChainError> {
    let mut plan = plan.clone();
    version.clone_into(&mut plan.network.version);
    if plan.network.nodes.iter().all(|node| node.version != version) {
        version.clone_into(&mut plan.network.nodes[0].version);
    }
    // The name becomes that of a pod and of a file, which a version's name cannot.
    let name = format!(
        "{}-{}",
        job.name,
        plan.versions.get_index_of(version).unwrap_or_default()
    );
    let described = NetworkVariables::new(chain, &plan, addresses, outputs);
    let definition = chain.definition(&plan.network);
    build_job(chain, &plan, &definition, job, (name, None), &described, outputs)
}

/// Returns the runs of `job` that have no output yet.
fn build_pending(
    chain: &dyn Chain,
    plan: &Plan,
    definition: &Definition,
    job: &definition::Job,
    addresses: &Addresses,
    outputs: &JobOutputs,
) -> Result<Vec<Job>, ChainError> {
    let described = NetworkVariables::new(chain, plan, addresses, outputs);
    let mut jobs = Vec::new();
    for (name, index) in instances(plan, job) {
        if !outputs.contains_key(&name) {
            jobs.push(build_job(
                chain,
                plan,
                definition,
                job,
                (name, index),
                &described,
                outputs,
            )?);
        }
    }
    Ok(jobs)
}

/// Returns the name of each run of a job, with the index of its node.
fn instances(plan: &Plan, job: &definition::Job) -> Vec<(String, Option<usize>)> {
    if !job.per_node {
        return vec![(job.name.clone(), None)];
    }
    let mut instances = Vec::new();
    for (index, node) in plan.network.nodes.iter().enumerate() {
        if job.role.is_none_or(|role| role == node.role) {
            instances.push((format!("{}/{}", job.name, node.name), Some(index)));
        }
    }
    instances
}

/// Returns stand-ins for the outputs of a job, with one file for each of its patterns.
#[must_use]
pub fn placeholder_outputs(plan: &Plan, job: &definition::Job) -> JobOutputs {
    let files = job.outputs.iter().map(|pattern| (pattern.clone(), PLACEHOLDER.into()));
    let output = JobOutput {
        log: String::new(),
        stdout: PLACEHOLDER.into(),
        stderr: PLACEHOLDER.into(),
        files: files.collect(),
    };
    instances(plan, job)
        .into_iter()
        .map(|(name, _)| (name, output.clone()))
        .collect()
}

/// Returns the template variables of a job that runs for the node with this index, or once for the network.
/// `program` has a made-up value.
#[must_use]
pub fn job_variables(network: &NetworkVariables<'_>, node: Option<usize>) -> Variables {
    let variables = node.map_or_else(|| network.shared.clone(), |index| network.of_node(index));
    variables.with("program", &"program".into())
}

fn build_job(
    chain: &dyn Chain,
    plan: &Plan,
    definition: &Definition,
    job: &definition::Job,
    (name, index): (String, Option<usize>),
    network: &NetworkVariables<'_>,
    outputs: &JobOutputs,
) -> Result<Job, ChainError> {
    let nodes = &plan.network.nodes;
    let subject = format!("job {name}");
    // A job for the whole network runs at the network's version, if a node has that.
    let typical = nodes.iter().position(|node| node.version == plan.network.version);
    let node_index = index.or(typical).unwrap_or(0);
    let node = &nodes[node_index];
    let (program, user) = resolve_job(chain, plan, node, definition, job)?;
    let variables = with_program(job_variables(network, index), &program);
    let mut inputs = collect_inputs(&job.inputs, &variables, outputs, &subject)?;
    inputs.retain(|path, _| !job.files.contains_key(path));
    let mut files = render_files(&job.files, &variables).map_err(|error| ChainError::of_template(&subject, &error))?;
    if job.genesis
        && let Some(path) = &definition.genesis
    {
        let mut sources = definition.files.clone();
        sources.retain(|other, _| other == path);
        let rendered = render_files(&sources, &variables).map_err(|error| ChainError::of_template(&subject, &error))?;
        for mut genesis in rendered {
            overrides::edit_genesis(&mut genesis, plan, &variables)?;
            files.push(genesis);
        }
    }
    files.extend(inputs.into_iter().map(|(path, content)| secret_file(&path, content)));
    let mut commands = variables
        .render_commands(&job.run)
        .map_err(|error| ChainError::of_template(&subject, &error))?;
    commands.retain(|command| !command.is_empty());
    // The job runs the node's binary, so it gets the scenario's `env` too, except for the variables that use the output
    // of a later job.
    let of_node = network.of_node(node_index);
    let mut env = BTreeMap::new();
    for settings in plan.network.overrides.settings_of(node) {
        for (name, template) in &settings.env {
            if let Ok(value) = of_node.render(template) {
                env.insert(name.clone(), value);
            }
        }
    }
    env.extend(render_env(&job.env, &variables).map_err(|error| ChainError::of_template(&subject, &error))?);
    let (node, volumes) = match index {
        Some(_) => (Some(node.name.clone()), vec![HOME.to_owned()]),
        None => (None, Vec::new()),
    };
    Ok(Job {
        name,
        program,
        commands,
        files,
        outputs: job.outputs.clone(),
        env,
        user,
        timeout: job.timeout.unwrap_or(plan.timeouts.start),
        node,
        volumes,
    })
}

/// Returns a file that is never displayed, because the output of a job may contain a private key.
fn secret_file(path: &str, content: Vec<u8>) -> File {
    File {
        secret: true,
        ..file(path, content)
    }
}

/// Returns the files that `inputs` select. A job that ran for each node contributes the files of all nodes.
fn collect_inputs(
    inputs: &[String],
    variables: &Variables,
    outputs: &JobOutputs,
    subject: &str,
) -> Result<Contents, ChainError> {
    let mut contents = Contents::new();
    for template in inputs {
        let input = variables
            .render(template)
            .map_err(|error| ChainError::of_template(subject, &error))?;
        if template.starts_with('/') {
            contents.extend(
                host_files::read_files(Path::new(&input)).map_err(|error| ChainError::of_template(subject, &error))?,
            );
            continue;
        }
        let (job, directory) = input.split_once('/').unwrap_or((input.as_str(), ""));
        let runs = outputs.iter().filter(|(name, _)| name.split('/').next() == Some(job));
        let mut selected = Contents::new();
        for (path, content) in runs.clone().flat_map(|(_, output)| &output.files) {
            let inside = Path::new(path).strip_prefix(directory).ok().and_then(Path::to_str);
            let Some(path) = inside.filter(|path| !path.is_empty()) else {
                continue;
            };
            let previous = selected.insert(path.to_owned(), content.clone());
            if previous.is_some_and(|previous| previous != *content) {
                let reason = format!("the nodes' runs of job `{job}` output different files named {path}");
                return Err(ChainError::new(subject, reason));
            }
        }
        let has_run = runs.clone().any(|(_, output)| output.stdout != PLACEHOLDER.as_bytes());
        if selected.is_empty() && has_run {
            let paths = runs.flat_map(|(_, output)| output.files.keys().map(String::as_str));
            let paths = paths.take(10).collect::<Vec<_>>().join(", ");
            let reason = format!("the input \"{input}\" has no files; job `{job}` has output [{paths}]");
            return Err(ChainError::new(subject, reason));
        }
        contents.extend(selected);
    }
    Ok(contents)
}

/// Returns the files that a node gets from jobs: the outputs of its own jobs, and the definition's `inputs`. They are
/// written only if they are missing, as after a wipe, except for the genesis.
pub(super) fn node_files(
    definition: &Definition,
    node: &Node,
    variables: &Variables,
    outputs: &JobOutputs,
) -> Result<Vec<File>, ChainError> {
    let own = definition
        .jobs
        .iter()
        .filter_map(|job| outputs.get(&format!("{}/{}", job.name, node.name)));
    let mut contents: Contents = own.flat_map(|output| output.files.clone()).collect();
    contents.extend(collect_inputs(&definition.inputs, variables, outputs, &node.name)?);
    let mut files = Vec::new();
    for (path, content) in contents {
        if definition.genesis.as_ref() == Some(&path) {
            files.push(file(&path, content));
        } else {
            files.push(File {
                write: WritePolicy::Once,
                ..secret_file(&path, content)
            });
        }
    }
    Ok(files)
}
