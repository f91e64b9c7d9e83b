//! Streams container logs and events into the run directory, and dumps objects.
//!
//! One task per file `logs/<node>.<component>.log` reads that component's containers in order, across restarts and pod
//! replacements. An interrupted stream is resumed a few seconds before its last line; duplicates are recognized by the
//! runtime's nanosecond timestamps and dropped. Three things cannot be recovered: the last lines of a deleted pod,
//! lines that the kubelet rotated away, and a container that started and exited between two watch updates.

mod sync;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use fs_err::{File, OpenOptions};
use futures::{AsyncBufRead, AsyncBufReadExt as _};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, PersistentVolumeClaim, Pod, ResourceQuota, Secret, Service};
use k8s_openapi::jiff::Timestamp;
use kube::api::{Api, ListParams, LogParams};
use kube::{Client, Resource, ResourceExt as _};
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use trialnet_agent::supervise::protocol::CONTINUED;
use trialnet_model::crash::ExitLog;
use trialnet_model::sync::lock;

use self::sync::{Followers, Progress};
use crate::api::watch::{Container, CrashedContainer, Event, PodWatcher, State};

/// The subdirectory of the run directory for object dumps.
const OBJECTS: &str = "objects";
/// Timeout for the API server to open a log stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// Idle timeout when reading a log without `follow`.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay between attempts to open a stream. Also the time allowed for the watch to report that a container exited.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// How long a stream continues after its container was replaced. A force-deleted container keeps running for a while.
const REPLACED_GRACE: Duration = Duration::from_secs(2);
/// How long streams continue after a stop is requested.
const STOP_GRACE: Duration = Duration::from_millis(200);
/// A stream is resumed this many seconds before its last line.
const RESUME_OVERLAP_SECS: i64 = 2;
/// Lines from this many recent seconds are remembered for deduplication.
const DEDUP_WINDOW_SECS: i64 = 10;
/// Longer lines are written in chunks.
const MAX_LINE_BYTES: usize = 1024 * 1024;
/// The length of the prefix that identifies a line, including its timestamp.
const HASHED_PREFIX_BYTES: usize = 128;
/// Attempts to read the remaining log of an exited container.
const ATTEMPTS: usize = 4;
/// Timeout for listing objects.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);

/// Streams the logs of a namespace into a run directory. Dropping it aborts the streams.
#[derive(Debug)]
#[must_use = "dropping this stops the log streams"]
pub struct Logs {
    stop: CancellationToken,
    teardown: CancellationToken,
    task: AbortOnDropHandle<Vec<String>>,
    followers: Followers,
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
        let (logs, objects) = (dir.join("logs"), dir.join(OBJECTS));
        fs_err::create_dir_all(&logs)?;
        fs_err::create_dir_all(&objects)?;
        let events = append(&dir.join("events.jsonl"))?;
        let (stop, teardown) = (CancellationToken::new(), CancellationToken::new());
        let attached = pods.with_view(|view| view.seats.is_some());
        let followers = Followers::default();
        let files = LogCollector {
            followers: followers.clone(),
            api: Api::namespaced(client, namespace),
            pods,
            logs,
            objects,
            stop: stop.clone(),
            teardown: teardown.clone(),
            from: attached.then(Timestamp::now),
        };
        let task = AbortOnDropHandle::new(tokio::spawn(Box::pin(files.run(events))));
        Ok(Self {
            stop,
            teardown,
            task,
            followers,
        })
    }

    /// Resolves when the files of a node hold everything that its containers have written so far.
    ///
    /// # Errors
    /// The reason why lines may be missing.
    pub fn sync(&self, node: &str) -> impl Future<Output = Result<(), String>> + Send + use<> {
        self.followers.clone().sync(node.to_owned())
    }

    /// Signals that teardown has begun, so pods deleted from now on are not dumped.
    pub fn begin_teardown(&self) {
        self.teardown.cancel();
    }

    /// Reads the remaining lines and stops. Call it before the pods are deleted to get complete logs. Returns a message
    /// for each incomplete log.
    pub async fn finish(self, limit: Duration) -> Vec<String> {
        let Self { stop, task, .. } = self;
        stop.cancel();
        match timeout(limit, task).await {
            Ok(Ok(missing)) => missing,
            Ok(Err(error)) => vec![format!("log streaming failed: {error}")],
            Err(_) => vec![format!(
                "timed out after {} s reading the remaining logs",
                limit.as_secs()
            )],
        }
    }
}

/// The end of a terminated container's output; empty if it cannot be fetched.
pub async fn exit_log(client: &Client, namespace: &str, crashed: &CrashedContainer) -> ExitLog {
    /// Enough to reach the cause of a crash behind a dump of thousands of goroutines.
    const LINES: i64 = 100_000;
    let api: Api<Pod> = Api::namespaced(client.clone(), namespace);
    let CrashedContainer {
        pod,
        container,
        restarted: again,
    } = crashed;
    // The container may have just been restarted.
    for previous in [*again, !*again] {
        let params = LogParams {
            container: Some(container.clone()),
            previous,
            tail_lines: Some(LINES),
            ..LogParams::default()
        };
        if let Ok(Ok(text)) = timeout(OPEN_TIMEOUT, Box::pin(api.logs(pod, &params))).await
            && !text.is_empty()
        {
            return ExitLog::from_bytes(text.as_bytes());
        }
    }
    ExitLog::default()
}

/// Writes the run's objects in a namespace to `objects/<kind>.<name>.yaml` under `dir`, with Secret values redacted.
/// Returns a message for each object that could not be dumped.
pub async fn dump(client: &Client, namespace: &str, dir: &Path) -> Vec<String> {
    let dir = dir.join(OBJECTS);
    if let Err(error) = fs_err::create_dir_all(&dir) {
        return vec![error.to_string()];
    }
    let mut missing = Vec::new();
    let client = || client.clone();
    let (pods, sets, claims, services, maps, secrets, quotas) = tokio::join!(
        list::<Pod>(Api::namespaced(client(), namespace)),
        list::<StatefulSet>(Api::namespaced(client(), namespace)),
        list::<PersistentVolumeClaim>(Api::namespaced(client(), namespace)),
        list::<Service>(Api::namespaced(client(), namespace)),
        list::<ConfigMap>(Api::namespaced(client(), namespace)),
        list::<Secret>(Api::namespaced(client(), namespace)),
        list::<ResourceQuota>(Api::namespaced(client(), namespace)),
    );
    for listed in [pods, sets, claims, services, maps, secrets, quotas] {
        match listed {
            Ok(objects) => missing.extend(objects.iter().filter_map(|object| object.write(&dir).err())),
            Err(reason) => missing.push(reason),
        }
    }
    let spaces: Api<Namespace> = Api::all(client());
    match timeout(LIST_TIMEOUT, spaces.get(namespace)).await {
        Ok(Ok(space)) => missing.extend(ObjectDump::new(&space).and_then(|object| object.write(&dir)).err()),
        Ok(Err(error)) => missing.push(format!("namespace {namespace}: {error}")),
        Err(_) => missing.push(format!("namespace {namespace}: request timed out")),
    }
    missing
}

struct ObjectDump {
    kind: String,
    name: String,
    value: serde_json::Value,
}

impl ObjectDump {
    fn new<K>(object: &K) -> Result<Self, String>
    where
        K: Resource<DynamicType = ()> + serde::Serialize,
    {
        let kind = K::kind(&()).into_owned();
        let name = object.name_any();
        let mut value = serde_json::to_value(object).map_err(|error| format!("{kind} {name}: {error}"))?;
        if let Some(metadata) = value.get_mut("metadata").and_then(serde_json::Value::as_object_mut) {
            metadata.remove("managedFields");
            // kubectl copies the whole object into this annotation, including secret data.
            if let Some(annotations) = metadata.get_mut("annotations").and_then(|it| it.as_object_mut()) {
                annotations.remove("kubectl.kubernetes.io/last-applied-configuration");
            }
        }
        if kind == "Secret" {
            for part in ["data", "stringData"] {
                if let Some(entries) = value.get_mut(part).and_then(serde_json::Value::as_object_mut) {
                    entries.values_mut().for_each(|value| *value = json!("not shown"));
                }
            }
        }
        if let Some(object) = value.as_object_mut() {
            object.insert("apiVersion".to_owned(), json!(K::api_version(&())));
            object.insert("kind".to_owned(), json!(kind));
        }
        Ok(Self { kind, name, value })
    }

    fn write(&self, dir: &Path) -> Result<(), String> {
        let Self { kind, name, value } = self;
        let text = serde_saphyr::to_string(value).map_err(|error| format!("{kind} {name}: {error}"))?;
        let path = dir.join(format!("{}.{name}.yaml", kind.to_lowercase()));
        fs_err::write(path, text).map_err(|error| error.to_string())
    }
}

async fn list<K>(api: Api<K>) -> Result<Vec<ObjectDump>, String>
where
    K: Resource<DynamicType = ()> + Clone + std::fmt::Debug + DeserializeOwned + serde::Serialize,
{
    let kind = K::kind(&());
    match timeout(LIST_TIMEOUT, Box::pin(api.list(&ListParams::default()))).await {
        Ok(Ok(objects)) => objects.items.iter().map(ObjectDump::new).collect(),
        Ok(Err(error)) => Err(format!("{kind}: {error}")),
        Err(_) => Err(format!("{kind}: request timed out")),
    }
}

fn append(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).open(path)
}

/// The task that spawns a follower for each container and writes the events.
struct LogCollector {
    followers: Followers,
    api: Api<Pod>,
    pods: PodWatcher,
    logs: PathBuf,
    objects: PathBuf,
    stop: CancellationToken,
    teardown: CancellationToken,
    /// The earliest time of lines to read; `None` reads all.
    from: Option<Timestamp>,
}

impl LogCollector {
    async fn run(self, mut events: File) -> Vec<String> {
        let mut pods = self.pods.clone();
        let mut written = 0;
        let mut dumped = 0;
        let mut failed_inits = HashSet::new();
        let mut followed = HashSet::new();
        let mut tasks = JoinSet::new();
        let mut missing = Vec::new();
        loop {
            let stopped = self.stop.is_cancelled();
            let (containers, new_events, gone) = pods.with_view(|view| {
                let mut containers = Vec::new();
                for pod in view.run_pods() {
                    let node = pod.node.as_ref().unwrap_or(&pod.name);
                    containers.extend(
                        pod.containers
                            .iter()
                            .map(|c| (node.clone(), pod.name.clone(), c.clone())),
                    );
                }
                let first = usize::try_from(written - view.dropped.min(written)).unwrap_or(0);
                let new: Vec<Event> = view.events.iter().skip(first).cloned().collect();
                written = view.dropped + view.events.len() as u64;
                (containers, new, view.deleted_pods[dumped..].to_vec())
            });
            dumped += gone.len();
            if !self.teardown.is_cancelled() {
                missing.extend(gone.iter().filter_map(|pod| self.dump_deleted_pod(pod).err()));
            }
            for event in &new_events {
                if let Err(error) = writeln!(events, "{}", event_line(event)) {
                    missing.push(error.to_string());
                }
            }
            for (node, pod, container) in containers {
                let follower = self.follower(&node, &pod, &container.name);
                if container.init {
                    if has_failed(&container) && failed_inits.insert(container.id.clone()) {
                        tasks.spawn(follower.read_failed_init());
                    }
                } else if followed.insert((pod, container.name)) {
                    self.followers.add(follower.clone());
                    tasks.spawn(async move {
                        let followed = Box::pin(follower.run()).await;
                        followed.inspect_err(|error| lock(&follower.progress).record_gap(error))
                    });
                }
            }
            if stopped {
                break;
            }
            tokio::select! {
                () = pods.changed() => {}
                () = self.stop.cancelled() => {}
            }
        }
        while let Some(ended) = tasks.join_next().await {
            match ended {
                Ok(Ok(())) => {}
                Ok(Err(reason)) => missing.push(reason),
                Err(error) => missing.push(format!("log stream task failed: {error}")),
            }
        }
        missing
    }

    /// Saves the last known state of a deleted pod, which the API server no longer has.
    fn dump_deleted_pod(&self, pod: &Pod) -> Result<(), String> {
        let uid = pod.uid().unwrap_or_default();
        let mut last = ObjectDump::new(pod)?;
        last.name = format!("{}.{}", last.name, uid.split('-').next().unwrap_or_default());
        last.write(&self.objects)
    }

    fn follower(&self, node: &str, pod: &str, container: &str) -> Follower {
        Follower {
            api: self.api.clone(),
            pods: self.pods.clone(),
            node: node.to_owned(),
            pod: pod.to_owned(),
            container: container.to_owned(),
            path: self.logs.join(format!("{node}.{container}.log")),
            stop: self.stop.clone(),
            from: self.from,
            progress: Arc::default(),
        }
    }
}

fn has_failed(container: &Container) -> bool {
    match &container.state {
        State::Terminated(ended) => ended.code != 0,
        State::Waiting { .. } | State::Running { .. } => container.last.as_ref().is_some_and(|last| last.code != 0),
    }
}

fn event_line(event: &Event) -> serde_json::Value {
    let Event {
        received: _,
        predates_run: _,
        time,
        warning,
        kind,
        name,
        uid,
        reason,
        message,
        count,
    } = event;
    json!({
        "time": time.map(|time| time.to_string()),
        "type": if *warning { "Warning" } else { "Normal" },
        "kind": kind,
        "name": name,
        "uid": uid,
        "reason": reason,
        "message": message,
        "count": count,
    })
}

/// Reads the successive containers of one component into one file.
#[derive(Clone, Debug)]
struct Follower {
    api: Api<Pod>,
    pods: PodWatcher,
    node: String,
    pod: String,
    container: String,
    path: PathBuf,
    stop: CancellationToken,
    from: Option<Timestamp>,
    progress: Arc<Mutex<Progress>>,
}

/// The state of a container relative to its pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ContainerPhase {
    /// The pod's current container, running.
    Running,
    /// The pod's current container, exited.
    Exited,
    /// Replaced by a newer container; its log is still available.
    Previous,
    /// Its log is no longer available.
    Lost,
}

/// The outcome of reading a log stream.
enum StreamEnd {
    /// The stream reached its end.
    Eof,
    /// The stream failed or could not be opened.
    Broken(String),
    /// The follower stopped reading.
    Cancelled,
}

impl Follower {
    async fn run(&self) -> Result<(), String> {
        let mut log = Log::open(&self.path).map_err(|error| error.to_string())?;
        log.progress = Arc::clone(&self.progress);
        let mut done = String::new();
        let mut missing = None;
        while let Some(container) = self.next_container(&done).await {
            let former = container.last.as_ref().map(|last| last.id.clone());
            // The previous container was missed, or was not read to its end.
            if let Some(former) = former.filter(|former| !former.is_empty() && *former != done) {
                missing = missing.or(self.read(&former, &mut log).await?);
            }
            done = container.id;
            missing = missing.or(self.read(&done, &mut log).await?);
            if let Some(reason) = &missing {
                lock(&self.progress).record_gap(reason);
            }
        }
        let incomplete = |reason| Err(format!("{} may be missing lines: {reason}", self.path.display()));
        missing.map_or(Ok(()), incomplete)
    }

    /// Reads the current log of a failed init container.
    async fn read_failed_init(self) -> Result<(), String> {
        let mut log = Log::open(&self.path).map_err(|error| error.to_string())?;
        for _ in 0..ATTEMPTS {
            if let StreamEnd::Eof = self.stream(&mut log, ContainerPhase::Exited, false).await? {
                break;
            }
            sleep(RETRY_DELAY).await;
        }
        Ok(())
    }

    /// Waits for the next container to start. Returns `None` if a stop was requested and there is no new container.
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
            tokio::select! {
                () = pods.changed() => {}
                () = self.stop.cancelled() => {}
            }
        }
    }

    fn current(&self) -> Option<Container> {
        self.pods.with_view(|view| {
            let pod = view.pods.get(&self.pod).or_else(|| view.pod_of(&self.node))?;
            pod.container(&self.container).cloned()
        })
    }

    fn phase(&self, id: &str) -> ContainerPhase {
        match self.current() {
            Some(current) if current.id == id => match current.state {
                State::Running { .. } => ContainerPhase::Running,
                State::Terminated(_) | State::Waiting { .. } => ContainerPhase::Exited,
            },
            Some(current) if current.last.as_ref().is_some_and(|last| last.id == id) => ContainerPhase::Previous,
            _ => ContainerPhase::Lost,
        }
    }

    /// Reads a container's log to its end. Returns `Some(reason)` if the last lines may be missing. Fails only on file
    /// errors.
    async fn read(&self, id: &str, log: &mut Log) -> Result<Option<String>, String> {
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
            let stream = self.stream(log, phase, follow);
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
                        return Ok(Some(reason).filter(|_| !ended));
                    }
                }
                StreamEnd::Broken(_) => ended = false,
            }
            if !stopped {
                self.wait_for_phase_change(id, phase).await;
            }
        }
    }

    /// Waits briefly for the watch to report a new phase of this container.
    async fn wait_for_phase_change(&self, id: &str, from: ContainerPhase) {
        let mut pods = self.pods.clone();
        let moved = async {
            while self.phase(id) == from {
                pods.changed().await;
            }
        };
        drop(timeout(RETRY_DELAY, moved).await);
    }

    /// Resolves a grace period after the container is replaced.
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

    /// Opens a stream and writes its new lines. Fails only on file errors.
    async fn stream(&self, log: &mut Log, phase: ContainerPhase, follow: bool) -> Result<StreamEnd, String> {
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
        copy(std::pin::pin!(stream), log, follow)
            .await
            .map_err(|error| error.to_string())
    }
}

/// Copies a stream into the log as data arrives. Fails only on file errors.
async fn copy(
    mut stream: std::pin::Pin<&mut (impl AsyncBufRead + Send)>,
    log: &mut Log<impl Write + Send>,
    follow: bool,
) -> io::Result<StreamEnd> {
    log.begin();
    let quiet = if follow { Duration::MAX } else { IDLE_TIMEOUT };
    loop {
        let bytes = match timeout(quiet, stream.fill_buf()).await {
            Ok(Ok(bytes)) => bytes,
            Ok(Err(error)) => return Ok(StreamEnd::Broken(error.to_string())),
            Err(_) => return Ok(StreamEnd::Broken("timed out reading the log stream".to_owned())),
        };
        if bytes.is_empty() {
            // When following, an unterminated line may have been cut off by the API server closing the stream.
            if !follow {
                log.end()?;
            }
            return Ok(log.kubelet_error.take().map_or(StreamEnd::Eof, StreamEnd::Broken));
        }
        let read = bytes.len();
        log.feed(bytes)?;
        stream.as_mut().consume(read);
        if let Some(reason) = log.kubelet_error.take() {
            return Ok(StreamEnd::Broken(reason));
        }
    }
}

/// A log file, with the state needed to drop duplicate lines.
struct Log<W = File> {
    file: W,
    /// Write counts of recent lines, by the second of their timestamp and by hash.
    recent: BTreeMap<i64, HashMap<u64, u32>>,
    /// Lines that the current stream may repeat, with their counts.
    skip: HashMap<u64, u32>,
    /// The start of an incomplete line, with its timestamp.
    partial: Vec<u8>,
    /// Whether the start of an overlong line has been written and its rest is pending.
    in_long_line: bool,
    /// Whether any line of the current container has been written.
    has_current_lines: bool,
    /// An error message that the kubelet sent instead of log lines.
    kubelet_error: Option<String>,
    /// Whether a resumed stream has yet to deliver its first line, which must be one that is known.
    resuming: bool,
    /// The latest timestamp of a line.
    newest: Option<Timestamp>,
    progress: Arc<Mutex<Progress>>,
}

impl Log {
    fn open(path: &Path) -> io::Result<Self> {
        append(path).map(Self::new)
    }
}

impl<W: Write> Log<W> {
    fn new(file: W) -> Self {
        Self {
            file,
            recent: BTreeMap::new(),
            skip: HashMap::new(),
            partial: Vec::new(),
            in_long_line: false,
            has_current_lines: false,
            kubelet_error: None,
            resuming: false,
            newest: None,
            progress: Arc::default(),
        }
    }

    /// Returns the time at which to resume the current container's stream, or `None` to read from its start. The API
    /// rounds to seconds.
    fn since(&self) -> Option<Timestamp> {
        let (newest, _) = self.recent.last_key_value().filter(|_| self.has_current_lines)?;
        Timestamp::from_second(newest - RESUME_OVERLAP_SECS).ok()
    }

    /// Resets the per-stream state for a new stream.
    fn begin(&mut self) {
        self.skip.clear();
        for (line, count) in self.recent.values().flatten() {
            *self.skip.entry(*line).or_default() += count;
        }
        self.partial.clear();
        self.in_long_line = false;
        self.kubelet_error = None;
        self.resuming = self.has_current_lines;
        lock(&self.progress).begin();
    }

    fn feed(&mut self, received: &[u8]) -> io::Result<()> {
        let mut bytes = received;
        let mut out = Vec::with_capacity(bytes.len());
        while let Some(end) = memchr::memchr(b'\n', bytes) {
            let (line, rest) = bytes.split_at(end + 1);
            bytes = rest;
            if self.partial.is_empty() {
                self.process_line(line, &mut out);
            } else {
                let mut whole = std::mem::take(&mut self.partial);
                whole.extend_from_slice(line);
                self.process_line(&whole, &mut out);
            }
        }
        self.partial.extend_from_slice(bytes);
        if self.partial.len() > MAX_LINE_BYTES {
            let piece = std::mem::take(&mut self.partial);
            self.process_line(&piece, &mut out);
            self.in_long_line = true;
        }
        self.file.write_all(&out)?;
        lock(&self.progress).advance(received, self.newest, Timestamp::now());
        Ok(())
    }

    /// Flushes the last line of a complete stream.
    fn end(&mut self) -> io::Result<()> {
        if self.partial.is_empty() && !self.in_long_line {
            return Ok(());
        }
        self.feed(b"\n")
    }

    /// Appends a timestamped line, or a chunk of one, to `out` unless it is a duplicate.
    fn process_line(&mut self, line: &[u8], out: &mut Vec<u8>) {
        if self.in_long_line {
            self.in_long_line = line.last() != Some(&b'\n');
            out.extend_from_slice(line.strip_suffix(CONTINUED).unwrap_or(line));
            return;
        }
        let mut hasher = DefaultHasher::new();
        line[..line.len().min(HASHED_PREFIX_BYTES)].hash(&mut hasher);
        let hash = hasher.finish();
        if let Some(left) = self.skip.get_mut(&hash).filter(|left| **left > 0) {
            *left -= 1;
            self.resuming = false;
            return;
        }
        let Some((time, text)) = split_timestamp(line) else {
            // A message from the kubelet itself, sent with status 200: "unable to retrieve container logs for …".
            self.kubelet_error
                .get_or_insert(String::from_utf8_lossy(line).trim().to_owned());
            return;
        };
        if std::mem::take(&mut self.resuming) {
            lock(&self.progress).record_gap("the kubelet rotated the log while its stream was interrupted");
        }
        self.newest = self.newest.max(Some(time));
        let newest = self.recent.last_key_value().map_or(i64::MIN, |(second, _)| *second);
        let second = time.as_second();
        *self.recent.entry(second).or_default().entry(hash).or_default() += 1;
        let oldest = newest.max(second).saturating_sub(DEDUP_WINDOW_SECS);
        while self
            .recent
            .first_key_value()
            .is_some_and(|(second, _)| *second < oldest)
        {
            self.recent.pop_first();
        }
        self.has_current_lines = true;
        out.extend_from_slice(text.strip_suffix(CONTINUED).unwrap_or(text));
    }
}

/// Splits a line into the kubelet's timestamp prefix and the text.
fn split_timestamp(line: &[u8]) -> Option<(Timestamp, &[u8])> {
    let space = line.iter().position(|byte| *byte == b' ')?;
    let time = std::str::from_utf8(&line[..space]).ok()?.parse().ok()?;
    Some((time, &line[space + 1..]))
}

#[cfg(test)]
mod tests {
    use futures::io::{AsyncReadExt as _, Cursor};
    use proptest::prelude::*;

    use super::*;

    fn line(second: u32, text: &str) -> String {
        format!("2026-01-01T00:{:02}:{:02}.5Z {text}\n", second / 60, second % 60)
    }

    fn text(log: &Log<Vec<u8>>) -> String {
        String::from_utf8(log.file.clone()).unwrap()
    }

    #[test]
    fn timestamps_are_stripped() {
        let mut log = Log::new(Vec::new());
        log.begin();
        log.feed(b"2026-01-01T00:00:00.123456789Z one\n2026-01-01T01:00:00.1+01:00 two\n2026-01-01T00:")
            .unwrap();
        log.feed(b"00:00Z \n2026-01-01T00:00:01Z rest").unwrap();
        assert_eq!(text(&log), "one\ntwo\n\n");
        log.end().unwrap();
        assert_eq!(text(&log), "one\ntwo\n\nrest\n");
        log.end().unwrap();
        assert_eq!(text(&log), "one\ntwo\n\nrest\n");
    }

    #[test]
    fn a_new_container_is_read_from_its_start() {
        let mut log = Log::new(Vec::new());
        assert_eq!(log.since(), None);
        log.begin();
        log.feed(line(30, "a").as_bytes()).unwrap();
        assert_eq!(log.since().unwrap().to_string(), "2026-01-01T00:00:28Z");
        log.has_current_lines = false;
        assert_eq!(log.since(), None);
    }

    #[test]
    fn a_line_that_the_supervisor_flushed_is_joined_again() {
        let mut log = Log::new(Vec::new());
        log.feed(line(1, "loading \x1f").as_bytes()).unwrap();
        assert_eq!(text(&log), "loading ");
        log.feed(line(2, "done").as_bytes()).unwrap();
        assert_eq!(text(&log), "loading done\n");
    }

    #[test]
    fn a_resumed_stream_without_a_known_line_has_a_gap() {
        let mut log = Log::new(Vec::new());
        for (stream, gap) in [
            (line(1, "a"), false),
            (line(1, "a") + &line(2, "b"), false),
            (line(9, "z"), true),
        ] {
            log.begin();
            log.feed(stream.as_bytes()).unwrap();
            assert_eq!(lock(&log.progress).gap.is_some(), gap, "{stream}");
        }
    }

    #[test]
    fn equal_lines_are_counted() {
        let mut log = Log::new(Vec::new());
        log.begin();
        log.feed([line(1, "x"), line(1, "x")].concat().as_bytes()).unwrap();
        log.begin();
        log.feed([line(1, "x"), line(1, "x"), line(1, "x")].concat().as_bytes())
            .unwrap();
        assert_eq!(text(&log), "x\nx\nx\n");
        log.begin();
        log.feed([line(1, "x"), line(1, "x"), line(1, "x")].concat().as_bytes())
            .unwrap();
        assert_eq!(text(&log), "x\nx\nx\n");
    }

    #[test]
    fn long_lines_are_written_in_pieces_and_memory_is_bounded() {
        let mut log = Log::new(Vec::new());
        log.begin();
        let long = "y".repeat(3 * MAX_LINE_BYTES);
        for piece in line(1, &long).as_bytes().chunks(100_000) {
            log.feed(piece).unwrap();
            assert!(log.partial.len() <= MAX_LINE_BYTES + 100_000);
        }
        log.feed(line(2, "next").as_bytes()).unwrap();
        assert_eq!(text(&log), format!("{long}\nnext\n"));
        for second in 3..600 {
            log.feed(line(second, "z").as_bytes()).unwrap();
        }
        assert!(log.recent.len() <= usize::try_from(DEDUP_WINDOW_SECS).unwrap() + 1);
    }

    #[tokio::test]
    async fn a_broken_stream_is_distinguished_from_eof() {
        let mut log = Log::new(Vec::new());
        let whole = [line(1, "a"), line(2, "b")].concat();
        let cut = &whole.as_bytes()[..whole.len() - 2];
        // The API server closes a lost stream as if it were complete.
        let end = copy(std::pin::pin!(Cursor::new(cut)), &mut log, true).await;
        assert!(matches!(end, Ok(StreamEnd::Eof)));
        assert_eq!(text(&log), "a\n");
        let failing = Cursor::new(cut).chain(Failing);
        let end = copy(std::pin::pin!(failing), &mut log, true).await;
        assert!(matches!(end, Ok(StreamEnd::Broken(_))));
        let end = copy(std::pin::pin!(Cursor::new(whole.as_bytes())), &mut log, false).await;
        assert!(matches!(end, Ok(StreamEnd::Eof)));
        assert_eq!(text(&log), "a\nb\n");
    }

    #[tokio::test]
    async fn kubelet_errors_are_not_written_to_the_log() {
        for end in ["", "\n"] {
            let mut log = Log::new(Vec::new());
            let message = "unable to retrieve container logs for containerd://1";
            let stream = format!("{}{message}{end}", line(1, "a"));
            let end = copy(std::pin::pin!(Cursor::new(stream.as_bytes())), &mut log, false).await;
            assert!(matches!(end, Ok(StreamEnd::Broken(reason)) if reason == message));
            assert_eq!(text(&log), "a\n");
            let end = copy(std::pin::pin!(Cursor::new(line(2, "b"))), &mut log, false).await;
            assert!(matches!(end, Ok(StreamEnd::Eof)));
            assert_eq!(text(&log), "a\nb\n");
        }
    }

    struct Failing;

    impl futures::AsyncRead for Failing {
        fn poll_read(
            self: std::pin::Pin<&mut Self>,
            _: &mut std::task::Context<'_>,
            _: &mut [u8],
        ) -> std::task::Poll<io::Result<usize>> {
            std::task::Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()))
        }
    }

    impl AsyncBufRead for Failing {
        fn poll_fill_buf(
            self: std::pin::Pin<&mut Self>,
            _: &mut std::task::Context<'_>,
        ) -> std::task::Poll<io::Result<&[u8]>> {
            std::task::Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()))
        }

        fn consume(self: std::pin::Pin<&mut Self>, _: usize) {}
    }

    proptest! {
        /// The file contains every line exactly once, even if streams break at arbitrary points and resume at `since`,
        /// and two writers produce lines slightly out of order.
        #[test]
        fn breaks_lose_and_repeat_nothing(
            steps in proptest::collection::vec((0_u32..3, 0_u8..4), 1..60),
            breaks in proptest::collection::vec((1_usize..400, 1_usize..7), 1..12),
        ) {
            let mut second = 0;
            let mut lines = Vec::new();
            for (passed, what) in steps {
                second += passed;
                // One of the two output streams is written slightly after its timestamp.
                lines.push((second.saturating_sub(u32::from(what == 3)), format!("{what}")));
            }
            let mut log = Log::new(Vec::new());
            let read = |log: &mut Log<Vec<u8>>, max_bytes: usize, piece: usize, whole: bool| {
                let since = log.since().map(Timestamp::as_second);
                let stream: String = lines
                    .iter()
                    .filter(|(at, _)| since.is_none_or(|since| stamp(*at) >= since))
                    .map(|(at, text)| line(*at, text))
                    .collect();
                log.begin();
                let bytes = &stream.as_bytes()[..if whole { stream.len() } else { max_bytes.min(stream.len()) }];
                for piece in bytes.chunks(piece) {
                    log.feed(piece).unwrap();
                }
            };
            for (max_bytes, piece) in breaks {
                read(&mut log, max_bytes, piece, false);
            }
            read(&mut log, 0, 64, true);
            let expected: String = lines.iter().map(|(_, text)| format!("{text}\n")).collect();
            prop_assert_eq!(text(&log), expected);
        }
    }

    fn stamp(second: u32) -> i64 {
        "2026-01-01T00:00:00Z".parse::<Timestamp>().unwrap().as_second() + i64::from(second)
    }

    #[test]
    fn secret_values_are_redacted() {
        let secret: Secret = serde_json::from_value(json!({
            "metadata": { "name": "keys", "managedFields": [{}], "annotations": {
                "kubectl.kubernetes.io/last-applied-configuration": "c2VjcmV0", "other": "kept" } },
            "data": { "f0": "c2VjcmV0" },
        }))
        .unwrap();
        let dir = tempfile::tempdir().unwrap();
        ObjectDump::new(&secret).unwrap().write(dir.path()).unwrap();
        let text = std::fs::read_to_string(dir.path().join("secret.keys.yaml")).unwrap();
        assert!(!text.contains("c2VjcmV0") && !text.contains("managedFields"), "{text}");
        assert!(
            text.contains("kind: Secret") && text.contains("f0: not shown") && text.contains("other: kept"),
            "{text}"
        );
    }
}
