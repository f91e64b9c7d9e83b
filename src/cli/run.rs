//! Runs a scenario from file to verdict. The entry point for `trialnet run`, the test runner and library users.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use tokio::sync::mpsc;
use trialnet_agent::host;
use trialnet_engine::{Cancel, HealRequests, Keep, Setup};
use trialnet_kubernetes::provider::Flags;
use trialnet_model::error::{InfraCode, InfraError, with_causes};
use trialnet_model::exhaustion::is_exhaustion;
use trialnet_model::record::{Event, Record};
use trialnet_model::spec::Capabilities;
use trialnet_model::sync::lock;
use trialnet_model::verdict::{Class, Finding, Report};
use trialnet_model::{BackendKind, Ms, Plan, env};
use trialnet_report::heal_socket;
use trialnet_report::run_dir::{RunDir, RunDirError, default_path, network_path};
use trialnet_scenario::{Diagnostics, LoadedScenario};

use crate::backend::Backend;

/// Options for running a scenario.
#[derive(Clone, Debug)]
pub struct RunOptions {
    /// The run directory, which must be new or empty. `None`: a new one under `.trialnet/runs` in the current
    /// directory.
    pub run_dir: Option<PathBuf>,
    /// When to keep the nodes' home directories.
    pub keep: Keep,
    /// The binary from which trialnet starts its helper processes; usually the current executable. It must call
    /// [`run_subcommand`](crate::process::run_subcommand).
    pub exe: PathBuf,
    /// The options that select the cluster. Only the Kubernetes backend uses them.
    pub cluster: Flags,
    /// The handle with which the caller can interrupt the run.
    pub cancel: Cancel,
}

impl RunOptions {
    /// Returns the default options, in which [`exe`](Self::exe) is the path of the current executable.
    ///
    /// # Errors
    /// If the path of the running binary cannot be determined.
    pub fn new() -> std::io::Result<Self> {
        Ok(Self {
            run_dir: None,
            keep: Keep::default(),
            exe: std::env::current_exe()?,
            cluster: Flags::default(),
            cancel: Cancel::default(),
        })
    }
}

/// The default lease: a fault in a cluster is reverted if trialnet does not renew it for this long, as after a crash.
const LEASE: Ms = Ms::secs(10);

fn lease() -> Ms {
    let configured = env::lease().unwrap_or_else(|error| {
        tracing::warn!("{error}; using the default of {LEASE}");
        None
    });
    configured.unwrap_or(LEASE)
}

/// The result of a finished run.
#[derive(Clone, Debug)]
pub struct RunOutcome {
    /// The verdict and its evidence.
    pub report: Report,
    /// Descriptions of the resources that teardown could not remove.
    pub leftovers: Vec<String>,
    /// The directory with the run's plan, records, logs and reports.
    pub run_dir: PathBuf,
}

/// Loads and validates a scenario file with a single run. Picks a random seed if neither the file nor `seed` sets one.
///
/// # Errors
/// All problems in the file. A `[matrix]` with several runs is an error; use [`load_all`] for such files.
pub fn load(file: &Path, backend: BackendKind, seed: Option<u64>) -> Result<LoadedScenario, Diagnostics> {
    trialnet_scenario::load(file, &options(backend, seed))
}

/// Loads and validates a scenario file, and returns its run or each run of its `[matrix]`.
///
/// # Errors
/// All problems in any of the runs.
pub fn load_all(file: &Path, backend: BackendKind, seed: Option<u64>) -> Result<Vec<LoadedScenario>, Diagnostics> {
    trialnet_scenario::load_all(file, &options(backend, seed))
}

/// Returns the options for validating scenarios against a backend.
pub(crate) fn options(backend: BackendKind, seed: Option<u64>) -> trialnet_scenario::Options<'static> {
    trialnet_scenario::Options {
        seed,
        backend,
        capabilities: capabilities(backend),
    }
}

pub(crate) fn capabilities(backend: BackendKind) -> &'static Capabilities {
    match backend {
        BackendKind::Kubernetes => trialnet_kubernetes::capabilities(),
        BackendKind::Local | BackendKind::Memory => trialnet_local::capabilities(),
    }
}

/// Runs a scenario on the backend for which it was loaded. Each event is first stored in the run directory, and then
/// passed to `watch` together with that directory's path. In a scenario with `[networks]`, each network's events come
/// with the path of its own directory, and the last event holds the report of the whole scenario.
///
/// # Errors
/// If the run directory cannot be created. All other failures, including later write errors, are in the report.
pub async fn run(
    loaded: LoadedScenario,
    options: RunOptions,
    mut watch: impl FnMut(&Path, &Event) + Send,
) -> Result<RunOutcome, RunDirError> {
    if !loaded.plan.networks.is_empty() {
        return Box::pin(run_networks(loaded, options, watch)).await;
    }
    let (launch, mut store) = Launch::prepare(loaded, options, lease())?;
    let run_dir = launch.run_dir.clone();
    let (_listener, heal_requests) = listen_for_heals(&launch.run_id);
    let mut sink = |event| watch(&run_dir, &store.store(event));
    let finished = Box::pin(trialnet_engine::run(launch.into_setup(heal_requests, &mut sink))).await;
    Ok(RunOutcome {
        report: store.with_write_error(finished.report),
        leftovers: finished.leftovers,
        run_dir,
    })
}

/// Runs a scenario with `[networks]`. Each network has its own run ID, backend and run directory.
async fn run_networks(
    loaded: LoadedScenario,
    options: RunOptions,
    watch: impl FnMut(&Path, &Event) + Send,
) -> Result<RunOutcome, RunDirError> {
    let (plan, watch) = (&loaded.plan, &Mutex::new(watch));
    let path = choose_run_dir(&options, plan, &run_id())?;
    let mut store = EventStore::new(RunDir::create(&path, plan, &loaded.text)?, mpsc::unbounded_channel().0);
    let run_dir = std::path::absolute(&path).unwrap_or(path);
    let (mut launches, mut stores) = (Vec::new(), Vec::new());
    for network in &plan.networks {
        let (mut loaded, mut options) = (loaded.clone(), options.clone());
        (loaded.plan, options.run_dir) = (network.clone(), Some(network_path(&run_dir, network)));
        let (launch, store) = Launch::prepare(loaded, options, lease())?;
        stores.push((launch.run_dir.clone(), store));
        launches.push(launch);
    }
    let sinks = stores.iter_mut().map(|(run_dir, store)| {
        move |event: Event| {
            let event = store.store(event);
            (*lock(watch))(run_dir, &event);
        }
    });
    let (mut sinks, mut setups, mut listeners) = (sinks.collect::<Vec<_>>(), Vec::new(), Vec::new());
    for (launch, sink) in launches.into_iter().zip(&mut sinks) {
        let (listener, heal_requests) = listen_for_heals(&launch.run_id);
        listeners.push(listener);
        setups.push(launch.into_setup(heal_requests, sink));
    }
    let results = trialnet_engine::run_networks(setups).await;
    drop((sinks, listeners));
    let (mut reports, mut leftovers) = (Vec::new(), Vec::new());
    for (finished, (_, store)) in results.into_iter().zip(&stores) {
        reports.push(store.with_write_error(finished.report));
        leftovers.extend(finished.leftovers);
    }
    let report = Report::combine(plan, reports);
    (*lock(watch))(&run_dir, &store.store(Event::Done(report.clone())));
    Ok(RunOutcome {
        report: store.with_write_error(report),
        leftovers,
        run_dir,
    })
}

/// Accepts requests from other processes to heal faults of a run, until the first returned value is dropped.
fn listen_for_heals(run_id: &str) -> (impl Send + use<>, HealRequests) {
    let (healer, heal_requests) = trialnet_engine::heal_channel();
    let listener = heal_socket::listen(run_id, move |fault| {
        let healer = healer.clone();
        async move { healer.heal(&fault).await }
    });
    (listener, heal_requests)
}

/// Returns the run directory that `options` name, or else a new one in the default location.
fn choose_run_dir(options: &RunOptions, plan: &Plan, run_id: &str) -> Result<PathBuf, RunDirError> {
    let default = || default_path(Path::new("."), &plan.scenario, SystemTime::now(), run_id);
    options.run_dir.clone().map_or_else(default, Ok)
}

/// A run or session that is ready to start: its run directory and backend exist, but no node runs yet.
pub(crate) struct Launch {
    pub(crate) run_id: String,
    /// The absolute path of the run directory. A relative path would not work for nodes, which run in other
    /// directories.
    pub(crate) run_dir: PathBuf,
    pub(crate) backend: Backend,
    plan: Plan,
    options: RunOptions,
    records: (mpsc::UnboundedSender<Record>, mpsc::UnboundedReceiver<Record>),
}

impl Launch {
    /// Creates the run directory and the backend. In a cluster, a fault is reverted automatically if trialnet has not
    /// renewed it for the duration `lease`, as after a crash.
    pub(crate) fn prepare(
        LoadedScenario { plan, text, .. }: LoadedScenario,
        options: RunOptions,
        lease: Ms,
    ) -> Result<(Self, EventStore), RunDirError> {
        let run_id = run_id();
        let path = choose_run_dir(&options, &plan, &run_id)?;
        let records = mpsc::unbounded_channel();
        let store = EventStore::new(RunDir::create(&path, &plan, &text)?, records.0.clone());
        let run_dir = std::path::absolute(&path).unwrap_or(path);
        let launch = Self {
            backend: Backend::new(&plan, &run_id, &run_dir, &options, lease, records.0.clone()),
            run_id,
            run_dir,
            plan,
            options,
            records,
        };
        Ok((launch, store))
    }

    /// Converts this prepared run into the engine's input. The engine will pass every event of the run to `sink`.
    pub(crate) fn into_setup(self, heal_requests: HealRequests, sink: &mut (dyn FnMut(Event) + Send)) -> Setup<'_> {
        Setup {
            chain: trialnet_chain::chain_by_name(&self.plan.network.chain),
            plan: Arc::new(self.plan),
            run: self.run_id,
            deployer: self.backend.deployer(),
            records: self.records.0,
            events: self.records.1,
            cancel: self.options.cancel,
            heal_requests,
            sink,
            keep: self.options.keep,
        }
    }
}

/// Stores events in the run directory and tracks write errors.
pub(crate) struct EventStore {
    run_dir: RunDir,
    /// The first error in writing to the run directory; `None` if all writes succeeded.
    pub(crate) write_error: Option<RunDirError>,
    /// The error to report if a write failed because the disk is full. Only the first failed write is considered.
    disk_full: Option<InfraError>,
    /// The channel that carries records to the engine. It is used to tell the engine that the disk is full.
    records: mpsc::UnboundedSender<Record>,
}

impl EventStore {
    const fn new(run_dir: RunDir, records: mpsc::UnboundedSender<Record>) -> Self {
        Self {
            run_dir,
            write_error: None,
            disk_full: None,
            records,
        }
    }

    /// Writes an event to the run directory and returns it. If any write has failed, the report in [`Event::Done`] gets
    /// a finding about that failure.
    pub(crate) fn store(&mut self, event: Event) -> Event {
        // Include an earlier write error in the stored report, in case that can still be written.
        let event = match event {
            Event::Done(report) => Event::Done(self.with_write_error(report)),
            event => event,
        };
        let Err(error) = self.run_dir.event(&event) else {
            return event;
        };
        let first = self.write_error.is_none();
        if let (true, RunDirError::Io(error)) = (first, &error) {
            // The disk may have space again by the time the backend measures it.
            self.disk_full = host::check_write_error(self.run_dir.path(), error);
            if let Some(infra) = self.disk_full.clone() {
                drop(self.records.send(infra.into()));
            }
        }
        self.write_error.get_or_insert(error);
        match event {
            Event::Done(report) if first => Event::Done(self.with_write_error(report)),
            event => event,
        }
    }

    /// Adds an infrastructure finding to `report` if a write to the run directory failed, because `trialnet judge`
    /// cannot recompute the verdict from incomplete files. If the report's verdict is more severe, it stays unchanged.
    pub(crate) fn with_write_error(&self, mut report: Report) -> Report {
        let Some(error) = &self.write_error else { return report };
        // The judge has not heard of a disk that filled up only during teardown.
        let is_reported = report.findings.iter().any(|finding| is_exhaustion(finding.code));
        let (code, observed) = match self.disk_full.as_ref().filter(|_| !is_reported) {
            Some(full) => (full.code(), full.to_string()),
            None => (InfraCode::RunDirectory, with_causes(error)),
        };
        let finding = Finding {
            code: code.into(),
            class: Class::Infrastructure,
            network: None,
            node: None,
            height: None,
            expected: String::new(),
            observed,
            since_ms: 0,
            faults: Vec::new(),
            step: None,
            diagnosis: Vec::new(),
            excuse: None,
        };
        report.verdict = report.verdict.min(finding.class);
        let position = report.findings.partition_point(|other| other.class <= finding.class);
        report.findings.insert(position, finding);
        report
    }
}

/// Returns a random run ID of eight hexadecimal digits.
pub(crate) fn run_id() -> String {
    format!("{:08x}", rand::random::<u32>())
}

#[cfg(test)]
mod tests {
    use trialnet_model::verdict::Verdict;
    use trialnet_report::sample;

    use super::*;

    #[test]
    fn write_error_does_not_mask_a_violation() {
        for (writable, verdict, expected) in [
            (true, Verdict::Passed, Verdict::Passed),
            (false, Verdict::Passed, Verdict::Infrastructure),
            (false, Verdict::SafetyViolated, Verdict::SafetyViolated),
        ] {
            let temp = tempfile::tempdir().unwrap();
            let path = temp.path().join("run");
            let mut evidence = EventStore::new(
                RunDir::create(&path, &sample::plan(), "").unwrap(),
                mpsc::unbounded_channel().0,
            );
            for record in sample::records() {
                evidence.store(Event::Record(record));
            }
            if !writable {
                // Block the temporary file with a directory.
                std::fs::create_dir(path.join("verdict.json.new")).unwrap();
            }
            let mut report = sample::violated();
            report.verdict = verdict;
            if verdict == Verdict::Passed {
                report.findings.clear();
            }
            let emitted = evidence.store(Event::Done(report.clone()));
            let judged = evidence.with_write_error(report);
            let Event::Done(emitted) = emitted else {
                panic!("{emitted:?}")
            };
            assert_eq!((emitted.verdict, judged.verdict), (expected, expected));
            let unwritten = |report: &Report| {
                report
                    .findings
                    .iter()
                    .filter(|one| one.code == "infra/run-directory")
                    .count()
            };
            let expected_count = usize::from(!writable);
            assert_eq!(
                (unwritten(&emitted), unwritten(&judged)),
                (expected_count, expected_count),
                "{emitted:#?}"
            );
        }
    }

    #[test]
    fn capabilities_match_backend() {
        assert_eq!(capabilities(BackendKind::Kubernetes).backend, "kubernetes");
        assert_eq!(capabilities(BackendKind::Local).backend, "local");
    }
}
