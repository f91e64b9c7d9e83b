//! Jobs: runs a chain's binary to completion in a pod, before the network is applied.
//!
//! The pod mounts the same PersistentVolumeClaims as the node's pod, so that the job's output (such as a key) is there
//! when the node starts. The pod is deleted afterwards, and its log is saved in the run directory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::api::{ApiResource, DeleteParams, LogParams};
use serde::Serialize;
use tokio::time::Instant;
use trialnet_model::Ms;
use trialnet_model::crash::ExitLog;
use trialnet_model::error::{InfraError, infra_error};
use trialnet_model::spec::{Job, JobOutput, Program};

use crate::api::Manifest;
use crate::api::watch::{Container, PodWatcher, State, Terminated};
use crate::objects::job::{self as object, CONTAINER, JOB};
use crate::objects::{self, Image};
use crate::provider::with_retries;
use crate::{ClusterHandle, Kubernetes, Shared};

/// How long a new namespace may take to get its service account.
const SERVICE_ACCOUNT_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay between attempts to create a pod in a new namespace, and the longest interval between pod checks.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout for reading the log of a terminated pod.
const LOG_TIMEOUT: Duration = Duration::from_secs(10);

/// State that the jobs of a run share.
#[derive(Default)]
pub(crate) struct Jobs {
    /// Object options by binary, so that each image is built and loaded once.
    prepared: tokio::sync::Mutex<BTreeMap<String, Arc<objects::Options>>>,
}

impl Kubernetes {
    pub(crate) async fn do_run_job(&self, job: &Job) -> Result<JobOutput, InfraError> {
        let handle = self.cluster_handle().await?;
        if self.shared.options.persistence.is_lost(true) && !job.volumes.is_empty() {
            return Err(infra_error(
                "infra/render",
                format!("a volume that keeps the output of the job {}", job.name),
                "this kind of volume is deleted with the job's pod; use `persistence = \"volume\"`",
            ));
        }
        let options = self.shared.prepare(handle, job).await?;
        let image = match &job.program {
            Program::Trialnet => options.own_image.clone(),
            Program::Chain { .. } | Program::Attached => self.shared.image(&options, job)?,
        };
        let name = object::pod_name(&job.name);
        let namespace = Some(options.namespace.as_str());
        let done = async {
            // Start the watch before creating the pod, so that no state change is missed.
            let pods = PodWatcher::spawn(&handle.api, &options.namespace, Some(&format!("{JOB}={name}")));
            let claims: Vec<_> = object::claims(job, &options)
                .iter()
                .map(manifest::<PersistentVolumeClaim>)
                .collect();
            handle.api.apply_manifests(&claims).await?;
            create_pod(handle, manifest::<Pod>(&object::pod(job, &image, &options))).await?;
            let terminated = match wait_for_exit(&pods, job, &name, self.shared.options.start).await {
                Ok(terminated) => terminated,
                Err(error) => return Err(handle.add_entry_point(pods.get(&name), error).await),
            };
            self.shared.output(handle, job, &name, &terminated).await
        };
        let done = done.await;
        // Delete the pod even if it is still running. If that fails, it is deleted with the namespace.
        let params = DeleteParams::default().grace_period(0);
        if let Err(failure) = handle.api.delete::<Pod>(namespace, &name, &params).await {
            tracing::debug!("{failure}");
        }
        done
    }
}

impl Shared {
    /// Builds and loads the binary's image and creates the namespace, once per binary.
    async fn prepare(&self, handle: &ClusterHandle, job: &Job) -> Result<Arc<objects::Options>, InfraError> {
        let mut prepared = self.jobs.prepared.lock().await;
        let program = format!("{:?}", job.program);
        if let Some(options) = prepared.get(&program) {
            return Ok(Arc::clone(options));
        }
        let (mut options, _) = self.object_options(handle, &[object::spec(job)], Vec::new()).await?;
        // Other nodes use the same binary, so drop the node name from the key.
        let images = std::mem::take(&mut options.images).into_iter();
        options.images = images
            .map(|((_, component), image)| ((String::new(), component), image))
            .collect();
        handle.api.apply(&objects::namespace(&options)).await?;
        let options = Arc::new(options);
        prepared.insert(program, Arc::clone(&options));
        Ok(options)
    }

    fn image(&self, options: &objects::Options, job: &Job) -> Result<Image, InfraError> {
        let key = (String::new(), CONTAINER.to_owned());
        options.images.get(&key).cloned().ok_or_else(|| {
            infra_error(
                "infra/render",
                format!("an image for the job {}", job.name),
                format!("none was selected in {}", self.namespace),
            )
        })
    }

    /// Returns the job's output and saves it in the run directory. Fails if the job exited with an error.
    async fn output(
        &self,
        handle: &ClusterHandle,
        job: &Job,
        pod: &str,
        terminated: &Terminated,
    ) -> Result<JobOutput, InfraError> {
        let params = LogParams {
            container: Some(CONTAINER.to_owned()),
            ..LogParams::default()
        };
        let pods = kube::Api::<Pod>::namespaced(handle.client.clone(), &self.namespace);
        let read = Box::pin(with_retries(LOG_TIMEOUT, || pods.logs(pod, &params))).await;
        let read = read.map_err(|cause| cause.to_string());
        if let Ok(text) = &read {
            let path = self.logs().join(format!("{pod}.out"));
            if let Err(error) = fs_err::tokio::write(&path, text).await {
                return Err(infra_error(
                    "infra/run-directory",
                    "the output of a job",
                    error.to_string(),
                ));
            }
        }
        if terminated.code != 0 {
            let explanation = match read {
                Ok(text) => ExitLog::from_bytes(text.as_bytes()).explanation(),
                Err(cause) => format!("; could not read its log: {cause}"),
            };
            return Err(infra_error(
                "infra/job-failed",
                format!("the job {} succeeds", job.name),
                format!("{}{explanation}", terminated.describe()),
            ));
        }
        match read {
            Ok(text) => Ok(JobOutput {
                stdout: text.into_bytes(),
            }),
            Err(cause) => Err(infra_error(
                "infra/io",
                format!("the output of the job {}", job.name),
                cause,
            )),
        }
    }
}

/// Creates a pod. Retries while a new namespace lacks its service account, without which pods are rejected.
async fn create_pod(handle: &ClusterHandle, pod: Manifest) -> Result<(), InfraError> {
    let deadline = Instant::now() + SERVICE_ACCOUNT_TIMEOUT;
    loop {
        let refused = match handle.api.apply_manifests(std::slice::from_ref(&pod)).await {
            Ok(()) => return Ok(()),
            Err(refused) => refused,
        };
        let is_transient = refused.observed.contains("serviceaccount") && refused.observed.contains("not found");
        if !is_transient || Instant::now() > deadline {
            return Err(refused);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits for the job's container to terminate. Fails as soon as it is known that it cannot run, or on timeout. The
/// job's timeout counts from the start of its container; `start` limits the time until then, including the image pull.
async fn wait_for_exit(pods: &PodWatcher, job: &Job, name: &str, start: Ms) -> Result<Terminated, InfraError> {
    let mut pods = pods.clone();
    let mut deadline = Instant::now() + start.duration();
    let mut running = false;
    loop {
        let observed = pods.with_view(|view| {
            let Some(pod) = view.pods.get(name) else {
                return Err(format!("pod {name} does not exist"));
            };
            let container = pod.container(CONTAINER);
            let state = container.map(|container| &container.state);
            if !running && matches!(state, Some(State::Running { .. })) {
                (running, deadline) = (true, Instant::now() + job.timeout.duration());
            }
            if let Some(State::Terminated(terminated)) = state
                && container.and_then(Container::missing_binary).is_none()
                && !matches!(terminated.reason.as_str(), "StartError" | "ContainerCannotRun")
            {
                return Ok(Ok(terminated.clone()));
            }
            if let Some(found) = view.diagnose_pod(pod, Instant::now()) {
                return Ok(Err(found.error));
            }
            Err(format!("the pod {name} is {}: {state:?}", pod.phase))
        });
        let observed = match observed {
            Ok(known) => return known,
            Err(observed) => observed,
        };
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            let expected = match running {
                true => format!("the job {} finishes within {}", job.name, job.timeout),
                false => format!("the job {} starts within {start} (`timeouts.start`)", job.name),
            };
            return Err(infra_error("infra/job-timeout", expected, observed));
        }
        // Some conditions are errors only after they have lasted for a while.
        drop(tokio::time::timeout(left.min(POLL_INTERVAL), pods.changed()).await);
    }
}

fn manifest<K: kube::Resource<DynamicType = ()> + Serialize>(object: &K) -> Manifest {
    Manifest {
        resource: ApiResource::erase::<K>(&()),
        value: serde_json::to_value(object).expect("all object keys are strings"),
    }
}
