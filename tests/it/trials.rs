//! Randomized trials. A seed generates a scenario and often a defect, so the correct verdict is known: a healthy
//! network must pass, and a defect must be reported on the right node.
//!
//! The real engine, observer and judge run on the in-memory backend in tokio's virtual time. `cargo xtask full seeded`
//! runs ten thousand trials. `TRIALNET_TRIAL=SEED` reproduces one and prints its scenario.

mod bypass;
mod cross;
mod initial_height;
mod laws;
mod script;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bypass::Bypass;
pub(crate) use script::SeededRng;
use script::{Planted, RACES_A_FAULT, UNDER_FAULT, generate_scenario};
use trialnet_chain::{ExternalKeys, validator_key};
use trialnet_engine::{Cancel, Keep, Setup};
use trialnet_model::record::exhaustion::Resource;
use trialnet_model::record::{Event, Phase, Record, TimedRecord};
use trialnet_model::verdict::{Class, Finding, Report, StepEnd, Verdict};
use trialnet_model::{
    Action, BackendKind, Condition, Disruption, Fault, FaultDuration, Ms, NodeName, Plan, Start, Step, Targets,
};
use trialnet_testkit::{Flaw, Memory, NodeDefect, Tamper};
use trialnet_testutil::sample;

use crate::support;

/// The number of trials in the unit tier.
const TRIALS: u64 = 40;
/// The number of trials in the full suite.
const FULL_TRIALS: u64 = 10_000;

/// The amount added to the seed when validation rejects a scenario. A fixed offset keeps the seeds independent of
/// thread scheduling.
const RETRY_SEED_OFFSET: u64 = 1_000_000;
/// Scenario fragments that are rarely generated or often rejected. Each must appear in at least one trial that ran.
const RARE_FRAGMENTS: &[&str] = &[
    "disk_fill =",
    "cordon =",
    "node_failure =",
    "all-at-once",
    "at-height",
    "\"leader\"",
    "memory =",
    "between =",
    "jitter =",
    "regions =",
    "load = { rate = 5",
];

/// The defect injected into a trial.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Defect {
    Nothing,
    /// A node misbehaves without a declared fault.
    Node(usize, NodeDefect),
    /// A node's process exits.
    Dies(usize),
    /// The chain stops producing blocks.
    Stall,
    /// The chain produces no blocks while any validator is missing.
    Fragile,
    /// The chain produces blocks without a quorum.
    GrowsWithoutQuorum,
    /// Nodes bypass the link proxies.
    Bypassed(Bypass),
    /// The fault injector malfunctions.
    Tampered(Tamper),
    /// The target version of the first upgrade is broken.
    Flawed(Flaw),
    /// The host runs out of a resource: the chain stalls, and this node exits.
    Exhausted(Resource, Option<usize>),
    /// Only this node runs out of a resource: it logs the error and exits.
    NodeExhausted(Resource, usize),
    /// The scenario itself causes the only failure.
    Planted(Planted),
}

/// Returns the nodes that no fault or step affects, so that any failure of theirs is a finding.
fn untouched_nodes(plan: &Plan) -> Vec<usize> {
    let mut touched = BTreeSet::new();
    let mut touch = |targets: &Targets| touched.extend(targets.nodes().iter().cloned());
    for (_, fault) in plan.faults() {
        touch(&fault.targets);
    }
    for repeat in &plan.repeats {
        touch(&repeat.fault.targets);
    }
    for timed in plan.chaos.iter().flat_map(|chaos| &chaos.schedule) {
        touch(&timed.fault.targets);
    }
    for (_, upgrade) in plan.upgrades() {
        touched.extend(upgrade.nodes().cloned());
    }
    let free = |index: &usize| {
        let node = &plan.network.nodes[*index];
        node.start == Start::Auto && !touched.contains(&node.name)
    };
    (0..plan.network.nodes.len()).filter(free).collect()
}

/// Picks a random defect among those that apply to the plan.
fn pick_defect(plan: &Plan, rng: &mut SeededRng) -> Defect {
    let free = untouched_nodes(plan);
    let halts = plan.steps.iter().any(|step| match &step.action {
        Action::Expect(expect) => matches!(expect.condition, Condition::Halt { .. }),
        _ => false,
    });
    let has = |of: &dyn Fn(&Disruption) -> bool| {
        let own =
            |fault: &Fault| fault.duration != FaultDuration::UntilKubeletRestart && fault.disruptions.iter().any(of);
        plan.faults().any(|(_, fault)| own(fault))
    };
    let mut candidates = vec![Defect::Nothing; 6];
    if let Some(node) = rng.one_of(&free) {
        let height = rng.range(2, 8);
        candidates.extend([
            Defect::Node(node, NodeDefect::Hashes(height)),
            Defect::Node(node, NodeDefect::States(height)),
            Defect::Node(node, NodeDefect::HeightRegression(5)),
            Defect::Node(node, NodeDefect::Hangs),
            Defect::Node(node, NodeDefect::Stalls),
            Defect::Dies(node),
        ]);
        if plan.steps.iter().any(
            |step| matches!(&step.action, Action::Expect(expect) if matches!(expect.condition, Condition::Tx { .. })),
        ) {
            candidates.push(Defect::Node(node, NodeDefect::LosesTxs));
        }
    }
    if plan.upgrades().next().is_some() {
        candidates.extend([Flaw::Dies, Flaw::Stalls, Flaw::Unresponsive].map(Defect::Flawed));
    }
    candidates.push(Defect::Stall);
    let resources = [Resource::Disk, Resource::FileDescriptors, Resource::Memory];
    let (resource, victim) = (rng.one_of(&resources).unwrap(), rng.one_of(&free));
    candidates.extend([None, victim].map(|victim| Defect::Exhausted(resource, victim)));
    candidates.extend(victim.map(|node| Defect::NodeExhausted(resource, node)));
    if plan.steps.iter().any(|step| step.name.as_deref() == Some(UNDER_FAULT)) {
        candidates.extend([Defect::Fragile; 6]);
    }
    if halts {
        candidates.push(Defect::GrowsWithoutQuorum);
    }
    if has(&|kind| *kind == sample::KILL) {
        candidates.push(Defect::Tampered(Tamper::KillNothing));
        candidates.push(Defect::Tampered(Tamper::StartNothing));
    }
    if has(&|kind| kind.impact().cuts_links()) {
        candidates.push(Defect::Tampered(Tamper::CutNothing));
    }
    if let Some(bypass) = Bypass::draw(plan, rng) {
        candidates.extend([Defect::Bypassed(bypass); 4]);
    }
    rng.one_of(&candidates).unwrap()
}

/// Returns whether the quorum may be lost when node `stalled` stops advancing during a fault.
fn may_lose_quorum(plan: &Plan, stalled: usize) -> bool {
    let power = |index: usize| plan.network.nodes[index].power;
    let sure = untouched_nodes(plan).into_iter().filter(|index| *index != stalled);
    let all = (0..plan.network.nodes.len()).map(power).sum::<u64>();
    // A power change makes the initial powers unreliable.
    plan.power_changes().next().is_some() || 3 * sure.map(power).sum::<u64>() <= 2 * all
}

/// Describes how the report differs from the expected result; `None` if the report is correct.
fn verdict_mismatch(plan: &Plan, defect: Defect, report: &Report) -> Option<String> {
    let any = |fits: &dyn Fn(&Finding) -> bool| report.findings.iter().any(fits);
    let on = |index: usize, codes: &'static [&'static str]| {
        let name = plan.network.nodes[index].name.clone();
        move |finding: &Finding| {
            codes.contains(&finding.code.as_str()) && finding.node.as_ref().is_none_or(|node| *node == name)
        }
    };
    let is_named = |step: usize, name: &str| plan.steps[step].name.as_deref() == Some(name);
    let lost_a_race = |finding: &Finding| {
        finding.code == "evidence/fault-ended" && finding.step.is_some_and(|step| is_named(step, RACES_A_FAULT))
    };
    let right = match defect {
        Defect::Nothing => report.findings.iter().all(lost_a_race),
        Defect::Fragile => {
            let met = |step: &Step| is_named(step.index, UNDER_FAULT) && report.steps[step.index].state == StepEnd::Ok;
            let blames_other = matches!(report.verdict, Verdict::SafetyViolated | Verdict::Infrastructure);
            report.verdict != Verdict::Passed && !blames_other && !plan.steps.iter().any(met)
        }
        // The first conflict ends the run. It may be with other nodes, with the node's earlier response, or with the
        // parent hash of its next block.
        Defect::Node(node, NodeDefect::Hashes(_)) => {
            any(&on(node, &["safety/fork", "safety/hash-change", "safety/parent-link"]))
        }
        Defect::Node(node, NodeDefect::States(_)) => any(&on(node, &["safety/app-state"])),
        // Transactions in the lost blocks are also queried.
        Defect::Node(node, NodeDefect::HeightRegression(_)) => {
            any(&on(node, &["safety/height-regression", "safety/tx-lost"]))
        }
        Defect::Node(node, NodeDefect::Hangs) => any(&on(node, &["liveness/hang"])),
        Defect::Node(node, NodeDefect::Stalls | NodeDefect::Late(_)) => {
            // Until the chain has recovered from a delay, any node may lag, so an expectation can fail first.
            let name = &plan.network.nodes[node].name;
            // A finding about several nodes has `NAME: VALUE` for each one that failed.
            let misses_expectation = |finding: &Finding| {
                let is_listed = finding.node.is_none() && finding.observed.contains(&format!("{name}: "));
                finding.code.family() == "expect" && (finding.node.as_ref() == Some(name) || is_listed)
            };
            // Without a quorum, a validator that returns from a fault cannot recover, and that may be detected first.
            let shows_halt = |finding: &Finding| {
                ["liveness/stall", "liveness/not-recovered", "expect/recovery"].contains(&finding.code.as_str())
            };
            any(&on(node, &["liveness/lag", "upgrade/gate"]))
                || any(&misses_expectation)
                || may_lose_quorum(plan, node) && any(&shows_halt)
        }
        // The node never has a transaction that is sent later, so the expectation fails instead.
        Defect::Node(node, NodeDefect::LosesTxs | NodeDefect::FailsTxs) => {
            // If a fault ends before the timeout of `expect.tx`, the node might only be slow.
            let missing = format!("{}: not committed", plan.network.nodes[node].name);
            let is_inconclusive =
                |finding: &Finding| finding.code == "evidence/fault-ended" && finding.observed.contains(&missing);
            any(&on(node, &["safety/tx-lost", "expect/tx"])) || any(&is_inconclusive)
        }
        Defect::Dies(node) | Defect::NodeExhausted(_, node) => any(&on(node, &["liveness/exit"])),
        Defect::Stall => any(&|finding| finding.class == Class::LivenessFailed || finding.code.family() == "upgrade"),
        Defect::GrowsWithoutQuorum => any(&|finding| finding.class == Class::SafetyViolated),
        Defect::Bypassed(bypass) if bypass.defeats_a_fault => bypass::is_reported(report),
        Defect::Bypassed(_) => report.findings.iter().all(lost_a_race),
        Defect::Tampered(_) => report.verdict == Verdict::Infrastructure,
        Defect::Node(_, other) => unreachable!("{other:?} is not generated"),
        Defect::Exhausted(resource, _) => {
            report.verdict == Verdict::Infrastructure && report.findings[0].code == resource.code().as_str()
        }
        // A node that passes its gate and stalls later lags, or costs the quorum in the next batch.
        Defect::Flawed(flaw) => any(&|finding| {
            let mut upgraded = plan.upgrades().flat_map(|(_, upgrade)| upgrade.nodes());
            let lags = finding.code == "liveness/lag" && upgraded.any(|node| finding.node.as_ref() == Some(node));
            finding.code.family() == "upgrade" || flaw == Flaw::Stalls && (lags || finding.code == "liveness/stall")
        }),
        Defect::Planted(Planted { codes, class, node }) => {
            let is_it = |finding: &Finding| {
                codes.contains(&finding.code.as_str()) && finding.class == class && finding.node.as_deref() == node
            };
            report.verdict == class && any(&is_it)
        }
    };
    // Safety findings must not blame any other node.
    let culprit = match defect {
        Defect::Node(node, _) | Defect::Dies(node) => Some(plan.network.nodes[node].name.as_str()),
        Defect::Planted(Planted { node, .. }) => node,
        _ => None,
    };
    let misattributed = report.findings.iter().find(|finding| {
        let other = |culprit| finding.node.as_ref().is_some_and(|node| node != culprit);
        finding.class == Class::SafetyViolated && culprit.is_some_and(other)
    });
    if right && misattributed.is_none() {
        return None;
    }
    let findings = report.findings.iter().map(|finding| {
        let Finding {
            code,
            node,
            observed,
            expected,
            since_ms,
            ..
        } = finding;
        format!(
            "  {code} {} at {since_ms}: {expected}; {observed}",
            node.as_deref().unwrap_or("-")
        )
    });
    Some(format!(
        "{}\n{}",
        report.verdict,
        findings.collect::<Vec<_>>().join("\n")
    ))
}

/// Returns the log record of a node that has run out of a resource.
fn error_line(node: &str, resource: Resource) -> Record {
    let line = match resource {
        Resource::Disk => "panic: write data/wal: no space left on device",
        Resource::FileDescriptors => "OSError: [Errno 24] Too many open files",
        Resource::Memory => "fatal error: runtime: out of memory",
    };
    Record::Log {
        node: node.into(),
        component: "node".to_owned(),
        pattern: line.to_owned(),
        line: line.to_owned(),
        written: None,
    }
}

/// Runs a plan on the in-memory backend, and activates the defect `after` the start of the steps.
async fn run_trial(mut plan: Plan, defect: Defect, after: Ms) -> (Report, Vec<TimedRecord>) {
    if let Defect::Bypassed(bypass) = defect {
        bypass.configure(&mut plan);
    }
    let first_height = initial_height::draw(&mut plan);
    run_disturbed(plan, first_height, defect, after, |_, _| Vec::new()).await
}

/// Like [`run_trial`]. After each record, `disturb` gets the time since the first step, and returns records to add.
async fn run_disturbed(
    plan: Plan,
    first_height: u64,
    defect: Defect,
    after: Ms,
    mut disturb: impl FnMut(&Memory, Ms) -> Vec<Record> + Send,
) -> (Report, Vec<TimedRecord>) {
    let plan = Arc::new(plan);
    let tamper = match defect {
        Defect::Tampered(tamper) => tamper,
        _ => Tamper::None,
    };
    let (memory, records, events) = Memory::new(Arc::clone(&plan), tamper);
    memory.start_at(first_height);
    let keys = plan.network.nodes.iter().map(|node| {
        let key = validator_key(
            trialnet_chains::chain_by_name(&plan.network.chain),
            &plan,
            &ExternalKeys::default(),
            &node.name,
        )
        .unwrap();
        (key.public, key.address)
    });
    memory.set_keys(keys.collect());
    if let (Defect::Flawed(flaw), Some((_, upgrade))) = (defect, plan.upgrades().next()) {
        memory.add_flaw(None, &upgrade.to, flaw);
    }
    if let Defect::Bypassed(bypass) = defect {
        bypass.apply(&memory);
    }
    let written = Mutex::new(Vec::new());
    let log = records.clone();
    let mut running = None;
    let mut done = false;
    let names: Vec<NodeName> = plan.network.nodes.iter().map(|node| node.name.clone()).collect();
    let mut sink = |event: Event| {
        let Event::Record(stamped) = event else { return };
        if stamped.record == Record::Phase(Phase::Running) {
            running = Some(stamped.at);
        }
        if !done && running.is_some_and(|at| stamped.at >= at + after) {
            done = true;
            match defect {
                Defect::Node(node, wrong) => memory.add_defect(&names[node].as_str().into(), wrong),
                Defect::Dies(node) => memory.die(&names[node].as_str().into(), 1),
                Defect::Stall => memory.force_progress(false),
                Defect::Exhausted(resource, victim) => {
                    memory.exhaust(resource);
                    memory.force_progress(false);
                    victim
                        .into_iter()
                        .for_each(|node| memory.die(&names[node].as_str().into(), 1));
                }
                Defect::NodeExhausted(resource, node) => {
                    memory.die(&names[node].as_str().into(), 1);
                    log.send(error_line(&names[node], resource)).unwrap();
                }
                Defect::Fragile => memory.make_fragile(),
                Defect::GrowsWithoutQuorum => memory.force_progress(true),
                Defect::Nothing
                | Defect::Bypassed(_)
                | Defect::Tampered(_)
                | Defect::Flawed(_)
                | Defect::Planted(_) => {}
            }
        }
        for record in running
            .map(|at| disturb(&memory, stamped.at.since(at)))
            .unwrap_or_default()
        {
            log.send(record).unwrap();
        }
        written.lock().unwrap().push(stamped);
    };
    let finished = trialnet_engine::run(Setup {
        chain: trialnet_chains::chain_by_name(&plan.network.chain),
        plan,
        run: "trial".to_owned(),
        deployer: Arc::new(memory.clone()),
        records,
        events,
        cancel: Cancel::default(),
        control: trialnet_engine::Control::default(),
        sink: &mut sink,
        keep: Keep::Never,
    })
    .await;
    assert!(memory.is_empty(), "resources remain after teardown");
    (finished.report, written.into_inner().unwrap())
}

/// Returns the plan, scenario text and records of a short run with one fault.
pub(crate) fn example() -> (Plan, String, Vec<TimedRecord>) {
    let text = "format = 2\nname = \"example\"\n[network]\nchain = \"devnode\"\n[network.groups.validator]\nrole = \
         \"validator\"\ncount = 4\n[[steps]]\nid = \"victim\"\nkill = { nodes = [\"validator-1\"], for = \"1s\" }\n\
         [[steps]]\nexpect.recovery = { of = \"victim\", within = \"60s\" }\n";
    let plan = crate::support::load_text("example.toml", text, &options(7, false)).unwrap();
    let (_, records) = runtime().block_on(run_trial(plan.clone(), Defect::Nothing, Ms(0)));
    (plan, text.to_owned(), records)
}

fn options(seed: u64, pods: bool) -> trialnet_scenario::Options {
    let backend = if pods {
        BackendKind::Kubernetes
    } else {
        BackendKind::Local
    };
    trialnet_scenario::Options {
        seed: Some(seed),
        backend,
        chains: &trialnet_chains::BUILTIN,
    }
}

/// Builds a runtime whose virtual clock advances whenever all tasks are idle.
fn runtime() -> tokio::runtime::Runtime {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().start_paused(true).build().unwrap()
}

/// The result of a trial.
enum Outcome {
    /// Validation rejected the scenario with these error codes.
    Rejected(Vec<&'static str>),
    /// The verdict was correct. Holds the scenario text.
    Correct(String),
    Incorrect(String),
}

fn trial(seed: u64, verbose: bool) -> Outcome {
    let mut rng = SeededRng::new(seed);
    let pods = rng.range(0, 2) == 0;
    let (text, planted) = generate_scenario(&mut rng, pods);
    let plan = match crate::support::load_text("trial.toml", &text, &options(seed, pods)) {
        Ok(plan) => plan,
        Err(problems) => {
            if verbose {
                println!("{text}\n{}", problems.render(trialnet_scenario::RenderStyle::PLAIN));
            }
            return Outcome::Rejected(problems.problems().iter().map(|problem| problem.code).collect());
        }
    };
    let defect = match planted {
        Some(planted) => Defect::Planted(planted),
        None => pick_defect(&plan, &mut rng),
    };
    let after = Ms(rng.range(0, 3_000));
    let (report, records) = runtime().block_on(run_trial(plan.clone(), defect, after));
    if verbose {
        println!("{text}\n{defect:?} after {after}");
        for record in &records {
            println!("{}", serde_json::to_string(record).unwrap());
        }
    }
    match verdict_mismatch(&plan, defect, &report) {
        None => Outcome::Correct(text),
        Some(message) => Outcome::Incorrect(format!(
            "seed {seed}: {defect:?} {after} after the start of the steps\n{message}\n\n{text}"
        )),
    }
}

#[test]
fn random_trials_get_the_correct_verdict() {
    if let Ok(seed) = std::env::var("TRIALNET_TRIAL") {
        match trial(seed.parse().unwrap(), true) {
            Outcome::Incorrect(message) => panic!("{message}"),
            Outcome::Correct(_) | Outcome::Rejected(_) => return,
        }
    }
    let trials = support::repetitions(TRIALS, FULL_TRIALS);
    // The default seed is 1, so by default the trials start at 0.
    let first = support::seed().wrapping_sub(1).wrapping_mul(FULL_TRIALS) % (u64::MAX / 2);
    let next = AtomicU64::new(0);
    let refused = AtomicU64::new(0);
    let wrong = Mutex::new(Vec::new());
    let uncovered = Mutex::new(RARE_FRAGMENTS.to_vec());
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(2, usize::from) {
            scope.spawn(|| {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= trials || wrong.lock().unwrap().len() >= 5 {
                        return;
                    }
                    match run_next_valid(first + number, &refused) {
                        Ok(text) => uncovered.lock().unwrap().retain(|fragment| !text.contains(fragment)),
                        Err(message) => wrong.lock().unwrap().push(message),
                    }
                }
            });
        }
    });
    let wrong = wrong.into_inner().unwrap();
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n=====\n\n"));
    let (refused, uncovered) = (refused.into_inner(), uncovered.into_inner().unwrap());
    println!("ran {trials} trials; quorum analysis rejected {refused} more scenarios");
    assert!(refused < trials, "most scenarios were rejected");
    assert!(uncovered.is_empty(), "never covered: {uncovered:?}");
}

/// Generates scenarios until one is valid, and runs it. Returns the scenario text, or a description of the failure.
fn run_next_valid(number: u64, refused: &AtomicU64) -> Result<String, String> {
    for seed in (0..50).map(|draw| number + draw * RETRY_SEED_OFFSET) {
        let codes = match trial(seed, false) {
            Outcome::Correct(text) => return Ok(text),
            Outcome::Incorrect(message) => return Err(message),
            Outcome::Rejected(codes) => codes,
        };
        refused.fetch_add(1, Ordering::Relaxed);
        // Generated scenarios are well-formed, so only static analysis may reject them: for the quorum, for a
        // predictable failure, or because a short chaos schedule has no faults.
        let known = ["scenario/already-down", "scenario/fault-too-short", "scenario/chaos"];
        let is_unexpected = |code: &&&str| !code.starts_with("quorum/") && !known.contains(code);
        if let Some(code) = codes.iter().find(is_unexpected) {
            return Err(format!("seed {seed} was rejected: {code}"));
        }
    }
    Err(format!("every scenario of trial {number} was rejected"))
}
