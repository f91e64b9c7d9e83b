//! A toy chain in a single file, which shows that a new chain needs only a `Chain`.

use std::sync::LazyLock;

use trialnet_chain::workload::Workload;
use trialnet_chain::{Chain, ChainCapabilities, ChainInfo, GenesisReports, Transactions};
use trialnet_model::definition::query::Queries;
use trialnet_model::definition::spec::NodeSpec;
use trialnet_rpc::{CometClient, Connection, NodeClient, Rpc, RpcFuture};

use super::*;

/// A chain whose nodes form a ring; each node dials the next.
pub(super) struct Toy;

static INFO: LazyLock<ChainInfo> = LazyLock::new(|| ChainInfo::from_definition_file(DEFINITION));

const DEFINITION: &str = r#"
format = 2
name = "toy"
consensus = "bft"
adapter = { default_version = "wooden", needs_binary = false }
files.next = "{{ peers[0].dial.p2p }}"

[components.toy]
args = "play"
ports = { p2p = 7001, rpc = 7002 }
"#;

impl Chain for Toy {
    fn info(&self) -> &ChainInfo {
        &INFO
    }

    fn version(&self, name: &str) -> Option<Version> {
        (name == "wooden").then(Version::default)
    }

    fn topology(&self, nodes: &[Node]) -> Vec<(usize, usize)> {
        (0..nodes.len())
            .map(|index| (index, (index + 1) % nodes.len()))
            .collect()
    }

    fn client(&self, connection: Connection, _queries: Option<&Queries>) -> Box<dyn NodeClient> {
        Box::new(CometClient::new(connection))
    }

    fn workload(&self, _network: &Network) -> Option<Workload> {
        Some(Workload::Writes)
    }

    fn capabilities(&self) -> ChainCapabilities {
        ChainCapabilities {
            transactions: Some(&Self),
            genesis_reports: Some(&Self),
            ..ChainCapabilities::default()
        }
    }
}

impl Transactions for Toy {
    fn text_tx(&self, _plan: &Plan, _id: &str, text: &str) -> Vec<u8> {
        text.into()
    }

    /// Accepts every transaction and never commits it.
    fn send_load<'a>(
        &'a self,
        _plan: &'a Plan,
        _load: &'a Load,
        _rpc: &'a Rpc,
        numbers: &'a [u64],
    ) -> trialnet_rpc::BatchFuture<'a> {
        Box::pin(async move { numbers.iter().map(|n| Ok(n.to_string())).collect() })
    }
}

impl GenesisReports for Toy {
    /// Returns a different genesis for each version.
    fn configured_genesis(&self, spec: &NodeSpec) -> Option<String> {
        Some(format!("rules of {}", spec.components[0].version))
    }

    /// Always reports the initial genesis, even after an upgrade.
    fn reported_genesis<'a>(&'a self, _rpc: &'a Rpc) -> RpcFuture<'a, String> {
        Box::pin(async { Ok("rules of 0.1.0".to_owned()) })
    }
}

/// Runs a toy network: kills the nodes in `killed`, runs the step `expected`, then heals the fault.
async fn run_toy(killed: &[&str], expected: Action) -> EndedRun {
    let mut plan = plan(vec![
        ("k", fault("k", sample::KILL, killed, FaultDuration::UntilHealed)),
        ("", expected),
        (
            "",
            Action::Heal {
                faults: vec!["k".into()],
            },
        ),
    ]);
    plan.network.links = Toy.topology(&plan.network.nodes);
    plan.network.block_time = Ms(100);
    Box::pin(run_with_chain(&Toy, plan, Tamper::None, |_, _, _| {})).await
}

#[tokio::test(start_paused = true)]
async fn a_new_chain_needs_only_the_chain_trait() {
    let makes_progress = || expect(Condition::Progress { blocks: 3 }, Window::Within(Ms::secs(5)));
    let ended = run_toy(&["validator-1"], makes_progress()).await;
    ended.assert_verdict(Verdict::Passed);
    assert_eq!(ended.states("k"), FULL_LIFECYCLE);

    // Two of four nodes are not a quorum, regardless of the chain.
    let ended = run_toy(&["validator-1", "validator-2"], makes_progress()).await;
    ended.assert_verdict(Verdict::LivenessFailed);
}

#[tokio::test(start_paused = true)]
async fn load_is_sent_through_the_chain_and_must_be_committed() {
    let load = Action::Load(Load {
        checked: false,
        generation: None,
        service: None,
        id: "load".into(),
        rate: 10.0,
        ramp: Vec::new(),
        duration: Some(Ms(1000)),
        size: 16,
        call: None,
        nodes: vec!["validator-0".into()],
    });
    let ended = run_toy(&["validator-1"], load).await;
    assert_eq!(ended.codes(), [("expect/load", None)]);
    let observed = &ended.finished.report.steps[1].observed;
    assert!(
        observed.starts_with("100 % of \"load\" was not committed (2 of 2 tracked transactions)"),
        "{observed}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_node_that_keeps_its_genesis_fails_its_upgrade() {
    let mut plan = upgrade::upgrade_plan(&[&[0], &[1]], trialnet_model::plan::upgrade::OnFailure::Rollback);
    plan.network.links = Toy.topology(&plan.network.nodes);
    let ended = run_with_chain(&Toy, plan, Tamper::None, |_, _, _| {}).await;
    assert_eq!(ended.codes(), [("upgrade/genesis", Some("validator-0"))]);
    let report = &ended.finished.report;
    assert_eq!(
        report.findings[0].observed,
        "the node reports this genesis: rules of 0.1.0"
    );
    let moves = report.upgrades[0].nodes.iter();
    let reported: Vec<_> = moves.map(|one| (one.rollback, one.genesis.as_deref())).collect();
    assert_eq!(reported, [(false, None), (true, Some("rules of 0.1.0"))]);
}
