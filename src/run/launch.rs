//! Prepares a run's directories and backends, runs it, and passes its events on.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use tokio::sync::mpsc;
use trialnet_backend::Deployer;
use trialnet_control::LiveRun;
use trialnet_control::api::RunInfo;
use trialnet_engine::{Control, ControlOptions, Setup};
use trialnet_host::env;
use trialnet_host::registry;
use trialnet_kubernetes::CreatedCluster;
use trialnet_model::error::{Context as _, InfraCode, with_causes};
use trialnet_model::record::{Event, Phase, Record};
use trialnet_model::sync::lock;
use trialnet_model::verdict::Report;
use trialnet_model::{KeySecret, ScenarioPlan};
use trialnet_report::layout::{RunDirError, network_path};
use trialnet_report::run_dir::{RunDir, default_path};
use trialnet_scenario::LoadedScenario;
use trialnet_secrets as secrets;
use trialnet_state::Manifest;

use crate::backend::create_deployer;
use crate::event_store::EventStore;
use crate::load::validation_options;
use crate::options::{Mode, RunOptions, RunOutcome, run_id};

/// How long an interrupted run may take to end before its reports are written anyway, and the interval for updating
/// them. A CI service kills a cancelled job within seconds, but a teardown can take minutes.
pub const EARLY_REPORT_DELAY: Duration = Duration::from_millis(500);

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
    match &options.run_dir {
        Some(run_dir) => Ok(run_dir.clone()),
        None => default_path(Path::new("."), plan.name(), SystemTime::now(), run_id),
    }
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
        let stored_text = secrets::current().mask_toml(&loaded.text).into_owned();
        let outer = if plan.is_combined() {
            Some(RunDir::create_combined(&path, &stored_plan, &stored_text)?)
        } else {
            None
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
        if let Some(directory) = outer {
            // No engine reads the records of the whole run, so the channel has no receiver.
            stores.push(EventStore::new(directory, mpsc::unbounded_channel().0));
        }
        let info = RunInfo {
            run,
            scenario: plan.name().to_owned(),
            backend: plan.backend(),
            pid: std::process::id(),
            detached: mode != Mode::Foreground,
            run_dir,
            control: socket,
            state_dirs: plan
                .networks()
                .iter()
                .filter_map(|plan| plan.network.data.state_dir.clone())
                .collect(),
        };
        let controls = networks
            .iter()
            .map(|network| (network.run_id.clone(), network.control.clone()));
        let live = LiveRun::new(
            info,
            loaded,
            validation_options(plan.backend(), Some(plan.seed())),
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
            has_current_reports: false,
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
        let write_early_reports = async {
            options.cancel.stop.cancelled().await;
            loop {
                tokio::time::sleep(EARLY_REPORT_DELAY).await;
                lock(outputs).write_early_reports();
            }
        };
        let results = tokio::select! {
            biased;
            results = trialnet_engine::run_networks(setups) => results,
            never = write_early_reports => never,
        };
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
    /// Whether early reports have been written since the last finding.
    has_current_reports: bool,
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
            Event::Finding(_) => self.has_current_reports = false,
            Event::Record(_) | Event::Step(_) => {}
        }
    }

    /// Writes the reports of the whole run, unless it has ended or they are current.
    fn write_early_reports(&mut self) {
        let has_ended = self.reports.len() == self.plan.networks().len();
        if let Some(store) = self.stores.last().filter(|_| !has_ended && !self.has_current_reports) {
            store.write_early_reports();
            self.has_current_reports = true;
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
