//! Faults end by themselves when trialnet and its guard are killed, and the agents with them: at random moments, with faults of all kinds on, seen by
//! looks of our own.

use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{Namespace, Node, Pod};
use kube::ResourceExt;
use kube::api::DeleteParams;
use rand::RngExt;
use trialnet_kubernetes::api::Api;

use super::agent::{ask, height, leaves_the_agents, outlasts};
use super::cluster::until;
use super::lost_agent::end_agents;
use super::opt_in::{cluster, tool};
use super::runs::{Run, four};
use super::stress::{HELD, holding, limited};
use crate::killed::end_both;
use crate::support::{repetitions, rng};

/// The steps of a run with faults on; `BYTES` stands for [`HELD`].
const STRUCK: [&str; 6] = [
    "[[steps]]\nid = \"cut\"\n\
     partition = { sides = [[\"validator-0\", \"validator-1\"], [\"validator-2\", \"validator-3\"]] }\n\
     [[steps]]\nexpect.halt = { of = \"cut\", for = \"5m\" }\n",
    "[[steps]]\npause = { nodes = [\"validator-3\"] }\n\
     [[steps]]\ndelay = { nodes = [\"all\", \"!validator-3\"], latency = \"600ms\" }\n[[steps]]\nwait = \"5m\"\n",
    "[[steps]]\nstop = { nodes = [\"validator-2\"] }\n\
     [[steps]]\nstress = { nodes = [\"validator-0\", \"validator-1\"], memory = \"BYTES\" }\n[[steps]]\nwait = \"5m\"\n",
    "[[steps]]\nkill = { nodes = [\"validator-0\"] }\n\
     [[steps]]\nloss = { nodes = [\"all\", \"!validator-0\"], percent = 20 }\n[[steps]]\nwait = \"5m\"\n",
    "[[steps]]\nisolate = { nodes = [\"validator-1\"] }\n\
     [[steps]]\nbandwidth = { nodes = [\"all\", \"!validator-1\"], rate = \"200kbit\" }\n[[steps]]\nwait = \"5m\"\n",
    "[[steps]]\nid = \"mute\"\n\
     partition = { sides = [[\"validator-0\", \"validator-1\"], [\"validator-2\", \"validator-3\"]], direction = \"one-way\" }\n\
     [[steps]]\nexpect.halt = { of = \"mute\", for = \"5m\" }\n",
];

const NODES: [&str; 4] = ["validator-0", "validator-1", "validator-2", "validator-3"];

/// The heights of those that answer.
async fn heights(api: &Api, namespace: &str) -> Vec<u64> {
    let all = futures::future::join_all(NODES.map(|node| height(api, namespace, node))).await;
    all.into_iter().flatten().collect()
}

/// The longest time between two of the last blocks.
async fn interval(api: &Api, namespace: &str) -> Option<Duration> {
    let chain = ask(api, namespace, NODES[0], "blockchain").await?;
    let times = chain["result"]["block_metas"].as_array()?.iter().take(4);
    let times = times.map(|meta| humantime::parse_rfc3339(meta["header"]["time"].as_str()?).ok());
    let times: Vec<_> = times.collect::<Option<_>>()?;
    times
        .windows(2)
        .map(|two| two[0].duration_since(two[1]).unwrap_or_default())
        .max()
}

/// Under which addresses the pods of a namespace are.
async fn addresses(api: &Api, namespace: &str) -> Vec<String> {
    let pods = api.list::<Pod>(Some(namespace), "").await.unwrap();
    pods.into_iter().filter_map(|pod| pod.status?.pod_ip).collect()
}

/// Which packets of these addresses the kernel loses or slows, in any network namespace of any cluster node.
async fn struck_packets(api: &Api, addresses: &[String]) -> Vec<String> {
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
async fn faults_end_with_their_lease() {
    let api = cluster().await;
    let mut rng = rng();
    let first = rng.random_range(0..STRUCK.len());
    // Each trial takes half a minute.
    for trial in 0..usize::try_from(repetitions(3, 25)).unwrap() {
        let steps = STRUCK[(first + trial) % STRUCK.len()].replace("BYTES", &HELD.to_string());
        let mut run = Run::start(&api, &four(&steps, &limited()));
        run.says("\"state\":\"injected\"").await;
        let more = Duration::from_millis(rng.random_range(0..4000));
        tokio::time::sleep(more).await;
        let namespace = run.namespaces().await[0].name_any();
        let addresses = addresses(&api, &namespace).await;
        let guard = run.entry().unwrap()["guard"]["pid"].as_u64().unwrap();
        end_both(u64::from(run.child.id()), guard);
        let begun = Instant::now();
        // Some steps need no agents.
        let agents = if trial % 2 == 1 {
            end_agents(&api).await.len()
        } else {
            0
        };
        run.child.wait().unwrap();
        println!(
            "{}: killed with {agents} agents {more:?} after the first fault was injected:\n{steps}",
            run.name
        );
        let mut tip = None;
        until("a node answers", async || {
            tip = heights(&api, &namespace).await.into_iter().max();
            tip.is_some()
        })
        .await;
        let tip = tip.unwrap();
        // What was lost is sent again ever later, so that a chain goes on some seconds after its packets pass.
        let lossy = ["loss", "one-way", "bandwidth"].iter().any(|word| steps.contains(word));
        let mut over = None;
        let mut seen = String::new();
        loop {
            let now = heights(&api, &namespace).await;
            let interval = interval(&api, &namespace).await;
            let packets = struck_packets(&api, &addresses).await;
            let held = holding(&api, &namespace).await;
            let moves = now.len() == 4 && now.iter().all(|height| *height > tip + 3);
            let quick = interval.is_some_and(|interval| interval < Duration::from_millis(600));
            if packets.is_empty() && held.is_empty() && now.len() == 4 && (lossy || moves && quick) {
                over.get_or_insert_with(|| begun.elapsed());
            }
            if moves && quick && over.is_some() {
                break;
            }
            seen =
                format!("heights {now:?} after {tip}, {interval:?} between blocks, {packets:?}, {held:?} hold memory");
            let limit = if over.is_some() { outlasts() * 2 } else { outlasts() };
            assert!(begun.elapsed() < limit, "{over:?}: {seen}");
            tokio::time::sleep(super::runs::POLL).await;
        }
        let moves = begun.elapsed();
        println!("the faults were over {over:?} and the chain moved {moves:?} after SIGKILL; before: {seen}");
        // Nobody is left who would remove it before it expires.
        let background = DeleteParams::background();
        api.delete::<Namespace>(None, &namespace, &background).await.unwrap();
        run.sweep();
        run.leaves_nothing().await;
        leaves_the_agents(&api, &run).await;
        run.can_be_judged();
    }
}
