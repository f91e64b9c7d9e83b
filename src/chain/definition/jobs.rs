//! The setup jobs of a chain definition, and the files that they pass to later jobs and to the nodes.

use std::collections::BTreeMap;
use std::path::Path;

use trialnet_model::definition::spec::{Addresses, File, Job, JobOutput, WritePolicy};
use trialnet_model::definition::{self, Definition};
use trialnet_model::{Node, Plan};
use trialnet_template::{PLACEHOLDER, TemplateError, Variables};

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
    let build = |job: &definition::Job| -> Result<Vec<Job>, ChainError> {
        let described = NetworkVariables::new(chain, plan, addresses, outputs);
        let pending = instances(plan, job).filter(|(name, _)| !outputs.contains_key(name));
        let built = pending.map(|instance| build_job(chain, plan, &definition, job, instance, &described, outputs));
        built.collect()
    };
    let is_pending = |job: &&definition::Job| instances(plan, job).any(|(name, _)| !outputs.contains_key(&name));
    if let Some(job) = definition.jobs.iter().find(is_pending) {
        return build(job);
    }
    // A node never overwrites a file with an input, because it may hold state. A last job without commands therefore
    // replaces the files that earlier jobs left at the same paths.
    let Some(last) = definition.jobs.iter().rfind(|job| job.per_node) else {
        return Ok(Vec::new());
    };
    let mut jobs = build(&definition::Job {
        name: "copy_inputs".to_owned(),
        per_node: true,
        inputs: definition.inputs.clone(),
        timeout: last.timeout,
        ..definition::Job::default()
    })?;
    let is_genesis = |file: &File| definition.genesis.as_deref().map(Path::new) == Some(file.path.as_path());
    jobs.retain(|job| !job.files.iter().all(is_genesis));
    Ok(jobs)
}

/// Returns the name of each run of a job, with the index of its node.
fn instances(plan: &Plan, job: &definition::Job) -> impl Iterator<Item = (String, Option<usize>)> {
    let nodes = plan.network.nodes.iter().enumerate();
    let nodes = nodes.filter(|(_, node)| job.per_node && job.role.is_none_or(|role| role == node.role));
    let per_node = nodes.map(|(index, node)| (format!("{}/{}", job.name, node.name), Some(index)));
    per_node.chain((!job.per_node).then(|| (job.name.clone(), None)))
}

/// Returns stand-ins for the outputs of a job, with one file for each of its patterns.
#[must_use]
pub fn placeholder_outputs(plan: &Plan, job: &definition::Job) -> JobOutputs {
    let files = job.outputs.iter().map(|pattern| (pattern.clone(), PLACEHOLDER.into()));
    let output = JobOutput {
        stdout: PLACEHOLDER.into(),
        stderr: PLACEHOLDER.into(),
        files: files.collect(),
    };
    instances(plan, job).map(|(name, _)| (name, output.clone())).collect()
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
    let (nodes, subject) = (&plan.network.nodes, format!("job {name}"));
    // A job for the whole network runs at the network's version, if a node has that.
    let typical = nodes.iter().position(|node| node.version == plan.network.version);
    let node_index = index.or(typical).unwrap_or(0);
    let node = &nodes[node_index];
    let (program, user) = resolve_job(chain, plan, node, definition, job)?;
    let variables = with_program(job_variables(network, index), &program);
    let failed = |error: TemplateError| ChainError::of_template(&subject, &error);
    let mut inputs = collect_inputs(&job.inputs, &variables, outputs, &subject)?;
    inputs.retain(|path, _| !job.files.contains_key(path));
    let mut files = render_files(&job.files, &variables).map_err(failed)?;
    if let Some(path) = definition.genesis.as_ref().filter(|_| job.genesis) {
        let mut sources = definition.files.clone();
        sources.retain(|other, _| other == path);
        for mut genesis in render_files(&sources, &variables).map_err(failed)? {
            overrides::edit_genesis(&mut genesis, plan, &variables)?;
            files.push(genesis);
        }
    }
    files.extend(inputs.into_iter().map(|(path, content)| secret_file(&path, content)));
    let mut commands = variables.render_commands(&job.run).map_err(failed)?;
    commands.retain(|command| !command.is_empty());
    // The job runs the node's binary, so it gets the scenario's `env` too, except for the variables that use the output
    // of a later job.
    let of_node = network.of_node(node_index);
    let templates = plan
        .network
        .overrides
        .settings_of(node)
        .flat_map(|settings| &settings.env);
    let env = templates.filter_map(|(name, template)| Some((name.clone(), of_node.render(template).ok()?)));
    let env = env.chain(render_env(&job.env, &variables).map_err(failed)?).collect();
    Ok(Job {
        name,
        program,
        commands,
        files,
        outputs: job.outputs.clone(),
        env,
        user,
        timeout: job.timeout,
        node: index.map(|_| node.name.clone()),
        volumes: index.map(|_| HOME.to_owned()).into_iter().collect(),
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
            if (selected.insert(path.to_owned(), content.clone())).is_some_and(|other| other != *content) {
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
    let own = (definition.jobs.iter()).filter_map(|job| outputs.get(&format!("{}/{}", job.name, node.name)));
    let mut contents: Contents = own.flat_map(|output| output.files.clone()).collect();
    contents.extend(collect_inputs(&definition.inputs, variables, outputs, &node.name)?);
    let to_file = |(path, content): (String, Vec<u8>)| {
        if definition.genesis.as_ref() == Some(&path) {
            return file(&path, content);
        }
        File {
            write: WritePolicy::Once,
            ..secret_file(&path, content)
        }
    };
    Ok(contents.into_iter().map(to_file).collect())
}
