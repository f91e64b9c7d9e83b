//! Runs setup jobs, such as key generation, in their own pods before the network is deployed.
//!
//! The pod mounts the same PersistentVolumeClaims as the node's pod, so that the job's output (such as a key) is there
//! when the node starts. Trialnet reads the result through a port-forward with the run's token, saves the output of the
//! commands in the run directory, and deletes the pod.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use kube::api::{DeleteParams, LogParams};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Notify;
use tokio::time::Instant;
use trialnet_agent::runner::{JobRequest, SLACK, TaskOutput};
use trialnet_agent::wire::{self, Connection};
use trialnet_logs::crash::ExitLog;
use trialnet_model::definition::spec::{Job, JobOutput, Program};
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::record::RpcFailure;
use trialnet_model::sync::lock;

use crate::api::port_forward;
use crate::api::watch::{PodWatcher, State, Terminated};
use crate::objects::job::{self as object, CONTAINER, JOB, PORT};
use crate::objects::{self, Options};
use crate::provider::with_retries;
use crate::run::Environment;

/// How long one connection waits for a job's result. A proxy may drop an idle port-forward without closing it.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(60);
/// The delay between attempts to read a job's result.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Runs setup jobs, such as key generation, in pods before the network starts.
#[derive(Default)]
pub(super) struct Jobs {
    /// The options for building a job's pod, cached per binary so that its image is built and loaded once.
    prepared: tokio::sync::Mutex<Vec<(Program, Options)>>,
    /// The watch on the pod of each running job, by job name. A job that a timeout has cancelled stays here.
    running: Mutex<BTreeMap<String, PodWatcher>>,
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
        let label = object::pod_name(&job.name);
        let name = env.scope.name(&label);
        let output = async {
            let _wait = env.api.waits().begin(format!("running the setup job {}", job.name));
            // Start the watch before creating the pod, so that no state change is missed.
            let watcher = env.watch_pods(Some(&format!("{JOB}={label}")));
            lock(&self.running).insert(job.name.clone(), watcher.clone());
            let mut objects = object::claims(job, &options);
            objects.extend([object::secret(job, image, &options)?, object::pod(job, image, &options)]);
            env.api.apply(&objects).await?;
            wait_for_output(env, watcher, job, &name).await
        };
        let output = Box::pin(output).await;
        lock(&self.running).remove(&job.name);
        // The pod runs until it is deleted. If that fails, it is deleted with the run.
        let params = DeleteParams::default().grace_period(0);
        if let Err(failure) = env.api.delete::<Pod>(Some(&env.scope.namespace), &name, &params).await {
            tracing::debug!("{failure}");
        }
        output
    }

    /// Describes an unfinished job whose pod has a failure, for the message of a start timeout.
    pub(super) fn describe_pending(&self) -> Option<String> {
        let running = lock(&self.running);
        for (job, watcher) in running.iter() {
            let failure = describe_last_failure(watcher);
            if !failure.is_empty() {
                return Some(format!("the job {job} has not finished{failure}"));
            }
        }
        None
    }

    /// Returns the options for a job's pod. On a binary's first use, loads its image and creates the namespace.
    async fn prepare(&self, env: &Environment, job: &Job) -> Result<Options, InfraError> {
        let mut prepared = self.prepared.lock().await;
        if let Some((_, options)) = prepared.iter().find(|(program, _)| *program == job.program) {
            return Ok(options.clone());
        }
        let (options, _) = env.object_options(&[object::spec(job)], &[]).await?;
        env.api.apply(&objects::setup::prerequisites(&options)).await?;
        prepared.push((job.program.clone(), options.clone()));
        Ok(options)
    }
}

fn describe_last_failure(watcher: &PodWatcher) -> String {
    watcher.with_view(|view| view.describe_last_failure(view.pods.values()))
}

/// Waits for the output of the job in the pod `name`, and saves it in the run directory.
async fn wait_for_output(
    env: &Environment,
    watcher: PodWatcher,
    job: &Job,
    name: &str,
) -> Result<JobOutput, InfraError> {
    let progress = Progress::default();
    let client = env.api.client();
    let connect = || Box::pin(port_forward::connect(client.clone(), &env.scope.namespace, name, PORT));
    tokio::select! {
        result = read_result(connect, &env.control_token, &progress) => {
            TaskOutput::finish_job(result, job, &env.options.run_dir.join("logs"))
        }
        error = Box::pin(wait_for_failure(env, watcher, job, name, &progress)) => Err(error),
    }
}

/// The state that [`read_result`] and [`wait_for_failure`] share.
#[derive(Default)]
struct Progress {
    /// Notified once the job's container runs.
    started: Notify,
    /// The reason why the last attempt to read the result failed.
    last_failure: Mutex<Option<String>>,
}

/// Requests a job's result once its container runs. Calls `connect` again until a response arrives.
async fn read_result<S, F>(
    mut connect: impl FnMut() -> F,
    token: &str,
    progress: &Progress,
) -> Result<TaskOutput, InfraError>
where
    S: AsyncRead + AsyncWrite + Send + 'static,
    F: Future<Output = Result<S, (RpcFailure, String)>>,
{
    let request = JobRequest::ReadResult {
        token: token.to_owned(),
    };
    progress.started.notified().await;
    loop {
        let failure = match connect().await {
            Ok(stream) => match Connection::new(stream).call(&request, ATTEMPT_TIMEOUT).await {
                Ok(response) => return wire::decode(response?),
                // This error quotes the response, which may contain a key.
                Err(wire::Error::Invalid { .. }) => "the response is incomplete".to_owned(),
                Err(error) => error.to_string(),
            },
            Err((_, reason)) => reason,
        };
        *lock(&progress.last_failure) = Some(failure);
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Resolves when a job's pod cannot run, does not start within `timeouts.start`, terminates, or is late with its
/// result.
async fn wait_for_failure(
    env: &Environment,
    mut watcher: PodWatcher,
    job: &Job,
    name: &str,
    progress: &Progress,
) -> InfraError {
    let start = env.options.start;
    let mut deadline = Instant::now() + start.duration();
    let mut has_started = false;
    loop {
        let pod = watcher.get(name);
        let container = pod.as_ref().and_then(|pod| pod.container(CONTAINER));
        match container.map(|container| (&container.state, container.missing_binary())) {
            Some((State::Terminated(ended), None)) if !ended.never_ran() => {
                return explain_termination(env, job, name, ended).await;
            }
            Some((State::Running, _)) if !has_started => {
                has_started = true;
                // The runner enforces the job's timeout itself. This leaves time to replace a dead connection.
                deadline = Instant::now() + job.timeout.duration() + SLACK + ATTEMPT_TIMEOUT.max(start.duration());
                progress.started.notify_one();
            }
            _ => {}
        }
        if let Some(error) = watcher.with_view(|view| view.diagnose_pod(pod.as_ref()?, Instant::now())) {
            return env.explain(pod, error).await;
        }
        if Instant::now() >= deadline {
            let late = if has_started {
                format!("return its result within {start} (`timeouts.start`) after its own timeout")
            } else {
                format!("start within {start} (`timeouts.start`)")
            };
            let state = match pod.as_ref().zip(container) {
                Some((pod, container)) => format!("is {}, and its container {}", pod.phase, container.state),
                None => "does not exist".to_owned(),
            };
            let attempt = match lock(&progress.last_failure).take() {
                Some(failure) => format!("; the last request failed: {failure}"),
                None => describe_last_failure(&watcher),
            };
            let message = format!("the job {} did not {late}: the pod {name} {state}{attempt}", job.name);
            return InfraError::new(InfraCode::JobTimeout, message);
        }
        watcher.tick().await;
    }
}

/// Returns the error for a job whose container terminated before trialnet had its result.
async fn explain_termination(env: &Environment, job: &Job, pod: &str, ended: &Terminated) -> InfraError {
    let params = LogParams {
        container: Some(CONTAINER.to_owned()),
        ..LogParams::default()
    };
    let pods = kube::Api::<Pod>::namespaced(env.api.client().clone(), &env.scope.namespace);
    let explanation = match Box::pin(with_retries(env.api.limit(), || pods.logs(pod, &params))).await {
        Ok(text) => ExitLog::from_bytes(text.as_bytes()).explanation(),
        Err(cause) => format!("; could not read its log: {cause}"),
    };
    let message = format!("the job {} ended without a result: {ended}{explanation}", job.name);
    InfraError::new(InfraCode::JobFailed, message)
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::io::{AsyncWriteExt as _, DuplexStream};

    use super::*;

    /// Returns a connection on which the pod sends `text` and then disconnects.
    async fn connection_with(text: &str) -> DuplexStream {
        let (host, mut pod) = tokio::io::duplex(1024);
        pod.write_all(text.as_bytes()).await.unwrap();
        host
    }

    #[tokio::test(start_paused = true)]
    async fn the_result_is_requested_again_after_each_kind_of_connection_failure() {
        let mut output = TaskOutput::default();
        output.last.stdout = "private key".to_owned();
        let response = json!({ "Response": { "id": 0, "result": { "Ok": output } } }).to_string();
        let (silent, _pod) = tokio::io::duplex(1024);
        let mut attempts = vec![
            Err((RpcFailure::Opening, "the cluster is busy".to_owned())),
            Ok(connection_with("").await),
            Ok(silent),
            Ok(connection_with(response.trim_end_matches('}')).await),
            Ok(connection_with(&response).await),
        ];
        let progress = Progress::default();
        progress.started.notify_one();

        let result = read_result(|| std::future::ready(attempts.remove(0)), "token", &progress).await;
        assert_eq!(result.unwrap(), output);
        assert_eq!(
            lock(&progress.last_failure).as_deref(),
            Some("the response is incomplete")
        );
    }
}
