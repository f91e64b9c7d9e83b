//! Runs setup jobs, such as key generation, in their own pods before the network is deployed.
//!
//! The pod mounts the same PersistentVolumeClaims as the node's pod, so that the job's output (such as a key) is there
//! when the node starts. The pod is deleted afterwards, and its log is saved in the run directory.

use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use kube::api::{DeleteParams, LogParams};
use tokio::time::Instant;
use trialnet_agent::runner::{SLACK, TaskOutput};
use trialnet_model::crash::ExitLog;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::spec::{Job, JobOutput, Program};

use crate::api::watch::{PodWatcher, State, Terminated};
use crate::objects::job::{self as object, CONTAINER, JOB};
use crate::objects::{self, Options};
use crate::provider::with_retries;
use crate::run::Environment;

/// Timeout for reading the log of a terminated pod.
const LOG_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs setup jobs, such as key generation, in pods before the network starts.
#[derive(Default)]
pub(super) struct Jobs {
    /// The options for building a job's pod, cached per binary so that its image is built and loaded once.
    prepared: tokio::sync::Mutex<Vec<(Program, Options)>>,
}

impl Jobs {
    pub(super) async fn run(&self, env: &Environment, job: &Job) -> Result<JobOutput, InfraError> {
        if env.options.persistence.is_lost(true) && !job.volumes.is_empty() {
            let message = format!("the output of the job {} would be deleted with its pod", job.name);
            return Err(InfraError::new(InfraCode::Render, message).with_help("use `persistence = \"volume\"`"));
        }
        let options = self.prepare(env, job).await?;
        // The options have no other image than the job's, and none if it runs trialnet itself.
        let image = options.images.values().next().unwrap_or(&options.own_image);
        let name = object::pod_name(&job.name);
        let output = async {
            // Start the watch before creating the pod, so that no state change is missed.
            let watcher = PodWatcher::spawn(&env.api, &env.namespace, Some(&format!("{JOB}={name}")));
            let mut objects = object::claims(job, &options);
            objects.extend([object::secret(job, image, &options)?, object::pod(job, image, &options)]);
            env.api.apply(&objects).await?;
            let terminated = wait_for_exit(env, watcher, job, &name).await?;
            read_output(env, job, &name, &terminated).await
        };
        let output = Box::pin(output).await;
        // Delete the pod even if it is still running. If that fails, it is deleted with the namespace.
        let params = DeleteParams::default().grace_period(0);
        if let Err(failure) = env.api.delete::<Pod>(Some(&env.namespace), &name, &params).await {
            tracing::debug!("{failure}");
        }
        output
    }

    /// Returns the options for a job's pod. On a binary's first use, loads its image and creates the namespace.
    async fn prepare(&self, env: &Environment, job: &Job) -> Result<Options, InfraError> {
        let mut prepared = self.prepared.lock().await;
        if let Some((_, options)) = prepared.iter().find(|(program, _)| *program == job.program) {
            return Ok(options.clone());
        }
        let (options, _) = env.object_options(&[object::spec(job)], &[]).await?;
        env.api.apply(&objects::shared(&options)).await?;
        prepared.push((job.program.clone(), options.clone()));
        Ok(options)
    }
}

/// Waits for a job's container to terminate. Fails if its pod cannot run, does not start within `timeouts.start`, or
/// then runs for longer than the job's timeout.
async fn wait_for_exit(
    env: &Environment,
    mut watcher: PodWatcher,
    job: &Job,
    name: &str,
) -> Result<Terminated, InfraError> {
    let start = env.options.start;
    let mut deadline = Instant::now() + start.duration();
    let mut has_started = false;
    loop {
        let pod = watcher.get(name);
        let container = pod.as_ref().and_then(|pod| pod.container(CONTAINER));
        match container.map(|container| (&container.state, container.missing_binary())) {
            Some((State::Terminated(ended), None)) if !ended.never_ran() => return Ok(ended.clone()),
            Some((State::Running, _)) if !has_started => {
                (has_started, deadline) = (true, Instant::now() + job.timeout.duration() + SLACK);
            }
            _ => {}
        }
        if let Some(error) = watcher.with_view(|view| view.diagnose_pod(pod.as_ref()?, Instant::now())) {
            return Err(env.explain(pod, error).await);
        }
        if Instant::now() >= deadline {
            let late = match has_started {
                true => format!("finish within {}", job.timeout),
                false => format!("start within {start} (`timeouts.start`)"),
            };
            let state = match pod.as_ref().zip(container) {
                Some((pod, container)) => format!("is {}, and its container {}", pod.phase, container.state),
                None => "does not exist".to_owned(),
            };
            let message = format!("the job {} did not {late}: the pod {name} {state}", job.name);
            return Err(InfraError::new(InfraCode::JobTimeout, message));
        }
        watcher.tick().await;
    }
}

/// Returns the job's output and saves it in the run directory. Fails if the job exited with an error.
async fn read_output(env: &Environment, job: &Job, pod: &str, ended: &Terminated) -> Result<JobOutput, InfraError> {
    let params = LogParams {
        container: Some(CONTAINER.to_owned()),
        ..LogParams::default()
    };
    let pods = kube::Api::<Pod>::namespaced(env.api.client().clone(), &env.namespace);
    let read = Box::pin(with_retries(LOG_TIMEOUT, || pods.logs(pod, &params))).await;
    if ended.code != 0 {
        let explanation = match read {
            Ok(text) => ExitLog::from_bytes(text.as_bytes()).explanation(),
            Err(cause) => format!("; could not read its log: {cause}"),
        };
        let message = format!("the job {} failed: {ended}{explanation}", job.name);
        return Err(InfraError::new(InfraCode::JobFailed, message));
    }
    let failure = format!("cannot read the output of the job {}", job.name);
    let log = read.context(InfraCode::Io, &failure)?;
    // The runner prints its result as one line. The kubelet truncates a log that exceeds its rotation size.
    let result = serde_json::from_str(log.lines().last().unwrap_or_default()).context(InfraCode::Io, failure);
    let result = result.map_err(|error| error.with_help("the job's `outputs` may be too large for a pod's log"))?;
    TaskOutput::finish_job(result, job, &env.options.run_dir.join("logs"))
}
