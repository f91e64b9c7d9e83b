//! Two laws of the judge, for every consensus model: less evidence never gives a better verdict, and noise that does
//! not affect the chain never changes the verdict. `TRIALNET_TRIAL=SEED` reproduces one trial.

use trialnet_model::quorum::ConsensusModel;
use trialnet_model::record::CpuWait;
use trialnet_testkit::{Degradation, Request};

use super::*;

/// The number of trials for each consensus model in the unit tier.
const LAW_TRIALS: u64 = 10;
/// The same in the full suite.
const FULL_LAW_TRIALS: u64 = 1_500;

/// A network of five validators and a service. No step targets `validator-0` to `validator-3`.
const NETWORK: &str = r#"
format = 2
name = "laws"
timeouts.settle = "10s"
invariants = { max_stall = "4s", max_lag = 5 }
services.indexer.binary = "indexer"
network = { chain = "devnode", block_time = "400ms", groups.validator = { role = "validator", count = 5 } }
"#;

/// The groups of steps that a trial may have.
const STEPS: [&[&str]; 5] = [
    &[r#"expect.progress = { blocks = 3, within = "20s" }"#],
    &[r#"expect.peers = { at_least = 1, for = "2s" }"#],
    &[r#"expect.validators = { equals = 5, within = "5s" }"#],
    &[
        "id = \"t\"\ntx.value = \"a=1\"",
        r#"expect.tx = { of = "t", within = "20s" }"#,
    ],
    &[
        "id = \"k\"\nkill = { nodes = [\"validator-4\"], for = \"1s\" }",
        r#"expect.recovery = { of = "k", within = "20s" }"#,
    ],
];

#[derive(Debug)]
struct Trial {
    steps: Vec<&'static str>,
    defect: Defect,
    /// The degraded queries, by node.
    degraded: Vec<(usize, Request, Degradation)>,
    is_noisy: bool,
    /// When the defect, the degradation and the noise begin, counted from the first step.
    after: [Ms; 3],
}

impl Trial {
    fn draw(rng: &mut SeededRng) -> Self {
        let mut steps = Vec::new();
        for group in STEPS.into_iter().filter(|_| rng.range(0, 2) == 0) {
            steps.extend(group);
        }
        steps.push(r#"wait = "4s""#);
        let node = rng.range(0, 3) as usize;
        let height = rng.range(2, 8);
        let defects = [
            Defect::Nothing,
            Defect::Nothing,
            Defect::Nothing,
            Defect::Stall,
            Defect::Dies(node),
            Defect::Node(node, NodeDefect::Hashes(height)),
            Defect::Node(node, NodeDefect::States(height)),
            Defect::Node(node, NodeDefect::Stalls),
            Defect::Node(node, NodeDefect::Hangs),
        ];
        let defect = rng.one_of(&defects).unwrap();
        let mut degraded = Vec::new();
        for _ in 0..rng.range(0, 3) {
            let (request, how) = draw_degradation(rng, defect == Defect::Nothing);
            let other = rng.range(0, 4) as usize;
            let nodes = rng.one_of(&[node..=node, other..=other, 0..=4]).unwrap();
            degraded.extend(nodes.map(|node| (node, request, how)));
        }
        Self {
            steps,
            defect,
            degraded,
            is_noisy: rng.range(0, 1) == 0,
            after: [(); 3].map(|()| Ms(rng.range(0, 2000))),
        }
    }

    fn plan(&self, consensus: ConsensusModel) -> Plan {
        let text = format!("{NETWORK}[[steps]]\n{}", self.steps.join("\n[[steps]]\n"));
        let mut plan = crate::support::load_text("laws.toml", &text, &options(1, false)).unwrap();
        plan.network.consensus = consensus;
        plan.invariants.max_finality_stall = plan.network.epoch().map(|epoch| epoch * 12);
        plan.invariants.disabled = plan.network.uncheckable_invariants();
        plan
    }

    /// Whether the laws allow this verdict.
    fn allows(&self, verdict: Verdict) -> bool {
        let blames_chain = verdict < Verdict::Infrastructure;
        match (self.defect, self.degraded.is_empty()) {
            (Defect::Nothing, true) => verdict == Verdict::Passed,
            (Defect::Nothing, false) => !blames_chain,
            (_, true) => blames_chain,
            (_, false) => verdict != Verdict::Passed,
        }
    }

    async fn run(&self, consensus: ConsensusModel) -> Report {
        let [defect_at, degraded_at, noise_at] = self.after;
        let mut degraded = self.degraded.clone();
        let mut next_noise = noise_at;
        let disturb = |memory: &Memory, elapsed: Ms| {
            for (node, request, how) in degraded.extract_if(.., |_| elapsed >= degraded_at) {
                memory.add_defect(&format!("validator-{node}").into(), NodeDefect::Degraded(request, how));
            }
            if !self.is_noisy || elapsed < next_noise {
                return Vec::new();
            }
            next_noise = elapsed + Ms::secs(1);
            noise()
        };
        run_disturbed(self.plan(consensus), 1, self.defect, defect_at, disturb)
            .await
            .0
    }
}

/// Picks a query and its degradation. A node that is `correct` must report its height and keep its transactions.
fn draw_degradation(rng: &mut SeededRng, correct: bool) -> (Request, Degradation) {
    let requests = [
        Request::Status,
        Request::Headers,
        Request::AppState,
        Request::Peers,
        Request::Validators,
        Request::Signers,
        Request::Tx,
    ];
    let request = rng.one_of(&requests).unwrap();
    let all = [
        Degradation::Disconnected,
        Degradation::Fails,
        Degradation::Hangs,
        Degradation::Empty,
        Degradation::Stale(rng.range(1, 10)),
        Degradation::Pruned(rng.range(2, 12)),
    ];
    let allowed = match request {
        Request::Status if correct => &all[..1],
        Request::Tx if correct => &all[..3],
        _ => &all,
    };
    (request, rng.one_of(allowed).unwrap())
}

/// Returns the records of one second with spinning nodes, and a service that waits for a CPU.
fn noise() -> Vec<Record> {
    let wait = |node: &str, used| Record::CpuWait {
        node: node.into(),
        component: "node".to_owned(),
        wait: CpuWait {
            waited: Ms(900),
            used: Ms(used),
            used_before: Ms(20),
        },
    };
    let mut records = vec![wait("indexer", 0)];
    records.extend((0..4).map(|node| wait(&format!("validator-{node}"), 400)));
    records
}

fn check_laws(consensus: ConsensusModel) {
    let seeds = match std::env::var("TRIALNET_TRIAL") {
        Ok(seed) => vec![seed.parse().unwrap()],
        Err(_) => {
            let first = support::seed().wrapping_mul(FULL_TRIALS) % (u64::MAX / 2);
            (first..first + support::repetitions(LAW_TRIALS, FULL_LAW_TRIALS)).collect::<Vec<_>>()
        }
    };
    let violations = seeds.into_iter().filter_map(|seed| {
        let trial = Trial::draw(&mut SeededRng::new(seed));
        let report = runtime().block_on(trial.run(consensus));
        let first = report.findings.first().map(|finding| (finding.code, &finding.observed));
        (!trial.allows(report.verdict)).then(|| format!("seed {seed}: {} {first:?}\n{trial:?}", report.verdict))
    });
    let violations: Vec<_> = violations.take(3).collect();
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
fn the_laws_hold_for_bft() {
    check_laws(ConsensusModel::Bft);
}

#[test]
fn the_laws_hold_for_raft() {
    check_laws(ConsensusModel::Raft);
}

#[test]
fn the_laws_hold_for_clique() {
    check_laws(ConsensusModel::Clique);
}

#[test]
fn the_laws_hold_for_a_longest_chain() {
    check_laws(ConsensusModel::LongestChain { depth: 4 });
}

#[test]
fn the_laws_hold_for_gasper() {
    check_laws(ConsensusModel::Gasper { slots_per_epoch: 3 });
}

#[test]
fn the_laws_hold_for_an_unknown_consensus() {
    check_laws(ConsensusModel::Unknown);
}

#[test]
fn a_network_in_which_every_node_prunes_passes() {
    let trial = Trial {
        steps: vec![r#"wait = "10s""#],
        defect: Defect::Nothing,
        degraded: (0..5)
            .map(|node| (node, Request::Headers, Degradation::Pruned(15)))
            .collect(),
        is_noisy: false,
        after: [Ms(0); 3],
    };
    let report = runtime().block_on(trial.run(ConsensusModel::Bft));
    assert_eq!(report.verdict, Verdict::Passed, "{:#?}", report.findings);
}
