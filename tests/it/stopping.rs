//! Stopping on real processes: the time that a node gets to flush, what follows a kill, and what `down` ends.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use fs_err as fs;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use crate::support::{self, with_hang_guards};
use crate::wait::block_until;

const DEVNODE: &str = "[network]\nchain = 'devnode'\nvalidators = 1\n";
const RESTART: &str = "[[steps]]\nexpect.height = { at_least = 10, within = \"1m\" }\n\
                       [[steps]]\nrestart = { nodes = 'validator-0' }\n";
const KILLED_AFTER_A_SECOND: &str = "validator-0: node did not exit within 1s after SIGTERM, and was killed";

/// A temporary directory with its own run registry. Dropping it ends the networks that still run.
pub(crate) struct Project(tempfile::TempDir);

impl Drop for Project {
    fn drop(&mut self) {
        // A panic here would hide that of the test.
        drop(self.command("down --all --now").output());
    }
}

impl Project {
    pub(crate) fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(crate) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).unwrap();
    }

    /// Returns a `trialnet` command that also finds binaries in the project.
    fn command(&self, arguments: &str) -> Command {
        let inherited = std::env::var_os("PATH").unwrap_or_default();
        let path = std::env::join_paths(std::env::split_paths(&inherited).chain([self.path("")])).unwrap();
        let mut command = support::trialnet(self.0.path());
        command.args(arguments.split(' ')).env("PATH", path);
        command
    }

    /// Runs `trialnet` with space-separated arguments, checks its exit code, and returns its output.
    #[track_caller]
    pub(crate) fn expect(&self, arguments: &str, exit_code: i32) -> String {
        capture(&mut self.command(arguments), exit_code)
    }

    /// Writes `node.toml`: one node whose first shutdown takes `flush` seconds, followed by the `rest` of the scenario.
    fn write_flushing_node(&self, flush: u64, stop: Option<&str>, rest: &str) {
        support::require_binary("python3");
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/flushing-node.py");
        let network = r#"
            network.validators = 1
            network.chain.consensus = "bft"
            network.chain.block_time = "200ms"
            network.chain.files."node.py" = { from = SCRIPT }
            network.chain.components.node.binary = "python3"
            network.chain.components.node.ports = { rpc = 8080 }
            network.chain.components.node.args = "node.py {{ node.ip }} {{ node.ports.rpc }} FLUSH"
            network.chain.queries.height = "/status#/height"
            network.chain.queries.block = { request = "/block/{{ height }}", hash = "/hash", parent = "/parent" }
        "#;
        let network = network
            .replace("SCRIPT", &format!("{script:?}"))
            .replace("FLUSH", &flush.to_string());
        let mut scenario = with_hang_guards(&format!("{network}\n{rest}"));
        if let Some(stop) = stop {
            scenario = scenario.replace("[timeouts]\n", &format!("[timeouts]\nstop = '{stop}'\n"));
        }
        self.write("node.toml", &scenario);
    }

    /// Starts a session of `node.toml` in the state directory `data`, and waits until it has some blocks.
    fn start_session(&self) -> String {
        let printed = self.expect("up node.toml --state data", 0);
        self.expect("inject expect.progress={blocks=10,within='1m'}", 0);
        printed
    }

    /// Sends SIGKILL to the process of the only run.
    fn kill_run(&self) {
        let status: Value = serde_json::from_str(&self.expect("status --json", 0)).unwrap();
        let pid = Pid::from_raw(status["pid"].as_i64().unwrap().try_into().unwrap());
        kill(pid, Signal::SIGKILL).unwrap();
    }

    fn has_flushed(&self) -> bool {
        self.path("data/homes/validator-0/home/blocks.json").exists()
    }
}

/// Runs a command, checks its exit code, and returns its standard output and error.
#[track_caller]
pub(crate) fn capture(command: &mut Command, exit_code: i32) -> String {
    let output = command.env("NO_COLOR", "1").stdin(Stdio::null()).output().unwrap();
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(exit_code), "{command:?}: {printed}");
    printed
}

#[test]
#[ignore = "starts node processes; needs python3"]
fn a_slow_shutdown_passes_a_restart_by_default() {
    let project = Project::new();
    project.write_flushing_node(12, None, RESTART);
    let printed = project.expect("run node.toml", 0);
    assert!(printed.contains("validator-0 is still shutting down"), "{printed}");
}

#[test]
#[ignore = "starts node processes; needs python3"]
fn a_node_that_never_exits_fails_its_shutdown_and_nothing_else() {
    let project = Project::new();
    project.write_flushing_node(9999, Some("1s"), RESTART);
    let printed = project.expect("run node.toml --dir failed", 100);
    assert!(printed.contains(KILLED_AFTER_A_SECOND), "{printed}");
    let report: Value = serde_json::from_str(&project.read("failed/verdict.json")).unwrap();
    assert_eq!(report["findings"].as_array().unwrap().len(), 1, "{printed}");
    assert_eq!(report["findings"][0]["code"], "liveness/shutdown");

    // The run now goes on, and the node replaces all its blocks.
    project.write(
        "node.toml",
        &(project.read("node.toml") + "disabled = ['clean-shutdown']\n"),
    );
    assert!(project.expect("run node.toml", 0).contains(KILLED_AFTER_A_SECOND));
}

#[test]
#[ignore = "starts node processes; needs python3"]
fn down_waits_for_a_slow_flush() {
    let project = Project::new();
    project.write_flushing_node(12, None, "");
    project.start_session();
    assert!(!project.expect("down", 0).contains("lost"));
    assert!(project.has_flushed());
    project.start_session();
    project.expect("down", 0);
}

#[test]
#[ignore = "starts node processes; needs python3"]
fn a_kill_at_the_end_of_a_session_is_reported_and_not_blamed_on_the_chain() {
    for (down, exit_code) in [("down", 0), ("down --now", 3)] {
        let project = Project::new();
        project.write_flushing_node(9999, Some("1s"), "");
        project.start_session();
        let printed = project.expect(down, exit_code);
        assert!(printed.contains("warning: validator-0 may have lost data"), "{printed}");
        assert!(!project.has_flushed());
        assert!(project.start_session().contains("the previous run killed it"));
        assert!(!project.expect("down", 0).contains("lost data"));
    }
}

#[test]
#[ignore = "starts node processes; needs python3"]
fn the_nodes_of_a_killed_session_flush_before_the_next_one_starts() {
    let project = Project::new();
    project.write_flushing_node(4, None, "");
    project.start_session();
    project.kill_run();
    let printed = project.start_session();
    assert!(
        printed.contains("continuing the network") && !printed.contains("lost data"),
        "{printed}"
    );
    assert!(project.has_flushed());
    project.expect("down", 0);
}

#[test]
#[ignore = "starts node processes; needs python3"]
fn a_kill_by_the_supervisor_of_a_killed_session_is_reported() {
    let project = Project::new();
    project.write_flushing_node(9999, Some("1s"), "");
    project.start_session();
    project.kill_run();
    assert!(project.start_session().contains("validator-0 may have lost data"));
    assert!(!project.expect("down", 0).contains("lost data"));
}

#[test]
#[ignore = "starts node processes; needs python3"]
fn a_killed_run_that_always_keeps_its_data_lets_its_nodes_flush() {
    let project = Project::new();
    project.write_flushing_node(2, None, "[[steps]]\nrun = 'touch ready'\n[[steps]]\nwait = '5m'\n");
    let mut command = project.command("run node.toml --keep always --dir run");
    let mut run = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    block_until("the node is ready", || project.path("ready").exists());
    run.kill().unwrap();
    run.wait().unwrap();
    block_until("the node is gone", || !project.expect("ps", 0).contains("node"));
    assert!(project.path("run/homes/validator-0/home/blocks.json").exists());
}

#[test]
#[ignore = "starts node processes"]
fn a_run_continues_the_state_that_an_earlier_run_of_its_suite_has_saved() {
    let project = Project::new();
    fs::create_dir(project.path("suite")).unwrap();
    for (name, key) in [("a", "save"), ("b", "from")] {
        let scenario = format!("{DEVNODE}data.{key} = '../state.tar'\n[[steps]]\nexpect.progress = 2\n");
        project.write(&format!("suite/{name}.toml"), &with_hang_guards(&scenario));
    }
    project.expect("run suite/a.toml", 0);
    project.expect("run suite", 0);
}

#[test]
#[ignore = "starts node processes"]
fn a_deleted_state_directory_has_nothing_to_save() {
    let project = Project::new();
    project.write("dev.toml", &with_hang_guards(DEVNODE));
    project.expect("up dev.toml --state data", 0);
    fs::remove_dir_all(project.path("data")).unwrap();
    let printed = project.expect("up dev.toml --state data --restart", 0);
    assert!(
        printed.contains("starting a new network") && !printed.contains("INFRASTRUCTURE"),
        "{printed}"
    );
    fs::remove_dir_all(project.path("data")).unwrap();
    assert!(project.expect("down", 0).contains("no data is kept: data was deleted"));
    assert!(!project.path("data").exists());
}

#[test]
#[ignore = "starts node processes"]
fn a_command_without_a_name_changes_only_a_network_of_its_project() {
    let project = Project::new();
    for directory in ["first/.git", "first/src", "second", "third"] {
        fs::create_dir_all(project.path(directory)).unwrap();
    }
    for name in ["first", "second"] {
        project.write(&format!("{name}/{name}.toml"), &with_hang_guards(DEVNODE));
        capture(
            project
                .command(&format!("up {name}.toml"))
                .current_dir(project.path(name)),
            0,
        );
    }
    let printed = capture(project.command("down").current_dir(project.path("third")), 2);
    assert!(
        printed.contains("first (run ") && printed.contains("second (run "),
        "{printed}"
    );

    for (directory, command, name) in [("first/src", "down", "first"), ("third", "down second", "second")] {
        // In the second round, the other project's network is the only one.
        for change in [
            "inject kill.nodes='validator-0'",
            "heal --all",
            "exec validator-0 -- true",
        ] {
            let printed = capture(project.command(change).current_dir(project.path("third")), 2);
            assert!(printed.contains("no network of this project"), "{printed}");
        }
        capture(project.command("heal --all").current_dir(project.path(name)), 0);
        let printed = capture(project.command(command).current_dir(project.path(directory)), 0);
        let report = printed.lines().find_map(|line| line.strip_prefix("report  ")).unwrap();
        let report = fs::canonicalize(project.path(directory).join(report)).unwrap();
        assert!(
            report.starts_with(fs::canonicalize(project.path(name)).unwrap()),
            "{printed}"
        );
    }
}

#[test]
#[ignore = "starts node processes"]
fn a_process_behind_a_filter_can_log_while_it_shuts_down() {
    let project = Project::new();
    let node = "trap 'sleep 0.2; echo closing; echo flushed; exit' TERM; echo listening; while :; do sleep 0.05; done";
    let service =
        format!("binary = 'sh', args = ['-c', 'sh -c \"$0\" | tee copy', \"{node}\"], ready.log = 'listening'");
    let steps = "[[steps]]\nrestart = { nodes = 'piped' }";
    project.write("a.toml", &format!("services.piped = {{ {service} }}\n{DEVNODE}{steps}"));
    project.expect("run a.toml --dir run", 0);
    assert!(
        project
            .read("run/logs/piped.service.log")
            .contains("closing\nflushed\n")
    );
}

mod gate {
    use super::*;

    #[test]
    #[ignore = "starts node processes; needs python3"]
    fn a_kill_before_data_is_saved_is_reported_and_not_blamed_on_the_chain() {
        let project = Project::new();
        let steps = "[[steps]]\nexpect.height = { at_least = 10, within = \"1m\" }\n";
        project.write_flushing_node(9999, Some("1s"), &format!("network.data.save = 'saved.tar'\n{steps}"));
        assert!(project.expect("run node.toml", 0).contains(KILLED_AFTER_A_SECOND));
        project.write_flushing_node(9999, Some("1s"), &format!("network.data.from = 'saved.tar'\n{steps}"));
        assert!(
            project
                .expect("run node.toml", 0)
                .contains("the previous run killed it")
        );
    }

    #[test]
    #[ignore = "starts node processes; needs python3"]
    fn a_state_directory_keeps_its_genesis_and_its_accounts() {
        let project = Project::new();
        let rest = r#"
        params.wallet = { env = "WALLET", secret = true }
        network.accounts.alice = { mnemonic = "{{ params.wallet }}", balance = "1" }
        network.chain.genesis = "genesis.txt"
        network.chain.files."genesis.txt" = "{{ accounts[0].address }} {{ nodes | length }}"
    "#;
        let up = |words: &str, exit_code| {
            let mut command = project.command("up node.toml --state data --restart");
            capture(command.env("WALLET", words), exit_code)
        };
        let words = "legal winner thank year wave sausage worth useful legal winner thank yellow";
        project.write_flushing_node(0, None, rest);
        up(words, 0);
        let genesis = project.read("data/homes/validator-0/home/genesis.txt");

        let printed = up(&("abandon ".repeat(11) + "about"), 94);
        assert!(printed.contains("`alice` has another mnemonic"), "{printed}");

        project.write_flushing_node(
            0,
            None,
            &format!("{rest}network.groups.late = {{ count = 1, role = 'full' }}"),
        );
        // The toy nodes do not agree on their blocks, so only the files matter.
        drop(
            project
                .command("up node.toml --state data --restart")
                .env("WALLET", words)
                .output(),
        );
        for node in ["validator-0", "late-0"] {
            assert_eq!(project.read(&format!("data/homes/{node}/home/genesis.txt")), genesis);
        }
    }

    #[test]
    #[ignore = "starts node processes"]
    fn a_session_outlasts_a_typo_and_a_shell_outlasts_a_restart() {
        let project = Project::new();
        project.write("dev.toml", &with_hang_guards(DEVNODE));
        project.expect("up dev.toml", 0);
        let status: Value = serde_json::from_str(&project.expect("status --json", 0)).unwrap();
        project.expect("up dev.toml --restart", 0);
        for (arguments, exit_code) in [
            ("status", 0),
            ("env", 0),
            ("inject --id smoke run='./tpyo.sh'", 2),
            ("inject expect.rpc={command='tpyo',equals='1'}", 2),
            ("inject --id smoke run='true'", 0),
            ("down", 0),
        ] {
            let mut command = project.command(arguments);
            command.env("TRIALNET_CONTROL", status["control"].as_str().unwrap());
            capture(&mut command, exit_code);
        }
    }
}
