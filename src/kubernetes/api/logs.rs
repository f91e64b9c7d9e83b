//! Streams container logs and events into the run directory, and dumps objects.
//!
//! One task per file `logs/<node>.<component>.log` reads that component's containers in order, across restarts and pod
//! replacements. An interrupted stream is resumed a few seconds before its last line; duplicates are recognized by the
//! runtime's nanosecond timestamps and dropped. Three things cannot be recovered: the last lines of a deleted pod,
//! lines that the kubelet rotated away, and a container that started and exited between two watch updates.

mod dump;
mod file;
mod follow;
mod sync;

use std::collections::{BTreeMap, HashSet};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use fs_err::{File, OpenOptions};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kube::Client;
use kube::api::{Api, LogParams};
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use trialnet_agent::data::files::log_path;
use trialnet_logs::crash::ExitLog;
use trialnet_model::NodeName;
use trialnet_model::error::InfraError;
use trialnet_model::sync::lock;
use trialnet_secrets as secrets;
use trialnet_tasks as tasks;

pub use self::dump::dump;
use self::follow::Follower;
pub use self::sync::LogGap;
use super::watch::{CrashedContainer, Event, PodError, PodWatcher};
use crate::provider::with_retries;

/// Timeout for one attempt to open a log stream. An API server gives up on a request after a minute.
const OPEN_TIMEOUT: Duration = Duration::from_secs(90);
/// Timeout for the log of a container that has crashed. Its exit is recorded only afterwards.
const EXIT_LOG_TIMEOUT: Duration = Duration::from_secs(10);

/// Streams the logs of a namespace into a run directory. Dropping it aborts the streams.
#[derive(Debug)]
#[must_use = "dropping this stops the log streams"]
pub struct Logs {
    collector: Arc<Collector>,
    task: tokio::sync::Mutex<Option<AbortOnDropHandle<Vec<LogGap>>>>,
}

impl Logs {
    /// Starts streaming every container of the watched pods into `logs/<node>.<component>.log` under `dir`. Also writes
    /// events to `events.jsonl`, and the last state of each deleted pod to `objects`.
    ///
    /// A pod without a node label uses its own name. Init containers get a file only if they fail. Logs are read from
    /// the start, except for attached pods, which are read from now on.
    ///
    /// # Errors
    /// If a directory or file cannot be created.
    pub fn spawn(client: Client, namespace: &str, pods: PodWatcher, dir: &Path) -> io::Result<Self> {
        fs_err::create_dir_all(dir.join("logs"))?;
        let events = append(&dir.join("events.jsonl"))?;
        let collector = Arc::new(Collector {
            api: Api::namespaced(client, namespace),
            from: pods.with_view(|view| view.is_attached).then(Timestamp::now),
            pods,
            dir: dir.to_owned(),
            stop: CancellationToken::new(),
            teardown: CancellationToken::new(),
            followers: Mutex::default(),
        });
        let task = tasks::spawn(Arc::clone(&collector).run(events));
        let task = Some(AbortOnDropHandle::new(task)).into();
        Ok(Self { collector, task })
    }

    /// Waits until a node's log files contain everything that its containers have written so far.
    ///
    /// # Errors
    /// The reason why lines may be missing.
    pub async fn sync(&self, node: &NodeName) -> Result<(), LogGap> {
        if self.collector.stop.is_cancelled() {
            return Err(LogGap::Stopped);
        }
        let followers = lock(&self.collector.followers).get(node).cloned();
        for follower in followers.unwrap_or_default() {
            Box::pin(follower.sync()).await?;
        }
        Ok(())
    }

    /// Signals that teardown has begun, so the state of pods deleted from now on is not saved in the run directory.
    pub(crate) fn begin_teardown(&self) {
        self.collector.teardown.cancel();
    }

    /// Reads the containers' remaining log lines, for at most `limit`, and stops. Call this before the pods are
    /// deleted. Returns the reason for each incomplete log.
    pub async fn finish(&self, limit: Duration) -> Vec<LogGap> {
        self.collector.stop.cancel();
        let Some(task) = self.task.lock().await.take() else {
            return Vec::new();
        };
        let gaps = timeout(limit, task).await.ok().and_then(Result::ok);
        gaps.unwrap_or_else(|| vec![LogGap::Stopped])
    }
}

/// Converts a [`PodError`] into an [`InfraError`]. If a container crashed, appends the cause found in its log.
pub async fn explain(client: &Client, namespace: &str, mut error: PodError) -> InfraError {
    if let Some(crashed) = &error.crashed {
        error.message += &exit_log(client, namespace, crashed).await.explanation();
    }
    error.into()
}

/// Fetches the end of a terminated container's log; empty if it cannot be fetched.
pub(crate) async fn exit_log(client: &Client, namespace: &str, crashed: &CrashedContainer) -> ExitLog {
    /// The number of log lines to fetch: enough to reach a crash's cause behind a dump of thousands of goroutines.
    const LINES: i64 = 100_000;
    let api: Api<Pod> = Api::namespaced(client.clone(), namespace);
    // The container may have just been restarted.
    for previous in [crashed.restarted, !crashed.restarted] {
        let params = LogParams {
            container: Some(crashed.container.clone()),
            previous,
            tail_lines: Some(LINES),
            ..LogParams::default()
        };
        if let Ok(text) = Box::pin(with_retries(EXIT_LOG_TIMEOUT, || api.logs(&crashed.pod, &params))).await
            && !text.is_empty()
        {
            return ExitLog::from_bytes(text.as_bytes());
        }
    }
    ExitLog::default()
}

fn append(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).open(path)
}

/// The task that spawns a log [`Follower`] for each container and writes Kubernetes events to `events.jsonl`.
#[derive(Debug)]
struct Collector {
    api: Api<Pod>,
    pods: PodWatcher,
    /// The run directory, into which the logs and events are written.
    dir: PathBuf,
    stop: CancellationToken,
    teardown: CancellationToken,
    /// Log lines older than this time are not collected; `None` collects all lines.
    from: Option<Timestamp>,
    /// The tasks that stream container logs into files, by node name.
    followers: Mutex<BTreeMap<NodeName, Vec<Follower>>>,
}

impl Collector {
    async fn run(self: Arc<Self>, mut events: File) -> Vec<LogGap> {
        let mut pods = self.pods.clone();
        let mut written = 0;
        let mut dumped = 0;
        let mut failed_inits = HashSet::new();
        let mut followed = HashSet::new();
        let mut tasks = JoinSet::new();
        let mut results = Vec::new();
        loop {
            let stopped = self.stop.is_cancelled();
            let (current, new_events, deleted) = pods.with_view(|view| {
                let new: Vec<Event> = view.new_events(&mut written).cloned().collect();
                // The output of a relay must not become part of its node's log.
                let current: Vec<_> = view.run_pods().filter(|pod| !pod.is_relay()).cloned().collect();
                (current, new, view.deleted_pods[dumped..].to_vec())
            });
            dumped += deleted.len();
            if !self.teardown.is_cancelled() {
                results.extend(deleted.iter().map(|pod| dump::dump_deleted_pod(pod, &self.dir)));
            }
            results.extend(new_events.iter().map(|event| writeln!(events, "{}", event_line(event))));
            results.retain(Result::is_err);
            for pod in current {
                let node = &pod.node.unwrap_or_else(|| pod.name.as_str().into());
                for container in pod.containers {
                    if container.init {
                        if let Some(failed) = container.last_termination().filter(|ended| ended.code != 0)
                            && failed_inits.insert(failed.id.clone())
                        {
                            let follower = self.follower(node, &pod.name, &container.name);
                            tasks.spawn(Box::pin(follower.read_failed_init(failed.id.clone())));
                        }
                    } else if followed.insert((pod.name.clone(), container.name.clone())) {
                        let follower = self.follower(node, &pod.name, &container.name);
                        lock(&self.followers)
                            .entry(node.clone())
                            .or_default()
                            .push(follower.clone());
                        tasks.spawn(Box::pin(follower.run()));
                    }
                }
            }
            if stopped {
                break;
            }
            self.stop.run_until_cancelled(pods.changed()).await;
        }
        let mut gaps: Vec<LogGap> = results.into_iter().filter_map(Result::err).map(LogGap::from).collect();
        while let Some(ended) = tasks.join_next().await {
            gaps.extend(ended.map_or(Some(LogGap::Stopped), Result::err));
        }
        gaps
    }

    fn follower(&self, node: &NodeName, pod: &str, container: &str) -> Follower {
        Follower {
            api: self.api.clone(),
            pods: self.pods.clone(),
            pod: pod.to_owned(),
            container: container.to_owned(),
            path: log_path(&self.dir, node, container),
            stop: self.stop.clone(),
            from: self.from,
            progress: Arc::default(),
        }
    }
}

fn event_line(event: &Event) -> serde_json::Value {
    secrets::current().mask_value(json!({
        "time": event.time.map(|time| time.to_string()),
        "type": if event.warning { "Warning" } else { "Normal" },
        "kind": event.kind,
        "name": event.name,
        "uid": event.uid,
        "reason": event.reason,
        "message": event.message,
        "count": event.count,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mock::{MockResponse, server};

    #[tokio::test(start_paused = true)]
    async fn the_log_of_a_failed_init_container_is_read_after_its_restart() {
        let pod = json!({
            "metadata": { "name": "a", "uid": "1" },
            "spec": { "initContainers": [{ "name": "prepare" }], "containers": [] },
            "status": { "initContainerStatuses": [{
                "name": "prepare",
                "containerID": "second",
                "state": { "running": {} },
                "lastState": { "terminated": { "containerID": "first", "exitCode": 3 } },
            }] },
        });
        let (client, _) = server(move |request| match request.route().as_str() {
            "GET /api/v1/namespaces/run/pods" if !request.path.contains("watch=true") => {
                MockResponse::Json(200, json!({ "metadata": { "resourceVersion": "1" }, "items": [pod] }))
            }
            "GET /api/v1/namespaces/run/pods/a/log" if request.path.contains("previous=true") => {
                MockResponse::Text("2026-01-01T00:00:00.000000000Z not yet\n")
            }
            _ => MockResponse::Hangs,
        });
        let dir = tempfile::tempdir().unwrap();
        let pods = PodWatcher::spawn(&crate::api::Api::new(client.clone()), "run", None);
        let logs = Logs::spawn(client, "run", pods, dir.path()).unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;

        assert_eq!(logs.finish(OPEN_TIMEOUT).await, []);
        let text = fs_err::read_to_string(log_path(dir.path(), &"a".into(), "prepare")).unwrap();
        assert_eq!(text, "not yet\n");
    }

    #[tokio::test(start_paused = true)]
    async fn the_follower_of_a_deleted_pod_does_not_read_a_replacement_with_another_name() {
        let pod = json!({
            "metadata": { "name": "new", "uid": "2", "labels": { crate::objects::NODE: "a" } },
            "spec": { "containers": [{ "name": "core" }] },
            "status": { "containerStatuses": [{ "name": "core", "containerID": "2", "state": { "running": {} } }] },
        });
        let (client, _) = server(move |request| match request.path.contains("watch=true") {
            false if request.route().ends_with("/pods") => {
                MockResponse::Json(200, json!({ "metadata": { "resourceVersion": "1" }, "items": [pod] }))
            }
            _ => MockResponse::Hangs,
        });
        let collector = Collector {
            pods: PodWatcher::spawn(&crate::api::Api::new(client.clone()), "run", None),
            api: Api::namespaced(client, "run"),
            dir: PathBuf::new(),
            stop: CancellationToken::new(),
            teardown: CancellationToken::new(),
            from: None,
            followers: Mutex::default(),
        };
        tokio::time::sleep(Duration::from_secs(1)).await;

        assert_eq!(collector.pods.pod_of(&"a".into()).unwrap().name, "new");
        assert!(collector.follower(&"a".into(), "new", "core").current().is_some());
        assert!(collector.follower(&"a".into(), "old", "core").current().is_none());
    }
}
