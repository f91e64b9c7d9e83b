//! Measures trialnet's peak memory while it prepares a network from an export of 1 GiB.

use std::fs::{self, File};
use std::io::{BufWriter, Write as _};
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::support;

const EXPORT: &str = include_str!("../../scenarios/cosmos-sdk/upgrade-from-export.genesis.json");

/// The flag ends the node once it has its files, because loading this genesis would take it many gigabytes.
const SCENARIO: &str = r#"
format = 2
name = "large-genesis"
versions.wasmd.binary = "wasmd-0.55.1"

[network]
chain = "cosmos-sdk"
version = "wasmd"
genesis.from = "export.json"
args = "--exit-at-once"
groups.validator = { role = "validator", count = 1 }

[[steps]]
wait = "1s"
"#;

/// Runs [`SCENARIO`] on an export whose list at `pointer` starts with 1 GiB of copies of `element`.
fn assert_memory_is_bounded(pointer: &str, element: &str) {
    support::require_binary("wasmd-0.55.1");
    let dir = tempfile::tempdir().unwrap();
    let mut export: Value = serde_json::from_str(EXPORT).unwrap();
    let list = export.pointer_mut(pointer).unwrap().as_array_mut().unwrap();
    list.insert(0, "PADDING".into());
    let export = export.to_string();
    let (before, after) = export.split_once("\"PADDING\"").unwrap();
    let mut file = BufWriter::new(File::create(dir.path().join("export.json")).unwrap());
    write!(file, "{before}").unwrap();
    for _ in 0..(1 << 30) / element.len() {
        write!(file, "{element},").unwrap();
    }
    write!(file, "{element}{after}").unwrap();
    file.flush().unwrap();
    fs::write(dir.path().join("scenario.toml"), SCENARIO).unwrap();

    let log = File::create(dir.path().join("output")).unwrap();
    let mut command = support::trialnet(dir.path());
    command.args(["run", "scenario.toml", "--verbose"]);
    command.stdout(log.try_clone().unwrap()).stderr(log);
    let (started, mut child, mut peak_mib) = (Instant::now(), command.spawn().unwrap(), 0_u64);
    while child.try_wait().unwrap().is_none() {
        // `VmHWM` is the kernel's high-water mark, in KiB.
        let status = fs::read_to_string(format!("/proc/{}/status", child.id())).unwrap_or_default();
        let peak = status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1);
        peak_mib = peak.map_or(peak_mib, |kib| kib.parse::<u64>().unwrap() >> 10);
        std::thread::sleep(Duration::from_millis(10));
    }
    let output = fs::read_to_string(dir.path().join("output")).unwrap();
    println!("{peak_mib} MiB, {:.0?}", started.elapsed());
    assert!(output.contains("unknown flag: --exit-at-once"), "{output}");
    assert!((1..256).contains(&peak_mib), "{peak_mib} MiB");
}

#[test]
#[ignore = "needs wasmd-0.55.1 and 4 GiB of disk space"]
fn millions_of_small_entries_need_little_memory() {
    let account = r#"{"@type":"/cosmos.auth.v1beta1.BaseAccount","address":"wasm1","account_number":"99"}"#;
    assert_memory_is_bounded("/app_state/auth/accounts", account);
}

#[test]
#[ignore = "needs wasmd-0.55.1 and 4 GiB of disk space"]
fn a_few_huge_entries_need_little_memory() {
    let code = format!(r#"{{"code_bytes":"{}"}}"#, "A".repeat(350 << 20));
    assert_memory_is_bounded("/app_state/wasm/codes", &code);
}
