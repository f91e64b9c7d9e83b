//! Faults expire with their lease when trialnet, its reaper and the node agents are killed. The test kills them at
//! random times, under all kinds of faults, and checks the result independently of trialnet.

use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{Namespace, Node, Pod};
use kube::ResourceExt;
use kube::api::DeleteParams;
use rand::RngExt;
use trialnet_kubernetes::api::Api;

use super::agent_failure::kill_agents;
use super::cluster::wait_until;
use super::harness::{Run, four_devnodes};
use super::node_agent::{height, lease_expiry_timeout, query_rpc, wait_for_agent_removal};
use super::opt_in::{cluster, tool};
use super::stress::{STRESS_BYTES, memory_stressors, stress_limits};
use crate::killed::kill_both;
use crate::support::{repetitions, rng};

/// Steps that keep faults active. `BYTES` is a placeholder for [`STRESS_BYTES`].
const FAULT_STEPS: [&str; 6] = [
    "[[steps]]\nid = \"cut\"\n\
     partition = { sides = [[\"validator-0\", \"validator-1\"], [\"validator-2\", \"validator-3\"]] }\n\
     [[steps]]\nexpect.halt = { of = \"cut\", for = \"5m\" }\n",
    "[[steps]]\npause = { nodes = [\"validator-3\"] }\n\
     [[steps]]\ndelay = { nodes = [\"all\", \"!validator-3\"], latency = \"600ms\" }\n[[steps]]\nwait = \"5m\"\n",
    "[[steps]]\nstop = { nodes = [\"validator-2\"] }\n[[steps]]\nstress = { nodes = [\"validator-0\", \
     \"validator-1\"], memory = \"BYTES\" }\n[[steps]]\nwait = \"5m\"\n",
    "[[steps]]\nkill = { nodes = [\"validator-0\"] }\n\
     [[steps]]\npacket_loss = { nodes = [\"all\", \"!validator-0\"], percent = 20 }\n[[steps]]\nwait = \"5m\"\n",
    "[[steps]]\nisolate = { nodes = [\"validator-1\"] }\n\
     [[steps]]\nbandwidth = { nodes = [\"all\", \"!validator-1\"], rate = \"200kbit\" }\n[[steps]]\nwait = \"5m\"\n",
    "[[steps]]\nid = \"mute\"\npartition = { sides = [[\"validator-0\", \"validator-1\"], [\"validator-2\", \
     \"validator-3\"]], direction = \"one-way\" }\n[[steps]]\nexpect.halt = { of = \"mute\", for = \"5m\" }\n",
];

const NODES: [&str; 4] = ["validator-0", "validator-1", "validator-2", "validator-3"];

/// Returns the heights of the nodes that respond.
async fn heights(api: &Api, namespace: &str) -> Vec<u64> {
    let all = futures::future::join_all(NODES.map(|node| height(api, namespace, node))).await;
    all.into_iter().flatten().collect()
}

/// Returns the longest interval between recent blocks.
async fn interval(api: &Api, namespace: &str) -> Option<Duration> {
    let chain = query_rpc(api, namespace, NODES[0], "blockchain").await?;
    let times = chain["result"]["block_metas"].as_array()?.iter().take(4);
    let times = times.map(|meta| humantime::parse_rfc3339(meta["header"]["time"].as_str()?).ok());
    let times: Vec<_> = times.collect::<Option<_>>()?;
    times
        .windows(2)
        .map(|two| two[0].duration_since(two[1]).unwrap_or_default())
        .max()
}

/// Returns the IP addresses of the pods in a namespace.
async fn addresses(api: &Api, namespace: &str) -> Vec<String> {
    let pods = api.list::<Pod>(Some(namespace), "").await.unwrap();
    pods.into_iter().filter_map(|pod| pod.status?.pod_ip).collect()
}

/// Returns the nftables entries that drop or slow packets of these addresses, from all network namespaces of all
/// cluster nodes.
async fn packet_rules(api: &Api, addresses: &[String]) -> Vec<String> {
    let script =
        "for space in /var/run/netns/*; do nsenter --net=$space nft list table ip trialnet 2>/dev/null; done; true";
    let mut rules = String::new();
    for node in api.list::<Node>(None, "").await.unwrap() {
        let output = tool("docker")
            .args(["exec", &node.name_any(), "sh", "-c", script])
            .output()
            .unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        rules += &String::from_utf8(output.stdout).unwrap();
    }
    rules
        .lines()
        .filter(|line| line.contains("expires") && addresses.iter().any(|one| line.contains(&format!("{one} "))))
        .map(str::to_owned)
        .collect()
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn faults_expire_with_their_lease() {
    let api = cluster().await;
    let mut rng = rng();
    let first = rng.random_range(0..FAULT_STEPS.len());
    // Each trial takes half a minute. Twelve cover each entry of `FAULT_STEPS` with and without killing the agents.
    for trial in 0..usize::try_from(repetitions(3, 12)).unwrap() {
        let steps = FAULT_STEPS[(first + trial) % FAULT_STEPS.len()].replace("BYTES", &STRESS_BYTES.to_string());
        let mut run = Run::start(&api, &four_devnodes(&steps, &stress_limits()));
        run.wait_for_record("\"state\":\"injected\"").await;
        let delay = Duration::from_millis(rng.random_range(0..4000));
        tokio::time::sleep(delay).await;
        let namespace = run.namespaces().await[0].name_any();
        let addresses = addresses(&api, &namespace).await;
        let reaper = run.registry_entry().unwrap()["supervisor"]["pid"].as_u64().unwrap();
        kill_both(u64::from(run.child.id()), reaper);
        let killed_at = Instant::now();
        // The first round over `FAULT_STEPS` kills the agents in odd trials, and the second round in even ones.
        let (round, position) = (trial / FAULT_STEPS.len(), trial % FAULT_STEPS.len());
        let agents = if position % 2 != round % 2 {
            kill_agents(&api).await.len()
        } else {
            0
        };
        run.child.wait().unwrap();
        println!(
            "{}: killed with {agents} agents {delay:?} after the first fault was injected:\n{steps}",
            run.name
        );
        let mut tip = None;
        wait_until("a node responds", async || {
            tip = heights(&api, &namespace).await.into_iter().max();
            tip.is_some()
        })
        .await;
        let tip = tip.unwrap();
        // TCP retransmits with exponential backoff, so the chain resumes a few seconds after packets pass again.
        let lossy = ["packet_loss", "one-way", "bandwidth"]
            .iter()
            .any(|keyword| steps.contains(keyword));
        let mut expired_after = None;
        let mut observed = String::new();
        loop {
            // A poll can take seconds, and shows only that the faults were active at its start.
            let polled_after = killed_at.elapsed();
            let now = heights(&api, &namespace).await;
            let interval = interval(&api, &namespace).await;
            let packets = packet_rules(&api, &addresses).await;
            let held = memory_stressors(&api, &namespace).await;
            let progress = now.len() == 4 && now.iter().all(|height| *height > tip + 3);
            let quick = interval.is_some_and(|interval| interval < Duration::from_millis(600));
            if packets.is_empty() && held.is_empty() && now.len() == 4 && (lossy || progress && quick) {
                expired_after.get_or_insert_with(|| killed_at.elapsed());
            }
            if progress && quick && expired_after.is_some() {
                break;
            }
            observed =
                format!("heights {now:?} after {tip}, {interval:?} between blocks, {packets:?}, {held:?} hold memory");
            let limit = if expired_after.is_some() {
                lease_expiry_timeout() * 2
            } else {
                lease_expiry_timeout()
            };
            assert!(polled_after < limit, "{expired_after:?}: {observed}");
            tokio::time::sleep(super::harness::POLL_INTERVAL).await;
        }
        let progress = killed_at.elapsed();
        println!(
            "the faults expired {expired_after:?} and the chain progressed {progress:?} after SIGKILL; before: \
             {observed}"
        );
        // No process is left to delete the namespace before it expires.
        let background = DeleteParams::background();
        api.delete::<Namespace>(None, &namespace, &background).await.unwrap();
        run.run_gc();
        run.assert_cleaned_up().await;
        wait_for_agent_removal(&api).await;
        run.assert_judged_not_passed();
    }
}
