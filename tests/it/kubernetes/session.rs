//! Sessions on a cluster. Each command is a separate process.

use std::process::Stdio;

use k8s_openapi::api::core::v1::Pod;
use nix::sys::signal::Signal;
use serde_json::Value;

use super::containers::supervisor_in;
use super::harness::CLEANUP_TIMEOUT;
use super::opt_in::{test_cluster, tool, trialnet};
use crate::support::with_hang_guards;
use crate::wait::block_within;

const SCENARIO: &str = "format = 2\nname = \"NAME\"\n[network]\nchain = \"devnode\"\n[network.groups.validator]\nrole \
                        = \"validator\"\ncount = 4\n[[steps]]\nexpect.height = { at_least = 2, within = \"2m\" }\n";

struct Session {
    dir: tempfile::TempDir,
    name: String,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.trialnet(&["down", "--now", &self.name]);
    }
}

impl Session {
    /// Starts a session with `trialnet up`.
    fn up(prefix: &str) -> Self {
        // Fail before the session exists, because its `drop` would panic again.
        test_cluster();
        let name = format!("{prefix}-{:06x}", rand::random::<u32>() & 0x00ff_ffff);
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("session.toml");
        // The guards end with `[invariants]`.
        let scenario = with_hang_guards(&SCENARIO.replace("NAME", &name)) + "continue = false\n";
        std::fs::write(&file, scenario).unwrap();
        let session = Self { dir, name };
        session.run_ok(&["up", file.to_str().unwrap(), "--backend", "kubernetes", "--for", "10m"]);
        session
    }

    fn trialnet(&self, arguments: &[&str]) -> (Option<i32>, String) {
        let output = trialnet(self.dir.path())
            .args(arguments)
            .current_dir(self.dir.path())
            .env("NO_COLOR", "1")
            .stdin(Stdio::null())
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
        (output.status.code(), text)
    }

    #[track_caller]
    fn run_ok(&self, arguments: &[&str]) -> String {
        let (code, text) = self.trialnet(arguments);
        assert_eq!(code, Some(0), "{arguments:?}: {text}");
        text
    }

    #[track_caller]
    fn status(&self) -> Value {
        serde_json::from_str(&self.run_ok(&["status", &self.name, "--json"])).unwrap()
    }
}

fn state<'a>(status: &'a Value, name: &str) -> &'a Value {
    let mut nodes = status["nodes"].as_array().unwrap().iter();
    &nodes.find(|node| node["name"] == name).unwrap()["state"]
}

fn namespaces() -> String {
    let output = tool("kubectl")
        .args(["get", "namespaces", "-o", "name"])
        .output()
        .unwrap();
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn kubectl(arguments: &[&str]) -> String {
    let output = tool("kubectl").args(arguments).output().unwrap();
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the namespace of a session.
fn namespace(name: &str) -> String {
    let all = namespaces();
    let mut found = all.lines().filter_map(|line| line.strip_prefix("namespace/"));
    found.find(|one| one.contains(name)).unwrap().to_owned()
}

/// Kills PID 1 of a node's container from its cluster node, which is impossible from inside the pod.
fn kill_container(namespace: &str, pod: &str) {
    let pod: Pod = serde_json::from_str(&kubectl(&["get", "pod", pod, "-n", namespace, "-o", "json"])).unwrap();
    assert!(supervisor_in(&pod).signal(Signal::SIGKILL));
}

/// Returns a node's height, queried through the API server proxy instead of trialnet.
fn height(namespace: &str, pod: &str) -> Option<u64> {
    let path = format!("/api/v1/namespaces/{namespace}/pods/{pod}:26657/proxy/status");
    let output = tool("kubectl").args(["get", "--raw", &path]).output().unwrap();
    let status: Value = serde_json::from_slice(&output.stdout).ok()?;
    let height = &status["result"]["sync_info"]["latest_block_height"];
    height.as_str()?.parse().ok()
}

#[test]
#[ignore = "needs a cluster"]
fn a_partition_survives_a_container_restart_in_a_held_network() {
    let session = Session::up("it-cut");
    let name = session.name.as_str();
    let partition = r#"partition = { sides = [["validator-0"], ["validator-1", "validator-2", "validator-3"]] }"#;
    session.run_ok(&["inject", name, partition, "--id", "cut"]);
    let namespace = namespace(name);
    let restarts = || {
        let path = "jsonpath={.status.containerStatuses[0].restartCount} {.status.containerStatuses[0].ready}";
        kubectl(&["get", "pod", "validator-0-0", "-n", &namespace, "-o", path])
    };
    assert_eq!(restarts(), "0 true");
    kill_container(&namespace, "validator-0-0");
    block_within(CLEANUP_TIMEOUT, "the kubelet restarts the container", || {
        (restarts() == "1 true").then_some(())
    });
    let isolated = block_within(CLEANUP_TIMEOUT, "the isolated node reports its height", || {
        height(&namespace, "validator-0-0")
    });
    // The other nodes have a quorum and make progress. Without the partition, the node would catch up quickly.
    let others = block_within(CLEANUP_TIMEOUT, "another node reports its height", || {
        height(&namespace, "validator-1-0")
    });
    block_within(CLEANUP_TIMEOUT, "the other nodes make progress", || {
        height(&namespace, "validator-1-0").filter(|now| *now >= others + 5)
    });
    assert_eq!(
        height(&namespace, "validator-0-0"),
        Some(isolated),
        "no block may cross the partition"
    );

    // No step has killed the container.
    assert_eq!(session.status()["state"], "held");
    assert_ne!(session.trialnet(&["down", name]).0, Some(0));
}

#[test]
#[ignore = "needs a cluster"]
fn a_session_is_controlled_from_several_processes() {
    let session = Session::up("it-session");
    let name = session.name.as_str();
    assert!(namespaces().contains(name));
    let status = session.status();
    assert!(
        (0..4).all(|index| state(&status, &format!("validator-{index}")) == "running"),
        "{status:#}"
    );

    let partition = r#"partition = { sides = [["validator-0"], ["validator-1", "validator-2", "validator-3"]] }"#;
    let text = session.run_ok(&["inject", name, partition, "--id", "cut"]);
    assert!(text.contains("cut active, verified"), "{text}");
    let text = session.run_ok(&["inject", name, "kill = { nodes = [\"validator-3\"] }"]);
    assert!(text.contains("kill-1 passed"), "{text}");
    let status = session.status();
    assert_eq!(status["faults"].as_array().unwrap().len(), 2, "{status:#}");
    assert_eq!(state(&status, "validator-3"), "down");
    let (code, text) = session.trialnet(&["inject", name, "kill = { nodes = [\"validator-9\"] }"]);
    assert!(code == Some(2) && text.contains("validator-9"), "{text}");

    let text = session.run_ok(&["heal", name, "--all"]);
    assert!(text.contains("healed kill-1, cut"), "{text}");
    let status = session.status();
    assert_eq!(status["faults"].as_array().unwrap().len(), 0, "{status:#}");
    assert_eq!(state(&status, "validator-3"), "running");
    // The run deploys the node agents when a fault first needs them.
    session.run_ok(&[
        "inject",
        name,
        "packet_loss = { nodes = [\"validator-0\"], percent = 20 }",
    ]);
    let text = session.run_ok(&["exec", name, "validator-0", "--", "trialnet-agent", "--help"]);
    assert!(text.contains("Usage"), "{text}");
    let text = session.run_ok(&["logs", name, "validator-3", "--tail", "2"]);
    assert_eq!(text.lines().count(), 2, "{text}");

    session.run_ok(&["down", name]);
    assert!(!namespaces().contains(name), "{}", namespaces());
}

#[test]
#[ignore = "needs a cluster"]
fn the_namespace_of_a_killed_session_is_removed() {
    let session = Session::up("it-killed");
    session.run_ok(&["inject", "pause = { nodes = [\"validator-0\"] }"]);
    let pid = session.status()["pid"].as_i64().unwrap();
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid.try_into().unwrap()), Signal::SIGKILL).unwrap();
    block_within(
        CLEANUP_TIMEOUT,
        "the reaper removes the namespace and the socket",
        || {
            let files = std::fs::read_dir(session.dir.path().join("state/runs"))
                .unwrap()
                .count();
            (files == 0 && !namespaces().contains(&session.name)).then_some(())
        },
    );
}

#[test]
#[ignore = "needs a cluster, cometbft-0.38.17, pytest and go"]
fn the_examples_in_other_languages_get_a_verdict() {
    let dir = tempfile::tempdir().unwrap();
    crate::session::run_examples(&trialnet(dir.path()), "kubernetes");
}

#[test]
#[ignore = "needs a cluster"]
fn a_state_directory_gets_the_data_of_a_killed_session() {
    let session = Session::up("rescue");
    session.run_ok(&["down", &session.name]);
    let up = ["up", "session.toml", "--backend", "kubernetes", "--state", "devnet"];
    session.run_ok(&up);
    session.run_ok(&["inject", "expect.height = { at_least = 15, within = '2m' }"]);
    session.run_ok(&["inject", "pause = { nodes = ['validator-0'] }"]);
    let pid = session.status()["pid"].as_i64().unwrap();
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid.try_into().unwrap()), Signal::SIGKILL).unwrap();

    let text = session.run_ok(&up);
    assert!(
        text.contains("continuing the network") && !text.contains("lost"),
        "{text}"
    );
    for index in 0..4 {
        let blocks = format!("devnet/homes/validator-{index}/home/data/blocks.jsonl");
        let blocks = std::fs::read_to_string(session.dir.path().join(blocks)).unwrap();
        assert!(blocks.lines().count() >= 10, "validator-{index} has {blocks}");
    }
    session.run_ok(&["down", &session.name]);
}

#[test]
#[ignore = "needs a cluster"]
fn a_state_directory_gets_the_data_of_the_pods_and_gives_it_back() {
    let session = Session::up("state");
    session.run_ok(&["down", &session.name]);
    let up = ["up", "session.toml", "--backend", "kubernetes", "--state", "devnet"];
    let height = || session.status()["nodes"][0]["height"].as_u64().unwrap();
    session.run_ok(&up);
    session.run_ok(&[
        "inject",
        &session.name,
        "expect.height = { at_least = 15, within = '2m' }",
    ]);
    let before = height();
    let (_, text) = session.trialnet(&["down", "--now", &session.name]);
    assert!(text.contains("the data is kept"), "{text}");
    session.run_ok(&up);
    assert!(height() >= before);
}
