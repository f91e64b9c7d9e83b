//! `doctor` and `explore` on a cluster that lacks what some faults need.

use std::fs;

use k8s_openapi::api::core::v1::Node;

use crate::kubernetes::opt_in::{cluster, trialnet};

/// Runs trialnet on a scenario of devnodes with these steps. Returns the exit code and the output.
fn run(args: &[&str], steps: &str) -> (Option<i32>, String) {
    let dir = tempfile::tempdir().unwrap();
    let network = "[network]\nchain = 'devnode'\nvalidators = 4\n[timeouts]\nstart = '4m'\n";
    fs::write(dir.path().join("a.toml"), format!("{network}{steps}")).unwrap();
    let mut command = trialnet(dir.path());
    let output = command
        .args(args)
        .args(["a.toml", "--backend", "kubernetes"])
        .output()
        .unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (
        output.status.code(),
        text.split_whitespace().collect::<Vec<_>>().join(" "),
    )
}

#[tokio::test]
#[ignore = "needs a cluster with one node"]
async fn doctor_and_explore_try_the_faults_in_the_cluster() {
    assert_eq!(cluster().await.list::<Node>(None, "").await.unwrap().len(), 1);
    let loss = "[[steps]]\npacket_loss = { nodes = 'validator-0', percent = 10, for = '1s' }\n";
    let (code, text) = run(
        &["doctor"],
        &format!("{loss}[[steps]]\ncordon = {{ nodes = 'validator-0', for = '1s' }}"),
    );
    assert_eq!(code, Some(96), "{text}");
    assert!(text.contains("ok packet loss available"), "{text}");
    assert!(text.contains("FAILED drain and cordon"), "{text}");

    let (_, text) = run(&["explore", "--for", "1s"], "");
    assert!(text.contains("leaving out drain and cordon"), "{text}");
    assert!(text.contains("leaving out node failures"), "{text}");
    assert!(!text.contains("leaving out packet loss"), "{text}");
}
