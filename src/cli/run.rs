//! Runs a scenario from file to verdict. The entry point for `trialnet run`, the test runner and library users.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use trialnet_agent::{host, registry};
use trialnet_control::LiveRun;
use trialnet_control::api::RunInfo;
use trialnet_engine::backend::Deployer;
use trialnet_engine::{Cancel, Control, ControlOptions, Keep, Setup};
use trialnet_kubernetes::CreatedCluster;
use trialnet_kubernetes::provider::Flags;
use trialnet_model::error::{Context as _, InfraCode, InfraError, with_causes};
use trialnet_model::plan::secrets;
use trialnet_model::record::exhaustion::is_exhaustion;
use trialnet_model::record::{Event, Phase, Record};
use trialnet_model::sync::lock;
use trialnet_model::verdict::{Class, Finding, Report};
use trialnet_model::{BackendKind, KeySecret, Ms, Plan, ScenarioPlan, env};
use trialnet_report::run_dir::{RunDir, RunDirError, default_path, network_path};
use trialnet_scenario::{Diagnostics, Inputs, LoadedScenario};
use trialnet_state::Manifest;

use crate::backend::create_deployer;
use crate::installed::find_installed_version;

/// Options for running a scenario.
#[derive(Clone, Debug, Serialize, Deserialize)]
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
    #[serde(skip)]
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

pub(crate) fn lease() -> Ms {
    let configured = env::lease().unwrap_or_else(|error| {
        tracing::warn!("{error}; using the default of {LEASE}");
        None
    });
    configured.unwrap_or(LEASE)
}

/// The result of a finished run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RunOutcome {
    /// The verdict and its evidence.
    pub report: Report,
    /// Descriptions of the resources that teardown could not remove.
    pub leftovers: Vec<String>,
    /// The directory with the run's plan, records, logs and reports.
    pub run_dir: PathBuf,
}

/// Loads and validates a scenario file with a single run. Picks a random seed if neither the file nor `seed` sets one.
/// A network that wants no particular version gets the one that is installed.
///
/// # Errors
/// All problems in the file. A `[matrix]` with several runs is an error; use [`load_all`] for such files.
pub fn load(file: &Path, backend: BackendKind, seed: Option<u64>) -> Result<LoadedScenario, Diagnostics> {
    trialnet_scenario::single_run(&file.display().to_string(), load_all(file, backend, seed)?)
}

/// Loads and validates a scenario file, and returns its run or each run of its `[matrix]`.
///
/// # Errors
/// All problems in any of the runs.
pub fn load_all(file: &Path, backend: BackendKind, seed: Option<u64>) -> Result<Vec<LoadedScenario>, Diagnostics> {
    trialnet_scenario::load_file_with(file, &host_inputs(None), &options(backend, seed))
}

/// Returns the inputs that give a scenario a cluster file, if there is one, and the versions that are installed.
pub(crate) fn host_inputs(cluster_file: Option<PathBuf>) -> Inputs {
    Inputs {
        cluster_file,
        find_version: Some(find_installed_version),
        ..Inputs::default()
    }
}

/// Downloads the binaries that `plans` run, for a command that needs them before any run has started. Returns `None` if
/// the command is interrupted.
pub(crate) async fn download_binaries(plans: &[Plan], cancel: &Cancel) -> Option<Result<(), InfraError>> {
    let downloads = async {
        for plan in plans {
            let chain = trialnet_chains::chain_by_name(&plan.network.chain);
            Box::pin(trialnet_engine::download::download_binaries(plan, chain)).await?;
        }
        Ok(())
    };
    cancel.stop.run_until_cancelled(downloads).await
}

/// Returns the options for validating scenarios against a backend.
pub(crate) fn options(backend: BackendKind, seed: Option<u64>) -> trialnet_scenario::Options {
    trialnet_scenario::Options {
        seed,
        backend,
        chains: trialnet_chains::Registry::current(),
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
    watch: impl FnMut(&Path, &Event) + Send,
) -> Result<RunOutcome, RunDirError> {
    let launch = Launch::prepare(loaded, options, Mode::Foreground)?;
    Ok(Box::pin(launch.run(watch)).await)
}

/// Returns the run directory that `options` name, or else a new one in the default location.
fn choose_run_dir(options: &RunOptions, plan: &ScenarioPlan, run_id: &str) -> Result<PathBuf, RunDirError> {
    let default = || default_path(Path::new("."), plan.name(), SystemTime::now(), run_id);
    options.run_dir.clone().map_or_else(default, Ok)
}

/// When a run ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Mode {
    /// After the steps of its scenario.
    Foreground,
    /// After the steps of its scenario or, if it fails, on request.
    HoldOnFailure,
    /// On request.
    Session,
}

/// A run that is ready to start: its directories exist, but no node runs yet.
pub(crate) struct Launch {
    pub(crate) live: Arc<LiveRun>,
    plan: ScenarioPlan,
    options: RunOptions,
    networks: Vec<NetworkLaunch>,
    /// The store of each network and, with `[networks]`, then that of the whole run.
    stores: Vec<EventStore>,
}

/// The parts of a [`Launch`] that each network has for itself.
struct NetworkLaunch {
    run_id: String,
    deployer: Arc<dyn Deployer>,
    control: Control,
    records: mpsc::UnboundedSender<Record>,
    events: mpsc::UnboundedReceiver<Record>,
}

impl Launch {
    /// Creates the run directories and the backends.
    pub(crate) fn prepare(loaded: LoadedScenario, options: RunOptions, mode: Mode) -> Result<Self, RunDirError> {
        let mut plan = loaded.plan.clone();
        let key_secret = KeySecret(rand::random());
        for network in plan.networks_mut() {
            // The engine reports a saved state that can no longer be read.
            let saved = network
                .network
                .data
                .from
                .as_deref()
                .and_then(|path| Manifest::read(path).ok());
            network.set_key_secret(saved.map_or(key_secret, |manifest| KeySecret(manifest.key_secret)));
        }
        let run = run_id();
        let path = choose_run_dir(&options, &plan, &run)?;
        let stored_plan = secrets::mask_plan(&plan);
        let stored_text = secrets::current().mask_str(&loaded.text).into_owned();
        let outer = match plan.is_combined() {
            true => Some(RunDir::create_combined(&path, &stored_plan, &stored_text)?),
            false => None,
        };
        // Nodes run in other directories.
        let run_dir = std::path::absolute(&path).unwrap_or_else(|_| path.clone());
        // The backend reports a state directory that cannot be opened.
        let socket = registry::socket_path(
            &registry::state_dir().and_then(std::path::absolute).unwrap_or_default(),
            &run,
        );
        let control_options = ControlOptions {
            is_open_ended: mode == Mode::Session,
            holds_on_failure: mode != Mode::Foreground,
            host_env: [(env::CONTROL.to_owned(), socket.display().to_string())].into(),
        };
        let cluster = CreatedCluster::default();
        let mut networks = Vec::new();
        let mut stores = Vec::new();
        // The first network has the ID of the run, so its cleanup process also removes the control socket.
        let mut run_ids = vec![run.clone()];
        run_ids.resize_with(plan.networks().len(), run_id);
        for (position, network) in plan.networks().iter().enumerate() {
            let stored_network = &stored_plan.networks()[position];
            let directory = RunDir::create(&network_path(&path, network), stored_network, &stored_text)?;
            let (records, events) = mpsc::unbounded_channel();
            let store = EventStore::new(directory, records.clone());
            networks.push(NetworkLaunch {
                deployer: create_deployer(
                    &plan,
                    position,
                    &run_ids,
                    &store.path,
                    &options,
                    &cluster,
                    records.clone(),
                ),
                control: Control::new(control_options.clone()),
                run_id: run_ids[position].clone(),
                records,
                events,
            });
            stores.push(store);
        }
        stores.extend(outer.map(|directory| EventStore::new(directory, mpsc::unbounded_channel().0)));
        let info = RunInfo {
            run,
            scenario: plan.name().to_owned(),
            backend: plan.backend(),
            pid: std::process::id(),
            detached: mode != Mode::Foreground,
            run_dir,
            control: socket,
            state_dirs: (plan.networks().iter())
                .filter_map(|plan| plan.network.data.state_dir.clone())
                .collect(),
        };
        let controls = networks
            .iter()
            .map(|network| (network.run_id.clone(), network.control.clone()));
        let live = LiveRun::new(
            info,
            loaded,
            self::options(plan.backend(), Some(plan.seed())),
            controls.collect(),
        );
        Ok(Self {
            live: Arc::new(live),
            plan,
            options,
            networks,
            stores,
        })
    }

    /// Runs the networks and serves the control API, until the networks have been removed. See [`run`] for `watch`.
    pub(crate) async fn run(self, mut watch: impl FnMut(&Path, &Event) + Send) -> RunOutcome {
        let Self {
            live,
            plan,
            options,
            networks,
            stores,
        } = self;
        let outputs = &Mutex::new(Outputs {
            live: &live,
            plan: &plan,
            stores,
            reports: BTreeMap::new(),
            server: None,
            watch: &mut watch,
        });
        let mut sinks = Vec::new();
        for index in 0..networks.len() {
            sinks.push(move |event| lock(outputs).process(index, event));
        }
        let mut setups = Vec::new();
        for ((network, plan), sink) in networks.into_iter().zip(plan.networks()).zip(&mut sinks) {
            setups.push(Setup {
                chain: trialnet_chains::chain_by_name(&plan.network.chain),
                plan: Arc::new(plan.clone()),
                run: network.run_id,
                deployer: network.deployer,
                records: network.records,
                events: network.events,
                cancel: options.cancel.clone(),
                control: network.control,
                sink,
                keep: options.keep,
            });
        }
        let results = trialnet_engine::run_networks(setups).await;
        let leftovers: Vec<_> = results.into_iter().flat_map(|finished| finished.leftovers).collect();
        let server = lock(outputs).server.take();
        // Setting the leftovers lets `trialnet down` return, and nothing may be left by then.
        if let Some(server) = &server {
            server.remove_socket();
        }
        drop(live.leftovers.set(leftovers.clone()));
        if let Some(server) = server {
            server.close().await;
        }
        RunOutcome {
            report: live.report.wait().await.clone(),
            leftovers,
            run_dir: live.info.run_dir.clone(),
        }
    }
}

/// Masks the events of all networks, and passes them to the run directories, the control API and the caller.
struct Outputs<'a> {
    live: &'a Arc<LiveRun>,
    plan: &'a ScenarioPlan,
    stores: Vec<EventStore>,
    /// The reports of the networks whose records have ended, by position.
    reports: BTreeMap<usize, Report>,
    server: Option<trialnet_control::Server>,
    watch: &'a mut (dyn FnMut(&Path, &Event) + Send),
}

impl Outputs<'_> {
    fn process(&mut self, network: usize, event: Event) {
        // The judge has seen the real text.
        let event = self.stores[network].store(secrets::current().mask_value(event));
        self.live.apply(network, &event);
        (self.watch)(&self.stores[network].path, &event);
        match event {
            // From this phase on, a cleanup process removes the socket if this one is killed.
            Event::Record(timed) if network == 0 && timed.record == Record::Phase(Phase::Starting) => {
                self.start_server()
            }
            Event::Done(report) => {
                self.reports.insert(network, report);
                if self.reports.len() == self.plan.networks().len() {
                    self.combine_reports();
                }
            }
            Event::Record(_) | Event::Finding(_) | Event::Step(_) => {}
        }
    }

    fn start_server(&mut self) {
        let failure = format!("cannot listen on {}", self.live.info.control.display());
        match trialnet_control::serve(Arc::clone(self.live)).context(InfraCode::Control, failure) {
            Ok(server) => self.server = Some(server),
            // No command could end such a run.
            Err(error) if self.live.info.detached => {
                drop(self.stores[0].records.send(error.into()));
                self.live.request_finish(false);
            }
            Err(error) => tracing::warn!("{}", with_causes(&error)),
        }
    }

    fn combine_reports(&mut self) {
        let mut report = Report::combine(&secrets::mask_plan(self.plan), self.reports.values().cloned().collect());
        if let Some(outer) = self.stores.get_mut(self.reports.len()) {
            let event = outer.store(Event::Done(report.clone()));
            (self.watch)(&outer.path, &event);
            report = outer.with_write_error(report);
        }
        drop(self.live.report.set(report));
    }
}

/// Stores events in the run directory and tracks write errors.
struct EventStore {
    run_dir: RunDir,
    /// The absolute path of the run directory.
    path: PathBuf,
    /// The first error in writing to the run directory; `None` if all writes succeeded.
    write_error: Option<RunDirError>,
    /// The error to report if a write failed because the disk is full. Only the first failed write is considered.
    disk_full: Option<InfraError>,
    /// The channel that carries records to the engine. It is used to tell the engine that the disk is full.
    records: mpsc::UnboundedSender<Record>,
}

impl EventStore {
    fn new(run_dir: RunDir, records: mpsc::UnboundedSender<Record>) -> Self {
        Self {
            path: std::path::absolute(run_dir.path()).unwrap_or_else(|_| run_dir.path().to_owned()),
            run_dir,
            write_error: None,
            disk_full: None,
            records,
        }
    }

    /// Writes an event to the run directory and returns it. If any write has failed, the report in [`Event::Done`] gets
    /// a finding about that failure.
    fn store(&mut self, event: Event) -> Event {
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
    fn with_write_error(&self, mut report: Report) -> Report {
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
    use trialnet_samples::run as sample;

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
}
