//! Proof-of-stake Ethereum in pods, whose beacon nodes tell each other their addresses.

use std::time::Duration;

use trialnet_model::verdict::Verdict;

use super::harness::Run;
use super::opt_in::cluster;
use crate::support::assert_verdict;

/// The built-in chain, with the time that Lodestar needs to start on a busy cluster node.
const DEFINITION: &str = r#"
format = 2
extends = "ethereum"
genesis_delay = "5m"
"#;

/// The first partition outlasts the connection between the beacon nodes, so they dial again. If they reached each other
/// at their pods' addresses, they would finalize during it, or the probe would find that connection in either.
const SCENARIO: &str = r#"
[network]
chain = "./chain.toml"
version = "lodestar-2.2.0"
validators = 2
block_time = "4s"
# Lodestar 2 publishes no blocks before Fulu.
config.fulu_epoch = 0

[timeouts]
start = "12m"
run = "40m"
settle = "8m"

[[steps]]
expect.finality = { advances = true, within = "8m" }
[[steps]]
id = "split"
partition.sides = [["validator-0"], ["validator-1"]]
[[steps]]
expect.finality = { stalls = true, for = "2m" }
[[steps]]
heal = "split"
[[steps]]
expect.recovery = { of = "split", within = "8m" }
[[steps]]
partition = { sides = [["validator-0"], ["validator-1"]], for = "10s" }
[[steps]]
expect.recovery = { within = "8m" }
"#;

#[tokio::test]
#[ignore = "needs a cluster with the images of geth and Lodestar, and 6 GB of memory"]
async fn beacon_nodes_cannot_bypass_a_partition() {
    let mut run = Run::start_with(&cluster().await, SCENARIO, |_, dir| {
        std::fs::write(dir.join("chain.toml"), DEFINITION).unwrap();
    });
    run.wait_for_exit(Duration::from_mins(60)).await;
    assert_verdict(&run.verdict(), Verdict::Passed, run.output());
    run.assert_cleaned_up().await;
}
