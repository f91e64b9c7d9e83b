//! A plan builder for the tests of the quorum analysis.

mod allow;
mod expectations;
mod faults;
mod finality;
mod simulation;

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::plan::membership::{ChangeMethod, PowerChange};
use trialnet_model::quorum::ExpectedLiveness;
use trialnet_model::quorum::effects::{effects_of, net_of};
use trialnet_model::series::BuiltinSeries;
use trialnet_model::{
    BackendKind, Bounds, Condition, Disruption, Expect, Fault, Invariants, Ms, Network, Node, NodeName, Persistence,
    Repeat, Role, STORED_FORMAT, Start, StartCondition, Timeouts, Tx, TxBody, Window,
};
use trialnet_testutil::sample;

use super::*;

/// A plan builder. Defaults to a full mesh and a block time of 500 ms.
pub(super) struct PlanBuilder(pub(super) Plan);

pub(super) fn mesh(powers: &[u64]) -> PlanBuilder {
    let nodes: Vec<Node> = powers
        .iter()
        .enumerate()
        .map(|(index, power)| node(index, *power))
        .collect();
    let links = (0..powers.len())
        .flat_map(|a| (a + 1..powers.len()).map(move |b| (b, a)))
        .collect();
    PlanBuilder(Plan {
        explore: trialnet_model::plan::explore::SearchSpace::default(),
        format: STORED_FORMAT,
        scenario: "test".into(),
        description: None,
        seed: 1,
        key_secret: None,
        backend: BackendKind::Memory,
        kubernetes: trialnet_model::Kubernetes::default(),
        network: Network {
            chain: "devnode".to_owned(),
            consensus: ConsensusModel::Bft,
            jails: false,
            definition: None,
            version: "1".into(),
            block_time: Ms(500),
            initial_height: Some(1),
            persistence: Persistence::Volume,
            overrides: trialnet_model::plan::overrides::Overrides::default(),
            app: None,
            keys: trialnet_model::Keys::Seed,
            attach: None,
            config: BTreeMap::new(),
            nodes,
            links,
            ..Network::default()
        },
        versions: indexmap::IndexMap::new(),
        timeouts: Timeouts {
            start: Ms::secs(60),
            run: Ms::secs(600),
            settle: Ms::secs(30),
            stop: None,
        },
        invariants: Invariants {
            assertions: false,
            max_stall: Ms::secs(8),
            max_lag: 5,
            max_finality_stall: None,
            disabled: BTreeSet::new(),
            continue_on_failure: false,
        },
        steps: Vec::new(),
        outcome: None,
        sent_steps: 0,
        repeats: Vec::new(),
        services: Vec::new(),
        quorum: Vec::new(),
        matrix: indexmap::IndexMap::new(),
        params: indexmap::IndexMap::new(),
        skip: None,
        saved_from: None,
        network_name: None,
        chaos: None,
    })
}

fn node(index: usize, power: u64) -> Node {
    Node {
        name: format!("node-{index}").into(),
        group: "node".into(),
        role: if power > 0 { Role::Validator } else { Role::Full },
        power,
        version: "1".into(),
        config: BTreeMap::new(),
        start: Start::Auto,
        resources: trialnet_model::Resources::default(),
        signs_as: None,
        twin_of: None,
        sync: trialnet_model::SyncMode::Blocks,
    }
}

fn four_validators() -> PlanBuilder {
    mesh(&[10; 4])
}

fn names(nodes: &[usize]) -> Vec<NodeName> {
    nodes.iter().map(|node| format!("node-{node}").into()).collect()
}

fn secs(secs: u64) -> Ms {
    Ms::secs(secs)
}

pub(super) const UNTIL_HEALED: FaultDuration = FaultDuration::UntilHealed;

fn for_secs(seconds: u64) -> FaultDuration {
    FaultDuration::For(secs(seconds))
}

impl PlanBuilder {
    fn step(mut self, action: Action) -> Self {
        let index = self.0.steps.len();
        let id = match &action {
            Action::Fault(Fault { id, .. }) | Action::Membership(Membership { id, .. }) | Action::Tx(Tx { id, .. }) => {
                Some(id.clone())
            }
            _ => None,
        };
        self.0.steps.push(Step {
            index,
            id,
            name: None,
            when: None,
            during: None,
            change: None,
            continue_on_failure: false,
            background: false,
            allow: Vec::new(),
            fails_with: None,
            line: index + 1,
            action,
        });
        self
    }

    fn last(&mut self) -> &mut Step {
        self.0.steps.last_mut().unwrap()
    }

    fn background(mut self, id: &str) -> Self {
        self.last().background = true;
        self.last().id = Some(id.into());
        self
    }

    fn when(mut self, when: StartCondition) -> Self {
        self.last().when = Some(when);
        self
    }

    fn manual(mut self, nodes: &[usize]) -> Self {
        nodes
            .iter()
            .for_each(|node| self.0.network.nodes[*node].start = Start::Manual);
        self
    }

    fn links(mut self, links: &[(usize, usize)]) -> Self {
        self.0.network.links = links.to_vec();
        self
    }

    fn fault(self, id: &str, kind: Disruption, targets: Targets, duration: FaultDuration) -> Self {
        self.step(Action::Fault(sample::fault(id, kind, targets, duration)))
    }

    fn fault_on(self, id: &str, kind: Disruption, nodes: &[usize], duration: FaultDuration) -> Self {
        self.fault(id, kind, Targets::Nodes(names(nodes)), duration)
    }

    pub(super) fn kill(self, id: &str, nodes: &[usize], duration: FaultDuration) -> Self {
        self.fault_on(id, sample::KILL, nodes, duration)
    }

    /// Repeats the last step's fault at these offsets, in seconds, from its first injection.
    fn repeat_at(mut self, after: &[u64]) -> Self {
        let step = self.last();
        let Action::Fault(fault) = step.action.clone() else {
            panic!("the last step is not a fault")
        };
        let index = step.index;
        let repeats = after.iter().enumerate().map(|(more, after)| Repeat {
            step: index,
            after: secs(*after),
            fault: Fault {
                id: format!("{}.{}", fault.id, more + 2).into(),
                ..fault.clone()
            },
        });
        self.0.repeats.extend(repeats);
        self
    }

    fn leader(self, id: &str, kind: Disruption, among: &[usize]) -> Self {
        self.fault(id, kind, Targets::Leader { among: names(among) }, UNTIL_HEALED)
    }

    pub(super) fn split(self, id: &str, sides: &[&[usize]], duration: FaultDuration) -> Self {
        let all: Vec<usize> = (0..self.0.network.nodes.len()).collect();
        let kind = sample::partition(sides.iter().map(|side| names(side)).collect());
        self.fault_on(id, kind, &all, duration)
    }

    pub(super) fn heal(self, ids: &[&str]) -> Self {
        self.step(Action::Heal {
            faults: ids.iter().map(|id| (*id).into()).collect(),
        })
    }

    pub(super) fn start(self, nodes: &[usize]) -> Self {
        self.step(Action::Start { nodes: names(nodes) })
    }

    pub(super) fn wait(self, seconds: u64) -> Self {
        self.step(Action::Wait(secs(seconds)))
    }

    fn power(self, node: usize, power: u64) -> Self {
        let validator = format!("node-{node}");
        self.step(Action::Tx(Tx {
            id: "tx".into(),
            body: TxBody::Power {
                validator: validator.into(),
                power,
            },
            node: "node-0".into(),
            fails: None,
            from: None,
        }))
    }

    fn validators(self, id: &str, changes: &[(usize, u64)]) -> Self {
        let change = |(node, power): &(usize, u64)| PowerChange {
            validator: format!("node-{node}").into(),
            power: *power,
        };
        self.step(Action::Membership(Membership {
            id: id.into(),
            by: ChangeMethod::Request,
            changes: changes.iter().map(change).collect(),
            through: names(&[0]),
            within: secs(30),
        }))
    }

    pub(super) fn expect(self, condition: Condition, window: Window) -> Self {
        self.step(Action::Expect(Expect {
            condition,
            nodes: None,
            window,
            any_node: false,
        }))
    }

    pub(super) fn progress(self, blocks: u64, seconds: u64) -> Self {
        self.expect(Condition::Progress { blocks }, Window::Within(secs(seconds)))
    }

    fn height(self, at_least: u64, seconds: u64) -> Self {
        let bounds = Bounds {
            at_least: Some(at_least),
            at_most: None,
        };
        self.expect(Condition::Height(bounds), Window::Within(secs(seconds)))
    }

    pub(super) fn halt(self, of: &str, seconds: u64) -> Self {
        self.expect(Condition::Halt { of: of.into() }, Window::For(secs(seconds)))
    }

    pub(super) fn recovery(self, of: &str, seconds: u64) -> Self {
        self.expect(Condition::Recovery { of: of.into() }, Window::Within(secs(seconds)))
    }

    fn join(self, id: &str, seconds: u64) -> Self {
        self.step(Action::Join {
            id: id.into(),
            within: secs(seconds),
        })
    }

    pub(super) fn analyze(&self) -> PlanAnalysis {
        let analysis = analyze_plan(&self.0, self.0.network.consensus);
        assert_eq!(analysis.steps.len(), self.0.steps.len());
        analysis
    }

    #[track_caller]
    fn assert_accepted(&self) {
        assert_eq!(self.analyze().problems, []);
    }

    /// Asserts that the analysis reports exactly this one problem.
    #[track_caller]
    fn assert_rejected(&self, step: usize, code: &str, message: &str, help: &str) {
        let problems = self.analyze().problems;
        let [problem] = &problems[..] else {
            panic!("expected exactly one problem: {problems:#?}")
        };
        assert_eq!((problem.step, problem.code), (step, code), "{}", problem.message);
        assert_eq!(problem.message, message);
        let way_out = format!("to overrule the analysis, add `allow = [\"{code}\"]` to this step");
        assert_eq!(problem.help, format!("{help}\n{way_out}"));
    }

    #[track_caller]
    fn assert_codes(&self, expected: &[(usize, &str)]) {
        let problems = self.analyze().problems;
        let codes: Vec<(usize, &str)> = problems.iter().map(|problem| (problem.step, problem.code)).collect();
        assert_eq!(codes, expected, "{problems:#?}");
    }

    fn step_results(&self) -> Vec<(ExpectedLiveness, String)> {
        self.analyze()
            .steps
            .into_iter()
            .map(|sum| (sum.liveness, sum.reason))
            .collect()
    }
}
