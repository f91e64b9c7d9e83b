//! Runs the binary and checks its exit code, stdout and stderr.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Output;

use trialnet_model::verdict::Verdict;

use crate::support::{assert_verdict, trialnet, with_hang_guards};

fn call(dir: &Path, arguments: &[&str]) -> Output {
    let state = tempfile::tempdir().unwrap();
    trialnet(state.path())
        .args(arguments)
        .current_dir(dir)
        .env_remove("COLUMNS")
        .output()
        .unwrap()
}

/// Formats the exit code, stdout and stderr for a snapshot.
fn transcript(output: &Output) -> String {
    let text = |bytes| String::from_utf8_lossy(bytes).trim_end().to_owned();
    let code = output.status.code().unwrap();
    format!(
        "exit code {code}\n----- stdout\n{}\n----- stderr\n{}\n",
        text(&output.stdout),
        text(&output.stderr)
    )
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

#[test]
fn help_matches_the_snapshots() {
    insta::assert_snapshot!("help", transcript(&call(root(), &["--help"])));
    // This help text shows the current value of `TRIALNET_SEED`.
    let dir = tempfile::tempdir().unwrap();
    let mut command = trialnet(dir.path());
    command.env_remove(trialnet_host::env::SEED).env_remove("COLUMNS");
    let output = command.args(["run", "--help"]).output().unwrap();
    insta::assert_snapshot!("run-help", transcript(&output));
}

#[test]
fn list_explain_and_plan_match_the_snapshots() {
    insta::assert_snapshot!("list", transcript(&call(root(), &["list", "scenarios"])));
    insta::assert_snapshot!("explain", transcript(&call(root(), &["explain", "safety/fork"])));
    insta::assert_snapshot!(
        "explain-unknown",
        transcript(&call(root(), &["explain", "safety/fokr"]))
    );
    let arguments = ["plan", "scenarios/quickstart.toml", "--seed", "1"];
    insta::assert_snapshot!("plan", transcript(&call(root(), &arguments)));
}

#[test]
fn init_links_a_schema_that_git_ignores() {
    let dir = tempfile::tempdir().unwrap();
    let tests = dir.path().join("tests");
    std::fs::create_dir(&tests).unwrap();
    assert_eq!(call(dir.path(), &["init", "tests/a.toml"]).status.code(), Some(0));
    let read = |path: &str| std::fs::read_to_string(tests.join(path)).unwrap();
    let scenario = read("a.toml");
    let link = scenario.lines().next().unwrap().strip_prefix("#:schema ").unwrap();
    let schema: serde_json::Value = serde_json::from_str(&read(link)).unwrap();
    assert!(jsonschema::is_valid(&schema, &toml::from_str(&scenario).unwrap()));
    assert!(schema == trialnet_scenario::editor_schema(&trialnet_chains::BUILTIN));
    assert_eq!(read(".trialnet/.gitignore"), "*\n");
}

#[test]
fn invalid_and_missing_files_are_reported() {
    let arguments = [
        "validate",
        "fixtures/invalid/many-at-once.toml",
        "scenarios/devnode/kill-one.toml",
    ];
    insta::assert_snapshot!("validate", transcript(&call(root(), &arguments)));
    insta::assert_snapshot!("no-such-file", transcript(&call(root(), &["run", "no-such-file.toml"])));
}

#[test]
fn commands_expand_and_filter_a_matrix() {
    let file = "scenarios/devnode/matrix.toml";
    insta::assert_snapshot!("matrix-list", transcript(&call(root(), &["list", file])));
    insta::assert_snapshot!("matrix-validate", transcript(&call(root(), &["validate", file])));
    let only = ["plan", file, "--seed", "1", "--only", "validator-7"];
    insta::assert_snapshot!("matrix-plan", transcript(&call(root(), &only)));
    insta::assert_snapshot!("matrix-up", transcript(&call(root(), &["up", file])));
    let none = ["run", file, "--only", "validator-5"];
    insta::assert_snapshot!("matrix-none", transcript(&call(root(), &none)));
}

#[test]
fn plan_prints_one_json_document_for_each_run() {
    for backend in ["local", "kubernetes"] {
        let output = call(
            root(),
            &["plan", "scenarios/devnode/matrix.toml", "--json", "--backend", backend],
        );
        assert_eq!(output.status.code(), Some(0), "{}", transcript(&output));
        let plans = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<serde_json::Value>();
        let names: Vec<_> = plans.map(|plan| plan.unwrap()["scenario"].clone()).collect();
        assert_eq!(names, ["matrix-validator-4", "matrix-validator-7"]);
    }
}

/// Runs two matrix entries in parallel, twice each.
#[test]
#[ignore = "starts node processes"]
fn runs_of_a_matrix_are_repeated_and_compared() {
    let dir = tempfile::tempdir().unwrap();
    let text = "format = 2\nname = \"again\"\n[network]\nchain = \"devnode\"\n[network.groups.v]\nrole = \
                \"validator\"\n[matrix]\n\"groups.v.count\" = [1, 2]\n[[steps]]\nexpect.progress = { blocks = 1, \
                within = \"30s\" }\n";
    std::fs::write(dir.path().join("again.toml"), text).unwrap();
    let arguments = [
        "run",
        "again.toml",
        "--repeat",
        "2",
        "--jobs",
        "2",
        "--dir",
        "runs",
        "--seed",
        "3",
    ];
    let output = call(dir.path(), &arguments);
    let output_text = transcript(&output);
    assert_eq!(output.status.code(), Some(0), "{output_text}");
    for name in ["again-v-1", "again-v-2"] {
        assert!(
            output_text.contains(&format!("{name}  2 of 2 passed (100 %)")),
            "{output_text}"
        );
        assert!(output_text.contains(&format!("/4 {name} #2\n")), "{output_text}");
        for run_dir in [name.to_owned(), format!("{name}-2")] {
            let junit = std::fs::read_to_string(dir.path().join("runs").join(run_dir).join("junit.xml")).unwrap();
            assert!(junit.contains(&format!("<testsuite name=\"{name}\"")), "{junit}");
        }
    }
    assert!(
        output_text.contains("block_time.p50") && output_text.contains("seed 3 for all runs"),
        "{output_text}"
    );
    let output = call(dir.path(), &["report", "runs/again-v-1", "runs/again-v-2-2"]);
    let output_text = transcript(&output);
    assert_eq!(output.status.code(), Some(0), "{output_text}");
    for row in [
        "----- stdout\n|  | again-v-1 | again-v-2-2 |",
        "| verdict | passed | passed |",
        "| scenario | again-v-1 | again-v-2 |",
        "| seed | 3 | 3 |",
    ] {
        assert!(output_text.contains(row), "{row}: {output_text}");
    }
    let arguments = ["report", "runs/again-v-1", "runs/again-v-1-2", "--output", "both.html"];
    let output = call(dir.path(), &arguments);
    assert_eq!(output.status.code(), Some(0), "{}", transcript(&output));
    let page = std::fs::read_to_string(dir.path().join("both.html")).unwrap();
    assert!(
        page.contains(r#"<th scope="col">again-v-1<th scope="col">again-v-1-2"#),
        "{page}"
    );
}

#[test]
#[ignore = "starts node processes"]
fn until_fail_stops_at_the_first_failure() {
    let dir = tempfile::tempdir().unwrap();
    let text = "format = 2\nname = \"fails\"\n[network]\nchain = \"devnode\"\n[network.groups.v]\nrole = \
                \"validator\"\n[[steps]]\nexpect.height = { at_least = 1_000_000, within = '1s' }\n";
    std::fs::write(dir.path().join("fails.toml"), text).unwrap();
    let output = call(dir.path(), &["run", "fails.toml", "--until-fail", "--dir", "runs"]);
    let output_text = transcript(&output);
    assert_eq!(output.status.code(), Some(100), "{output_text}");
    assert!(output_text.contains("fails  0 of 1 passed (0 %)"), "{output_text}");
}

/// `init` also prints the next step.
#[test]
fn init_writes_a_valid_scenario_and_never_overwrites() {
    let dir = tempfile::tempdir().unwrap();
    insta::assert_snapshot!("init", transcript(&call(dir.path(), &["init"])));
    insta::assert_snapshot!("init-again", transcript(&call(dir.path(), &["init"])));
    for chain in ["cometbft", "ethereum-clique"] {
        let file = format!("{chain}.toml");
        assert_eq!(
            call(dir.path(), &["init", &file, "--chain", chain]).status.code(),
            Some(0)
        );
        let output = call(dir.path(), &["validate", &file]);
        assert_eq!(output.status.code(), Some(0), "{}", transcript(&output));
    }
}

#[test]
#[ignore = "starts node processes"]
fn the_scenario_written_by_init_passes() {
    let dir = tempfile::tempdir().unwrap();
    assert_eq!(call(dir.path(), &["init"]).status.code(), Some(0));
    let output = call(dir.path(), &["run", "scenario.toml", "--dir", "evidence"]);
    assert_eq!(output.status.code(), Some(0), "{}", transcript(&output));
}

#[test]
fn doctor_fails_if_a_version_of_the_scenario_has_no_binary_or_image() {
    let dir = tempfile::tempdir().unwrap();
    let scenario = r#"
format = 2
name = "missing"
[network]
chain = "cometbft"
version = "old"
groups.validator = { role = "validator", count = 4 }
[versions]
old = { binary = "/bin/sh", image = "example/chain:old", reported_version = "1" }
new = { binary = "no-such-binary", reported_version = "2" }
unused = { binary = "no-such-binary" }
[[steps]]
upgrade = { to = "new" }
"#;
    std::fs::write(dir.path().join("scenario.toml"), scenario).unwrap();
    for backend in ["local", "kubernetes"] {
        let output = call(dir.path(), &["doctor", "scenario.toml", "--backend", backend]);
        let text = transcript(&output);
        let state = |name: &str| text.lines().find(|line| line.contains(name))?.split(' ').next();
        assert_eq!(output.status.code(), Some(96), "{text}");
        assert_eq!(
            ["version old", "version new", "version unused"].map(state),
            [Some("ok"), Some("FAILED"), None],
            "{text}"
        );
    }
}

#[test]
fn doctor_lists_host_checks_and_no_missing_binaries() {
    let dir = tempfile::tempdir().unwrap();
    let output = trialnet(dir.path())
        .arg("doctor")
        .env("PATH", "/no/such/directory")
        .output()
        .unwrap();
    let filters = vec![
        (r"(run registry +)\S+", "${1}PATH"),
        (r"up to \d+", "up to N"),
        (r"\w+ +(disk faults|clock skew) .*\n(?: .*\n)*", "STATE    ${1}\n"),
    ];
    insta::with_settings!({ filters => filters }, { insta::assert_snapshot!("doctor", transcript(&output)) });
}

#[test]
fn nothing_starts_if_any_file_is_invalid() {
    let dir = tempfile::tempdir().unwrap();
    let run_dir = dir.path().join("runs");
    let (good, bad) = ("scenarios/quickstart.toml", "fixtures/invalid/corrupt.toml");
    let output = call(root(), &["run", good, bad, "--dir", run_dir.to_str().unwrap()]);
    assert_eq!(output.status.code(), Some(94), "{}", transcript(&output));
    assert!(!run_dir.exists(), "{}", transcript(&output));
}

#[test]
#[ignore = "starts node processes"]
fn keep_controls_whether_node_homes_are_removed() {
    let dir = tempfile::tempdir().unwrap();
    let scenario = |least: u32, window: &str| {
        format!(
            "format = 2\nname = \"kept\"\n[network]\nchain = \"devnode\"\n[network.groups.validator]\nrole = \
             \"validator\"\ncount = 1\n[[steps]]\nexpect.height = {{ at_least = {least}{window} }}\n"
        )
    };
    let files = [
        ("passes.toml", scenario(2, ", within = \"30s\"")),
        ("fails.toml", scenario(1_000_000, ", within = \"1s\"")),
    ];
    for (file, text) in &files {
        std::fs::write(dir.path().join(file), text).unwrap();
    }
    for (file, keep, code, kept) in [
        ("passes.toml", "never", 0, false),
        ("passes.toml", "on-failure", 0, false),
        ("passes.toml", "always", 0, true),
        ("fails.toml", "never", 100, false),
        ("fails.toml", "on-failure", 100, true),
    ] {
        let run_dir = dir.path().join(format!("{file}-{keep}"));
        let output = call(
            dir.path(),
            &["run", file, "--keep", keep, "--dir", run_dir.to_str().unwrap()],
        );
        assert_eq!(output.status.code(), Some(code), "{}", transcript(&output));
        let home = run_dir.join("homes/validator-0");
        assert_eq!(home.is_dir(), kept, "{file} --keep {keep}: {}", transcript(&output));
    }
}

#[test]
fn keep_is_rejected_on_kubernetes() {
    let refused = [
        "run",
        "scenarios/quickstart.toml",
        "--keep",
        "always",
        "--backend",
        "kubernetes",
    ];
    let output = call(root(), &refused);
    assert_eq!(output.status.code(), Some(2), "{}", transcript(&output));
    assert!(transcript(&output).contains("--hold"), "{}", transcript(&output));
}

/// Snapshot filters for host-dependent numbers and for lines with nondeterministic timing.
const FILTERS: &[(&str, &str)] = &[
    // The order of events from two processes varies, and heights are printed every ten seconds.
    (
        r"(?m)^ .*(restarted \(|tearing down|validator-0 (\d+|unreachable|down), ).*\n",
        "",
    ),
    // The turns of the proposers and the nodes' usage vary.
    (
        r"(?m)^(  (?:proposed|usage) +)\w.*\n(?: {13}.*\n)*",
        "${1}MEASUREMENTS\n",
    ),
    (r"(?m)^( *\| ).*\n(?: *\| .*\n)*", "${1}the last lines of the log\n"),
    (r"(?m)^ *\+?\d+\.\d+s  ", "   TIME  "),
    (r"\d+(\.\d+)?m?s after ready", "TIME after ready"),
    (r"\(\d+(\.\d+)?s\)", "(TIME)"),
    // The width of the numbers decides where these lines wrap.
    (
        r"exempt\s+for\s+\S+\s+of\s+\S+\s+\(kill\s+",
        "exempt for TIME of TIME (kill ",
    ),
    // The states end a block below the headers, unless the last step has ended just after a block.
    (
        r"hash-change, coverage(: .*\n) +app-state: 4 of 4 nodes, .*\n",
        "hash-change, app-state, coverage$1",
    ),
    // Checks share a line only if their exemptions, which differ by milliseconds, are rounded alike.
    (r"minority(: .*\n(?:.*\n)*?) +restarts: .*\n", "minority, restarts$1"),
    (r"(?m)^(  faults .*)\n {13}", "$1 "),
    (
        r"(up|verified|recovered|for|in) (after |in )?(\d+\.\d+s|\d+ ms)",
        "$1 ${2}TIME",
    ),
    (r"(start|run|settle|teardown) \d+(\.\d+)?s", "$1 TIME"),
    (r"pid \d+", "pid PID"),
    (r"(PASSED|FAILED) in \d+s", "$1 in TIME"),
    // The order of the stages varies.
    (r"(?m)^  stage .*\n(?:.* \d+\.\d\ds\n)+", "  the table of the stages\n"),
    (r"\d+ blocks? committed, ", "N blocks committed, "),
    (r"observed(:? +)validator-1 \d+", "observed${1}validator-1 N"),
    (r"\d+ of \d+ heights \(\d+ %\)", "N of N heights (N %)"),
    (r"heights 1-\d+(, \d+ of them read again)?", "heights 1-N"),
    (r"longest \S+ of", "longest TIME of"),
    (r"(at height|height|quorum at) \d+\b", "$1 N"),
];

/// Runs steps on four validators, checks the verdict and returns the output.
#[track_caller]
fn run(name: &str, expected: Verdict, steps: &str) -> String {
    let dir = tempfile::tempdir().unwrap();
    let text = format!(
        "format = 2\nname = \"{name}\"\ndescription = \"A run for a snapshot.\"\n[network]\nchain = \"devnode\"\n\
         [network.groups.validator]\nrole = \"validator\"\ncount = 4\n\
         [timeouts]\nsettle = \"2m\"\n[invariants]\nmax_stall = \"2m\"\n{steps}"
    );
    std::fs::write(dir.path().join("shown.toml"), text).unwrap();
    let arguments = ["run", "shown.toml", "--seed", "7", "--dir", "evidence", "--verbose"];
    let output = transcript(&call(dir.path(), &arguments));
    let report = std::fs::read(dir.path().join("evidence/verdict.json"));
    let report = report.unwrap_or_else(|_| panic!("no verdict:\n{output}"));
    assert_verdict(&serde_json::from_slice(&report).unwrap(), expected, &output);
    output
}

/// Writes a suite with a pass, an expected failure, a service that fails at its first start, and a real failure.
fn write_mixed_suite(dir: &Path) {
    let network = "[network]\nchain = 'devnode'\nvalidators = 1\n";
    let failure = "[[steps]]\nexpect.height = { at_least = 1_000_000, within = '1s' }\n";
    let outcome = "[outcome]\nverdict = 'expectation-failed'\n";
    let service = "[services.faucet]\nbinary = './once.sh'\nready = { log = 'ready' }\n";
    for (name, rest) in [
        ("a-passes", String::new()),
        ("b-expected", format!("{failure}{outcome}")),
        ("c-flaky", service.to_owned()),
        ("d-fails", failure.to_owned()),
    ] {
        let text = with_hang_guards(&format!("{network}{rest}"));
        std::fs::write(dir.join(format!("{name}.toml")), text).unwrap();
    }
    let script = "#!/bin/sh\n[ -e \"$0.failed\" ] && echo ready && exec sleep 600\ntouch \"$0.failed\"\nexit 1\n";
    std::fs::write(dir.join("once.sh"), script).unwrap();
    std::fs::set_permissions(dir.join("once.sh"), PermissionsExt::from_mode(0o755)).unwrap();
}

#[test]
#[ignore = "starts node processes"]
fn an_unexpected_pass_fails_and_becomes_the_latest_run() {
    let dir = tempfile::tempdir().unwrap();
    let text = "[network]\nchain = 'devnode'\nvalidators = 1\n[outcome]\nverdict = 'safety-violated'\n";
    std::fs::write(dir.path().join("fixed.toml"), with_hang_guards(text)).unwrap();
    for (arguments, code, expected) in [
        (&["run", "fixed.toml"][..], 100, "UNEXPECTED PASS"),
        (&["report"], 0, ".trialnet/latest/report.html"),
        (&["logs", "validator-0"], 0, "height"),
        (&["logs", "validator-1"], 2, "validator-0.devnode"),
    ] {
        let output = call(dir.path(), arguments);
        let text = transcript(&output);
        assert!(output.status.code() == Some(code) && text.contains(expected), "{text}");
    }
}

#[test]
fn a_warning_fails_validation_only_if_warnings_are_denied() {
    let file = "fixtures/invalid/quorum-halt-not-declared.toml";
    insta::assert_snapshot!("warning", transcript(&call(root(), &["validate", file])));
    for command in ["validate", "run"] {
        let output = call(root(), &[command, file, "--deny-warnings"]);
        assert_eq!(output.status.code(), Some(94), "{}", transcript(&output));
    }
}

mod gate {
    use super::*;

    #[test]
    #[ignore = "starts node processes"]
    fn a_verbose_run_prints_every_event_and_check() {
        let text = run(
            "passes",
            Verdict::Passed,
            "[[steps]]\nname = \"the chain runs\"\nexpect.height = { at_least = 2, within = \"2m\" }\n\
         [[steps]]\nid = \"victim\"\nkill = { nodes = [\"validator-2\"] }\n\
         [[steps]]\nexpect.progress = { blocks = 2, within = \"2m\" }\n\
         [[steps]]\nheal = [\"victim\"]\n\
         [[steps]]\nexpect.recovery = { of = \"victim\", within = \"2m\" }\n",
        );
        insta::with_settings!({ filters => FILTERS.to_vec() }, { insta::assert_snapshot!("passes", text) });
    }

    #[test]
    #[ignore = "starts node processes"]
    fn a_suite_retries_errors_honors_outcomes_and_merges_its_reports() {
        let dir = tempfile::tempdir().unwrap();
        write_mixed_suite(dir.path());
        let output = call(
            dir.path(),
            &["run", ".", "--retries", "1", "--json", "--markdown", "table.md"],
        );
        let text = transcript(&output);
        assert_eq!(output.status.code(), Some(100), "{text}");
        let results: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        let runs = results["runs"].as_array().unwrap().iter();
        let statuses: Vec<_> = runs.map(|run| run["status"].as_str().unwrap()).collect();
        assert_eq!(statuses, ["passed", "expected-failure", "flaky", "failed"], "{text}");
        let screen = String::from_utf8_lossy(&output.stderr);
        assert!(screen.lines().count() < 24, "{screen}");
        assert!(screen.ends_with("report  .trialnet/latest/index.html\n"), "{screen}");

        let read = |file: &str| std::fs::read_to_string(dir.path().join(file)).unwrap();
        let junit = read(".trialnet/latest/junit.xml");
        assert_eq!(
            (junit.matches("<testsuite ").count(), junit.matches("<failure ").count()),
            (4, 1)
        );
        for shown in [
            &*screen,
            &junit,
            &read("table.md"),
            &read(".trialnet/latest/index.html").replace("&#x2f;", "/"),
        ] {
            assert!(shown.contains("passed on attempt 2 (infra/service-exited)"), "{shown}");
        }
        let has_run = |name: &str| {
            dir.path()
                .join(".trialnet/latest")
                .join(name)
                .join("report.html")
                .is_file()
        };
        assert!(has_run("c-flaky") && has_run("c-flaky-2") && !has_run("d-fails-2"));
    }
}
