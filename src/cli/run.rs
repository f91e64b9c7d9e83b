//! Runs a scenario from file to verdict. The entry point for `trialnet run`, the test runner and library users.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use tokio::sync::mpsc;
use trialnet_agent::host;
use trialnet_chain::adapter;
use trialnet_engine::backend::Deployer;
use trialnet_engine::{Cancel, Keep, Setup};
use trialnet_kubernetes::attach::Attached;
use trialnet_kubernetes::provider::Flags;
use trialnet_kubernetes::{Kubernetes, KubernetesOptions};
use trialnet_local::{Local, LocalOptions};
use trialnet_model::effects::nets_of;
use trialnet_model::error::InfraError;
use trialnet_model::exhaustion::is_exhaustion;
use trialnet_model::quorum::ConsensusModel;
use trialnet_model::record::{Event, Record};
use trialnet_model::spec::Capabilities;
use trialnet_model::verdict::{Class, Finding, Report};
use trialnet_model::{BackendKind, Ms, NodeName, Plan, Start, env, quorum};
use trialnet_report::run_dir::{RunDir, RunDirError, default_path};
use trialnet_scenario::{Diagnostics, LoadedScenario};

/// Options for running a scenario.
#[derive(Clone, Debug)]
pub struct RunOptions {
    /// The run directory, which must be new or empty. `None`: a new one under `.trialnet/runs` in the current
    /// directory.
    pub run_dir: Option<PathBuf>,
    /// When to keep the nodes' home directories.
    pub keep: Keep,
    /// The binary that implements the hidden subcommands `guard`, `shim` and `devnode`; usually the current executable.
    pub exe: PathBuf,
    /// Cluster selection; used only by the Kubernetes backend.
    pub cluster: Flags,
    /// Interrupts the run.
    pub cancel: Cancel,
}

impl RunOptions {
    /// Returns the default options, with the running binary as [`exe`](Self::exe).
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

/// The default lease: how long faults stay active after trialnet stops renewing them.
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
    /// The run directory.
    pub run_dir: PathBuf,
}

/// Loads and validates a scenario file with a single run. Picks a random seed if neither the file nor `seed` sets one.
///
/// # Errors
/// All problems in the file. Having several runs is one; use [`load_all`] for such files.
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

/// Returns a backend's capabilities.
pub(crate) fn capabilities(backend: BackendKind) -> &'static Capabilities {
    match backend {
        BackendKind::Kubernetes => trialnet_kubernetes::capabilities(),
        BackendKind::Local | BackendKind::Memory => trialnet_local::capabilities(),
    }
}

/// Returns the validators that the disruption budget covers, and how many of them must stay available. The number
/// preserves a quorum even if the most powerful validators are evicted, for every validator set that the steps produce.
/// Validators that start only in a step count as unavailable. `None` if there are no validators or the consensus model
/// is unknown.
#[must_use]
pub fn min_available(plan: &Plan) -> Option<(Vec<NodeName>, u32)> {
    let nodes = &plan.network.nodes;
    // The quorum size is unknown.
    if plan.network.consensus == ConsensusModel::Unknown {
        return None;
    }
    let votes = |index: &usize| plan.ever_validates(&nodes[*index]) && nodes[*index].start == Start::Auto;
    let voting: Vec<usize> = (0..nodes.len()).filter(votes).collect();
    if voting.is_empty() {
        return None;
    }
    let nets = nets_of(plan, plan.network.consensus);
    let spare = nets
        .iter()
        .map(|net| quorum::fault_tolerance(net, &voting).unwrap_or(0))
        .min();
    let required = voting.len() - spare.unwrap_or(0);
    let names = voting.iter().map(|index| nodes[*index].name.clone()).collect();
    Some((names, u32::try_from(required).unwrap_or(u32::MAX)))
}

/// Runs a scenario on its plan's backend. `watch` is called with the run directory and each event, after the event is
/// stored.
///
/// # Errors
/// If the run directory cannot be created. All other failures, including later write errors, are in the report.
pub async fn run(
    loaded: LoadedScenario,
    options: RunOptions,
    mut watch: impl FnMut(&Path, &Event) + Send,
) -> Result<RunOutcome, RunDirError> {
    let RunOptions {
        run_dir,
        keep,
        exe,
        cluster,
        cancel,
    } = options;
    let LoadedScenario { plan, text, .. } = loaded;
    let run = run_id();
    let path = match run_dir {
        Some(path) => path,
        None => default_path(Path::new("."), &plan.scenario, SystemTime::now(), &run)?,
    };
    let (records, events) = mpsc::unbounded_channel();
    let mut evidence = EventStore::new(RunDir::create(&path, &plan, &text)?, records.clone());
    // Nodes start in their home directories, so paths passed to them must be absolute.
    let path = std::path::absolute(&path).unwrap_or(path);
    let deployer: Arc<dyn Deployer> = match plan.backend {
        BackendKind::Kubernetes => {
            let (voting, min_available) = min_available(&plan).unzip();
            let options = KubernetesOptions {
                exe,
                run_dir: path.clone(),
                run_id: run.clone(),
                scenario: plan.scenario.clone(),
                settings: plan.kubernetes.clone(),
                flags: cluster,
                persistence: plan.network.persistence,
                lease: lease(),
                start: plan.timeouts.start,
                voting: voting.unwrap_or_default(),
                min_available,
                agent_requirements: plan.agent_requirements(),
                dedicated: plan.dedicated_nodes(),
                outages: plan.has_cluster_outage(),
            };
            match plan.network.attach.clone() {
                Some(attach) => Arc::new(Attached::new(options, attach, records.clone())),
                None => Arc::new(Kubernetes::new(options, records.clone())),
            }
        }
        BackendKind::Local | BackendKind::Memory => {
            let options = LocalOptions {
                scenario: plan.scenario.clone(),
                ..LocalOptions::new(exe, path.clone(), run.clone())
            };
            Arc::new(Local::new(options, records.clone()))
        }
    };
    let adapter = adapter(&plan.network.chain);
    let mut sink = |event: Event| watch(&path, &evidence.store(event));
    let plan = Arc::new(plan);
    let (healer, heal_requests) = trialnet_engine::heal_channel();
    let _listening = trialnet_report::heal_socket::listen(&run, move |fault| {
        let healer = healer.clone();
        async move { healer.heal(&fault).await }
    });
    let setup = Setup {
        plan,
        run,
        deployer,
        records,
        events,
        adapter,
        cancel,
        heal_requests,
        sink: &mut sink,
        keep,
    };
    let finished = Box::pin(trialnet_engine::run(setup)).await;
    Ok(RunOutcome {
        report: evidence.with_write_error(finished.report),
        leftovers: finished.leftovers,
        run_dir: path,
    })
}

/// Stores events in the run directory and tracks write errors.
struct EventStore {
    run_dir: RunDir,
    /// The first write error.
    write_error: Option<RunDirError>,
    /// The full file system that caused the error, if that is the cause.
    disk_full: Option<InfraError>,
    /// The engine's input.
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

    /// Stores an event and returns it for the other reporters. A final report gains a finding if a write failed.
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

    /// Adds an infrastructure finding if a write failed, because the verdict can no longer be checked. A more severe
    /// verdict is kept.
    fn with_write_error(&self, mut report: Report) -> Report {
        let Some(error) = &self.write_error else { return report };
        let cause = std::error::Error::source(error).map(|cause| format!(": {cause}"));
        let mut finding = Finding {
            code: "infra/run-directory".to_owned(),
            class: Class::Infrastructure,
            node: None,
            height: None,
            expected: "a completely written run directory".to_owned(),
            observed: format!("{error}{}", cause.unwrap_or_default()),
            since_ms: 0,
            faults: Vec::new(),
            step: None,
        };
        // The judge has not heard of a disk that filled up only during teardown.
        let known = report.findings.iter().any(|finding| is_exhaustion(&finding.code));
        if let Some(infra) = self.disk_full.clone().filter(|_| !known) {
            (finding.code, finding.observed) = (infra.code, infra.observed);
        }
        let worse = report
            .findings
            .iter()
            .take_while(|other| other.class <= finding.class)
            .count();
        report.verdict = report.verdict.min(finding.class);
        report.findings.insert(worse, finding);
        report
    }
}

/// Returns a random run ID, long enough to avoid collisions and short enough to read.
pub(crate) fn run_id() -> String {
    format!("{:08x}", rand::random::<u32>())
}

#[cfg(test)]
mod tests {
    use trialnet_chain::sample::plan;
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

    fn budget(powers: &[u64], manual: &[usize]) -> (usize, u32) {
        let mut plan = plan("devnode", powers.len(), 2);
        for (node, power) in plan.network.nodes.iter_mut().zip(powers) {
            node.power = *power;
        }
        for index in manual {
            plan.network.nodes[*index].start = Start::Manual;
        }
        let (voting, available) = min_available(&plan).unwrap();
        (voting.len(), available)
    }

    #[test]
    fn disruption_budget_always_preserves_quorum() {
        assert_eq!(budget(&[10; 1], &[]), (1, 1));
        assert_eq!(budget(&[10; 3], &[]), (3, 3), "20 of 30 is not more than two thirds");
        assert_eq!(budget(&[10; 4], &[]), (4, 3), "never two of four");
        assert_eq!(budget(&[10; 7], &[]), (7, 5));
        assert_eq!(
            budget(&[10, 10, 10, 30], &[]),
            (4, 4),
            "without the heavy one, 30 of 60"
        );
        assert_eq!(
            budget(&[1, 1, 1, 1, 10, 10, 10, 10], &[]),
            (8, 7),
            "two low-power validators could be evicted, but not two high-power ones"
        );
        assert_eq!(
            budget(&[10; 4], &[3]),
            (3, 3),
            "a validator that starts later counts as unavailable"
        );
        assert_eq!(
            budget(&[10; 4], &[2, 3]),
            (2, 2),
            "without an initial quorum, no eviction is allowed"
        );
    }

    #[test]
    fn without_voters_there_is_no_budget() {
        assert_eq!(min_available(&plan("devnode", 0, 2)), None);
    }

    #[test]
    fn capabilities_match_backend() {
        assert_eq!(capabilities(BackendKind::Kubernetes).backend, "kubernetes");
        assert_eq!(capabilities(BackendKind::Local).backend, "local");
    }
}
