//! The third law: a harmless fault hides no failure.
//!
//! Each failure is provoked under each fault that cannot cause it, on the fault's target and on another node, for each
//! consensus model. The faults are the examples of the scenario language, so a new fault joins by itself. A new safety
//! or liveness code needs a row in [`FAILURES`].

use trialnet_model::codes::FindingCode::{self, *};
use trialnet_model::plan::ibc::{ChannelEscrow, EscrowedToken};
use trialnet_model::quorum::ExpectedLiveness;
use trialnet_model::record::workload::{BalanceChange, Execution, Operation, Tokens, WorkloadEvent};
use trialnet_testutil::suite::one_in;

use super::facts::{lack_second_block, report_result};
use super::*;
use crate::effects::{effects_of, net_of, sides};

/// The target of every example, which is a validator, and a full node that no example targets.
const NODES: [usize; 2] = [0, 4];
/// The number of confirmations of the longest chain. A delay of half a block time cannot replace this many blocks.
const DEPTH: u64 = 24;
/// How long a failure may last until it must have been reported, in milliseconds.
const DETECTION_TIME: u64 = 15_000;

/// The situation of the failing node under one fault.
struct Cell {
    consensus: ConsensusModel,
    /// The fault's impact, if the node is a target.
    own: Impact,
    /// The fault's impact on any node.
    impact: Impact,
    /// Whether the fault leaves the chain a quorum, and the node a route to it.
    has_quorum: bool,
    is_connected: bool,
    is_validator: bool,
}

impl Cell {
    /// Whether the node neither runs nor responds, so that it cannot show a failure.
    fn is_down(&self) -> bool {
        self.own.terminates_processes() || self.own.pauses()
    }

    /// Whether the fault can keep the node from getting blocks: it stops, starves or disconnects the node or its peers.
    fn can_stop_node(&self) -> bool {
        self.own.takes_offline()
            || self.own.drops_packets()
            || self.own.explains_rpc_failure()
            || !self.is_connected
            || !self.has_quorum
            || self.can_split_miners()
    }

    /// The full node has only one peer, so any fault that stops a node or its links may split the network.
    fn can_split_miners(&self) -> bool {
        let impact = self.impact;
        self.consensus.can_diverge()
            && (impact.takes_offline()
                || impact.cuts_links()
                || impact.drops_packets()
                || impact.explains_rpc_failure())
    }

    const fn can_halt_chain(&self) -> bool {
        !self.has_quorum
    }

    /// Whether the fault can make the node's votes miss their block, although the node keeps up with the chain.
    fn can_delay_votes(&self) -> bool {
        self.own.max_delay() > Ms(0) || self.own.cuts_links() || self.own.misbehaves() || self.own.duplicates_key()
    }

    /// Whether the node needs others to make blocks, and can be observed doing so without them.
    fn needs_quorum(&self) -> bool {
        let mines_alone = matches!(
            self.consensus,
            ConsensusModel::LongestChain { .. } | ConsensusModel::Unknown
        );
        !(self.is_down() || mines_alone && self.is_validator)
    }
}

/// One kind of failure of a chain.
struct Failure {
    /// The codes that may report it.
    codes: &'static [FindingCode],
    /// Whether the failure can occur in a cell, and the fault cannot cause it.
    applies: fn(&Cell) -> bool,
    /// Makes a node fail from now on.
    provoke: fn(&mut Sim, usize),
}

const FAILURES: &[Failure] = &[
    Failure {
        codes: &[SafetyFork],
        applies: |cell| !cell.can_split_miners() && !cell.can_stop_node(),
        provoke: |sim, i| drop(sim.wrong_hashes.insert((i, sim.tip + 1), "X".to_owned())),
    },
    Failure {
        codes: &[SafetyAppState],
        applies: |cell| !cell.can_split_miners(),
        provoke: |sim, i| sim.state(i, 2, "X"),
    },
    Failure {
        codes: &[SafetyHashChange],
        applies: |cell| !cell.can_split_miners(),
        provoke: |sim, i| {
            sim.wrong_hashes.insert((i, 2), "X".to_owned());
            sim.headers(i, 2, 2);
        },
    },
    Failure {
        codes: &[SafetyParentLink],
        applies: |cell| !cell.can_split_miners(),
        provoke: report_wrong_parent,
    },
    Failure {
        codes: &[SafetyHeightRegression],
        applies: |cell| !cell.is_down() && !cell.consensus.builds_without_quorum(),
        provoke: |sim, i| sim.understate_by[i] = sim.tip - 1,
    },
    Failure {
        codes: &[SafetyMinorityGrowth, SafetyGrewWithoutQuorum],
        applies: Cell::needs_quorum,
        provoke: |sim, i| {
            sim.inject(find_step(sim, &format!("isolate-{i}")));
            (sim.mode[i], sim.live) = (Mode::Follows, true);
        },
    },
    Failure {
        codes: &[SafetyTxLost],
        applies: |_| true,
        provoke: |sim, i| {
            sim.push(Record::CommitsRechecked {
                id: "load".into(),
                node: name(i).into(),
                confirmed: 0,
                lost: vec![("T".to_owned(), 2)],
                pruned: 0,
                unanswered: 0,
            });
        },
    },
    Failure {
        codes: &[SafetyTxResult],
        applies: |cell| !cell.can_split_miners(),
        provoke: |sim, i| {
            report_result(sim, i, 2, 0);
            report_result(sim, i, 2, 1);
        },
    },
    Failure {
        codes: &[SafetyHistoryLost],
        applies: |cell| !cell.is_down() && !cell.own.blocks_writes() && !cell.can_split_miners(),
        provoke: |sim, i| lack_second_block(sim, i, 500),
    },
    Failure {
        codes: &[SafetyEscrow],
        applies: |_| true,
        provoke: |sim, _| report_escrow(sim, "2", &[]),
    },
    Failure {
        codes: &[LivenessPacket],
        applies: |cell| !cell.can_halt_chain(),
        provoke: |sim, _| report_escrow(sim, "1", &["packet 1"]),
    },
    Failure {
        codes: &[SafetyDoubleSpend],
        applies: |_| true,
        provoke: |sim, i| report_transfers(sim, i, 2),
    },
    Failure {
        codes: &[SafetyBalance],
        applies: |_| true,
        provoke: |sim, i| report_transfers(sim, i, 1),
    },
    Failure {
        codes: &[SafetyAssertion],
        applies: |_| true,
        provoke: |sim, i| log_line(sim, i, trialnet_model::record::assertions::FAILED, "always"),
    },
    Failure {
        codes: &[SafetyDoubleSign],
        applies: |cell| !cell.own.duplicates_key(),
        provoke: |sim, i| {
            sim.push(Record::DoubleSign {
                node: name(1).into(),
                height: sim.tip,
                validator: name(i),
                signed_height: sim.tip - 1,
            });
        },
    },
    Failure {
        codes: &[LivenessStall],
        applies: |cell| !cell.can_halt_chain(),
        provoke: |sim, _| sim.live = false,
    },
    Failure {
        codes: &[LivenessFatalError],
        applies: |cell| !cell.can_stop_node(),
        provoke: |sim, i| log_line(sim, i, "panic", "panic: no"),
    },
    Failure {
        codes: &[LivenessFinality],
        applies: |cell| cell.consensus.builds_without_quorum() && !cell.can_stop_node(),
        provoke: |sim, i| sim.highest_finalized[i] = sim.finalized.unwrap(),
    },
    Failure {
        codes: &[LivenessLag],
        applies: |cell| !cell.can_stop_node(),
        provoke: |sim, i| sim.mode[i] = Mode::Stalled,
    },
    Failure {
        codes: &[LivenessParticipation],
        applies: |cell| cell.is_validator && !cell.can_stop_node() && !cell.can_delay_votes(),
        provoke: |sim, i| sim.follow_participation(&(0..4).filter(|other| *other != i).collect::<Vec<_>>()),
    },
    Failure {
        codes: &[LivenessUnreachable],
        applies: |cell| !cell.own.explains_rpc_failure(),
        provoke: |sim, i| sim.mode[i] = Mode::Unreachable(RpcFailure::Refused),
    },
    Failure {
        codes: &[LivenessHang],
        // A Raft member without a leader may let requests wait.
        applies: |cell| {
            !cell.own.explains_rpc_failure() && (cell.is_connected || cell.consensus != ConsensusModel::Raft)
        },
        provoke: |sim, i| sim.mode[i] = Mode::Unreachable(RpcFailure::Timeout),
    },
    Failure {
        codes: &[LivenessInvalidResponse],
        applies: |cell| !cell.own.explains_rpc_failure(),
        provoke: |sim, i| {
            sim.push(Record::Validators {
                node: name(i).into(),
                sent: Ms(sim.at),
                height: sim.tip,
                powers: BTreeMap::new(),
            });
        },
    },
    Failure {
        codes: &[LivenessExit],
        applies: |cell| !cell.own.explains_exit(),
        provoke: |sim, i| sim.exited(i, false),
    },
    Failure {
        codes: &[LivenessRestart],
        // Clearing a misbehavior may take a restart.
        applies: |cell| !cell.own.explains_exit() && !cell.own.misbehaves(),
        provoke: |sim, i| sim.started(i, 2),
    },
    Failure {
        codes: &[LivenessShutdown],
        applies: |cell| !cell.own.explains_exit(),
        provoke: |sim, i| {
            sim.fault(&format!("stop-{i}"), FaultState::Planned);
            sim.stopped(i, 2);
        },
    },
    Failure {
        codes: &[LivenessShutdown],
        applies: |cell| !cell.own.explains_rpc_failure(),
        provoke: |sim, i| {
            sim.fault(&format!("stop-{i}"), FaultState::Planned);
            sim.at += StopLimits::DEFAULT.idle.0;
            sim.exited(i, true);
        },
    },
    Failure {
        codes: &[LivenessNotRecovered],
        applies: |_| true,
        provoke: |sim, i| {
            sim.push(Record::Phase(Phase::Settling));
            sim.revert("example");
            sim.mode.fill(Mode::Follows);
            (sim.mode[i], sim.live) = (Mode::Stalled, true);
        },
    },
];

fn name(i: usize) -> String {
    names(&[i]).concat()
}

fn find_step(sim: &Sim, id: &str) -> usize {
    let mut steps = sim.plan.steps.iter();
    steps.position(|step| step.id.as_deref() == Some(id)).unwrap()
}

fn report_wrong_parent(sim: &mut Sim, i: usize) {
    let header = Header {
        height: 2,
        hash: sim.hash(i, 2),
        parent: "X".to_owned(),
        ..Header::default()
    };
    sim.push(Record::Headers {
        node: name(i).into(),
        sent: Ms(sim.at),
        headers: vec![header],
    });
}

/// Reports a channel with one escrowed token.
fn report_escrow(sim: &mut Sim, minted: &str, pending: &[&str]) {
    let token = EscrowedToken {
        denom: "stake".to_owned(),
        escrowed: "1".to_owned(),
        minted: minted.to_owned(),
    };
    let channel = ChannelEscrow {
        channel: "channel-0".to_owned(),
        tokens: vec![token],
        pending: pending.iter().map(|packet| (*packet).to_owned()).collect(),
    };
    sim.push(Record::Escrow {
        counterparty: "zone".to_owned(),
        channels: Ok(vec![channel]),
    });
}

/// Reports that one transfer has succeeded `times` times, and that no balance has changed on node `i`.
fn report_transfers(sim: &mut Sim, i: usize, times: usize) {
    let execution = Execution {
        operation: Operation {
            client: 0,
            number: 0,
            amount: 1,
        },
        height: 2,
        succeeded: true,
        fee: (Tokens(0), Tokens(0)),
    };
    let ledger = WorkloadEvent::Ledger {
        height: sim.tip,
        executions: vec![execution; times],
    };
    let unchanged = BalanceChange {
        client: 0,
        spent: Tokens(0),
        received: Tokens(0),
    };
    sim.push(Record::Workload {
        id: "load".into(),
        events: vec![ledger, WorkloadEvent::Balances(name(i).into(), vec![unchanged])],
    });
}

/// Returns a plan whose first step is `fault`. The failures that need a fault of their own find it in a later step.
fn plan_with(consensus: ConsensusModel, mut fault: Fault) -> Plan {
    let mut plan = plan_with_leaf_node();
    plan.backend = BackendKind::Kubernetes;
    plan.network.consensus = consensus;
    plan.invariants.max_stall = Ms::secs(1);
    plan.invariants.max_finality_stall = consensus.builds_without_quorum().then_some(Ms::secs(2));
    plan.timeouts.settle = Ms::secs(1);
    fault.id = "example".into();
    if matches!(fault.duration, FaultDuration::For(_)) {
        fault.duration = FaultDuration::UntilHealed;
    }
    plan.step(Some("example"), Action::Fault(fault));
    for i in NODES {
        for (kind, disruption) in [("isolate", sample::ISOLATE), ("stop", sample::STOP)] {
            plan.with_fault(&format!("{kind}-{i}"), disruption, &[i], FaultDuration::UntilHealed);
        }
    }
    plan
}

/// Simulates one block time. A chain with a finalized height finalizes all but its last block.
fn advance(sim: &mut Sim) {
    if sim.plan.network.consensus.builds_without_quorum() {
        sim.finalized = Some(sim.tip);
    }
    sim.run(BLOCK);
}

/// Starts a network, and injects the fault of its first step. Returns the simulation and the cell of each of [`NODES`].
fn run_under_fault(plan: &Plan) -> (Sim, [Cell; 2]) {
    let mut sim = Sim::up(plan);
    while sim.tip < trialnet_model::quorum::effects::finality_depth(plan) + 5 {
        advance(&mut sim);
    }
    let fault = plan.fault("example").unwrap();
    let (impact, targets): (_, Vec<usize>) = (fault.impact(), plan.target_indices(fault.targets.nodes()));
    sim.inject(0);

    let (net, effects) = (net_of(plan), effects_of(plan, fault, &targets));
    let has_quorum = effects.is_empty() || quorum::evaluate(&net, &effects).liveness == ExpectedLiveness::MustProgress;
    let sides = sides(&net, &effects);
    let is_connected = |i: usize| sides.iter().any(|side| side.has_quorum && side.nodes.contains(&i));
    sim.live = has_quorum;
    for i in 0..sim.mode.len() {
        if targets.contains(&i) && impact.terminates_processes() {
            sim.exited(i, true);
            sim.mode[i] = Mode::Unreachable(RpcFailure::Refused);
        } else if targets.contains(&i) && impact.pauses() {
            sim.mode[i] = Mode::Unreachable(RpcFailure::Timeout);
        } else if !is_connected(i) {
            sim.mode[i] = Mode::Stalled;
        }
    }
    advance(&mut sim);
    let cells = NODES.map(|i| Cell {
        consensus: net.consensus,
        own: if targets.contains(&i) {
            impact
        } else {
            Impact::default()
        },
        impact,
        has_quorum,
        is_connected: is_connected(i),
        is_validator: net.powers[i] > 0,
    });
    (sim, cells)
}

/// Runs until the judge ends the run, as the engine does. Returns the final report.
fn run_until_failure(mut sim: Sim, failure: &Failure, i: usize) -> Report {
    (failure.provoke)(&mut sim, i);
    let deadline = sim.at + DETECTION_TIME;
    let is_awaited = |finding: &Finding| failure.codes.contains(&finding.code);
    while sim.at < deadline && !sim.findings.iter().any(is_awaited) {
        advance(&mut sim);
    }
    sim.push(Record::Phase(Phase::TearingDown));
    sim.push(Record::End);
    sim.judge.report()
}

fn check_matrix(consensus: ConsensusModel) {
    let mut hidden = Vec::new();
    let faults = trialnet_scenario::fault_text::examples(&trialnet_chains::BUILTIN);
    for (action, fault) in one_in(if consensus == ConsensusModel::Bft { 2 } else { 8 }, faults) {
        let (sim, cells) = run_under_fault(&plan_with(consensus, fault));
        assert!(sim.findings.is_empty(), "{action} alone: {:#?}", sim.findings);
        for (i, cell) in NODES.into_iter().zip(cells) {
            for failure in FAILURES.iter().filter(|failure| (failure.applies)(&cell)) {
                let report = run_until_failure(sim.clone(), failure, i);
                let blames_chain =
                    |finding: &Finding| failure.codes.contains(&finding.code) && finding.class < Class::Infrastructure;
                if !report.findings.iter().any(blames_chain) || report.verdict >= Verdict::Infrastructure {
                    hidden.push(format!("{} on node {i} under {action}", failure.codes[0]));
                }
            }
        }
    }
    assert!(hidden.is_empty(), "not reported:\n{}", hidden.join("\n"));
}

#[test]
fn the_matrix_has_every_safety_and_liveness_code() {
    for code in FindingCode::ALL {
        let is_provoked = FAILURES.iter().any(|failure| failure.codes.contains(code));
        assert!(
            is_provoked || !["safety", "liveness"].contains(&code.family()),
            "{code}"
        );
    }
}

#[test]
fn no_harmless_fault_hides_a_failure_of_bft() {
    check_matrix(ConsensusModel::Bft);
}

#[test]
fn no_harmless_fault_hides_a_failure_of_raft() {
    check_matrix(ConsensusModel::Raft);
}

#[test]
fn no_harmless_fault_hides_a_failure_of_clique() {
    check_matrix(ConsensusModel::Clique);
}

#[test]
fn no_harmless_fault_hides_a_failure_of_a_longest_chain() {
    check_matrix(ConsensusModel::LongestChain { depth: DEPTH });
}

#[test]
fn no_harmless_fault_hides_a_failure_of_gasper() {
    check_matrix(ConsensusModel::Gasper { slots_per_epoch: 3 });
}

#[test]
fn no_harmless_fault_hides_a_failure_of_an_unknown_consensus() {
    check_matrix(ConsensusModel::Unknown);
}
