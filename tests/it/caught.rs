//! Turned wrong on purpose, with real processes: a guard that does something else than it says, plans that cannot come true, a program
//! that is not there, records that end in the middle. Each is caught for the right reason, and its healthy twin passes.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::{fs, str};

use serde_json::Value;
use trialnet_model::record::Event;
use trialnet_model::verdict::Verdict;
use trialnet_report::folder::Folder;

use crate::killed::processes;
use crate::support::{self, assert_verdict, require_binary};

/// A side of three goes on without the fourth; the step heals what is cut.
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
/// The cut ends by itself.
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
const NARROW: &str = r#"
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

/// `trialnet` in a place of its own, as a user calls it.
fn trialnet(place: &Path, arguments: &[&str], tamper: &str) -> Output {
    support::trialnet(place)
        .args(arguments)
        .env("TRIALNET_GUARD_TAMPER", tamper)
        .output()
        .unwrap()
}

fn words(bytes: &[u8]) -> String {
    str::from_utf8(bytes).unwrap().to_owned()
}

/// A run that has ended, with nothing left of it but its folder.
struct Ran {
    place: tempfile::TempDir,
    code: Option<i32>,
    out: String,
    err: String,
    verdict: Value,
}

/// Runs four validators through these steps.
#[track_caller]
fn run(steps: &str, tamper: &str) -> Ran {
    // A fault that is never reverted uses up the whole settle time.
    let stays = matches!(tamper, "heal-nothing" | "resume-nothing");
    let settle = if stays { "10s" } else { "60s" };
    run_text(
        &format!(
            "format = 1\nname = \"turned\"\n[network]\nchain = \"devnode\"\n\
             [network.groups.validator]\nrole = \"validator\"\ncount = 4\n[limits]\nsettle = \"{settle}\"\n\
             [invariants]\nmax_stall = \"60s\"\n\
             [[steps]]\nexpect.height = {{ at_least = 2, within = \"60s\" }}\n{steps}"
        ),
        tamper,
    )
}

#[track_caller]
fn run_text(scenario: &str, tamper: &str) -> Ran {
    let place = tempfile::tempdir().unwrap();
    fs::write(place.path().join("turned.toml"), scenario).unwrap();
    let output = trialnet(place.path(), &["run", "turned.toml", "--run-dir", "run"], tamper);
    let (out, err) = (words(&output.stdout), words(&output.stderr));
    let read = fs::read(place.path().join("run/verdict.json")).unwrap_or_else(|_| panic!("no verdict:\n{err}"));
    let verdict = serde_json::from_slice(&read).unwrap();
    Ran {
        place,
        code: output.status.code(),
        out,
        err,
        verdict,
    }
}

impl Ran {
    fn folder(&self) -> PathBuf {
        self.place.path().join("run")
    }

    #[track_caller]
    fn leaves_nothing(&self) {
        let left = processes(self.place.path());
        assert!(left.is_empty(), "{left:?}");
        assert!(!self.folder().join("homes").exists(), "the nodes' homes are left");
        let runs = fs::read_dir(self.place.path().join("state/runs"));
        let entries: Vec<_> = runs.into_iter().flatten().flatten().collect();
        assert!(entries.is_empty(), "the registry still has {entries:?}");
    }

    /// The folder alone gives the same report, field by field, and the same exit code.
    #[track_caller]
    fn is_judged_the_same_again(&self) {
        let judged = trialnet(self.place.path(), &["judge", "run", "--json"], "");
        let again: Value = serde_json::from_slice(&judged.stdout).unwrap();
        for (field, value) in self.verdict.as_object().unwrap() {
            assert_eq!(again[field], *value, "{field} differs");
        }
        assert_eq!(
            again.as_object().unwrap().len(),
            self.verdict.as_object().unwrap().len()
        );
        assert_eq!(judged.status.code(), self.code);
        assert_eq!(words(&judged.stderr), "", "there is something to note");
    }

    /// Checks the verdict and the exit code, that nothing is left, and that the run directory gives the same verdict.
    #[track_caller]
    fn ended(&self, code: i32, verdict: Verdict) {
        let shown = format!("{}{}", self.err, self.out);
        assert_verdict(&self.verdict, verdict, &shown);
        assert_eq!(self.code, Some(code), "{shown}");
        self.leaves_nothing();
        self.is_judged_the_same_again();
    }

    #[track_caller]
    fn passed(&self) {
        self.ended(0, Verdict::Passed);
        assert_eq!(self.verdict["findings"], Value::Array(Vec::new()));
    }

    /// The verdict, and the first finding: its code, class, node and what was seen.
    #[track_caller]
    fn caught(&self, code: i32, class: Verdict, finding: &str, node: Option<&str>, seen: &str) {
        self.ended(code, class);
        let shown = format!("{}{}", self.err, self.out);
        let first = &self.verdict["findings"][0];
        assert_eq!(first["code"], finding, "{shown}");
        assert_eq!(first["class"], self.verdict["verdict"], "{shown}");
        assert_eq!(first["node"].as_str(), node, "{shown}");
        let words = first["seen"].as_str().unwrap();
        assert!(words.contains(seen), "{words:?} does not say {seen:?}");
        assert!(self.out.contains(finding), "{shown}");
    }

    /// One thing went wrong, so there is one finding.
    #[track_caller]
    fn only(&self) {
        let findings = self.verdict["findings"].as_array().unwrap();
        assert_eq!(findings.len(), 1, "{findings:#?}");
    }

    fn fault(&self) -> &Value {
        &self.verdict["faults"][0]
    }

    /// The fault was asked for and never seen; what came before stands, what would have come after was not run.
    #[track_caller]
    fn without_effect(&self) {
        self.only();
        let fault = self.fault();
        assert!(
            fault["injected_ms"].is_i64() && fault["verified_ms"].is_null(),
            "{fault}"
        );
        let states: Vec<_> = self.steps();
        assert_eq!(states[..2], ["ok", "failed"]);
        assert!(states[2..].iter().all(|state| *state == "not-reached"), "{states:?}");
        assert!(self.out.starts_with("INFRASTRUCTURE  turned"), "{}", self.out);
    }

    /// The fault was there, was said to be gone, and was not.
    #[track_caller]
    fn not_put_back(&self, id: &str) {
        self.only();
        let fault = self.fault();
        assert!(
            fault["verified_ms"].is_i64() && fault["reverted_ms"].is_i64(),
            "{fault}"
        );
        assert!(fault["revert_verified_ms"].is_null(), "{fault}");
        let first = self.out.lines().next().unwrap();
        let wanted = format!("NOT PUT BACK  repair with `trialnet gc`: fault {id} (");
        assert!(first.starts_with(&wanted), "{first}");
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
#[ignore = "starts node processes"]
fn every_fault_is_verified_and_reverted() {
    let steps = [CUT, TIMED_CUT, DELAY, KILL, PAUSE, STOP];
    let ran = run(&steps.concat(), "");
    ran.passed();
    let faults = ran.verdict["faults"].as_array().unwrap();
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
fn a_cut_that_cuts_nothing() {
    let ran = run(CUT, "cut-nothing");
    ran.caught(96, INFRASTRUCTURE, NO_EFFECT, None, "brought a byte from validator-");
    ran.without_effect();
    let ran = run(TIMED_CUT, "cut-nothing");
    ran.caught(96, INFRASTRUCTURE, NO_EFFECT, Some("validator-3"), "brought a byte");
    ran.without_effect();
}

#[test]
#[ignore = "starts node processes"]
fn a_bound_that_lets_everything_pass() {
    let ran = run(NARROW, "cut-nothing");
    ran.caught(96, INFRASTRUCTURE, NO_EFFECT, Some("validator-3"), "may pass at 2mbit");
    ran.without_effect();
}

#[test]
#[ignore = "starts node processes"]
fn a_link_that_stays_narrow() {
    let ran = run(NARROW, "heal-nothing");
    ran.caught(
        96,
        INFRASTRUCTURE,
        NOT_REVERTED,
        Some("validator-3"),
        "may have passed at 2mbit",
    );
    ran.not_put_back("narrow");
}

#[test]
#[ignore = "starts node processes"]
fn a_heal_that_heals_nothing() {
    let ran = run(CUT, "heal-nothing");
    ran.caught(96, INFRASTRUCTURE, NOT_REVERTED, None, "no byte from validator-");
    ran.not_put_back("cut-off");
    let states = ran.steps();
    assert_eq!(states[..3], ["ok", "ok", "ok"]);
    assert!(!states[3..].contains(&"ok"), "{states:?}");
}

#[test]
#[ignore = "starts node processes"]
fn a_cut_that_does_not_end_by_itself() {
    let ran = run(TIMED_CUT, "heal-nothing");
    ran.caught(
        96,
        INFRASTRUCTURE,
        NOT_REVERTED,
        Some("validator-3"),
        "no byte from validator-",
    );
    ran.not_put_back("isolated");
}

#[test]
#[ignore = "starts node processes"]
fn a_pause_that_pauses_nobody() {
    let ran = run(PAUSE, "pause-nothing");
    ran.caught(
        96,
        INFRASTRUCTURE,
        NO_EFFECT,
        Some("validator-1"),
        "validator-1 is Running",
    );
    ran.without_effect();
}

#[test]
#[ignore = "starts node processes"]
fn a_resume_that_resumes_nobody() {
    let ran = run(PAUSE, "resume-nothing");
    ran.caught(
        96,
        INFRASTRUCTURE,
        NOT_REVERTED,
        Some("validator-1"),
        "validator-1 is still halted, pid",
    );
    ran.not_put_back("frozen");
}

#[test]
#[ignore = "starts node processes"]
fn a_node_that_lies_is_caught_on_cut_off_records_too() {
    let text = fs::read_to_string(shipped("scenarios/caught/another-hash.toml")).unwrap();
    let text = text.replace("\"30s\"", "\"2m\"") + "[invariants]\nmax_stall = \"60s\"\n";
    let ran = run_text(&text, "");
    ran.caught(
        100,
        Verdict::SafetyViolated,
        "safety/fork",
        Some("liar-0"),
        "from liar-0",
    );
    let height = ran.verdict["findings"][0]["height"].as_u64();
    assert_eq!(height, Some(8));
    // As after a SIGKILL of trialnet after the fork was seen: what was proved stands.
    let records = fs::read_to_string(ran.folder().join("records.jsonl")).unwrap();
    let lines: Vec<&str> = records.lines().collect();
    let (code, out) = judge_records(ran.place.path(), &lines[..lines.len() - 3].join("\n"));
    assert_eq!(code, Some(100), "{out}");
    assert!(out.contains("safety/fork on liar-0 at height 8"), "{out}");
}

/// Judges a folder with the same plan and other records, and without a verdict.
fn judge_records(place: &Path, records: &str) -> (Option<i32>, String) {
    let folder = place.join("cut");
    if folder.exists() {
        fs::remove_dir_all(&folder).unwrap();
    }
    fs::create_dir(&folder).unwrap();
    fs::copy(place.join("run/plan.json"), folder.join("plan.json")).unwrap();
    fs::write(folder.join("records.jsonl"), records).unwrap();
    let judged = trialnet(place, &["judge", "cut"], "");
    (judged.status.code(), words(&judged.stdout) + &words(&judged.stderr))
}

#[test]
fn records_that_end_in_the_middle_can_be_judged() {
    let place = tempfile::tempdir().unwrap();
    let (plan, text, records) = crate::trials::example();
    let mut folder = Folder::create(&place.path().join("run"), &plan, &text).unwrap();
    for record in records {
        folder.event(&Event::Record(record)).unwrap();
    }
    drop(folder);
    let records = fs::read_to_string(place.path().join("run/records.jsonl")).unwrap();
    let (code, out) = judge_records(place.path(), &records);
    assert_eq!(code, Some(0), "{out}");
    let ends: Vec<usize> = records.match_indices('\n').map(|(at, _)| at + 1).collect();
    // A whole last line, and one torn in its middle and in its last byte: never green, never a complaint.
    for number in (1..ends.len()).step_by((ends.len() / 12).max(1)) {
        let (from, to) = (ends[number - 1], ends[number]);
        for end in [from, usize::midpoint(from, to), to - 2] {
            let (code, out) = judge_records(place.path(), &records[..end]);
            assert_eq!(code, Some(3), "cut at byte {end}:\n{out}");
            assert!(out.contains("run/cut-off"), "cut at byte {end}:\n{out}");
            assert!(
                out.contains("the run was cut off before its end"),
                "cut at byte {end}:\n{out}"
            );
        }
    }
    // Something else in the middle was put there by somebody.
    let (first, rest) = records.split_at(ends[5]);
    let (code, out) = judge_records(place.path(), &format!("{first}{{\"at\":\n{rest}"));
    assert_eq!(code, Some(2), "{out}");
    assert!(out.contains("line 7 of cut/records.jsonl is not a record"), "{out}");
}

fn shipped(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(file)
}

#[test]
fn plans_that_cannot_come_true_are_refused_with_the_sum() {
    let cases = [
        (
            "quorum-halt-not-declared",
            "quorum/undeclared-halt",
            "20 of 40 is not more than two",
        ),
        (
            "quorum-exactly-two-thirds-left",
            "quorum/undeclared-halt",
            "60 of 90 is not more than two",
        ),
        (
            "quorum-exactly-two-thirds-left",
            "quorum/contradiction",
            "60 of 90 is not",
        ),
        ("quorum-pick-too-large", "quorum/pick", "at best 20 of 40 is not"),
    ];
    for (name, code, sum) in cases {
        let place = tempfile::tempdir().unwrap();
        let file = shipped(&format!("fixtures/invalid/{name}.toml"));
        let refused = trialnet(place.path(), &["run", file.to_str().unwrap()], "");
        let err = words(&refused.stderr);
        assert_eq!(refused.status.code(), Some(94), "{err}");
        assert!(err.contains(code) && err.contains(sum), "{err}");
        assert!(err.contains("nothing was started"), "{err}");
        let made: Vec<_> = fs::read_dir(place.path()).unwrap().flatten().collect();
        assert!(made.is_empty(), "{made:?}");
    }
}

#[test]
#[ignore = "depends on the wall clock"]
fn a_missing_program_is_infrastructure_and_says_how_to_get_it() {
    let text = fs::read_to_string(shipped("scenarios/cometbft/kill-one.toml")).unwrap();
    let text = text.replacen(
        "[[steps]]",
        "[versions.\"0.38.17\"]\nbinary = \"no-such-cometbft\"\n\n[[steps]]",
        1,
    );
    let ran = run_text(&text, "");
    ran.caught(
        96,
        INFRASTRUCTURE,
        "infra/program-missing",
        None,
        "no-such-cometbft is not on PATH: `go install github.com/cometbft/cometbft/cmd/cometbft@v0.38.17`",
    );
    ran.only();
    assert!(ran.steps().iter().all(|state| *state == "not-reached"));
}

/// Three sealers, whose program is this.
fn transfers(geth: &Path) -> String {
    format!(
        "format = 1\nname = \"turned\"\n[network]\nchain = \"ethereum\"\nversion = \"given\"\nblock_time = \"1s\"\n\
         [versions.given]\nbinary = {geth:?}\n[network.groups.sealer]\nrole = \"validator\"\ncount = 3\n\
         [[steps]]\nload = {{ rate = 10, for = \"3s\" }}\n[[steps]]\nexpect.balances = {{ within = \"60s\" }}\n"
    )
}

#[test]
#[ignore = "needs chain binaries"]
fn a_core_that_outlives_its_application_is_killed_and_that_is_said() {
    require_binary("cometbft-0.38.17");
    require_binary("abci-cli-0.38.17");
    let place = tempfile::tempdir().unwrap();
    let hanging = place.path().join("hanging");
    fs::write(&hanging, "#!/bin/sh\ncometbft-0.38.17 \"$@\"\nexec sleep 600\n").unwrap();
    fs::set_permissions(&hanging, fs::Permissions::from_mode(0o755)).unwrap();
    let scenario = format!(
        r#"
format = 1
name = "hanging"
versions."0.38.17".binary = "{}"
[network]
chain = "cometbft"
version = "0.38.17"
block_time = "500ms"
app = {{ binary = "abci-cli-0.38.17", args = ["kvstore", "--address", "unix://{{socket}}"] }}
groups.validator = {{ role = "validator", count = 1 }}
groups.full = {{ role = "full" }}
[[steps]]
id = "app"
kill = {{ nodes = ["full-0"], component = "app", down = "1s" }}
[[steps]]
expect.recovery = {{ of = "app", within = "60s" }}
"#,
        hanging.display()
    );
    let ran = run_text(&scenario, "");
    ran.passed();
    let said = "core of full-0 has not ended with its application (after 3s), and was killed";
    assert!(ran.err.contains(said), "{}", ran.err);
}

/// All nodes are wrong alike, so they agree on every block: only their sum tells.
#[test]
#[ignore = "needs chain binaries"]
fn money_that_nobody_gave_out() {
    let geth = "geth-1.13.15";
    require_binary(geth);
    run_text(&transfers(Path::new(geth)), "").passed();
    let place = tempfile::tempdir().unwrap();
    let richer = place.path().join("richer");
    // One account of the genesis, which is in the file after `--config`, gets five wei more than the plan says.
    let script = format!(
        "#!/bin/sh\nsed -i '0,/0xd3c21bcecceda1000000/s//0xd3c21bcecceda1000005/' \"$2\"\nexec {geth} \"$@\"\n"
    );
    fs::write(&richer, script).unwrap();
    fs::set_permissions(&richer, fs::Permissions::from_mode(0o755)).unwrap();
    let ran = run_text(&transfers(&richer), "");
    let shown = format!("{}{}", ran.err, ran.out);
    ran.ended(100, Verdict::ExpectationFailed);
    ran.only();
    let finding = &ran.verdict["findings"][0];
    assert_eq!(finding["code"], "expect/balances", "{shown}");
    let seen = finding["seen"].as_str().unwrap();
    let (sum, rest) = seen.split_once(" at height ").unwrap();
    let (_, supply) = rest.split_once(", where there are ").unwrap();
    let number = |text: &str| {
        text.split([' ', ',', ';'])
            .rfind(|word| !word.is_empty())?
            .parse::<u128>()
            .ok()
    };
    let supply = number(supply.split([',', ';']).next().unwrap());
    assert_eq!(number(sum), supply.map(|supply| supply + 5), "{seen}");
}

#[test]
#[ignore = "needs chain binaries"]
fn a_plan_for_a_height_that_the_chain_has_passed() {
    require_binary("simd-0.45.16");
    // Blocks come faster than the plan reckons.
    let text = "format = 1\nname = \"too-late\"\nlimits.start = \"20s\"\n[network]\nchain = \"cosmos-sdk\"\nversion = \"0.45.16\"\nblock_time = \"1s\"\n\
        config = { \"consensus.timeout_commit\" = \"100ms\" }\ngroups.validator = { role = \"validator\", count = 1 }\n\
        [[steps]]\nexpect.log = { contains = \"height=50\", within = \"2m\" }\n\
        [[steps]]\nid = \"v046\"\nupgrade = { strategy = \"at-height\", height = 45, plan = \"v045-to-v046\" }\n\
        [[steps]]\nexpect.halt = { of = \"v046\", for = \"5s\" }\n";
    let ran = run_text(text, "");
    let shown = format!("{}{}", ran.err, ran.out);
    ran.ended(100, Verdict::ExpectationFailed);
    assert_eq!(ran.verdict["findings"][0]["code"], "upgrade/plan", "{shown}");
}
