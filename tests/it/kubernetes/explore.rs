//! `trialnet explore --pods`.

mod missing_mechanisms;

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use kube::api::DeleteParams;

use super::opt_in::{cluster, trialnet};

#[tokio::test]
#[ignore = "needs a cluster"]
async fn the_results_of_two_pods_are_merged_although_one_is_deleted() {
    let api = cluster().await;
    let dir = tempfile::tempdir().unwrap();
    let mut child = trialnet(dir.path())
        .args([
            "explore",
            concat!(env!("CARGO_MANIFEST_DIR"), "/scenarios/explore/devnode.toml"),
        ])
        .args(["--pods=2", "--jobs=1", "--for=150s", "--dir"])
        .arg(dir.path().join("results"))
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut namespace = String::new();
    let mut started_pods = 0;
    for line in BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap) {
        println!("{line}");
        namespace.extend(line.split("in the namespace ").nth(1));
        if line.ends_with("passed: the base") {
            started_pods += 1;
            if started_pods == 2 {
                let pod = api.list::<Pod>(Some(&namespace), "").await.unwrap()[0].name_any();
                api.delete::<Pod>(Some(&namespace), &pod, &DeleteParams::default())
                    .await
                    .unwrap();
            }
        }
    }
    assert!(child.wait().unwrap().success());
    assert_eq!(started_pods, 3);
    assert!(dir.path().join("results/index.html").exists());
    assert_eq!(api.list::<Pod>(Some(&namespace), "").await.unwrap(), []);
}
