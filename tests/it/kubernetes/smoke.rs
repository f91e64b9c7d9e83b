//! One short run for each basic capability of the Kubernetes backend. The timeouts only guard against hangs.

use nix::sys::signal::Signal;
use trialnet_host::env;
use trialnet_kubernetes::api::Api;
use trialnet_model::verdict::Verdict;

use super::harness::{ACTIVE_FAULT_STEPS, ForeignObjects, RUN_TIMEOUT, Run};
use super::node_agent::{fault_detail, wait_for_agent_removal};
use super::opt_in::cluster;
use crate::killed::send_signal;
use crate::support::{assert_verdict, require_binary, with_hang_guards};

const DEVNODE: &str = "chain = \"devnode\"";

/// Returns a scenario with four validators of `chain` that runs `steps` after the first blocks.
fn scenario(chain: &str, steps: &str) -> String {
    format!(
        r#"
format = 2
name = "NAME"
[network]
{chain}
block_time = "500ms"
groups.validator = {{ role = "validator", count = 4 }}
[[steps]]
expect.height = {{ at_least = 2, within = "2m" }}
{steps}"#
    )
}

fn start(api: &Api, scenario: &str) -> Run {
    Run::start_with(api, &with_hang_guards(scenario), |command, _| {
        command.env(env::LEASE, "60");
    })
}

/// Runs a scenario that must pass and leave nothing behind.
async fn assert_passes(api: &Api, scenario: &str) -> Run {
    let mut run = start(api, scenario);
    let code = run.wait_for_exit(RUN_TIMEOUT).await;
    assert_verdict(&run.verdict(), Verdict::Passed, run.output());
    assert_eq!(code, Some(0), "{}", run.output());
    run.assert_cleaned_up().await;
    run
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn the_quickstart_passes() {
    let quickstart = include_str!("../../../scenarios/quickstart.toml");
    assert_passes(&cluster().await, quickstart).await;
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_partition_halts_the_chain_until_it_is_healed() {
    let steps = r#"
[[steps]]
id = "split"
partition = { sides = [["validator-0", "validator-1"], ["validator-2", "validator-3"]] }
[[steps]]
expect.halt = { of = "split", for = "3s" }
[[steps]]
heal = ["split"]
[[steps]]
expect.recovery = { of = "split", within = "2m" }
"#;
    let run = assert_passes(&cluster().await, &scenario(DEVNODE, steps)).await;
    let verified = fault_detail(&run, "split", "verified");
    assert!(verified.contains("no bytes arrived on"), "{verified}");
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn link_faults_are_injected_into_packets_on_request() {
    let steps = r#"
[[steps]]
id = "split"
partition = { sides = [["validator-0", "validator-1"], ["validator-2", "validator-3"]] }
[[steps]]
expect.halt = { of = "split", for = "3s" }
[[steps]]
heal = ["split"]
[[steps]]
expect.recovery = { of = "split", within = "2m" }
[[steps]]
id = "slow"
delay = { nodes = ["validator-0"], latency = "100ms" }
[[steps]]
expect.progress = { blocks = 3, within = "2m" }
[backend.kubernetes]
link_faults = "packets"
"#;
    let api = cluster().await;
    let run = assert_passes(&api, &scenario(DEVNODE, steps)).await;
    // One link for each pair across the partition.
    let verified = fault_detail(&run, "split", "verified");
    assert!(verified.contains("no bytes arrived on 4 new"), "{verified}");
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn throttled_nodes_are_not_a_failing_chain() {
    let steps = "[[steps]]\nexpect.progress = { blocks = 25, within = \"15s\" }";
    let text = scenario("chain = \"cometbft\"\nversion = \"0.38.17\"", steps);
    let text = text.replace("count = 4", "count = 4, resources.cpu_limit = \"25m\"");
    let mut run = Run::start(&cluster().await, &text);
    run.wait_for_exit(RUN_TIMEOUT).await;
    assert_verdict(&run.verdict(), Verdict::Inconclusive, run.output());
    assert!(run.output().contains("nodes were starved of CPU"), "{}", run.output());
    run.assert_cleaned_up().await;
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn with_wait_the_namespace_is_gone_at_exit() {
    let text = with_hang_guards(&scenario(DEVNODE, ""));
    let mut run = Run::start_with(&cluster().await, &text, |command, _| _ = command.arg("--wait"));
    assert_eq!(run.wait_for_exit(RUN_TIMEOUT).await, Some(0), "{}", run.output());
    assert_eq!(run.namespaces().await, []);
    assert!(run.output().contains("container start"), "{}", run.output());
}

mod gate {
    use super::*;

    /// The run also checks that no node's height decreases, so the replacement pod must have kept its volume.
    #[tokio::test]
    #[ignore = "needs a cluster"]
    async fn a_validator_recovers_from_pod_deletion_and_from_a_container_restart() {
        let steps = r#"
[[steps]]
id = "deleted"
kill = { nodes = ["validator-1"], method = "delete", grace = "1s" }
[[steps]]
expect.progress = { blocks = 10 }
[[steps]]
expect.recovery = { of = "deleted", within = "2m" }
[[steps]]
id = "crashed"
kill = { nodes = ["validator-2"], restart = "kubelet" }
[[steps]]
expect.recovery = { of = "crashed", within = "2m" }
"#;
        let run = assert_passes(&cluster().await, &scenario(DEVNODE, steps)).await;
        assert!(run.records().contains("pod-waiting"), "{}", run.output());
    }

    #[tokio::test]
    #[ignore = "needs a cluster and chain binaries"]
    async fn a_cometbft_validator_is_upgraded() {
        let api = cluster().await;
        require_binary("cometbft-0.38.17");
        require_binary("cometbft-0.38.26");
        let steps = r#"
[[steps]]
upgrade = { to = "0.38.26", nodes = ["validator-0"], gate = { blocks = 2, within = "2m" } }
[[steps]]
expect.version = { nodes = ["validator-0"], equals = "0.38.26", within = "2m" }
[[steps]]
expect.version = { nodes = ["validator-1"], equals = "0.38.17", within = "2m" }
"#;
        assert_passes(&api, &scenario("chain = \"cometbft\"\nversion = \"0.38.17\"", steps)).await;
    }

    #[test]
    #[ignore = "needs a cluster"]
    fn no_command_writes_or_prints_a_planted_secret() {
        crate::secrets::assert_no_leak(crate::kubernetes::opt_in::trialnet, "kubernetes");
    }

    /// These tests use the node agents, which all runs on a cluster share.
    mod serial {
        use super::*;

        #[tokio::test]
        #[ignore = "needs a cluster"]
        async fn packet_loss_is_injected_and_reverted_by_the_agents() {
            let api = cluster().await;
            let steps = r#"
[[steps]]
id = "loss"
packet_loss = { percent = 20 }
[[steps]]
heal = ["loss"]
[[steps]]
expect.recovery = { of = "loss", within = "2m" }
"#;
            let run = assert_passes(&api, &scenario(DEVNODE, steps)).await;
            let verified = fault_detail(&run, "loss", "verified");
            assert!(
                verified.contains("lost in 12 link directions (20.0 % requested)"),
                "{verified}"
            );
            let reverted = fault_detail(&run, "loss", "revert-verified");
            assert!(reverted.contains("0.0 % lost in 12 link directions"), "{reverted}");
            wait_for_agent_removal(&api).await;
        }

        #[tokio::test]
        #[ignore = "needs a cluster"]
        async fn sigkill_during_a_fault_leaves_nothing_and_spares_foreign_objects() {
            let api = cluster().await;
            let foreign = ForeignObjects::create(&api).await;
            let mut run = start(&api, &scenario(DEVNODE, ACTIVE_FAULT_STEPS));
            run.wait_for_record("\"verified\"").await;
            assert_eq!(run.namespaces().await.len(), 1, "{}", run.output());
            send_signal(u64::from(run.child.id()), Signal::SIGKILL);
            run.child.wait().unwrap();
            run.assert_cleaned_up().await;
            run.assert_judged_not_passed();
            foreign.assert_unchanged().await;
        }
    }
}
