//! One short run for each basic capability of the Kubernetes backend. Every time limit in here is a hang guard.

use nix::sys::signal::Signal;
use trialnet_kubernetes::api::Api;
use trialnet_model::env;
use trialnet_model::verdict::Verdict;

use super::agent::{detail, leaves_the_agents};
use super::opt_in::cluster;
use super::runs::{LIMIT, Others, Run, STRUCK};
use crate::killed::signal;
use crate::support::{assert_verdict, require_binary, with_hang_guards};

const DEVNODE: &str = "chain = \"devnode\"";

/// A scenario with four validators of `chain`, which takes these steps after the first blocks.
fn scenario(chain: &str, steps: &str) -> String {
    format!(
        r#"
format = 1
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
async fn passes(api: &Api, scenario: &str) -> Run {
    let mut run = start(api, scenario);
    let code = run.ended(LIMIT).await;
    assert_verdict(&run.verdict(), Verdict::Passed, run.words());
    assert_eq!(code, Some(0), "{}", run.words());
    run.leaves_nothing().await;
    run
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn the_quickstart_passes() {
    let quickstart = include_str!("../../../scenarios/quickstart.toml");
    passes(&cluster().await, &quickstart.replace("\"quickstart\"", "\"NAME\"")).await;
}

/// The run also checks that no node's height decreases, so the replacement pod must have kept its volume.
#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_validator_recovers_from_pod_deletion_and_from_a_container_restart() {
    let steps = r#"
[[steps]]
id = "deleted"
kill = { nodes = ["validator-1"], how = "delete", grace = "1s" }
[[steps]]
expect.recovery = { of = "deleted", within = "2m" }
[[steps]]
id = "crashed"
kill = { nodes = ["validator-2"], down = "platform" }
[[steps]]
expect.recovery = { of = "crashed", within = "2m" }
"#;
    passes(&cluster().await, &scenario(DEVNODE, steps)).await;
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
    let run = passes(&cluster().await, &scenario(DEVNODE, steps)).await;
    let verified = detail(&run, "split", "verified");
    assert!(verified.contains("no byte on"), "{verified}");
}

#[tokio::test]
#[ignore = "needs a cluster and chain binaries"]
async fn a_cometbft_validator_is_upgraded() {
    let api = cluster().await;
    require_binary("cometbft-0.38.17");
    require_binary("cometbft-0.38.26");
    let steps = r#"
[[steps]]
upgrade = { to = "0.38.26", nodes = ["validator-0"], gate = { grow = 2, within = "2m" } }
[[steps]]
expect.version = { nodes = ["validator-0"], is = "0.38.26", within = "2m" }
[[steps]]
expect.version = { nodes = ["validator-1"], is = "0.38.17", within = "2m" }
"#;
    passes(&api, &scenario("chain = \"cometbft\"\nversion = \"0.38.17\"", steps)).await;
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn packet_loss_is_injected_and_reverted_by_the_agents() {
    let api = cluster().await;
    let steps = r#"
[[steps]]
id = "loss"
loss = { percent = 20 }
[[steps]]
heal = ["loss"]
[[steps]]
expect.recovery = { of = "loss", within = "2m" }
"#;
    let run = passes(&api, &scenario(DEVNODE, steps)).await;
    let verified = detail(&run, "loss", "verified");
    assert!(verified.contains("lost in 12 directions (20.0 % asked)"), "{verified}");
    let reverted = detail(&run, "loss", "revert-verified");
    assert!(reverted.contains("0.0 % lost in 12 directions"), "{reverted}");
    leaves_the_agents(&api, &run).await;
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn sigkill_during_a_fault_leaves_nothing_and_spares_foreign_objects() {
    let api = cluster().await;
    let others = Others::make(&api).await;
    let mut run = start(&api, &scenario(DEVNODE, STRUCK));
    run.says("\"verified\"").await;
    assert_eq!(run.namespaces().await.len(), 1, "{}", run.words());
    signal(u64::from(run.child.id()), Signal::SIGKILL);
    run.child.wait().unwrap();
    run.leaves_nothing().await;
    run.can_be_judged();
    others.are_as_before().await;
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
    let run = passes(&api, &scenario(DEVNODE, steps)).await;
    // One link for each pair across the partition.
    let verified = detail(&run, "split", "verified");
    assert!(verified.contains("no byte on 4 new"), "{verified}");
}
