//! Base files, secrets, prepared state and launchers, on real processes.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use crate::support::{self, require_binary, with_hang_guards};

const TOKEN: &str = "a-very-private-token";
const COMETBFT: &str = "chain = 'cometbft'\nblock_time = '200ms'";

/// Returns a directory with the base file of a network with one validator.
fn suite(network: &str) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let base = format!("format = 2\n[network]\ngroups.validator.role = 'validator'\n{network}\n");
    fs::write(dir.path().join("base.toml"), with_hang_guards(&base)).unwrap();
    dir
}

/// Runs a scenario that extends the base file, in the run directory `name`. Returns what trialnet printed.
#[track_caller]
fn run(dir: &Path, name: &str, text: &str, exit_code: i32) -> String {
    fs::write(
        dir.join("child.toml"),
        format!("name = '{name}'\nextends = 'base.toml'\n{text}"),
    )
    .unwrap();
    let output = support::trialnet(dir)
        .args(["run", "child.toml", "--dir", name])
        .env("API_TOKEN", TOKEN)
        .output()
        .unwrap();
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(exit_code), "{printed}");
    printed
}

#[test]
#[ignore = "starts node processes"]
fn a_secret_reaches_processes_but_no_file() {
    let dir = suite("chain = 'devnode'");
    let text = r#"
        params.token = { env = "API_TOKEN", secret = true }
        steps = [
            { expect.log = { nodes = "printer", matches = '^token a-very-\S+$', within = "1m" } },
            { run.command = "sh -c 'echo $API_TOKEN | tee got; false'" },
        ]
        [services.printer]
        binary = "sh"
        args = ["-c", "echo token $TOKEN; exec sleep 600"]
        env.TOKEN = "{{ params.token }}"
        ready.log = 'token a-very'
    "#;
    assert!(!run(dir.path(), "secret", text, 100).contains(TOKEN));
    let found = Command::new("grep")
        .args(["-rl", TOKEN])
        .current_dir(&dir)
        .output()
        .unwrap();
    assert_eq!(String::from_utf8_lossy(&found.stdout), "got\n");
}

#[test]
#[ignore = "starts node processes"]
fn the_assertions_of_commands_and_of_a_launchers_child_are_read() {
    let dir = suite("chain = 'devnode'");
    let json = r#"{"antithesis_assert": {"assert_type": "always", "message": "m", "condition": false,
        "hit": true, "must_hit": true}}"#;
    let violate = r#"echo "$VIOLATION" >"$ANTITHESIS_SDK_LOCAL_OUTPUT""#;
    let env = format!("env.VIOLATION = '{}'", json.replace('\n', ""));
    let command = format!("command = ['sh', '-c', '{violate}'], {env}");
    // The child reports only after its launcher has exited.
    let child = format!("trap : TERM; echo up; while kill -0 $PPID; do sleep 0.05; done; {violate}");
    let text = format!(
        "invariants = {{ assertions = true, continue = true }}\n\
         network.groups.full = {{ role = 'full' }}\n\
         steps = [{{ run = {{ {command} }} }}, {{ run = {{ node = 'full-0', {command} }} }}]\n\
         services.launcher = {{ binary = 'sh', args = ['-c', 'sh -c \"$0\"; :', '{child}'], ready.log = 'up', {env} }}"
    );
    run(dir.path(), "assertions", &text, 100);
    let verdict = fs::read(dir.path().join("assertions/verdict.json")).unwrap();
    let report: trialnet_model::verdict::Report = serde_json::from_slice(&verdict).unwrap();
    let violations = report.findings.iter().filter(|found| found.code == "safety/assertion");
    let mut nodes: Vec<_> = violations.filter_map(|found| found.node.as_deref()).collect();
    nodes.sort_unstable();
    assert_eq!(nodes, ["full-0", "launcher", "validator-0"]);
}

#[test]
#[ignore = "needs CometBFT"]
fn only_a_passed_run_saves_its_state_and_later_runs_continue_it() {
    require_binary("cometbft-0.38.17");
    let dir = suite(COMETBFT);
    let save = "network.data.save = 'state.tar'\n";
    run(
        dir.path(),
        "failed",
        &format!("{save}steps = [{{ run.command = 'false' }}]"),
        100,
    );
    assert!(!dir.path().join("state.tar").exists());

    let write = "steps = [{ id = 'a', tx.value = 'a=b' }, { expect.tx = { of = 'a', within = '1m' } }]";
    run(
        dir.path(),
        "unwritable",
        &format!("network.data.save = 'base.toml/state.tar'\n{write}"),
        96,
    );
    run(dir.path(), "save", &format!("{save}{write}"), 0);
    let read = "network.data.from = 'state.tar'\n[[steps]]\n\
                expect.rpc = { request = '/abci_query?data=0x61#/result/response/log', equals = 'exists' }";
    run(dir.path(), "load", read, 0);
    let printed = run(
        dir.path(),
        "other",
        &format!("network.groups.validator.count = 2\n{read}"),
        94,
    );
    assert!(printed.contains("the validator set"), "{printed}");

    let archive = fs::read(dir.path().join("state.tar")).unwrap();
    fs::write(dir.path().join("state.tar"), &archive[..archive.len() - 2048]).unwrap();
    assert!(run(dir.path(), "cut", read, 94).contains("truncated"));
}

/// Returns an archive with a symbolic link to `target` in place of the entry `name`, or else at its end.
fn with_link(archive: &[u8], name: &str, target: &Path) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for entry in tar::Archive::new(archive).entries().unwrap() {
        let mut entry = entry.unwrap();
        let (mut header, path) = (entry.header().clone(), entry.path().unwrap().into_owned());
        let mut content = Vec::new();
        std::io::copy(&mut entry, &mut content).unwrap();
        if let Ok(inner) = Path::new(name).strip_prefix(&path) {
            match inner.to_str().unwrap() {
                "" => continue,
                inner if header.entry_type().is_file() => content = with_link(&content, inner, target),
                _ => {}
            }
        }
        header.set_size(content.len() as u64);
        builder.append_data(&mut header, path, &content[..]).unwrap();
    }
    if !name.contains(".tar/") {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Symlink);
        header.set_size(0);
        builder.append_link(&mut header, name, target).unwrap();
    }
    builder.into_inner().unwrap()
}

#[test]
#[ignore = "needs CometBFT and tmkms"]
fn the_signing_state_of_tmkms_survives_a_kill() {
    require_binary("tmkms-0.15.0");
    let dir = suite(COMETBFT);
    // The wrapper logs the state that each start of tmkms finds.
    let text = r#"
        network.groups.signed = { role = "validator", config.priv_validator_laddr = true }
        load.rate = 20
        steps = [
          { expect.progress = { blocks = 3, within = "1m" } },
          { id = "outage", kill = { nodes = ["signer"], for = "1s" } },
          { expect.recovery = { of = "outage", within = "1m" } },
          { expect.log = { nodes = ["signer"], matches = 'found .*"height":"[1-9]', within = "10s" } },
        ]
        [services.signer]
        extends = "tmkms"
        binary = "sh"
        args = ["-c", "echo found $(cat state.json); exec tmkms-0.15.0 start -c tmkms.toml"]
        required_by = ["signed-0"]
    "#;
    run(dir.path(), "signer", text, 0);
}

#[test]
#[ignore = "needs wasmd"]
fn a_launcher_switches_the_binary_in_a_supervised_upgrade() {
    require_binary("wasmd-0.60.11");
    let dir = suite("chain = 'cosmos-sdk'\nversion = 'old'");
    let launcher = dir.path().join("launcher");
    let script = r#"#!/bin/sh
        test "$1" = start || exec wasmd-0.55.1 "$@"
        wasmd-0.55.1 "$@" &
        while ! test -s data/upgrade-info.json; do sleep 0.2; done
        kill $!; wait
        exec wasmd-0.60.11 "$@""#;
    fs::write(&launcher, script).unwrap();
    fs::set_permissions(&launcher, fs::Permissions::from_mode(0o755)).unwrap();
    let text = |binary| {
        format!(
            "timeouts.start = '30s'\nversions.old.binary = '{binary}'\n[[steps]]\n[steps.upgrade]\nplan = 'v0.60'\n\
             strategy = 'at-height'\nheight = '+20'\nsupervised = true\nexpect_version = '0.60.11'"
        )
    };
    run(dir.path(), "switches", &text("./launcher"), 0);
    run(dir.path(), "stays", &text("wasmd-0.55.1"), 100);
}

mod gate {
    use super::*;

    #[test]
    #[ignore = "starts node processes"]
    fn saved_states_and_data_directories_are_only_data() {
        let dir = suite("chain = 'devnode'");
        let (dir, steps) = (dir.path(), "steps = [{ expect.progress.blocks = 1 }]");
        let bystander = dir.join("bystander");
        fs::write(&bystander, "kept").unwrap();
        let permissions = bystander.metadata().unwrap().permissions();

        let in_node = |script: &str| {
            format!("steps = [{{ run = {{ node = 'validator-0', command = ['sh', '-c', '{script}'] }} }}]")
        };
        let link = in_node("mkdir v1 && echo one >v1/bin && ln -s $PWD/v1 data/current");
        run(dir, "save", &format!("network.data.save = 'state.tar'\n{link}"), 0);
        let read = in_node("grep one data/current/bin");
        run(dir, "load", &format!("network.data.from = 'state.tar'\n{read}"), 0);
        let manifest = trialnet_state::Manifest::read(&dir.join("state.tar")).unwrap();
        let (_, last_hash) = manifest.hashes.blocks.last().unwrap();
        assert!(
            fs::read_to_string(dir.join("load/plan.json"))
                .unwrap()
                .contains(last_hash)
        );
        let link = in_node("ln -s /etc data/out");
        let printed = run(dir, "unsaved", &format!("network.data.save = 'other.tar'\n{link}"), 96);
        assert!(
            printed.contains("`data/out`") && !dir.join("other.tar").exists(),
            "{printed}"
        );

        let state = fs::read(dir.join("state.tar")).unwrap();
        for (name, shown) in [
            ("validator-0.tar", "`validator-0.tar`"),
            ("extra", "`extra`"),
            ("validator-0.tar/.trialnet-files/unpacked", "`.trialnet-files/unpacked`"),
            ("validator-0.tar/config", "`config`"),
        ] {
            fs::write(dir.join("bad.tar"), with_link(&state, name, &bystander)).unwrap();
            let printed = run(dir, "bad", &format!("network.data.from = 'bad.tar'\n{steps}"), 94);
            assert!(printed.contains(shown), "{printed}");
        }
        fs::create_dir(dir.join("snapshot")).unwrap();
        std::os::unix::fs::symlink(&bystander, dir.join("snapshot/stolen")).unwrap();
        let group = format!("network.groups.validator.data.from = './snapshot'\n{steps}");
        assert!(run(dir, "bad", &group, 94).contains("`stolen`"));

        assert_eq!(fs::read_to_string(&bystander).unwrap(), "kept");
        assert_eq!(bystander.metadata().unwrap().permissions(), permissions);
    }
}
