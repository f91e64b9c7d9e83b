//! Follows one component's log across stream interruptions, container restarts and pod replacements.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Api, LogParams};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use trialnet_model::sync::lock;

use super::OPEN_TIMEOUT;
use super::file::{Log, StreamEnd, copy};
use super::sync::{LogGap, Progress};
use crate::api::watch::{Container, PodWatcher};

/// Delay between attempts to open a container's log stream.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(250);
/// How long to keep reading a container's log after its replacement, since a force-deleted container may still run.
const REPLACED_GRACE: Duration = Duration::from_secs(2);
/// How long container logs are still read after [`super::Logs::finish`] is called.
const STOP_GRACE: Duration = Duration::from_millis(200);
/// How many attempts are made to read the remaining log of an exited container.
const ATTEMPTS: usize = 4;

/// Writes the logs of one component's successive containers into one file.
#[derive(Clone, Debug)]
pub(super) struct Follower {
    pub(super) api: Api<Pod>,
    pub(super) pods: PodWatcher,
    pub(super) pod: String,
    pub(super) container: String,
    pub(super) path: PathBuf,
    pub(super) stop: CancellationToken,
    pub(super) from: Option<Timestamp>,
    pub(super) progress: Arc<Mutex<Progress>>,
}

/// Whether a container is running, has exited, or has been replaced in its pod. This decides how to read its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ContainerPhase {
    /// The container is running.
    Running,
    /// The container has exited, and the kubelet has not restarted it yet.
    Exited,
    /// The kubelet has restarted the container; the old log is still available, as with `kubectl logs --previous`.
    Previous,
    /// The container is neither the pod's current nor its previous one, so its log is unavailable.
    Lost,
}

impl Follower {
    /// Copies the logs of the component's successive containers into its log file, until log collection is stopped.
    /// Fails if lines may be missing.
    pub(super) async fn run(self) -> Result<(), LogGap> {
        let followed = self.read_all().await;
        followed.inspect_err(|gap| lock(&self.progress).record_gap(gap.clone()))
    }

    async fn read_all(&self) -> Result<(), LogGap> {
        let mut log = Log::open(&self.path, Arc::clone(&self.progress))?;
        let mut done = String::new();
        let mut missing = None;
        while let Some(container) = self.next_container(&done).await {
            // The previous container was missed, or was not read to its end.
            if let Some(former) = &container.last
                && !former.id.is_empty()
                && former.id != done
            {
                missing = missing.or(self.read(&former.id, &mut log).await?);
            }
            done = container.id;
            missing = missing.or(self.read(&done, &mut log).await?);
            if let Some(reason) = &missing {
                lock(&self.progress).record_gap(reason.clone());
            }
        }
        missing.map_or(Ok(()), Err)
    }

    /// Copies the log of the failed init container `id` into its log file, if the kubelet still has it. No check reads
    /// that file, so missing lines are not an error.
    pub(super) async fn read_failed_init(self, id: String) -> Result<(), LogGap> {
        let mut log = Log::open(&self.path, Arc::default())?;
        self.read(&id, &mut log).await?;
        Ok(())
    }

    /// Waits until the component has a container whose ID is not `done`; `None` if log collection is stopped first.
    async fn next_container(&self, done: &str) -> Option<Container> {
        let mut pods = self.pods.clone();
        loop {
            let stopped = self.stop.is_cancelled();
            let current = self
                .current()
                .filter(|container| !container.id.is_empty() && container.id != done);
            if current.is_some() || stopped {
                return current;
            }
            self.stop.run_until_cancelled(pods.changed()).await;
        }
    }

    pub(super) fn current(&self) -> Option<Container> {
        self.pods.with_view(|view| {
            // A replacement with another name, as in a Deployment, has a follower of its own.
            let pod = view.pods.get(&self.pod)?;
            pod.container(&self.container).cloned()
        })
    }

    fn phase(&self, id: &str) -> ContainerPhase {
        match self.current() {
            Some(current) if current.id == id && current.is_running() => ContainerPhase::Running,
            Some(current) if current.id == id => ContainerPhase::Exited,
            Some(current) if current.last.as_ref().is_some_and(|last| last.id == id) => ContainerPhase::Previous,
            _ => ContainerPhase::Lost,
        }
    }

    /// Copies the whole log of the container `id` into `log`. Returns `Some(reason)` if its last lines may be missing.
    async fn read(&self, id: &str, log: &mut Log) -> io::Result<Option<LogGap>> {
        let mut attempts = 0;
        let mut ended = false;
        log.has_current_lines = false;
        loop {
            let phase = self.phase(id);
            if phase == ContainerPhase::Lost {
                if !ended {
                    lock(&self.progress).cut_off();
                }
                return Ok(None);
            }
            let stopped = self.stop.is_cancelled();
            let follow = phase == ContainerPhase::Running && !stopped;
            let stream = self.stream(id, log, phase, follow);
            let end = if follow {
                tokio::select! {
                    end = stream => end?,
                    () = self.wait_until_replaced(id) => StreamEnd::Cancelled,
                    () = self.wait_for_stop() => StreamEnd::Cancelled,
                }
            } else {
                stream.await?
            };
            match end {
                // Only a read after the container exited is known to be complete.
                StreamEnd::Eof if !follow => return Ok(None),
                StreamEnd::Eof => ended = true,
                StreamEnd::Cancelled => ended = false,
                StreamEnd::Broken(reason) if !follow => {
                    attempts += 1;
                    if attempts >= ATTEMPTS {
                        // The kubelet removes old containers, but a log that was followed to its end is complete
                        // anyway.
                        return Ok((!ended).then_some(LogGap::Unreadable(reason)));
                    }
                }
                StreamEnd::Broken(_) => ended = false,
            }
            if !stopped {
                self.wait_for_phase_change(id, phase).await;
            }
        }
    }

    /// Waits up to [`RETRY_DELAY`] for the container `id` to leave the phase `from`.
    async fn wait_for_phase_change(&self, id: &str, from: ContainerPhase) {
        let mut pods = self.pods.clone();
        let moved = async {
            while self.phase(id) == from {
                pods.changed().await;
            }
        };
        drop(timeout(RETRY_DELAY, moved).await);
    }

    /// Resolves [`REPLACED_GRACE`] after the container with this ID is replaced.
    async fn wait_until_replaced(&self, id: &str) {
        let mut pods = self.pods.clone();
        while matches!(self.phase(id), ContainerPhase::Running | ContainerPhase::Exited) {
            pods.changed().await;
        }
        sleep(REPLACED_GRACE).await;
    }

    async fn wait_for_stop(&self) {
        self.stop.cancelled().await;
        sleep(STOP_GRACE).await;
    }

    /// Opens the log stream of the container `id`, and appends its new lines to `log`. Fails only if writing the file fails.
    async fn stream(&self, id: &str, log: &mut Log, phase: ContainerPhase, follow: bool) -> io::Result<StreamEnd> {
        let params = LogParams {
            container: Some(self.container.clone()),
            follow,
            previous: phase == ContainerPhase::Previous,
            since_time: log.since().or(self.from),
            timestamps: true,
            ..LogParams::default()
        };
        let opened = timeout(OPEN_TIMEOUT, Box::pin(self.api.log_stream(&self.pod, &params))).await;
        let stream = match opened {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) => return Ok(StreamEnd::Broken(error.to_string())),
            Err(_) => return Ok(StreamEnd::Broken("timed out opening the log stream".to_owned())),
        };
        // The request names only the pod, so a slow one may have reached the next container.
        let now = self.phase(id);
        if now != phase && now != ContainerPhase::Exited {
            return Ok(StreamEnd::Broken(
                "the container was replaced while its log was opened".to_owned(),
            ));
        }
        copy(std::pin::pin!(stream), log, follow).await
    }
}
