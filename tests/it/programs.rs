//! What trialnet learns from real binaries, and the files that their operators have.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use crate::support::{self, require_binary, with_hang_guards};

const COMETBFT: &str = "chain = 'cometbft'\nblock_time = '200ms'\nvalidators = 1";
const PROGRESS: &str = "[[steps]]\nexpect.progress = { blocks = 1, within = \"1m\" }";

/// Runs a scenario whose `[network]` continues with `text`. Checks its exit code, and that it prints `expected`.
#[track_caller]
fn run(dir: &Path, text: &str, exit_code: i32, expected: &str) {
    fs::write(dir.join("a.toml"), format!("[network]\n{text}\n")).unwrap();
    let output = support::trialnet(dir).args(["run", "a.toml"]).output().unwrap();
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(exit_code), "{printed}");
    let words = printed.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(words.contains(expected), "`{expected}` is missing in:\n{printed}");
}

fn write_script(path: &Path, commands: &str) {
    fs::write(path, format!("#!/bin/sh\n{commands}\n")).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

#[test]
#[ignore = "starts node processes"]
fn a_start_timeout_quotes_the_nodes_log() {
    let dir = tempfile::tempdir().unwrap();
    write_script(&dir.path().join("waits"), "echo waiting for the signer; exec sleep 600");
    let version = "version = 'a'\n[versions.a]\nbinary = './waits'";
    let text = format!("{COMETBFT}\n{version}\n[timeouts]\nstart = '5s'\n{PROGRESS}");
    run(dir.path(), &text, 96, "validator-0: waiting for the signer");
}

#[test]
#[ignore = "needs wasmd"]
fn a_chain_runs_with_its_operators_files_and_its_least_commission() {
    require_binary("wasmd-0.55.1");
    let dir = tempfile::tempdir().unwrap();
    let config = "[rpc]\nladdr = 'tcp://127.0.0.1:26657'\n[statesync]\nenable = true\n[tx_index]\nindexer = 'null'";
    fs::create_dir_all(dir.path().join("home/config")).unwrap();
    fs::write(dir.path().join("home/config/config.toml"), config).unwrap();
    fs::write(dir.path().join("app.toml"), "minimum-gas-prices = '20000000000afee'").unwrap();
    let text = "chain = 'cosmos-sdk'\nversion = 'wasmd-0.55.1'\nblock_time = '200ms'\n\
                groups.validator.data = './home'\nfiles.'config/app.toml' = { from = './app.toml' }\n\
                genesis.set.'app_state.staking.params.min_commission_rate' = '0.200000000000000000'\n\
                [[steps]]\ntx.value = 'a=1'\n[[steps]]\nexpect.tx = { within = \"1m\" }";
    let overridden = "config.toml: rpc.laddr, statesync.enable, tx_index.indexer";
    run(dir.path(), &with_hang_guards(text), 0, overridden);
}

mod gate {
    use super::*;

    #[test]
    #[ignore = "needs CometBFT"]
    fn an_upgrade_is_proved_by_the_binary_that_runs() {
        let dir = tempfile::tempdir().unwrap();
        // A further byte makes another binary that reports the same version, as release 0.38.18 does.
        let rebuilt = dir.path().join("rebuilt");
        write_script(&rebuilt, "");
        fs::write(
            &rebuilt,
            [fs::read(require_binary("cometbft-0.38.17")).unwrap(), vec![0]].concat(),
        )
        .unwrap();
        write_script(&dir.path().join("stale"), "exec cometbft-0.38.17 \"$@\"");
        let text = |binary| {
            with_hang_guards(&format!(
                "{COMETBFT}\nversion = '0.38.17'\n[versions.'0.38.18']\nbinary = '{binary}'\n[[steps]]\n\
             upgrade = {{ to = '0.38.18', strategy = 'all-at-once' }}\n[[steps]]\nexpect.version.equals = '0.38.18'"
            ))
        };
        run(dir.path(), &text("./rebuilt"), 0, "PASSED");
        run(
            dir.path(),
            &text("./stale"),
            100,
            "the same checksum as at version 0.38.17",
        );
    }

    #[test]
    #[ignore = "needs CometBFT"]
    fn the_binary_decides_which_keys_exist() {
        require_binary("cometbft-0.38.26");
        let dir = tempfile::tempdir().unwrap();
        let text =
            |version, key| with_hang_guards(&format!("{COMETBFT}\nversion = '{version}'\nconfig.{key}\n{PROGRESS}"));
        let newer = "consensus.block_time_tolerance = '30s'";
        run(dir.path(), &text("0.38.26", newer), 0, "PASSED");
        run(dir.path(), &text("0.38.17", newer), 96, "infra/config-key");
        run(
            dir.path(),
            &text("0.38.17", "mempool.sise = 1"),
            96,
            "did you mean `mempool.size`?",
        );
    }
}
