//! Several networks in one scenario: the order of their steps, and the attribution of failures.

use trialnet_model::ScenarioPlan;
use trialnet_model::plan::networks::RemoteStep;
use trialnet_model::record::StepState;
use trialnet_model::verdict::Report;

use super::*;

const NAMES: [&str; 2] = ["hub", "zone"];

/// Returns the plan of a scenario in which each step is given with the position of its network in [`NAMES`].
fn plan_networks(steps: &[(usize, Action)]) -> ScenarioPlan {
    let network = |(own, name): (usize, &&str)| {
        let action = |(owner, action): &(usize, Action)| {
            let remote = Action::Remote(RemoteStep {
                network: NAMES[*owner].to_owned(),
                keyword: "expect".to_owned(),
            });
            ("", if *owner == own { action.clone() } else { remote })
        };
        Plan {
            network_name: Some((*name).to_owned()),
            ..plan(steps.iter().map(action).collect())
        }
    };
    ScenarioPlan::combine(NAMES.iter().enumerate().map(network).collect()).unwrap()
}

/// Runs both networks, and calls `during` on every event with the position of its network and all backends.
async fn run_both(
    plan: &ScenarioPlan,
    during: impl Fn(usize, &[Memory], &Cancel, &Event) + Send + Sync,
) -> (Report, Vec<EndedRun>) {
    let (mut memories, mut channels, cancel) = (Vec::new(), Vec::new(), Cancel::default());
    for network in plan.networks() {
        let (memory, sender, receiver) = Memory::new(Arc::new(network.clone()), Tamper::None);
        memories.push(memory);
        channels.push((sender, receiver));
    }
    let records: [Mutex<Vec<TimedRecord>>; 2] = Default::default();
    let mut sinks = [0_usize, 1].map(|index| {
        let (during, memories, cancel, records) = (&during, &memories, &cancel, &records);
        move |event: Event| {
            during(index, memories, cancel, &event);
            if let Event::Record(stamped) = event {
                records[index].lock().unwrap().push(stamped);
            }
        }
    });
    let mut setups = Vec::new();
    for ((memory, (sender, receiver)), sink) in memories.iter().zip(channels).zip(&mut sinks) {
        setups.push(Setup {
            plan: memory.plan(),
            run: "test".to_owned(),
            deployer: Arc::new(memory.clone()),
            records: sender,
            events: receiver,
            chain: trialnet_chains::chain_by_name("devnode"),
            cancel: cancel.clone(),
            control: trialnet_engine::Control::default(),
            sink,
            keep: Keep::Never,
        });
    }
    let results = trialnet_engine::run_networks(setups).await;
    let report = Report::combine(plan, results.iter().map(|one| one.report.clone()).collect());
    let ended = results.into_iter().enumerate().map(|(index, finished)| EndedRun {
        finished,
        memory: memories[index].clone(),
        records: records[index].lock().unwrap().clone(),
    });
    (report, ended.collect())
}

fn time_of(run: &EndedRun, record: &Record) -> Ms {
    let found = run.records.iter().find(|stamped| stamped.record == *record);
    found.unwrap_or_else(|| panic!("no {record:?}")).at
}

fn halt_hub_when_ready(index: usize, memories: &[Memory], _: &Cancel, event: &Event) {
    if index == 0 && matches!(event, Event::Record(stamped) if stamped.record == Record::Ready) {
        memories[0].force_progress(false);
    }
}

#[tokio::test(start_paused = true)]
async fn networks_become_ready_together_and_run_their_steps_in_one_order() {
    let plan = plan_networks(&[(0, progress(20)), (1, progress(20)), (0, progress(20))]);
    let first = std::sync::Once::new();
    let (report, runs) = run_both(&plan, |_, memories, _, _| {
        first.call_once(|| memories[1].add_defect(&"validator-1".into(), NodeDefect::Late(60)));
    })
    .await;
    assert_eq!(report.verdict, Verdict::Passed);
    for run in &runs {
        run.assert_verdict(Verdict::Passed);
    }
    assert_eq!(time_of(&runs[0], &Record::Ready), time_of(&runs[1], &Record::Ready));
    let step = |network: usize, step, state| time_of(&runs[network], &Record::Step { step, state });
    assert!(step(0, 0, StepState::Ended) <= step(1, 1, StepState::Began));
    assert!(step(1, 1, StepState::Ended) <= step(0, 2, StepState::Began));
    let steps_of = |name: &str| report.networks[name].steps.iter().map(|step| step.index).collect();
    assert_eq!((steps_of("hub"), steps_of("zone")), (vec![0, 2], vec![1]));
}

#[tokio::test(start_paused = true)]
async fn a_halt_is_attributed_to_its_own_network() {
    let plan = plan_networks(&[(1, progress(3)), (0, progress(20))]);
    let (report, runs) = run_both(&plan, halt_hub_when_ready).await;
    runs[0].assert_verdict(Verdict::LivenessFailed);
    runs[1].assert_verdict(Verdict::Passed);
    assert_eq!(report.verdict, Verdict::LivenessFailed);
    assert!(report.findings.iter().all(|one| one.network.as_deref() == Some("hub")));
}

#[tokio::test(start_paused = true)]
async fn a_network_with_steps_left_is_stopped_without_findings_and_does_not_pass() {
    let plan = plan_networks(&[(0, progress(20)), (1, progress(3))]);
    let (report, runs) = run_both(&plan, halt_hub_when_ready).await;
    runs[1].assert_verdict(Verdict::Interrupted);
    assert_eq!(runs[1].codes(), []);
    assert_eq!(report.networks["zone"].steps[0].began_ms, None);
    assert_eq!(report.verdict, Verdict::LivenessFailed);
}

#[tokio::test(start_paused = true)]
async fn a_network_that_never_becomes_ready_stops_the_other() {
    let plan = plan_networks(&[(0, progress(3))]);
    let (report, runs) = run_both(&plan, |_, memories, _, _| memories[0].force_progress(false)).await;
    runs[0].assert_verdict(Verdict::Infrastructure);
    runs[1].assert_verdict(Verdict::Interrupted);
    assert_eq!(runs[1].codes(), []);
    assert_eq!(report.verdict, Verdict::Infrastructure);
}

#[tokio::test(start_paused = true)]
async fn the_run_timeout_is_reported_by_the_network_of_the_current_step() {
    let plan = plan_networks(&[(1, Action::Wait(Ms::secs(60))), (0, progress(3))]);
    let (_, runs) = run_both(&plan, |_, _, _, _| {}).await;
    assert_eq!(runs[0].codes(), []);
    assert_eq!(runs[1].codes(), [("run/timeout", None)]);
}

#[tokio::test(start_paused = true)]
async fn an_interruption_removes_all_networks() {
    let plan = plan_networks(&[(1, Action::Wait(Ms::secs(20)))]);
    let (report, runs) = run_both(&plan, |_, _, cancel, event| {
        if matches!(event, Event::Record(stamped) if stamped.at > Ms::secs(5)) {
            cancel.stop("SIGINT");
        }
    })
    .await;
    assert_eq!(report.verdict, Verdict::Interrupted);
    for run in &runs {
        run.assert_verdict(Verdict::Interrupted);
    }
}
