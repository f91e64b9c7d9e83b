//! Ten concurrent scenarios on one cluster must not interfere with each other.

use std::path::{Path, PathBuf};
use std::time::Instant;

use k8s_openapi::api::core::v1::Namespace;
use kube::ResourceExt;
use serde_json::Value;
use trialnet_kubernetes::objects::OWNER;

use super::cluster::wait_until;
use super::harness::ForeignObjects;
use super::opt_in::{cluster, trialnet};
use crate::killed::find_processes;
use crate::support::with_hang_guards;

/// Small networks whose steps wait for the chain instead of following a fixed schedule.
const SCENARIOS: [&str; 10] = [
    "quickstart",
    "devnode/kill-one",
    "devnode/kill-two-must-halt",
    "devnode/late-joiner",
    "devnode/partition-2-2",
    "devnode/partition-minority",
    "devnode/pause-proposer",
    "devnode/restart-storm",
    "devnode/slow-links",
    "devnode/unequal-power",
];

#[tokio::test]
#[ignore = "needs a cluster"]
async fn ten_concurrent_scenarios_do_not_interfere() {
    let api = cluster().await;
    let foreign = ForeignObjects::create(&api).await;
    let dir = tempfile::tempdir().unwrap();
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let files = SCENARIOS.map(|name| root.join(format!("scenarios/{name}.toml")));
    // Forty pods run at once. Longer timeouts and slower blocks prevent starvation; this test does not measure speed.
    let pace = ("chain = \"devnode\"\n", "chain = \"devnode\"\nblock_time = \"500ms\"\n");
    // The probe cannot measure a delay that is as short as the scheduling latency under that load.
    let latency = ("latency = \"60ms\"", "latency = \"300ms\"");
    let files: Vec<PathBuf> = files
        .iter()
        .map(|file| {
            let text = std::fs::read_to_string(file).unwrap();
            assert!(
                text.contains(pace.0) && !text.contains("block_time"),
                "{file:?} sets `block_time` or does not use the devnode"
            );
            let copy = dir.path().join(file.file_name().unwrap());
            let slower = text.replace(pace.0, pace.1).replace(latency.0, latency.1);
            assert_eq!(
                slower.matches("latency = ").count(),
                slower.matches(latency.1).count(),
                "{file:?} has a latency that was not replaced"
            );
            std::fs::write(&copy, with_hang_guards(&slower)).unwrap();
            copy
        })
        .collect();
    let start = Instant::now();
    let child = trialnet(dir.path())
        .args(["run", "--wait", "--jobs", "10", "--backend", "kubernetes", "--dir"])
        .arg(dir.path().join("runs"))
        .args(&files)
        .stdout(std::process::Stdio::piped())
        .stderr(std::process::Stdio::piped())
        .spawn()
        .unwrap();
    let pid = child.id();
    let output = tokio::task::spawn_blocking(move || child.wait_with_output().unwrap())
        .await
        .unwrap();
    println!("ten scenarios took {:?}", start.elapsed());
    let output_text = String::from_utf8_lossy(&output.stderr).into_owned() + &String::from_utf8_lossy(&output.stdout);
    let verdicts: Vec<Value> = files
        .iter()
        .filter_map(|file| std::fs::read(dir.path().join("runs").join(file.file_stem()?).join("verdict.json")).ok())
        .map(|verdict| serde_json::from_slice(&verdict).unwrap())
        .collect();
    let not_passed: Vec<&Value> = verdicts
        .iter()
        .filter(|verdict| verdict["verdict"] != "passed")
        .collect();
    // Print the findings last, because a truncated log keeps its end.
    assert!(not_passed.is_empty(), "{output_text}\n{not_passed:#?}");
    assert_eq!(verdicts.len(), files.len(), "{output_text}");
    assert_eq!(output.status.code(), Some(0), "{output_text}");
    // If the API server was overloaded, the reapers finish the cleanup after trialnet exits.
    wait_until("all runs are cleaned up", async || {
        let all = api.list::<Namespace>(None, "").await.unwrap();
        let mine = |namespace: &Namespace| {
            let owner = namespace.annotations().get(OWNER);
            owner.is_some_and(|owner| owner.ends_with(&format!(" {pid}")))
        };
        !all.iter().any(mine) && find_processes(dir.path()).is_empty()
    })
    .await;
    foreign.assert_unchanged().await;
}
