use std::pin::{Pin, pin};
use std::time::Duration;

use trialnet_model::codes::{FindingCode, InfraCode};
use trialnet_model::record::{CpuWait, TimedRecord};
use trialnet_model::verdict::{Class, Finding};
use trialnet_model::{BackendKind, Ms};

use super::*;

/// A network that needs 0.17 cores when idle.
const COMET: &str = "[network]\nchain = 'cometbft'\nblock_time = '1s'\nvalidators = 4\n";

/// A host whose spare resources a test sets.
#[derive(Clone)]
struct FakeHost(Arc<Mutex<Spare>>);

impl Meter for FakeHost {
    fn measure(&mut self) -> Spare {
        *lock(&self.0)
    }
}

/// Returns a scheduler on two idle cores.
fn scheduler(max_jobs: usize) -> (Scheduler, FakeHost) {
    let host = FakeHost(Arc::new(Mutex::new(Spare {
        cpus: 2.0,
        memory_mb: 8000,
    })));
    let scheduler = Scheduler::with_meter(NonZeroUsize::new(max_jobs), Flags::default(), 2, Box::new(host.clone()));
    (scheduler, host)
}

fn plan_on(backend: BackendKind, more: &str) -> ScenarioPlan {
    let options = crate::validation_options(backend, Some(1));
    let runs = trialnet_scenario::load_all_text("a.toml", &format!("{COMET}{more}"), &options);
    runs.unwrap().remove(0).plan
}

fn plan(more: &str) -> ScenarioPlan {
    plan_on(BackendKind::Local, more)
}

fn event(record: Record) -> Event {
    Event::Record(TimedRecord { at: Ms(0), record })
}

fn cpu_wait() -> Event {
    event(Record::CpuWait {
        node: "validator-0".into(),
        component: "cometbft".to_owned(),
        wait: CpuWait::default(),
    })
}

/// Returns the slot if the run is admitted within a second.
async fn poll_admission(admission: Pin<&mut impl Future<Output = Slot>>) -> Option<Slot> {
    tokio::time::timeout(Duration::from_secs(1), admission).await.ok()
}

async fn try_admit(scheduler: &Scheduler, plan: &ScenarioPlan) -> Option<Slot> {
    poll_admission(pin!(scheduler.admit(plan, Demand::of(plan)))).await
}

/// Starts runs of `plan`, and makes each one ready, until no further one is admitted.
async fn fill(scheduler: &Scheduler, plan: &ScenarioPlan) -> Vec<Slot> {
    let mut slots = Vec::new();
    while let Some(slot) = try_admit(scheduler, plan).await {
        slot.observe(&event(Record::Ready));
        slots.push(slot);
    }
    slots
}

#[tokio::test(start_paused = true)]
async fn the_estimates_the_measurements_and_the_cap_each_limit_the_runs() {
    let heavy = "[load]\nrate = 300\n[[steps]]\nwait = '1s'";
    for (max_jobs, more, cpus, memory_mb, expected) in [
        (0, "", 2.0, 8000, 10),
        (3, "", 2.0, 8000, 3),
        (0, heavy, 2.0, 8000, 2),
        (0, "", 0.2, 8000, 1),
        (0, "", 2.0, 100, 1),
    ] {
        let (scheduler, host) = scheduler(max_jobs);
        *lock(&host.0) = Spare { cpus, memory_mb };
        let slots = fill(&scheduler, &plan(more)).await;
        assert_eq!(slots.len(), expected, "{max_jobs} {more} {cpus} {memory_mb}");
    }
}

#[tokio::test(start_paused = true)]
async fn work_that_takes_all_idle_time_leaves_room_for_other_runs() {
    for (more, expected) in [
        ("differing = ['reads']", true),
        ("[load]\nrate = 1\ngenerate = true\n[[steps]]\nwait = '9s'", true),
        ("", false),
    ] {
        let (scheduler, host) = scheduler(0);
        lock(&host.0).cpus = 0.0;
        let first = try_admit(&scheduler, &plan(more)).await.unwrap();
        first.observe(&event(Record::Ready));
        assert_eq!(try_admit(&scheduler, &plan("")).await.is_some(), expected, "{more}");
    }
}

#[tokio::test(start_paused = true)]
async fn one_network_per_core_starts_at_a_time() {
    let (scheduler, _) = scheduler(0);
    let plan = plan("");
    let first = try_admit(&scheduler, &plan).await.unwrap();
    let _second = try_admit(&scheduler, &plan).await.unwrap();
    assert!(try_admit(&scheduler, &plan).await.is_none());
    first.observe(&event(Record::Ready));
    assert!(try_admit(&scheduler, &plan).await.is_some());
}

#[tokio::test(start_paused = true)]
async fn a_teardown_overlaps_with_the_next_start_but_counts_for_the_cap() {
    for (max_jobs, expected) in [(0, true), (10, false)] {
        let (scheduler, _) = scheduler(max_jobs);
        let slots = fill(&scheduler, &plan("")).await;
        slots[0].observe(&event(Record::Phase(Phase::TearingDown)));
        assert_eq!(try_admit(&scheduler, &plan("")).await.is_some(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn no_run_starts_while_a_network_waits_for_a_cpu() {
    let (scheduler, _) = scheduler(0);
    let first = try_admit(&scheduler, &plan("")).await.unwrap();
    first.observe(&event(Record::Ready));
    first.observe(&cpu_wait());
    assert!(try_admit(&scheduler, &plan("")).await.is_none());
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(try_admit(&scheduler, &plan("")).await.is_some());
}

#[tokio::test(start_paused = true)]
async fn a_run_that_measures_performance_is_alone_and_is_not_overtaken() {
    for more in [
        "[[steps]]\nexpect.block_time = { at_most = '2s', for = '10s' }",
        "[load]\nrate = 10\n[[steps]]\nexpect.throughput = { at_least = 5, for = '10s' }",
    ] {
        let (scheduler, _) = scheduler(0);
        let ordinary = plan("");
        let special = plan(more);
        let first = try_admit(&scheduler, &ordinary).await.unwrap();
        let mut waiting = pin!(scheduler.admit(&special, Demand::of(&special)));
        assert!(poll_admission(waiting.as_mut()).await.is_none(), "{more}");
        assert!(try_admit(&scheduler, &ordinary).await.is_none(), "{more}");
        drop(first);
        let alone = poll_admission(waiting).await.unwrap();
        assert!(try_admit(&scheduler, &ordinary).await.is_none(), "{more}");
        drop(alone);
        assert!(try_admit(&scheduler, &ordinary).await.is_some(), "{more}");
    }
}

#[tokio::test(start_paused = true)]
async fn runs_with_the_same_claim_take_turns_and_delay_no_other_run() {
    let with_data = |from: Option<&str>, save: Option<&str>| {
        let mut plan = plan("");
        let data = &mut plan.networks_mut()[0].network.data;
        data.from = from.map(Into::into);
        data.save = save.map(Into::into);
        plan
    };
    let reader = with_data(Some("/a.tar"), None);
    let writer = with_data(None, Some("/a.tar"));
    let (scheduler, _) = scheduler(0);
    let readers = fill(&scheduler, &reader).await;
    assert!(readers.len() > 1);
    let reading = readers.into_iter().next();
    let mut waiting = pin!(scheduler.admit(&writer, Demand::of(&writer)));
    assert!(poll_admission(waiting.as_mut()).await.is_none());
    assert!(try_admit(&scheduler, &with_data(None, Some("/b.tar"))).await.is_some());
    drop(reading);
    let _writing = poll_admission(waiting).await.unwrap();
    assert!(try_admit(&scheduler, &reader).await.is_none());
}

#[tokio::test(start_paused = true)]
async fn a_remote_cluster_limits_its_runs_by_their_requests() {
    let (scheduler, _) = scheduler(0);
    let plan = plan_on(BackendKind::Kubernetes, "");
    let free = Requests {
        pods: 20 * Demand::of(&plan).requests.pods + 1,
        cpu_millis: u64::MAX,
        memory_mb: u64::MAX,
    };
    lock(&scheduler.0.tenants).cluster = Some(Cluster {
        is_on_host: false,
        free,
    });
    assert_eq!(fill(&scheduler, &plan).await.len(), 20);
}

#[tokio::test(start_paused = true)]
async fn only_a_measured_shortage_beside_other_runs_is_starvation() {
    let timeout = FindingCode::Infra(InfraCode::StartTimeout);
    // Each run ends after 20 s. Its nodes have waited for a CPU during each of these seconds.
    for (code, class, has_neighbor, seconds, expected) in [
        (timeout, Class::Infrastructure, true, 1..21, true),
        (timeout, Class::Infrastructure, true, 16..21, true),
        (timeout, Class::Infrastructure, true, 0..0, false),
        (timeout, Class::Infrastructure, true, 1..9, false),
        (timeout, Class::Infrastructure, true, 19..21, false),
        (timeout, Class::Infrastructure, false, 1..21, false),
        (InfraCode::ExitAtStart.into(), Class::Infrastructure, true, 1..21, false),
        (InfraCode::OutOfMemory.into(), Class::Infrastructure, true, 0..0, true),
        (FindingCode::EvidenceGap, Class::Inconclusive, true, 1..2, true),
        (FindingCode::EvidenceGap, Class::Inconclusive, true, 0..0, false),
        (FindingCode::SafetyFork, Class::SafetyViolated, true, 1..21, false),
    ] {
        let plan = plan("");
        let (scheduler, _) = scheduler(0);
        let slot = try_admit(&scheduler, &plan).await.unwrap();
        if has_neighbor {
            try_admit(&scheduler, &plan).await.unwrap();
        }
        let observe = |second, record| {
            slot.observe(&Event::Record(TimedRecord {
                at: Ms::secs(second),
                record,
            }))
        };
        for second in seconds.clone() {
            // Two nodes that wait at the same time lose that time once.
            for node in ["validator-0", "validator-1"] {
                let wait = CpuWait {
                    waited: Ms::secs(1),
                    ..CpuWait::default()
                };
                observe(
                    second,
                    Record::CpuWait {
                        node: node.into(),
                        component: String::new(),
                        wait,
                    },
                );
            }
        }
        observe(20, Record::Phase(Phase::TearingDown));
        observe(60, Record::Tick);
        let mut report = trialnet_samples::run::violated();
        report.verdict = class;
        report.findings = vec![Finding {
            code,
            class,
            ..trialnet_samples::run::fork()
        }];
        assert_eq!(slot.was_starved(&plan, &report), expected, "{code}, {seconds:?}");
    }
}

#[test]
fn a_stress_fault_adds_its_threads_and_its_memory() {
    let more = "groups.full = { count = 1, resources.memory_limit = '512Mi' }\n\
        [[steps]]\nstress = { nodes = 'full-0', cpu = 2, memory = '64Mi', for = '2s' }";
    let demand = Demand::of(&plan_on(BackendKind::Kubernetes, more));
    assert_eq!((demand.load_cpus, demand.stress_memory_mb), (2.0, 64));
}

#[test]
fn long_runs_start_first_and_lone_runs_last() {
    let mut steps = [
        "[[steps]]\nexpect.block_time = { at_most = '2s', for = '1m' }",
        "[[steps]]\nexpect.progress = { blocks = 2 }",
        "[[steps]]\npause = { nodes = 'validator-0', for = '10s' }\n[[steps]]\nexpect.recovery = {}",
        "[[steps]]\nwait = '20s'",
    ];
    let mut expected = steps;
    expected.reverse();
    steps.sort_by_key(|more| Demand::of(&plan(more)).start_order());
    assert_eq!(steps, expected);
}
