//! Injects the example of each fault that acts on a pod.

use std::time::Duration;

use itertools::Itertools as _;
use serde_json::Value;
use trialnet_host::env;
use trialnet_model::verdict::Verdict;
use trialnet_scenario::fault_text;

use super::harness::Run;
use super::opt_in::cluster;
use crate::support::assert_verdict;

/// A small, slow network whose time limits are only hang guards. The examples target `validator-0`, which no quorum
/// needs.
const NETWORK: &str = r#"
format = 2
name = "NAME"
timeouts = { start = "6m", settle = "3m", run = "45m" }
invariants.max_stall = "2m"
observe.from = "cluster"

[network]
chain = "devnode"
block_time = "4s"
groups.validator = { role = "validator", count = 2, power = [1, 10], resources.memory_limit = "512Mi" }
"#;
const SIDES: &str = r#"["validator-0", "validator-1"], ["validator-2", "validator-3"]"#;

#[tokio::test]
#[ignore = "needs a cluster"]
async fn every_fault_on_a_pod_is_verified_and_reverted() {
    let api = cluster().await;
    let mut examples = fault_text::examples(&trialnet_chains::BUILTIN);
    examples.retain(|(_, fault)| !fault.impact().acts_on_kube_nodes() && !fault.impact().starts_double_signers());
    let by_persistence = examples.into_iter().into_group_map_by(|(_, fault)| {
        if fault.impact().consumes_disk() {
            "memory"
        } else {
            "volume"
        }
    });
    for (persistence, examples) in by_persistence {
        let mut steps = examples.iter().enumerate().map(|(index, (action, _))| {
            let action = action.replace(SIDES, "['validator-0'], ['validator-1']");
            format!(
                "[[steps]]\nid = 'fault-{index}'\n{action}\n\
                 [[steps]]\nexpect.recovery = {{ of = 'fault-{index}', within = '6m' }}"
            )
        });
        let scenario = format!("{NETWORK}persistence = '{persistence}'\n{}", steps.join("\n"));
        // No fault may end because its lease has expired: this test verifies the reverts.
        let mut run = Run::start_with(&api, &scenario, |command, _| {
            command.env(env::LEASE, "600");
        });
        let code = run.wait_for_exit(Duration::from_hours(1)).await;
        let (verdict, output) = (run.verdict(), run.output());
        assert_verdict(&verdict, Verdict::Passed, &output);
        assert_eq!(code, Some(0), "{output}");
        let is_verified = |fault: &&Value| fault["verified_ms"].is_i64() && fault["revert_verified_ms"].is_i64();
        let faults = verdict["faults"].as_array().unwrap();
        assert_eq!(faults.iter().filter(is_verified).count(), examples.len(), "{output}");
        run.assert_cleaned_up().await;
    }
}
