//! A scenario from its file to its verdict: what `trialnet run`, the test runner and other people's programs call.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use tokio::sync::mpsc;
use trialnet_agent::host;
use trialnet_chain::adapter;
use trialnet_engine::backend::Deployer;
use trialnet_engine::{Cancel, Keep, Setup};
use trialnet_kubernetes::attach::Found;
use trialnet_kubernetes::provider::Flags;
use trialnet_kubernetes::{Kubernetes, KubernetesOptions};
use trialnet_local::{Local, LocalOptions};
use trialnet_model::effects::nets_of;
use trialnet_model::error::Trouble;
use trialnet_model::exhaustion::is_exhaustion;
use trialnet_model::quorum::Engine;
use trialnet_model::record::{Event, Record};
use trialnet_model::spec::Capabilities;
use trialnet_model::verdict::{Class, Finding, Report};
use trialnet_model::{BackendKind, Ms, NodeName, Plan, Start, env, quorum};
use trialnet_report::folder::{Folder, FolderError, default_path};
use trialnet_scenario::{Diagnostics, Loaded};

/// How a scenario is run.
#[derive(Clone, Debug)]
pub struct RunOptions {
    /// The run folder; must be empty or not exist. `None`: a new one below `.trialnet/runs` of the current directory.
    pub folder: Option<PathBuf>,
    /// Whether node homes stay.
    pub keep: Keep,
    /// The program that answers the hidden subcommands `guard`, `shim` and `devnode`; usually the current executable.
    pub exe: PathBuf,
    /// What the command line says of the cluster; counts on the Kubernetes backend only.
    pub cluster: Flags,
    /// Ends the run early.
    pub cancel: Cancel,
}

/// How long faults stay when trialnet has gone silent.
const LEASE: Ms = Ms::secs(10);

fn lease() -> Ms {
    let told = env::lease().unwrap_or_else(|error| {
        tracing::warn!("{error}; it stays at {LEASE}");
        None
    });
    told.unwrap_or(LEASE)
}

/// A run that has come to its end.
#[derive(Clone, Debug)]
pub struct Done {
    /// The verdict and all that led to it.
    pub report: Report,
    /// What teardown could not remove, in words.
    pub leftovers: Vec<String>,
    /// The run folder.
    pub folder: PathBuf,
}

/// Reads and checks a scenario file of one run; without a seed, there or here, one is drawn.
///
/// # Errors
/// Everything that is wrong with the file, at once; also that it has several runs, for which there is [`load_all`].
pub fn load(file: &Path, backend: BackendKind, seed: Option<u64>) -> Result<Loaded, Diagnostics> {
    trialnet_scenario::load(file, &options(backend, seed))
}

/// Reads and checks a scenario file: its run, or each run that its `[matrix]` gives.
///
/// # Errors
/// Everything that is wrong with any of them, at once.
pub fn load_all(file: &Path, backend: BackendKind, seed: Option<u64>) -> Result<Vec<Loaded>, Diagnostics> {
    trialnet_scenario::load_all(file, &options(backend, seed))
}

/// What scenarios are checked against where they are to run.
pub(crate) fn options(backend: BackendKind, seed: Option<u64>) -> trialnet_scenario::Options<'static> {
    trialnet_scenario::Options {
        seed,
        backend,
        capabilities: capabilities(backend),
        adapter,
    }
}

/// What a backend offers.
pub(crate) fn capabilities(backend: BackendKind) -> &'static Capabilities {
    match backend {
        BackendKind::Kubernetes => trialnet_kubernetes::capabilities(),
        BackendKind::Local | BackendKind::Memory => trialnet_local::capabilities(),
    }
}

/// What a disruption budget counts, and how many of those have to stay so that a quorum is left whichever of the others are gone, the
/// most powerful included, and whatever the steps make of the validators. Validators that are started only by a step count as gone. `None`: nobody votes.
#[must_use]
pub fn min_available(plan: &Plan) -> Option<(Vec<NodeName>, u32)> {
    let nodes = &plan.network.nodes;
    // Nobody knows how many have to stay.
    if plan.network.engine == Engine::Unknown {
        return None;
    }
    let votes = |index: &usize| plan.ever_validates(&nodes[*index]) && nodes[*index].start == Start::Auto;
    let voting: Vec<usize> = (0..nodes.len()).filter(votes).collect();
    if voting.is_empty() {
        return None;
    }
    let nets = nets_of(plan, plan.network.engine);
    let spare = nets.iter().map(|net| quorum::spare(net, &voting).unwrap_or(0)).min();
    let stay = voting.len() - spare.unwrap_or(0);
    let names = voting.iter().map(|index| nodes[*index].name.clone()).collect();
    Some((names, u32::try_from(stay).unwrap_or(u32::MAX)))
}

/// Runs a scenario on the backend that its plan names. `watch` sees every event after the run folder has it; the folder's path is its first argument.
///
/// # Errors
/// When the run folder cannot be made. Whatever else happens is in the report, also that the folder could not be written later.
pub async fn run(
    loaded: Loaded,
    options: RunOptions,
    mut watch: impl FnMut(&Path, &Event) + Send,
) -> Result<Done, FolderError> {
    let RunOptions {
        folder,
        keep,
        exe,
        cluster,
        cancel,
    } = options;
    let Loaded { plan, text } = loaded;
    let run = run_id();
    let path = match folder {
        Some(path) => path,
        None => default_path(Path::new("."), &plan.scenario, SystemTime::now(), &run)?,
    };
    let (records, events) = mpsc::unbounded_channel();
    let mut evidence = Evidence::new(Folder::create(&path, &plan, &text)?, records.clone());
    // Nodes start in their homes, so every path that reaches them has to be absolute.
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
                start: plan.limits.start,
                voting: voting.unwrap_or_default(),
                min_available,
                duties: plan.duties(),
                alone: plan.alone(),
                outages: plan.fails_machines(),
            };
            match plan.network.attach.clone() {
                Some(attach) => Arc::new(Found::new(options, attach, records.clone())),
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
    let adapter = adapter(plan.network.chain);
    let mut sink = |event: Event| watch(&path, &evidence.keep(event));
    let plan = Arc::new(plan);
    let (healer, asked) = trialnet_engine::by_hand();
    let _listening = trialnet_report::orders::listen(&run, move |fault| {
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
        asked,
        sink: &mut sink,
        keep,
    };
    let finished = Box::pin(trialnet_engine::run(setup)).await;
    Ok(Done {
        report: evidence.judged(finished.report),
        leftovers: finished.leftovers,
        folder: path,
    })
}

/// The run folder, and whether everything that happened is in it.
struct Evidence {
    folder: Folder,
    /// Why something is not.
    unwritten: Option<FolderError>,
    /// The full file system that caused the error, if that is the cause.
    disk_full: Option<Trouble>,
    /// The engine's input.
    records: mpsc::UnboundedSender<Record>,
}

impl Evidence {
    const fn new(folder: Folder, records: mpsc::UnboundedSender<Record>) -> Self {
        Self {
            folder,
            unwritten: None,
            disk_full: None,
            records,
        }
    }

    /// Keeps an event; what everybody else is told of it.
    fn keep(&mut self, event: Event) -> Event {
        // The report that is written says it too, if it still can be.
        let event = match event {
            Event::Done(report) => Event::Done(self.judged(report)),
            event => event,
        };
        let Err(error) = self.folder.event(&event) else {
            return event;
        };
        let first = self.unwritten.is_none();
        if let (true, FolderError::Io(error)) = (first, &error) {
            // The disk may have space again by the time the backend measures it.
            self.disk_full = host::check_write_error(self.folder.path(), error);
            if let Some(trouble) = self.disk_full.clone() {
                drop(self.records.send(trouble.into()));
            }
        }
        self.unwritten.get_or_insert(error);
        match event {
            Event::Done(report) if first => Event::Done(self.judged(report)),
            event => event,
        }
    }

    /// A verdict that nobody can check is none, unless it is worse: what was proved of the chain is not masked by that.
    fn judged(&self, mut report: Report) -> Report {
        let Some(error) = &self.unwritten else { return report };
        let cause = std::error::Error::source(error).map(|cause| format!(": {cause}"));
        let mut finding = Finding {
            code: "infra/run-folder".to_owned(),
            class: Class::Infrastructure,
            node: None,
            height: None,
            expected: "the run folder written to the end".to_owned(),
            seen: format!("{error}{}", cause.unwrap_or_default()),
            since_ms: 0,
            faults: Vec::new(),
            step: None,
        };
        // The judge has not heard of a disk that filled up only during teardown.
        let known = report.findings.iter().any(|finding| is_exhaustion(&finding.code));
        if let Some(trouble) = self.disk_full.clone().filter(|_| !known) {
            (finding.code, finding.seen) = (trouble.code, trouble.seen);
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

/// Unique among all runs of all machines, short enough to read.
pub(crate) fn run_id() -> String {
    format!("{:08x}", rand::random::<u32>())
}

#[cfg(test)]
mod tests {
    use trialnet_chain::sample::plan;
    use trialnet_model::ChainKind;
    use trialnet_model::verdict::Verdict;
    use trialnet_report::sample;

    use super::*;

    #[test]
    fn a_folder_that_cannot_be_written_masks_no_violation() {
        for (writable, verdict, expected) in [
            (true, Verdict::Passed, Verdict::Passed),
            (false, Verdict::Passed, Verdict::Infrastructure),
            (false, Verdict::SafetyViolated, Verdict::SafetyViolated),
        ] {
            let temp = tempfile::tempdir().unwrap();
            let path = temp.path().join("run");
            let mut evidence = Evidence::new(
                Folder::create(&path, &sample::plan(), "").unwrap(),
                mpsc::unbounded_channel().0,
            );
            for record in sample::records() {
                evidence.keep(Event::Record(record));
            }
            if !writable {
                // In the place of the file that is about to be written.
                std::fs::create_dir(path.join("verdict.json.new")).unwrap();
            }
            let mut report = sample::violated();
            report.verdict = verdict;
            if verdict == Verdict::Passed {
                report.findings.clear();
            }
            let said = evidence.keep(Event::Done(report.clone()));
            let judged = evidence.judged(report);
            let Event::Done(said) = said else { panic!("{said:?}") };
            assert_eq!((said.verdict, judged.verdict), (expected, expected));
            let unwritten = |report: &Report| {
                report
                    .findings
                    .iter()
                    .filter(|one| one.code == "infra/run-folder")
                    .count()
            };
            let wanted = usize::from(!writable);
            assert_eq!((unwritten(&said), unwritten(&judged)), (wanted, wanted), "{said:#?}");
        }
    }

    fn stay(powers: &[u64], manual: &[usize]) -> (usize, u32) {
        let mut plan = plan(ChainKind::Devnode, powers.len(), 2);
        for (node, power) in plan.network.nodes.iter_mut().zip(powers) {
            node.power = *power;
        }
        for index in manual {
            plan.network.nodes[*index].start = Start::Manual;
        }
        let (voting, stay) = min_available(&plan).unwrap();
        (voting.len(), stay)
    }

    #[test]
    fn a_budget_leaves_a_quorum_whoever_goes() {
        assert_eq!(stay(&[10; 1], &[]), (1, 1));
        assert_eq!(stay(&[10; 3], &[]), (3, 3), "20 of 30 is not more than two thirds");
        assert_eq!(stay(&[10; 4], &[]), (4, 3), "never two of four");
        assert_eq!(stay(&[10; 7], &[]), (7, 5));
        assert_eq!(stay(&[10, 10, 10, 30], &[]), (4, 4), "without the heavy one, 30 of 60");
        assert_eq!(
            stay(&[1, 1, 1, 1, 10, 10, 10, 10], &[]),
            (8, 7),
            "two of the light ones might go, but not two of the others"
        );
        assert_eq!(stay(&[10; 4], &[3]), (3, 3), "the one that comes later is gone already");
        assert_eq!(
            stay(&[10; 4], &[2, 3]),
            (2, 2),
            "no quorum to begin with: nothing may go"
        );
    }

    #[test]
    fn without_voters_there_is_no_budget() {
        assert_eq!(min_available(&plan(ChainKind::Devnode, 0, 2)), None);
    }

    #[test]
    fn each_backend_says_what_it_offers() {
        assert_eq!(capabilities(BackendKind::Kubernetes).backend, "kubernetes");
        assert_eq!(capabilities(BackendKind::Local).backend, "local");
    }
}
