//! Random trials: a seed gives a scenario, and often something that goes wrong in it. Because the script is known, so is the truth: a network
//! that keeps its promises has to pass, and what goes wrong has to be found, on the right node.
//!
//! Engine, observer and judge are the real ones, on the in-memory double and in the runtime's own time, so that a minute takes a moment.
//! `cargo xtask full seeded` runs ten thousand of them. `TRIALNET_TRIAL=SEED` repeats one and prints its file.

mod bypass;
mod initial_height;
mod script;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bypass::Bypass;
pub(crate) use script::Dice;
use script::{Planted, RACES_A_FAULT, UNDER_FAULT, script};
use trialnet_chain::{ForeignKeys, validator_key};
use trialnet_engine::{Cancel, Keep, Setup};
use trialnet_model::exhaustion::Resource;
use trialnet_model::record::{Event, Phase, Record, Stamped};
use trialnet_model::verdict::{Class, Finding, Report, StepEnd, Verdict};
use trialnet_model::{Action, BackendKind, Fault, FaultKind, Lasts, Ms, Plan, Start, Step, Targets, What};
use trialnet_testkit::{Flaw, Memory, Tamper, Wrong};

use crate::support;

/// The number of trials in the unit tier.
const TRIALS: u64 = 200;
/// The number of trials in the full suite.
const FULL_TRIALS: u64 = 10_000;

/// In place of a script that is refused a trial draws that of a seed so much greater: which seeds are played hangs on no thread.
const REDRAW: u64 = 1_000_000;
/// What is seldom drawn, or easily refused, and has to be in some script that was played.
const RARE: &[&str] = &[
    "fill =",
    "cordon =",
    "machine =",
    "all-at-once",
    "at-height",
    "\"leader\"",
    "memory =",
    "between =",
    "jitter =",
    "regions =",
    "load = { rate = 5",
];

/// What goes wrong.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Defect {
    Nothing,
    /// A node does something wrong by itself.
    Node(usize, Wrong),
    /// A node's process ends.
    Dies(usize),
    /// There are no more blocks.
    Stall,
    /// There are no blocks while any validator is missing.
    Fragile,
    /// Blocks go on although there is no quorum.
    Grows,
    /// Nodes reach each other around the link proxies.
    Bypassed(Bypass),
    /// Faults do something else than they say.
    Tampered(Tamper),
    /// Something is wrong with the version to which the first upgrade moves.
    Flawed(Flaw),
    /// The host runs out of a resource: the chain stalls, and this node exits.
    Exhausted(Resource, Option<usize>),
    /// Only this node runs out of a resource: it logs the error and exits.
    NodeExhausted(Resource, usize),
    /// What the script says goes wrong, and nothing else.
    Planted(Planted),
}

/// The nodes that no fault and no step touches, so that nothing excuses what they do.
fn untouched(plan: &Plan) -> Vec<usize> {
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

/// Draws what goes wrong, as far as the plan leaves room for it.
fn defect(plan: &Plan, dice: &mut Dice) -> Defect {
    let free = untouched(plan);
    let halts = plan.steps.iter().any(|step| match &step.action {
        Action::Expect(expect) => matches!(expect.what, What::Halt { .. }),
        _ => false,
    });
    let has = |of: &dyn Fn(&FaultKind) -> bool| {
        let own = |fault: &Fault| fault.lasts != Lasts::Platform && of(&fault.kind);
        plan.faults().any(|(_, fault)| own(fault))
    };
    let mut ways = vec![Defect::Nothing; 6];
    if let Some(node) = dice.one_of(&free) {
        let height = dice.from(2, 8);
        ways.extend([
            Defect::Node(node, Wrong::Hashes(height)),
            Defect::Node(node, Wrong::States(height)),
            Defect::Node(node, Wrong::Back(5)),
            Defect::Node(node, Wrong::Mute),
            Defect::Node(node, Wrong::Stands),
            Defect::Dies(node),
        ]);
        if plan
            .steps
            .iter()
            .any(|step| matches!(&step.action, Action::Expect(expect) if matches!(expect.what, What::Tx { .. })))
        {
            ways.push(Defect::Node(node, Wrong::Forgets));
        }
    }
    if plan.upgrades().next().is_some() {
        ways.extend([Flaw::Dies, Flaw::Stands, Flaw::Silent].map(Defect::Flawed));
    }
    ways.push(Defect::Stall);
    let resources = [Resource::Disk, Resource::FileDescriptors, Resource::Memory];
    let (resource, victim) = (dice.one_of(&resources).unwrap(), dice.one_of(&free));
    ways.extend([None, victim].map(|victim| Defect::Exhausted(resource, victim)));
    ways.extend(victim.map(|node| Defect::NodeExhausted(resource, node)));
    if plan.steps.iter().any(|step| step.name.as_deref() == Some(UNDER_FAULT)) {
        ways.extend([Defect::Fragile; 6]);
    }
    if halts {
        ways.push(Defect::Grows);
    }
    if has(&|kind| matches!(kind, FaultKind::Kill)) {
        ways.push(Defect::Tampered(Tamper::KillNothing));
        ways.push(Defect::Tampered(Tamper::StartNothing));
    }
    if has(&|kind| matches!(kind, FaultKind::Partition { .. } | FaultKind::Isolate)) {
        ways.push(Defect::Tampered(Tamper::CutNothing));
    }
    if let Some(bypass) = Bypass::draw(plan, dice) {
        ways.extend([Defect::Bypassed(bypass); 4]);
    }
    dice.one_of(&ways).unwrap()
}

/// Whether no quorum may be seen to grow while a node stands still and a fault is on.
fn blocks(plan: &Plan, stands: usize) -> bool {
    let power = |index: usize| plan.network.nodes[index].power;
    let sure = untouched(plan).into_iter().filter(|index| *index != stands);
    let all = (0..plan.network.nodes.len()).map(power).sum::<u64>();
    // Who has which power may have changed.
    plan.power_changes().next().is_some() || 3 * sure.map(power).sum::<u64>() <= 2 * all
}

/// Why the verdict is not the truth.
fn wrong(plan: &Plan, defect: Defect, report: &Report) -> Option<String> {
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
        // The first contradiction ends the run: with the others, with what it gave before, or with what stands in its own next block.
        Defect::Node(node, Wrong::Hashes(_)) => {
            any(&on(node, &["safety/fork", "safety/hash-change", "safety/parent-link"]))
        }
        Defect::Node(node, Wrong::States(_)) => any(&on(node, &["safety/app-state"])),
        // What it has forgotten is asked for too.
        Defect::Node(node, Wrong::Back(_)) => any(&on(node, &["safety/height-back", "safety/tx-lost"])),
        Defect::Node(node, Wrong::Mute) => any(&on(node, &["liveness/hang"])),
        Defect::Node(node, Wrong::Stands | Wrong::Late(_)) => {
            let late = &["liveness/lag", "expect/recovery", "expect/lag", "upgrade/gate"];
            any(&on(node, late)) || blocks(plan, node) && any(&|finding| finding.code == "liveness/stall")
        }
        // A transaction that comes later it never knew.
        Defect::Node(node, Wrong::Forgets) => any(&on(node, &["safety/tx-lost", "expect/tx"])),
        Defect::Dies(node) => any(&on(node, &["liveness/exit"])),
        Defect::Stall => any(&|finding| finding.class == Class::LivenessFailed || finding.code.starts_with("upgrade/")),
        Defect::Grows => any(&|finding| finding.class == Class::SafetyViolated),
        Defect::Bypassed(bypass) if bypass.defeats_a_fault => bypass::is_reported(report),
        Defect::Bypassed(_) => report.findings.iter().all(lost_a_race),
        Defect::Tampered(_) => report.verdict == Verdict::Infrastructure,
        Defect::Exhausted(resource, _) | Defect::NodeExhausted(resource, _) => {
            report.verdict == Verdict::Infrastructure && report.findings[0].code == resource.code()
        }
        Defect::Flawed(_) => any(&|finding| finding.code.starts_with("upgrade/")),
        Defect::Planted(Planted { codes, class, node }) => {
            let is_it = |finding: &Finding| {
                codes.contains(&finding.code.as_str()) && finding.class == class && finding.node.as_deref() == node
            };
            report.verdict == class && any(&is_it)
        }
    };
    // Whoever is named has to be the one.
    let guilty = match defect {
        Defect::Node(node, _) | Defect::Dies(node) => Some(plan.network.nodes[node].name.as_str()),
        Defect::Planted(Planted { node, .. }) => node,
        _ => None,
    };
    let slandered = report.findings.iter().find(|finding| {
        let other = |guilty| finding.node.as_ref().is_some_and(|node| node != guilty);
        finding.class == Class::SafetyViolated && guilty.is_some_and(other)
    });
    if right && slandered.is_none() {
        return None;
    }
    let findings = report.findings.iter().map(|finding| {
        let Finding {
            code,
            node,
            seen,
            expected,
            since_ms,
            ..
        } = finding;
        format!(
            "  {code} {} at {since_ms}: {expected}; {seen}",
            node.as_deref().unwrap_or("-")
        )
    });
    Some(format!(
        "{}\n{}",
        report.verdict,
        findings.collect::<Vec<_>>().join("\n")
    ))
}

/// The log line of a node that has run out of a resource.
fn error_line(node: &str, resource: Resource) -> Record {
    let line = match resource {
        Resource::Disk => "panic: write data/wal: no space left on device",
        Resource::FileDescriptors => "OSError: [Errno 24] Too many open files",
        Resource::Memory => "fatal error: runtime: out of memory",
    };
    Record::Log {
        node: node.to_owned(),
        component: "node".to_owned(),
        pattern: line.to_owned(),
        line: line.to_owned(),
        written: None,
    }
}

/// Plays a plan on the double, with the defect from a moment after the begin of the steps on.
async fn play(mut plan: Plan, defect: Defect, after: Ms) -> (Report, Vec<Stamped>) {
    if let Defect::Bypassed(bypass) = defect {
        bypass.configure(&mut plan);
    }
    let first_height = initial_height::draw(&mut plan);
    let plan = Arc::new(plan);
    let tamper = match defect {
        Defect::Tampered(tamper) => tamper,
        _ => Tamper::None,
    };
    let (memory, records, events) = Memory::new(Arc::clone(&plan), tamper);
    memory.start_at(first_height);
    let keys = plan.network.nodes.iter().map(|node| {
        let key = validator_key(&plan, &ForeignKeys::default(), &node.name).unwrap();
        (key.public, key.address)
    });
    memory.tell_keys(keys.collect());
    if let (Defect::Flawed(flaw), Some((_, upgrade))) = (defect, plan.upgrades().next()) {
        memory.flaw(None, &upgrade.to, flaw);
    }
    if let Defect::Bypassed(bypass) = defect {
        bypass.apply(&memory);
    }
    let written = Mutex::new(Vec::new());
    let log = records.clone();
    let mut running = None;
    let mut done = false;
    let names: Vec<String> = plan.network.nodes.iter().map(|node| node.name.clone()).collect();
    let mut sink = |event: Event| {
        let Event::Record(stamped) = event else { return };
        if stamped.record == Record::Phase(Phase::Running) {
            running = Some(stamped.at);
        }
        if !done && running.is_some_and(|at| stamped.at >= at + after) {
            done = true;
            match defect {
                Defect::Node(node, wrong) => memory.go_wrong(&names[node], wrong),
                Defect::Dies(node) => memory.die(&names[node], 1),
                Defect::Stall => memory.let_grow(false),
                Defect::Exhausted(resource, victim) => {
                    memory.exhaust(resource);
                    memory.let_grow(false);
                    victim.into_iter().for_each(|node| memory.die(&names[node], 1));
                }
                Defect::NodeExhausted(resource, node) => {
                    memory.die(&names[node], 1);
                    log.send(error_line(&names[node], resource)).unwrap();
                }
                Defect::Fragile => memory.make_fragile(),
                Defect::Grows => memory.let_grow(true),
                Defect::Nothing
                | Defect::Bypassed(_)
                | Defect::Tampered(_)
                | Defect::Flawed(_)
                | Defect::Planted(_) => {}
            }
        }
        written.lock().unwrap().push(stamped);
    };
    let finished = trialnet_engine::run(Setup {
        adapter: trialnet_chain::adapter(plan.network.chain),
        plan,
        run: "trial".to_owned(),
        deployer: Arc::new(memory.clone()),
        records,
        events,
        cancel: Cancel::default(),
        asked: trialnet_engine::by_hand().1,
        sink: &mut sink,
        keep: Keep::Never,
    })
    .await;
    assert!(memory.is_empty(), "something is left");
    (finished.report, written.into_inner().unwrap())
}

/// A short run with a fault in it: its plan, its file and its records.
pub(crate) fn example() -> (Plan, String, Vec<Stamped>) {
    let text = "format = 1\nname = \"example\"\n[network]\nchain = \"devnode\"\n[network.groups.validator]\nrole = \"validator\"\ncount = 4\n\
                [[steps]]\nid = \"victim\"\nkill = { nodes = [\"validator-1\"], down = \"1s\" }\n\
                [[steps]]\nexpect.recovery = { of = \"victim\", within = \"60s\" }\n";
    let plan = trialnet_scenario::load_text("example.toml", text, &options(7, false)).unwrap();
    let (_, records) = runtime().block_on(play(plan.clone(), Defect::Nothing, Ms(0)));
    (plan, text.to_owned(), records)
}

fn options(seed: u64, pods: bool) -> trialnet_scenario::Options<'static> {
    let (backend, capabilities) = if pods {
        (BackendKind::Kubernetes, trialnet_kubernetes::capabilities())
    } else {
        (BackendKind::Local, trialnet_local::capabilities())
    };
    trialnet_scenario::Options {
        seed: Some(seed),
        backend,
        capabilities,
        adapter: trialnet_chain::adapter,
    }
}

/// Its time goes on when nobody has anything to do.
fn runtime() -> tokio::runtime::Runtime {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().start_paused(true).build().unwrap()
}

/// What became of a trial.
enum Outcome {
    /// The loader did not take the scenario: what it had to say against it.
    Refused(Vec<&'static str>),
    /// With its script.
    Right(String),
    Wrong(String),
}

fn trial(seed: u64, shown: bool) -> Outcome {
    let mut dice = Dice::new(seed);
    let pods = dice.from(0, 2) == 0;
    let (text, planted) = script(&mut dice, pods);
    let plan = match trialnet_scenario::load_text("trial.toml", &text, &options(seed, pods)) {
        Ok(plan) => plan,
        Err(problems) => {
            if shown {
                println!("{text}\n{}", problems.render(trialnet_scenario::Look::PLAIN));
            }
            return Outcome::Refused(problems.problems().iter().map(|problem| problem.code).collect());
        }
    };
    let defect = match planted {
        Some(planted) => Defect::Planted(planted),
        None => defect(&plan, &mut dice),
    };
    let after = Ms(dice.from(0, 3_000));
    let (report, records) = runtime().block_on(play(plan.clone(), defect, after));
    if shown {
        println!("{text}\n{defect:?} after {after}");
        for record in &records {
            println!("{}", serde_json::to_string(record).unwrap());
        }
    }
    match wrong(&plan, defect, &report) {
        None => Outcome::Right(text),
        Some(words) => Outcome::Wrong(format!(
            "seed {seed}: {defect:?} {after} after the begin of the steps\n{words}\n\n{text}"
        )),
    }
}

#[test]
fn no_verdict_is_false() {
    if let Ok(seed) = std::env::var("TRIALNET_TRIAL") {
        match trial(seed.parse().unwrap(), true) {
            Outcome::Wrong(words) => panic!("{words}"),
            Outcome::Right(_) | Outcome::Refused(_) => return,
        }
    }
    let trials = support::repetitions(TRIALS, FULL_TRIALS);
    // The default seed is 1, so the gate runs the scripts from 0 on.
    let first = support::seed().wrapping_sub(1).wrapping_mul(FULL_TRIALS) % (u64::MAX / 2);
    let next = AtomicU64::new(0);
    let refused = AtomicU64::new(0);
    let wrong = Mutex::new(Vec::new());
    let unplayed = Mutex::new(RARE.to_vec());
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(2, usize::from) {
            scope.spawn(|| {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= trials || wrong.lock().unwrap().len() >= 5 {
                        return;
                    }
                    match play_one(first + number, &refused) {
                        Ok(text) => unplayed.lock().unwrap().retain(|word| !text.contains(word)),
                        Err(words) => wrong.lock().unwrap().push(words),
                    }
                }
            });
        }
    });
    let wrong = wrong.into_inner().unwrap();
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n=====\n\n"));
    let (refused, unplayed) = (refused.into_inner(), unplayed.into_inner().unwrap());
    println!("{trials} trials were played; {refused} more scripts were refused by the arithmetic");
    assert!(refused < trials, "most scripts were refused");
    assert!(unplayed.is_empty(), "never played: {unplayed:?}");
}

/// Draws until a script is taken, and plays it: its text, or what is wrong.
fn play_one(number: u64, refused: &AtomicU64) -> Result<String, String> {
    for seed in (0..50).map(|draw| number + draw * REDRAW) {
        let codes = match trial(seed, false) {
            Outcome::Right(text) => return Ok(text),
            Outcome::Wrong(words) => return Err(words),
            Outcome::Refused(codes) => codes,
        };
        refused.fetch_add(1, Ordering::Relaxed);
        // The script speaks the language; only the arithmetic may object, or say beforehand what would fail. That a seed draws no fault for a
        // short rehearsal is such an objection.
        let known = ["scenario/already-down", "scenario/chaos"];
        let ours = |code: &&&str| !code.starts_with("quorum/") && !known.contains(code);
        if let Some(code) = codes.iter().find(ours) {
            return Err(format!("seed {seed} is refused: {code}"));
        }
    }
    Err(format!("every script of trial {number} is refused"))
}
