//! Tests local sessions (`trialnet up`). Each command runs as a separate process.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use crate::support;
use crate::wait::{block_until, none_of};

fn scenario(name: &str) -> String {
    format!(
        "format = 2\nname = \"{name}\"\n[network]\nchain = \"devnode\"\n[network.groups.validator]\nrole = \
         \"validator\"\ncount = 4\n[network.groups.late]\nrole = \"full\"\ncount = 1\nstart = \"manual\"\n[[steps]]\n\
         start = {{ nodes = [\"late\"] }}\n"
    )
}

/// A temporary directory with its own run registry. Dropping it removes any networks that are still running.
struct Sandbox {
    dir: tempfile::TempDir,
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        self.trialnet(&["down", "--all", "--now"]);
    }
}

impl Sandbox {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self { dir }
    }

    fn path(&self) -> &Path {
        self.dir.path()
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = support::trialnet(self.path());
        // With `kind` and `docker` on PATH, `gc` would also remove expired kind clusters of the user.
        command.env("PATH", self.path().join("no-binaries"));
        command.args(arguments).env("NO_COLOR", "1").stdin(Stdio::null());
        command
    }

    /// Runs a command and returns its exit code and combined output.
    fn trialnet(&self, arguments: &[&str]) -> (Option<i32>, String) {
        let output = self.command(arguments).output().unwrap();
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
    fn up(&self, name: &str) -> PathBuf {
        let file = self.path().join(format!("{name}.toml"));
        fs::write(&file, support::with_hang_guards(&scenario(name))).unwrap();
        let dir = self.path().join(format!("run-{name}"));
        let text = self.run_ok(&["up", file.to_str().unwrap(), "--dir", dir.to_str().unwrap()]);
        assert!(text.contains("trialnet down"), "{text}");
        dir
    }

    #[track_caller]
    fn status(&self, name: &str) -> Value {
        serde_json::from_str(&self.run_ok(&["status", name, "--json"])).unwrap()
    }

    /// Polls the status until `condition` holds, and returns that status.
    #[track_caller]
    fn wait_for_status(&self, name: &str, condition: impl Fn(&Value) -> bool) -> Value {
        block_until("the session has the expected status", || {
            let status = self.status(name);
            if condition(&status) { Ok(status) } else { Err(status) }
        })
    }

    /// Describes the processes, node home directories and registry entries that remain.
    fn leftovers(&self) -> Vec<String> {
        let mut left: Vec<String> = processes(self.path())
            .into_iter()
            .map(|pid| format!("process {pid}"))
            .collect();
        for dir in [self.path().to_owned(), self.path().join("state/runs")] {
            for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
                let homes = entry.path().join("homes");
                if homes.exists() {
                    left.push(homes.display().to_string());
                }
            }
        }
        for entry in fs::read_dir(self.path().join("state/runs"))
            .into_iter()
            .flatten()
            .flatten()
        {
            left.push(entry.path().display().to_string());
        }
        left
    }

    #[track_caller]
    fn wait_for_cleanup(&self) {
        block_until("nothing is left", || none_of(&self.leftovers()));
    }
}

/// Returns the processes whose environment or arguments contain this directory.
fn processes(dir: &Path) -> Vec<u32> {
    let mine = std::process::id();
    let dir = dir.to_str().unwrap().as_bytes();
    let mut pids = Vec::new();
    for entry in fs::read_dir("/proc").unwrap().flatten() {
        let Ok(pid) = entry.file_name().to_string_lossy().parse::<u32>() else {
            continue;
        };
        let mentions_dir = ["cmdline", "environ"].iter().any(|file| {
            let text = fs::read(entry.path().join(file)).unwrap_or_default();
            text.windows(dir.len()).any(|part| part == dir)
        });
        if mentions_dir && pid != mine {
            pids.push(pid);
        }
    }
    pids
}

fn node<'a>(status: &'a Value, name: &str) -> &'a Value {
    let nodes = status["nodes"].as_array().unwrap();
    nodes.iter().find(|node| node["name"] == name).unwrap()
}

fn faults(status: &Value) -> Vec<&str> {
    let faults = status["faults"].as_array().unwrap();
    faults.iter().map(|fault| fault["id"].as_str().unwrap()).collect()
}

#[test]
#[ignore = "starts node processes"]
fn inject_fails_for_an_old_log_line_and_for_a_failed_background_step() {
    let sandbox = Sandbox::new();
    sandbox.up("lines");
    let expect = |text: &str, window: &str| {
        let step = format!("expect.log = {{ contains = \"{text}\", nodes = [\"validator-0\"], {window} }}");
        sandbox.trialnet(&["inject", &step]).0
    };
    let print = |text: &str| {
        let log = sandbox.path().join("run-lines/logs/validator-0.devnode.log");
        let step = format!("run.command = ['/bin/sh', '-c', 'echo {text} >> {}']", log.display());
        sandbox.run_ok(&["inject", &step]);
    };
    print("first-line");
    print("second-line");
    assert_eq!(expect("second-line", "within = \"60s\""), Some(0));
    assert_eq!(expect("first-line", "within = \"1s\""), Some(100));
    assert_eq!(expect("first-li", "never = true"), Some(100));
    sandbox.trialnet(&[
        "inject",
        "--id",
        "late",
        "background = true\nexpect.height = { at_least = 9999, within = '1s' }",
    ]);
    assert_eq!(
        sandbox.trialnet(&["inject", "join = { id = 'late', within = '1m' }"]).0,
        Some(100)
    );
    assert_eq!(sandbox.trialnet(&["down"]).0, Some(100));
}

#[test]
#[ignore = "starts node processes"]
fn nothing_outlives_a_killed_run_its_killed_owner_or_a_killed_up() {
    let sandbox = Sandbox::new();
    sandbox.up("killed");
    sandbox.run_ok(&["inject", "pause = { nodes = [\"validator-0\"] }"]);
    let pid = sandbox.status("killed")["pid"].as_i64().unwrap();
    nix::sys::signal::kill(
        nix::unistd::Pid::from_raw(pid.try_into().unwrap()),
        nix::sys::signal::Signal::SIGKILL,
    )
    .unwrap();
    sandbox.wait_for_cleanup();

    let file = sandbox.path().join("killed.toml");
    let mut owner = Command::new("sleep").arg("600").spawn().unwrap();
    sandbox.run_ok(&["up", file.to_str().unwrap(), "--owner", &owner.id().to_string()]);
    owner.kill().unwrap();
    owner.wait().unwrap();
    sandbox.wait_for_cleanup();

    // The first line of progress precedes the start of the nodes.
    let mut up = sandbox
        .command(&["up", file.to_str().unwrap()])
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    std::io::Read::read_exact(up.stderr.as_mut().unwrap(), &mut [0]).unwrap();
    up.kill().unwrap();
    up.wait().unwrap();
    sandbox.wait_for_cleanup();
}

/// Runs the pytest and Go examples on a backend. `command` is a `trialnet` command, whose environment they get.
pub(crate) fn run_examples(command: &Command, backend: &str) {
    for binary in ["cometbft-0.38.17", "pytest", "go"] {
        support::require_binary(binary);
    }
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/examples");
    let bin = Path::new(command.get_program()).parent().unwrap();
    for (directory, line) in [
        ("pytest", "pytest -q -p no:cacheprovider"),
        ("go", "go test -count=1 ."),
    ] {
        let copy = tempfile::tempdir().unwrap();
        assert!(
            Command::new("cp")
                .arg("-R")
                .arg(examples.join("."))
                .arg(copy.path())
                .status()
                .unwrap()
                .success()
        );
        let output = Command::new("sh")
            .args(["-c", &format!("PATH={}:$PATH {line}", bin.display())])
            .envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))))
            .env("TRIALNET_BACKEND", backend)
            .current_dir(copy.path().join(directory))
            .output()
            .unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
    }
}

#[test]
#[ignore = "needs cometbft-0.38.17, pytest and go"]
fn the_examples_in_other_languages_get_a_verdict() {
    let sandbox = Sandbox::new();
    run_examples(&support::trialnet(sandbox.path()), "local");
    sandbox.wait_for_cleanup();
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn the_library_controls_a_session_and_its_responses_match_the_schema() {
    let sandbox = Sandbox::new();
    let loaded = trialnet::load("scenarios/quickstart.toml".as_ref(), trialnet::BackendKind::Local, None).unwrap();
    let options = trialnet::RunOptions {
        exe: env!("CARGO_BIN_EXE_trialnet").into(),
        run_dir: Some(sandbox.path().join("run")),
        ..trialnet::RunOptions::new().unwrap()
    };
    let run = trialnet::up(&loaded, options).await.unwrap();
    let mut events = run.events().await.unwrap();
    let responses = serde_json::json!({
        "POST /v1/steps": { "response": run.step("pause.nodes = ['validator-0']").await.unwrap() },
        "error": { "response": run.step("pause = 1").await.unwrap_err() },
        "GET /v1/status": { "response": run.status().await.unwrap() },
        "GET /v1/endpoints": { "response": run.endpoints().await.unwrap() },
        "GET /v1/events": { "response": futures::StreamExt::next(&mut events).await.unwrap().unwrap() },
        "POST /v1/heal": { "response": run.heal(&[]).await.unwrap() },
        "POST /v1/finish": { "response": run.finish().await.unwrap() },
    });
    jsonschema::validate(&trialnet::control::schema(), &responses).unwrap();
    assert_eq!(responses["POST /v1/finish"]["response"]["verdict"], "passed");
}

#[test]
#[ignore = "starts node processes"]
fn invalid_session_commands_are_rejected_with_a_reason() {
    let sandbox = Sandbox::new();
    let (code, text) = sandbox.trialnet(&["inject", "kill = { nodes = [\"validator-0\"] }"]);
    assert!(code == Some(2) && text.contains("no network is running"), "{text}");
    sandbox.up("odd");
    for (step, fragment) in [
        (
            "kill = { nodes = [\"validator-9\"] }",
            "unknown node or group `validator-9`",
        ),
        ("kil = { nodes = [\"validator-0\"] }", "did you mean"),
        (
            "power_loss = { nodes = [\"validator-0\"] }",
            "--prepare disks=validator-0",
        ),
        ("start = { nodes = [\"validator-0\"] }", "already running at this step"),
        ("kill = { nodes = [\"validator-0\"]", "the step:1"),
    ] {
        let (code, text) = sandbox.trialnet(&["inject", step]);
        assert_eq!(code, Some(2), "{step}: {text}");
        assert!(text.contains(fragment), "{step}: {text}");
    }
    let (code, text) = sandbox.trialnet(&["heal", "nothing"]);
    assert!(code == Some(2) && text.contains("active faults: none"), "{text}");
    sandbox.run_ok(&["inject", "pause = { nodes = [\"validator-0\"] }", "--id", "p"]);
    let (code, text) = sandbox.trialnet(&["inject", "stop = { nodes = [\"validator-1\"] }", "--id", "p"]);
    assert!(code == Some(2) && text.contains("has the ID `p`"), "{text}");
    sandbox.run_ok(&["down", "odd"]);
    sandbox.wait_for_cleanup();
}

#[test]
#[ignore = "starts node processes"]
fn concurrent_sessions_are_independent() {
    let sandbox = Sandbox::new();
    let (first, second) = (sandbox.up("first"), sandbox.up("second"));
    let (code, text) = sandbox.trialnet(&["status"]);
    assert_eq!(code, Some(2), "{text}");
    assert!(text.contains("first") && text.contains("second"), "{text}");
    sandbox.run_ok(&["inject", "first", "kill = { nodes = [\"validator-0\"] }"]);
    assert_eq!(faults(&sandbox.status("first")), ["kill-1"]);
    assert!(faults(&sandbox.status("second")).is_empty());
    sandbox.run_ok(&["down", "first"]);
    assert!(!first.join("homes").exists() && second.join("homes").exists());
    assert_eq!(node(&sandbox.status("second"), "validator-0")["state"], "running");
    sandbox.run_ok(&["down", "--all"]);
    sandbox.wait_for_cleanup();
}

#[test]
#[ignore = "starts node processes"]
fn no_process_outlives_a_killed_local_supervisor() {
    let sandbox = Sandbox::new();
    sandbox.up("faulted");
    let runs = sandbox.path().join("state/runs");
    let mut files = fs::read_dir(runs).unwrap().flatten().map(|file| file.path());
    let entry = files
        .find(|path| path.extension().is_some_and(|e| e == "json"))
        .unwrap();
    let entry: Value = serde_json::from_slice(&fs::read(entry).unwrap()).unwrap();
    let supervisor = i32::try_from(entry["supervisor"]["pid"].as_i64().unwrap()).unwrap();
    assert!(processes(sandbox.path()).len() > 4);
    nix::sys::signal::kill(
        nix::unistd::Pid::from_raw(supervisor),
        nix::sys::signal::Signal::SIGKILL,
    )
    .unwrap();
    sandbox.wait_for_status("faulted", |status| status["state"] == "held");
    assert_eq!(sandbox.trialnet(&["down"]).0, Some(96));
    block_until("no process is left", || none_of(&processes(sandbox.path())));
    let (code, text) = sandbox.trialnet(&["status", "faulted"]);
    assert_eq!(code, Some(2), "{text}");
    sandbox.run_ok(&["gc"]);
    sandbox.wait_for_cleanup();
}

#[test]
#[ignore = "starts node processes"]
fn a_session_survives_a_breakpoint_and_a_second_up() {
    let sandbox = Sandbox::new();
    let file = sandbox.path().join("dev.toml");
    fs::write(
        &file,
        "network = { chain = 'devnode', validators = 4, block_time = '100ms' }",
    )
    .unwrap();
    let up = ["up", file.to_str().unwrap()];
    sandbox.run_ok(&up);
    let status = sandbox.status("dev");
    let pid = Pid::from_raw(node(&status, "validator-2")["pid"].as_i64().unwrap() as i32);
    kill(pid, Signal::SIGSTOP).unwrap();
    sandbox.wait_for_status("dev", |status| status["findings"][0].is_object());
    kill(pid, Signal::SIGCONT).unwrap();
    sandbox.run_ok(&["inject", "expect.progress = { blocks = 3, nodes = 'validator-2' }"]);

    assert!(sandbox.run_ok(&up).contains("already running"));
    assert_eq!(sandbox.status("dev")["run"], status["run"]);
    let restarted = sandbox.run_ok(&[&up[..], &["--restart"]].concat());
    assert!(restarted.contains("on validator-2"), "the finding is lost: {restarted}");
    assert_ne!(sandbox.status("dev")["run"], status["run"]);
}

#[test]
#[ignore = "starts node processes"]
fn a_session_expires_after_its_duration() {
    let sandbox = Sandbox::new();
    let file = sandbox.path().join("short.toml");
    fs::write(&file, scenario("short")).unwrap();
    sandbox.run_ok(&["up", file.to_str().unwrap(), "--for", "2s"]);
    sandbox.wait_for_cleanup();
}

#[test]
#[ignore = "starts node processes"]
fn a_network_outlasts_its_sessions_at_a_fixed_address() {
    let sandbox = Sandbox::new();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap();
    let write_scenario = |validators: u64| {
        let text = format!(
            "[network]\nchain = 'devnode'\nvalidators = {validators}\nblock_time = '100ms'\npublish.rpc = '{address}'\n"
        );
        fs::write(sandbox.path().join("dev.toml"), support::with_hang_guards(&text)).unwrap();
    };
    let paths = ["dev.toml", "devnet"].map(|name| sandbox.path().join(name).display().to_string());
    let up = ["up", &paths[0], "--state", &paths[1]];
    // Waits until the published port serves a block above `height`, and returns that block's height.
    let wait_for_block_above = |height: u64| {
        let read_height = |status: &Value| node(status, "validator-0")["height"].as_u64();
        let status = sandbox.wait_for_status("dev", |status| read_height(status) > Some(height));
        assert_eq!(node(&status, "validator-0")["rpc"], format!("http://{address}"));
        let mut stream = std::net::TcpStream::connect(address).unwrap();
        std::io::Write::write_all(
            &mut stream,
            b"GET /status HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n",
        )
        .unwrap();
        assert!(std::io::read_to_string(stream).unwrap().contains("latest_block_height"));
        read_height(&status).unwrap()
    };
    let current_height = || node(&sandbox.status("dev"), "validator-0")["height"].as_u64().unwrap();

    write_scenario(2);
    let (code, text) = sandbox.trialnet(&up);
    assert!(code == Some(96) && text.contains(&address.to_string()), "{text}");
    drop(taken);

    assert!(sandbox.run_ok(&up).contains("starting a new network"));
    let mut height = wait_for_block_above(20);
    assert!(sandbox.run_ok(&up).contains("already running"));
    assert!(
        sandbox
            .run_ok(&["env"])
            .contains(&format!("TRIALNET_RPC=http://{address}\n"))
    );
    write_scenario(3);
    assert!(sandbox.trialnet(&up).1.contains("another session uses it"));
    write_scenario(2);
    for signal in [Signal::SIGKILL, Signal::SIGTERM] {
        let pid = sandbox.status("dev")["pid"].as_i64().unwrap();
        kill(Pid::from_raw(pid as i32), signal).unwrap();
        block_until(&format!("no process is left after {signal}"), || {
            none_of(&processes(sandbox.path()))
        });
        assert!(sandbox.run_ok(&up).contains("continuing the network"));
        assert!(current_height() >= height, "after {signal}");
        height = wait_for_block_above(height);
    }
    assert_eq!(sandbox.trialnet(&["inject", "run.command = '/bin/false'"]).0, Some(100));
    sandbox.run_ok(&[&up[..], &["--restart"]].concat());
    assert!(current_height() >= height, "after a failed step");
    assert!(sandbox.run_ok(&["down"]).contains("the data is kept"));

    write_scenario(3);
    let (code, text) = sandbox.trialnet(&up);
    assert!(code == Some(94) && text.contains("the validator set is"), "{text}");
    assert_eq!(sandbox.leftovers(), [format!("{}/homes", paths[1])]);
}

mod gate {
    use super::*;

    #[test]
    #[ignore = "starts node processes"]
    fn a_session_is_controlled_from_several_processes() {
        let sandbox = Sandbox::new();
        let dir = sandbox.up("bench");
        // A network is ready at its first block, which needs only two thirds of the links and validators.
        let status = sandbox.wait_for_status("bench", |status| {
            let mut validators = (0..4).map(|index| node(status, &format!("validator-{index}")));
            validators.all(|node| node["peers"] == 3 && node["height"].as_u64() > Some(0))
        });
        for index in 0..4 {
            assert_eq!(
                node(&status, &format!("validator-{index}"))["state"],
                "running",
                "{status:#}"
            );
        }
        assert_eq!(node(&status, "late-0")["state"], "not-started");
        assert!(sandbox.run_ok(&["ps"]).contains("bench"));
        assert_eq!(sandbox.run_ok(&["gc"]).trim(), "nothing to remove");

        let partition =
            r#"partition = { sides = [["validator-0"], ["validator-1", "validator-2", "validator-3", "late-0"]] }"#;
        let text = sandbox.run_ok(&["inject", "bench", partition]);
        assert!(text.contains("partition-1 active, verified"), "{text}");
        let text = sandbox.run_ok(&["inject", "kill = { nodes = [\"validator-3\"] }", "--id", "dead"]);
        assert!(
            text.contains("dead active, verified") && text.contains("RPC port closed"),
            "{text}"
        );
        let status = sandbox.status("bench");
        assert_eq!(faults(&status), ["partition-1", "dead"]);
        assert_eq!(node(&status, "validator-3")["state"], "down");

        let text = sandbox.run_ok(&["heal", "partition-1"]);
        assert!(text.contains("healed partition-1"), "{text}");
        let text = sandbox.run_ok(&["inject", "bandwidth = { rate = \"1mbit\" }"]);
        assert!(text.contains("bandwidth-1 passed"), "{text}");
        let text = sandbox.run_ok(&["heal", "bandwidth-1"]);
        assert!(text.contains("healed bandwidth-1"), "{text}");
        let text = sandbox.run_ok(&["inject", "start = { nodes = [\"validator-3\"] }"]);
        assert!(text.contains("dead revert"), "{text}");
        let status = sandbox.status("bench");
        assert!(faults(&status).is_empty(), "{status:#}");
        assert_eq!(node(&status, "validator-3")["state"], "running");
        sandbox.run_ok(&["inject", "start = { nodes = [\"late\"] }"]);
        assert_eq!(node(&sandbox.status("bench"), "late-0")["state"], "running");
        for step in [
            r#"tx = { value = "a=1" }"#,
            r#"expect.tx = { of = "tx-1", within = "90s" }"#,
            r#"expect.peers = { at_least = 1, within = "90s" }"#,
        ] {
            sandbox.run_ok(&["inject", step]);
        }
        assert!(sandbox.run_ok(&["env"]).contains("export TRIALNET_RPC_LATE_0=http://"));
        let (code, text) = sandbox.trialnet(&["exec", "late-0", "--", "/bin/sh", "-c", "pwd; exit 7"]);
        assert!(code == Some(7) && text.contains("late-0"), "{text}");

        let text = sandbox.run_ok(&["logs", "validator-3", "--tail", "3"]);
        assert_eq!(text.lines().count(), 3, "{text}");
        assert!(
            sandbox
                .run_ok(&["logs", "validator-3.devnode"])
                .contains("generation 2"),
            "{text}"
        );

        let text = sandbox.run_ok(&["down"]);
        assert!(text.contains("PASSED") && text.contains("replay.toml"), "{text}");
        sandbox.run_ok(&["judge", dir.to_str().unwrap()]);
        sandbox.run_ok(&["validate", dir.join("replay.toml").to_str().unwrap()]);
        sandbox.wait_for_cleanup();
        assert!(dir.join("records.jsonl").exists() && dir.join("logs/validator-0.devnode.log").exists());
        let (code, text) = sandbox.trialnet(&["status"]);
        assert_eq!(code, Some(2), "{text}");
    }

    #[test]
    #[ignore = "starts node processes"]
    fn a_failed_run_is_held_after_its_command_has_injected_a_fault() {
        let sandbox = Sandbox::new();
        let steps = format!(
            "[[steps]]\nrun.command = ['{}', 'inject', 'kill.nodes = [\"validator-0\"]']\n\
         [[steps]]\nrun.command = ['/bin/sh', '-c', 'exit 1']\n",
            env!("CARGO_BIN_EXE_trialnet")
        );
        let file = sandbox.path().join("held.toml");
        fs::write(&file, support::with_hang_guards(&(scenario("held") + &steps))).unwrap();
        let dir = sandbox.path().join("run");
        let (code, text) = sandbox.trialnet(&[
            "run",
            file.to_str().unwrap(),
            "--hold",
            "on-failure",
            "--dir",
            dir.to_str().unwrap(),
        ]);
        assert!(code == Some(100) && text.contains("trialnet exec"), "{text}");
        assert!(dir.join("junit.xml").exists());
        // The replayed command sends the fault again.
        assert!(!fs::read_to_string(dir.join("replay.toml")).unwrap().contains("kill-1"));
        let status = sandbox.status("held");
        assert_eq!(
            (status["state"].as_str(), faults(&status)),
            (Some("held"), vec!["kill-1"])
        );
        assert_eq!(node(&status, "validator-0")["state"], "down");
        assert_eq!(sandbox.trialnet(&["inject", "wait = \"1s\""]).0, Some(100));
        assert_eq!(sandbox.trialnet(&["down"]).0, Some(100));
        sandbox.wait_for_cleanup();
    }
}
