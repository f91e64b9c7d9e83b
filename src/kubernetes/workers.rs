//! Runs a trialnet command in the pods of an Indexed Job, and reads their output. The Job has the lease and the reaper
//! of a run, so it is removed in the same way.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use backon::{ConstantBuilder, Retryable as _};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use kube::api::LogParams;
use serde_json::json;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::{Persistence, Provider, PullPolicy};

use crate::api::Failure;
use crate::api::access::Activity;
use crate::image;
use crate::objects::Image;
pub use crate::objects::workers::WorkerSpec;
use crate::objects::workers::{self, NAME};
use crate::run::{Environment, KubernetesOptions, Run};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
const LOG_TIMEOUT: Duration = Duration::from_secs(20);
/// How long the pods may take to finish after their deadline.
const GRACE: Duration = Duration::from_secs(15 * 60);
/// How long the API server may be unavailable. The pods keep working meanwhile.
const MAX_API_OUTAGE: Duration = Duration::from_secs(5 * 60);
/// How long the first pod may take to start.
const START_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// A Job and the state of reading its pods' logs. Call [`Self::remove`] in any case.
pub struct WorkerJob {
    run: Run,
    started: Instant,
    /// When the log of each pod was last requested with success, by pod name.
    last_reads: BTreeMap<String, Instant>,
    /// How the Job has ended, once it has.
    end: Option<Result<(), InfraError>>,
}

impl WorkerJob {
    /// Prepares a Job in the cluster that `options` select. Their settings for nodes and faults are ignored.
    #[must_use]
    pub fn new(options: KubernetesOptions) -> Self {
        let options = KubernetesOptions {
            persistence: Persistence::Ephemeral,
            agent_requirements: trialnet_model::AgentRequirements::default(),
            ..options
        };
        let run = Run::new(options, tokio::sync::mpsc::unbounded_channel().0);
        Self {
            run,
            started: Instant::now(),
            last_reads: BTreeMap::new(),
            end: None,
        }
    }

    async fn environment(&self) -> Result<Arc<Environment>, InfraError> {
        let scope = &self.run.scope;
        let activity = if scope.is_shared() {
            Activity::SharedNamespace(&scope.namespace)
        } else {
            Activity::Run(&scope.namespace)
        };
        self.run.environment(activity).await.cloned()
    }

    /// Creates the Job, whose pods should end soon after `deadline`. Returns its namespace.
    ///
    /// # Errors
    /// If the cluster cannot be used, or there is no image.
    pub async fn start(&mut self, spec: &WorkerSpec, deadline: SystemTime) -> Result<String, InfraError> {
        let env = self.environment().await?;
        let image = prepare_image(&env, spec).await?;
        let (options, _) = env.object_options(&[], &[]).await?;
        let timeout = deadline.duration_since(SystemTime::now()).unwrap_or_default() + GRACE;
        env.api.apply(&crate::objects::setup::prerequisites(&options)).await?;
        for object in workers::build(spec, &image, timeout, &options) {
            env.api.apply_one(&object).await?;
        }
        self.started = Instant::now();
        Ok(env.scope.namespace.clone())
    }

    /// Returns the recent output of all pods, which overlaps that of the previous call; `None` once the Job is
    /// complete.
    ///
    /// # Errors
    /// If the Job has failed, no pod starts, or the command fails in all pods.
    pub async fn read_output(&mut self) -> Result<Option<String>, InfraError> {
        if let Some(end) = self.end.take() {
            return end.map(|()| None);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        let env = self.environment().await?;
        let namespace = &env.scope.namespace;
        let name = env.scope.name(NAME);
        // The status comes first, so that the logs of a complete Job are complete.
        let selector = format!("batch.kubernetes.io/job-name={name}");
        let read_status = || async {
            let job: Option<Job> = env.api.get(Some(namespace), &name).await?;
            let pods: Vec<Pod> = env.api.list(Some(namespace), &selector).await?;
            Ok((job, pods))
        };
        let deadline = Instant::now() + MAX_API_OUTAGE;
        let (job, pods) = read_status
            .retry(ConstantBuilder::new().with_delay(POLL_INTERVAL).without_max_times())
            .when(|failure: &Failure| failure.cause.is_transient() && Instant::now() < deadline)
            .await?;
        let logs = kube::Api::<Pod>::namespaced(env.api.client().clone(), namespace);
        let mut output = String::new();
        let mut unread = None;
        for pod in &pods {
            match self.read_log(&logs, pod.name_any()).await {
                None if json!(pod.status)["phase"] == "Succeeded" => unread = Some(pod.name_any()),
                text => output.extend(text),
            }
            output.push('\n');
        }
        if self.last_reads.is_empty() && self.started.elapsed() > START_TIMEOUT {
            let inspect = env.api.kubectl(Some(namespace), "get events");
            let help = format!("while it runs, see `{inspect}`");
            self.end = Some(Err(job_error(&name, "no pod has started").with_help(help)));
        } else if let Some(end) = find_end(job, &pods) {
            self.end = Some(match (end, unread) {
                (JobEnd::Complete, None) => Ok(()),
                (JobEnd::Complete, Some(pod)) => {
                    Err(job_error(&name, &format!("the last output of {pod} cannot be read")))
                }
                (JobEnd::Failed(reason), _) => Err(job_error(&name, &reason)),
            });
        }
        Ok(Some(output))
    }

    /// Returns a pod's output since shortly before the last read; `None` if the pod has not started, or is gone.
    async fn read_log(&mut self, pods: &kube::Api<Pod>, name: String) -> Option<String> {
        let params = LogParams {
            container: Some(NAME.to_owned()),
            since_seconds: self
                .last_reads
                .get(&name)
                .map(|read| (read.elapsed() + LOG_TIMEOUT).as_secs().cast_signed()),
            ..LogParams::default()
        };
        let requested = Instant::now();
        let text = tokio::time::timeout(LOG_TIMEOUT, pods.logs(&name, &params))
            .await
            .ok()?
            .ok()?;
        if !text.is_empty() {
            self.last_reads.insert(name, requested);
        }
        Some(text)
    }

    /// Removes the Job with its pods, and returns a description of each leftover.
    pub async fn remove(self) -> Vec<String> {
        self.run.stop();
        self.run.remove().await
    }
}

async fn prepare_image(env: &Environment, spec: &WorkerSpec) -> Result<Image, InfraError> {
    if let Some(name) = &spec.image {
        image::copy_from_host(&env.cluster, name).await?;
        return Ok(Image {
            name: name.clone(),
            program: None,
            search: None,
            pull: env.options.settings.pull_policy.unwrap_or(PullPolicy::IfNotPresent),
            has_agent: false,
        });
    }
    if env.cluster.provider == Provider::Existing {
        let error = InfraError::new(
            InfraCode::ClusterConfig,
            "trialnet cannot load an image into this cluster",
        );
        return Err(error.with_help("push an image with `trialnet` and the chain's binaries, and name it in --image"));
    }
    let built = image::from_binaries(&env.options.exe, &spec.programs)?;
    image::load(&env.cluster, std::slice::from_ref(&built)).await?;
    Ok(Image {
        name: built.tag,
        program: None,
        search: None,
        pull: PullPolicy::Never,
        has_agent: false,
    })
}

fn job_error(name: &str, reason: &str) -> InfraError {
    InfraError::new(InfraCode::StartFailed, format!("the Job {name} has failed: {reason}"))
}

/// How a Job has ended.
enum JobEnd {
    Complete,
    /// The Job has failed for this reason.
    Failed(String),
}

/// Returns how the Job has ended; `None` while it runs. If the command has failed in all pods, it would fail again.
fn find_end(job: Option<Job>, pods: &[Pod]) -> Option<JobEnd> {
    let Some(job) = job else {
        return Some(JobEnd::Failed("it was deleted".to_owned()));
    };
    let errors: Option<Vec<String>> = pods.iter().map(find_command_error).collect();
    if let Some(error) = errors.and_then(|mut errors| errors.pop()) {
        return Some(JobEnd::Failed(error));
    }
    let mut conditions = job
        .status?
        .conditions?
        .into_iter()
        .filter(|condition| condition.status == "True");
    conditions.find_map(|condition| match condition.type_.as_str() {
        "Complete" => Some(JobEnd::Complete),
        "Failed" => Some(JobEnd::Failed(condition.message.unwrap_or_default())),
        _ => None,
    })
}

/// Returns the error with which the command has ended by itself, if it has.
fn find_command_error(pod: &Pod) -> Option<String> {
    let status = json!(pod.status);
    let is_disrupted = crate::api::is_terminating(pod) || status["reason"].is_string();
    if is_disrupted {
        return None;
    }
    let exit = status.pointer("/containerStatuses/0/state/terminated")?;
    let code = exit["exitCode"].as_i64().filter(|code| (1..=128).contains(code))?;
    let output = exit["message"].as_str().unwrap_or_default();
    let error = output.rfind("\nerror: ").map_or(output, |start| &output[start..]);
    Some(format!("trialnet exited with code {code}: {}", error.trim()))
}
