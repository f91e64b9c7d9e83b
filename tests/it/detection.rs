//! Injects defects into runs with real processes: a local supervisor that only pretends to apply faults, unsatisfiable
//! plans, a missing binary and truncated records. Each defect must produce the right finding, and the same run without
//! it must pass.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::{fs, str};

use serde_json::Value;
use trialnet_model::record::Event;
use trialnet_model::verdict::Verdict;
use trialnet_report::run_dir::RunDir;

use crate::killed::find_processes;
use crate::support::{self, assert_verdict, require_binary};

/// Partitions one of four validators, expects progress, then heals the partition.
const CUT: &str = r#"
[[steps]]
id = "cut-off"
partition = { sides = [["validator-0", "validator-1", "validator-2"], ["validator-3"]] }
[[steps]]
expect.progress = { blocks = 2, within = "60s" }
[[steps]]
heal = ["cut-off"]
[[steps]]
expect.recovery = { of = "cut-off", within = "60s" }
"#;
/// Isolates a validator for a fixed duration.
const TIMED_CUT: &str = r#"
[[steps]]
id = "isolated"
isolate = { nodes = ["validator-3"], for = "1s" }
[[steps]]
expect.recovery = { of = "isolated", within = "60s" }
"#;
const DELAY: &str = r#"
[[steps]]
id = "slow"
delay = { nodes = ["all"], latency = "100ms", for = "1s" }
[[steps]]
expect.recovery = { of = "slow", within = "60s" }
"#;
const BANDWIDTH: &str = r#"
[[steps]]
id = "narrow"
bandwidth = { rate = "2mbit", nodes = ["validator-3"] }
[[steps]]
expect.progress = { blocks = 2, within = "60s" }
[[steps]]
heal = ["narrow"]
[[steps]]
expect.recovery = { of = "narrow", within = "60s" }
"#;
const KILL: &str = r#"
[[steps]]
id = "victim"
kill = { nodes = ["validator-2"] }
[[steps]]
expect.progress = { blocks = 2, within = "60s" }
[[steps]]
heal = ["victim"]
[[steps]]
expect.recovery = { of = "victim", within = "60s" }
"#;
const PAUSE: &str = r#"
[[steps]]
id = "frozen"
pause = { nodes = ["validator-1"], for = "1s" }
[[steps]]
expect.recovery = { of = "frozen", within = "60s" }
"#;
const STOP: &str = r#"
[[steps]]
id = "stopped"
stop = { nodes = ["validator-0"], for = "1s" }
[[steps]]
expect.recovery = { of = "stopped", within = "60s" }
"#;

/// Runs the `trialnet` binary in `dir`. `tamper` selects a defect of the local supervisor; empty means none.
fn trialnet(dir: &Path, arguments: &[&str], tamper: &str) -> Output {
    support::isolated_command(&support::instrumented_exe(), dir)
        .args(arguments)
        .env(support::TAMPER, tamper)
        .output()
        .unwrap()
}

fn utf8(bytes: &[u8]) -> String {
    str::from_utf8(bytes).unwrap().to_owned()
}

/// The output and run directory of a finished run.
struct FinishedRun {
    dir: tempfile::TempDir,
    code: Option<i32>,
    stdout: String,
    stderr: String,
    verdict: Value,
}

/// Runs `steps` on four validators.
#[track_caller]
fn run(steps: &str, tamper: &str) -> FinishedRun {
    // A fault that is never reverted uses up the whole settle time.
    let never_reverted = matches!(tamper, "heal-nothing" | "resume-nothing");
    let settle = if never_reverted { "10s" } else { "60s" };
    run_text(
        &format!(
            "format = 2\nname = \"turned\"\n[network]\nchain = \"devnode\"\n\
             [network.groups.validator]\nrole = \"validator\"\ncount = 4\n[timeouts]\nsettle = \"{settle}\"\n\
             [invariants]\nmax_stall = \"60s\"\n\
             [[steps]]\nexpect.height = {{ at_least = 2, within = \"60s\" }}\n{steps}"
        ),
        tamper,
    )
}

#[track_caller]
fn run_text(scenario: &str, tamper: &str) -> FinishedRun {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("turned.toml"), scenario).unwrap();
    let output = trialnet(dir.path(), &["run", "turned.toml", "--verbose", "--dir", "run"], tamper);
    let (stdout, stderr) = (utf8(&output.stdout), utf8(&output.stderr));
    let read = fs::read(dir.path().join("run/verdict.json")).unwrap_or_else(|_| panic!("no verdict:\n{stderr}"));
    let verdict = serde_json::from_slice(&read).unwrap();
    FinishedRun {
        dir,
        code: output.status.code(),
        stdout,
        stderr,
        verdict,
    }
}

impl FinishedRun {
    fn run_dir(&self) -> PathBuf {
        self.dir.path().join("run")
    }

    #[track_caller]
    fn assert_cleaned_up(&self) {
        let left = find_processes(self.dir.path());
        assert!(left.is_empty(), "{left:?}");
        assert!(
            !self.run_dir().join("homes").exists(),
            "the node home directories were not removed"
        );
        let runs = fs::read_dir(self.dir.path().join("state/runs"));
        let entries: Vec<_> = runs.into_iter().flatten().flatten().collect();
        assert!(entries.is_empty(), "the registry still has {entries:?}");
    }

    /// Checks that `trialnet judge` reproduces the report and the exit code from the run directory.
    #[track_caller]
    fn assert_replay_matches(&self) {
        let judged = trialnet(self.dir.path(), &["judge", "run", "--json"], "");
        let rejudged: Value = serde_json::from_slice(&judged.stdout).unwrap();
        for (field, value) in self.verdict.as_object().unwrap() {
            assert_eq!(rejudged[field], *value, "{field} differs");
        }
        assert_eq!(
            rejudged.as_object().unwrap().len(),
            self.verdict.as_object().unwrap().len()
        );
        assert_eq!(judged.status.code(), self.code);
        assert_eq!(utf8(&judged.stderr), "", "`trialnet judge` wrote to stderr");
    }

    /// Checks the verdict, the exit code and the cleanup, and that the run directory reproduces the verdict.
    #[track_caller]
    fn assert_outcome(&self, code: i32, verdict: Verdict) {
        let shown = format!("{}{}", self.stderr, self.stdout);
        assert_verdict(&self.verdict, verdict, &shown);
        assert_eq!(self.code, Some(code), "{shown}");
        self.assert_cleaned_up();
        self.assert_replay_matches();
    }

    #[track_caller]
    fn assert_passed(&self) {
        self.assert_outcome(0, Verdict::Passed);
        assert_eq!(self.verdict["findings"], Value::Array(Vec::new()));
    }

    /// Checks the verdict, and the code, class, node and observed text of the first finding.
    #[track_caller]
    fn assert_finding(&self, code: i32, class: Verdict, finding: &str, node: Option<&str>, fragment: &str) {
        self.assert_outcome(code, class);
        let shown = format!("{}{}", self.stderr, self.stdout);
        let first = &self.verdict["findings"][0];
        assert_eq!(first["code"], finding, "{shown}");
        assert_eq!(first["class"], self.verdict["verdict"], "{shown}");
        assert_eq!(first["node"].as_str(), node, "{shown}");
        let observed = first["observed"].as_str().unwrap();
        assert!(
            observed.contains(fragment),
            "{observed:?} does not contain {fragment:?}"
        );
        assert!(self.stdout.contains(finding), "{shown}");
    }

    /// Checks that there is exactly one finding.
    #[track_caller]
    fn assert_single_finding(&self) {
        let findings = self.verdict["findings"].as_array().unwrap();
        assert_eq!(findings.len(), 1, "{findings:#?}");
    }

    fn fault(&self) -> &Value {
        &self.verdict["faults"][0]
    }

    /// Checks that the fault was injected but never verified, and that the later steps did not run.
    #[track_caller]
    fn assert_no_effect(&self) {
        self.assert_single_finding();
        let fault = self.fault();
        assert!(
            fault["injected_ms"].is_i64() && fault["verified_ms"].is_null(),
            "{fault}"
        );
        let states: Vec<_> = self.steps();
        assert_eq!(states[..2], ["ok", "failed"]);
        assert!(states[2..].iter().all(|state| *state == "not-reached"), "{states:?}");
        assert!(self.stdout.contains("\nINFRASTRUCTURE in "), "{}", self.stdout);
    }

    /// Checks that the fault was verified and reverted, but that the revert was never verified.
    #[track_caller]
    fn assert_not_reverted(&self, id: &str) {
        self.assert_single_finding();
        let fault = self.fault();
        assert!(
            fault["verified_ms"].is_i64() && fault["reverted_ms"].is_i64(),
            "{fault}"
        );
        assert!(fault["revert_verified_ms"].is_null(), "{fault}");
        let alert = format!("\nNOT REVERTED  repair with `trialnet gc`: fault {id} (");
        assert!(self.stdout.contains(&alert), "{}", self.stdout);
    }

    fn steps(&self) -> Vec<&str> {
        let steps = self.verdict["steps"].as_array().unwrap();
        steps.iter().map(|step| step["state"].as_str().unwrap()).collect()
    }
}

const INFRASTRUCTURE: Verdict = Verdict::Infrastructure;
const NO_EFFECT: &str = "infra/fault-no-effect";
const NOT_REVERTED: &str = "infra/revert-failed";

#[test]
#[ignore = "starts node processes, and needs FUSE"]
fn disk_and_clock_faults_without_effect_are_detected() {
    for (fault, tamper, observed) in [
        (
            "power_loss = {",
            "disk-nothing",
            "marker-unsynced of validator-3 has 8 bytes",
        ),
        ("disk_errors = {", "disk-nothing", "reads on validator-3 succeeded"),
        ("disk_delay = { latency = \"1s\",", "disk-nothing", "the fastest took"),
        ("clock_skew = { offset = \"-1m\",", "skew-nothing", "(-1m requested)"),
    ] {
        let network = CUT.split("[[steps]]").next().unwrap();
        let result = run(
            &format!("{network}[[steps]]\n{fault} nodes = [\"validator-3\"] }}"),
            tamper,
        );
        result.assert_finding(96, INFRASTRUCTURE, NO_EFFECT, Some("validator-3"), observed);
    }
}

#[test]
#[ignore = "starts node processes, and needs FUSE"]
fn a_disk_fault_that_misses_the_io_of_the_node_is_detected() {
    let network = CUT.split("[[steps]]").next().unwrap();
    let steps = r#"
        [[steps]]
        pause = { nodes = ["validator-3"] }
        [[steps]]
        disk_errors = { nodes = ["validator-3"], for = "1s" }
        [[steps]]
        wait = "2s"
    "#;
    let result = run(&format!("{network}{steps}"), "");
    result.assert_finding(
        96,
        INFRASTRUCTURE,
        NO_EFFECT,
        Some("validator-3"),
        "affected no file operation",
    );
}

#[test]
#[ignore = "starts node processes"]
fn a_rate_limit_without_effect_is_detected() {
    let result = run(BANDWIDTH, "cut-nothing");
    result.assert_finding(
        96,
        INFRASTRUCTURE,
        NO_EFFECT,
        Some("validator-3"),
        "a limit of 2mbit allows only",
    );
    result.assert_no_effect();
}

#[test]
#[ignore = "starts node processes"]
fn a_rate_limit_that_is_not_reverted_is_detected() {
    let result = run(BANDWIDTH, "heal-nothing");
    result.assert_finding(
        96,
        INFRASTRUCTURE,
        NOT_REVERTED,
        Some("validator-3"),
        "allowed at 2mbit",
    );
    result.assert_not_reverted("narrow");
}

#[test]
#[ignore = "starts node processes"]
fn a_heal_without_effect_is_detected() {
    let result = run(CUT, "heal-nothing");
    result.assert_finding(
        96,
        INFRASTRUCTURE,
        NOT_REVERTED,
        None,
        "no bytes arrived from validator-",
    );
    result.assert_not_reverted("cut-off");
    let states = result.steps();
    assert_eq!(states[..3], ["ok", "ok", "ok"]);
    assert!(!states[3..].contains(&"ok"), "{states:?}");
}

#[test]
#[ignore = "starts node processes"]
fn a_timed_isolation_that_is_not_reverted_is_detected() {
    let result = run(TIMED_CUT, "heal-nothing");
    result.assert_finding(
        96,
        INFRASTRUCTURE,
        NOT_REVERTED,
        Some("validator-3"),
        "no bytes arrived from validator-",
    );
    result.assert_not_reverted("isolated");
}

#[test]
#[ignore = "starts node processes"]
fn a_pause_without_effect_is_detected() {
    let result = run(PAUSE, "pause-nothing");
    result.assert_finding(
        96,
        INFRASTRUCTURE,
        NO_EFFECT,
        Some("validator-1"),
        "validator-1 is still running",
    );
    result.assert_no_effect();
}

#[test]
#[ignore = "starts node processes"]
fn a_resume_without_effect_is_detected() {
    let result = run(PAUSE, "resume-nothing");
    result.assert_finding(
        96,
        INFRASTRUCTURE,
        NOT_REVERTED,
        Some("validator-1"),
        "validator-1 is still paused, pid",
    );
    result.assert_not_reverted("frozen");
}

/// Judges `records` with the plan of the original run, in a directory without `verdict.json`.
fn judge_records(dir: &Path, records: &str) -> (Option<i32>, String) {
    let truncated = dir.join("cut");
    if truncated.exists() {
        fs::remove_dir_all(&truncated).unwrap();
    }
    fs::create_dir(&truncated).unwrap();
    fs::copy(dir.join("run/plan.json"), truncated.join("plan.json")).unwrap();
    fs::write(truncated.join("records.jsonl"), records).unwrap();
    let judged = trialnet(dir, &["judge", "cut"], "");
    (judged.status.code(), utf8(&judged.stdout) + &utf8(&judged.stderr))
}

#[test]
fn truncated_records_can_be_judged() {
    let dir = tempfile::tempdir().unwrap();
    let (plan, text, records) = crate::trials::example();
    let mut run_dir = RunDir::create(&dir.path().join("run"), &plan, &text).unwrap();
    for record in records {
        run_dir.event(&Event::Record(record)).unwrap();
    }
    drop(run_dir);
    let records = fs::read_to_string(dir.path().join("run/records.jsonl")).unwrap();
    let (code, stdout) = judge_records(dir.path(), &records);
    assert_eq!(code, Some(0), "{stdout}");
    let ends: Vec<usize> = records.match_indices('\n').map(|(at, _)| at + 1).collect();
    // Truncates after a line, in the middle of one, and before its last byte. None may pass or be a parse error.
    for number in (1..ends.len()).step_by((ends.len() / 12).max(1)) {
        let (from, to) = (ends[number - 1], ends[number]);
        for end in [from, usize::midpoint(from, to), to - 2] {
            let (code, stdout) = judge_records(dir.path(), &records[..end]);
            assert_eq!(code, Some(3), "cut at byte {end}:\n{stdout}");
            assert!(stdout.contains("run/incomplete"), "cut at byte {end}:\n{stdout}");
            assert!(
                stdout.contains("the run did not finish"),
                "cut at byte {end}:\n{stdout}"
            );
        }
    }
    // An invalid line in the middle is corruption, not truncation.
    let (first, rest) = records.split_at(ends[5]);
    let (code, stdout) = judge_records(dir.path(), &format!("{first}{{\"at\":\n{rest}"));
    assert_eq!(code, Some(2), "{stdout}");
    assert!(
        stdout.contains("line 7 of cut/records.jsonl is not a valid record"),
        "{stdout}"
    );
}

fn repo_path(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(file)
}

#[test]
fn unsatisfiable_plans_are_rejected_with_the_quorum_calculation() {
    let cases = [
        (
            "quorum-halt-not-declared",
            "quorum/undeclared-halt",
            "20 of 40 voting power online (27 needed)",
        ),
        (
            "quorum-exactly-two-thirds-left",
            "quorum/undeclared-halt",
            "60 of 90 voting power online (61 needed)",
        ),
        (
            "quorum-exactly-two-thirds-left",
            "quorum/contradiction",
            "60 of 90 voting power",
        ),
        (
            "quorum-pick-too-large",
            "quorum/pick",
            "at best 20 of 40 voting power online (27 needed)",
        ),
    ];
    for (name, code, calculation) in cases {
        let dir = tempfile::tempdir().unwrap();
        let file = repo_path(&format!("fixtures/invalid/{name}.toml"));
        let refused = trialnet(dir.path(), &["run", "--deny-warnings", file.to_str().unwrap()], "");
        let stderr = utf8(&refused.stderr);
        assert_eq!(refused.status.code(), Some(94), "{stderr}");
        assert!(stderr.contains(code) && stderr.contains(calculation), "{stderr}");
        assert!(stderr.contains("nothing was started"), "{stderr}");
        let created: Vec<_> = fs::read_dir(dir.path()).unwrap().flatten().collect();
        assert!(created.is_empty(), "{created:?}");
    }
}

/// Returns a scenario that sends transfers to three sealers running the binary `geth`.
fn transfer_scenario(geth: &Path) -> String {
    format!(
        "format = 2\nname = \"turned\"\n[network]\nchain = \"ethereum-clique\"\nversion = \"given\"\nblock_time = \"1s\"\n\
         [versions.given]\nbinary = {geth:?}\n[network.groups.sealer]\nrole = \"validator\"\ncount = 3\n\
         [[steps]]\nload = {{ rate = 10, for = \"3s\" }}\n[[steps]]\nexpect.balances = {{ within = \"60s\" }}\n"
    )
}

#[test]
#[ignore = "needs chain binaries"]
fn a_core_that_outlives_its_application_is_killed_and_reported() {
    require_binary("cometbft-0.38.17");
    require_binary("abci-cli-0.38.17");
    let dir = tempfile::tempdir().unwrap();
    let hanging = dir.path().join("hanging");
    fs::write(&hanging, "#!/bin/sh\ncometbft-0.38.17 \"$@\"\nexec sleep 600\n").unwrap();
    fs::set_permissions(&hanging, fs::Permissions::from_mode(0o755)).unwrap();
    let scenario = format!(
        r#"
format = 2
name = "hanging"
versions."0.38.17".binary = "{}"
[network]
chain = "cometbft"
version = "0.38.17"
block_time = "500ms"
app = {{ binary = "abci-cli-0.38.17", args = ["kvstore", "--address", "unix://{{{{ socket }}}}"] }}
groups.validator = {{ role = "validator", count = 1 }}
groups.full = {{ role = "full" }}
[[steps]]
id = "app"
kill = {{ nodes = ["full-0"], component = "app", for = "1s" }}
[[steps]]
expect.recovery = {{ of = "app", within = "60s" }}
"#,
        hanging.display()
    );
    let result = run_text(&scenario, "");
    result.assert_passed();
    let message = "core of full-0 did not exit with its application (after 3s), and was killed";
    assert!(result.stderr.contains(message), "{}", result.stderr);
}

/// All nodes have the same wrong genesis, so they agree on every block. Only the sum of the balances reveals it.
#[test]
#[ignore = "needs chain binaries"]
fn balances_above_the_total_supply_are_detected() {
    let geth = "geth-1.13.15";
    require_binary(geth);
    run_text(&transfer_scenario(Path::new(geth)), "").assert_passed();
    let dir = tempfile::tempdir().unwrap();
    let richer = dir.path().join("richer");
    // Gives one genesis account five wei more than planned. The genesis is in the file that follows `--config`.
    let script = format!(
        "#!/bin/sh\nsed -i '0,/0xd3c21bcecceda1000000/s//0xd3c21bcecceda1000005/' \"$2\"\nexec {geth} \"$@\"\n"
    );
    fs::write(&richer, script).unwrap();
    fs::set_permissions(&richer, fs::Permissions::from_mode(0o755)).unwrap();
    let result = run_text(&transfer_scenario(&richer), "");
    let shown = format!("{}{}", result.stderr, result.stdout);
    result.assert_outcome(100, Verdict::ExpectationFailed);
    result.assert_single_finding();
    let finding = &result.verdict["findings"][0];
    assert_eq!(finding["code"], "expect/balances", "{shown}");
    let observed = finding["observed"].as_str().unwrap();
    let (sum, rest) = observed.split_once(" at height ").unwrap();
    let (_, supply) = rest.split_once(", but the total supply is ").unwrap();
    let number = |text: &str| {
        text.split([' ', ',', ';'])
            .rfind(|word| !word.is_empty())?
            .parse::<u128>()
            .ok()
    };
    let supply = number(supply.split([',', ';']).next().unwrap());
    assert_eq!(number(sum), supply.map(|supply| supply + 5), "{observed}");
}

#[test]
#[ignore = "needs chain binaries"]
fn an_upgrade_plan_for_a_past_height_fails() {
    require_binary("wasmd-0.55.1");
    // Blocks are produced faster than the scenario's `block_time`.
    let text = "format = 2\nname = \"too-late\"\ntimeouts.start = \"20s\"\n[network]\nchain = \"cosmos-sdk\"\nversion \
                = \"wasmd-0.55.1\"\nblock_time = \"1s\"\nconfig = { \"consensus.timeout_commit\" = \"100ms\" }\n\
                groups.validator = { role = \"validator\", count = 1 }\n[[steps]]\nexpect.log = { contains = \
                \"height=50\", within = \"2m\" }\n[[steps]]\nid = \"v060\"\nupgrade = { strategy = \"at-height\", \
                height = 45, plan = \"v0.60\" }\n[[steps]]\nexpect.halt = { of = \"v060\", for = \"5s\" }\n";
    let result = run_text(text, "");
    let shown = format!("{}{}", result.stderr, result.stdout);
    result.assert_outcome(100, Verdict::ExpectationFailed);
    assert_eq!(result.verdict["findings"][0]["code"], "upgrade/plan", "{shown}");
}

mod gate {
    use super::*;

    #[test]
    #[ignore = "starts node processes"]
    fn every_fault_is_verified_and_reverted() {
        let steps = [CUT, TIMED_CUT, DELAY, KILL, PAUSE, STOP];
        let result = run(&steps.concat(), "");
        result.assert_passed();
        let faults = result.verdict["faults"].as_array().unwrap();
        assert_eq!(faults.len(), steps.len(), "{faults:#?}");
        for fault in faults {
            for moment in [
                "planned_ms",
                "injected_ms",
                "verified_ms",
                "reverted_ms",
                "revert_verified_ms",
            ] {
                assert!(fault[moment].is_i64(), "{moment}: {fault}");
            }
        }
    }

    #[test]
    #[ignore = "starts node processes"]
    fn a_fork_is_detected_even_in_truncated_records() {
        let text = fs::read_to_string(repo_path("fixtures/scenarios/hash-mismatch.toml")).unwrap();
        let text =
            crate::support::without_outcome(&text).replace("\"30s\"", "\"2m\"") + "[invariants]\nmax_stall = \"60s\"\n";
        let result = run_text(&text, "");
        result.assert_finding(
            100,
            Verdict::SafetyViolated,
            "safety/fork",
            Some("liar-0"),
            "from liar-0",
        );
        let height = result.verdict["findings"][0]["height"].as_u64();
        assert_eq!(height, Some(8));
        // Simulates a SIGKILL of trialnet after it observed the fork. The finding must remain.
        let records = fs::read_to_string(result.run_dir().join("records.jsonl")).unwrap();
        let lines: Vec<&str> = records.lines().collect();
        let (code, stdout) = judge_records(result.dir.path(), &lines[..lines.len() - 3].join("\n"));
        assert_eq!(code, Some(100), "{stdout}");
        assert!(stdout.contains("safety/fork on liar-0 at height 8"), "{stdout}");
    }

    #[test]
    #[ignore = "starts node processes"]
    fn a_partition_without_effect_is_detected() {
        let result = run(CUT, "cut-nothing");
        result.assert_finding(96, INFRASTRUCTURE, NO_EFFECT, None, "delivered a byte from validator-");
        result.assert_no_effect();
        let result = run(TIMED_CUT, "cut-nothing");
        result.assert_finding(96, INFRASTRUCTURE, NO_EFFECT, Some("validator-3"), "delivered a byte");
        result.assert_no_effect();
    }

    #[test]
    #[ignore = "depends on the wall clock"]
    fn a_missing_binary_is_an_infrastructure_error_with_an_install_hint() {
        let text = fs::read_to_string(repo_path("scenarios/cometbft/kill-one.toml")).unwrap();
        let text = text.replacen(
            "[[steps]]",
            "[versions.\"0.38.17\"]\nbinary = \"no-such-cometbft\"\n\n[[steps]]",
            1,
        );
        let result = run_text(&text, "");
        result.assert_finding(
            96,
            INFRASTRUCTURE,
            "infra/binary-not-found",
            None,
            "no-such-cometbft is not on PATH: `go install github.com/cometbft/cometbft/cmd/cometbft@v0.38.17`",
        );
        result.assert_single_finding();
        assert!(result.steps().iter().all(|state| *state == "not-reached"));
    }
}

#[test]
fn a_count_in_the_background_includes_the_lines_from_before_the_next_step() {
    let text = "[network]\nchain = 'devnode'\nvalidators = 1\n[[steps]]\nbackground = true\n\
                expect.log = { contains = 'starting name=', equals = 1, for = '1s' }\n[[steps]]\nwait = '100ms'\n";
    run_text(text, "").assert_outcome(0, Verdict::Passed);
}
