//! Whole calls of the program as a user sees them: exit code, stdout, stderr.

use std::path::Path;
use std::process::Output;

use trialnet_model::verdict::Verdict;

use crate::support::{assert_verdict, trialnet};

fn call(place: &Path, arguments: &[&str]) -> Output {
    let state = tempfile::tempdir().unwrap();
    trialnet(state.path())
        .args(arguments)
        .current_dir(place)
        .env_remove("COLUMNS")
        .output()
        .unwrap()
}

/// What was seen.
fn seen(output: &Output) -> String {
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
fn help() {
    insta::assert_snapshot!("help", seen(&call(root(), &["--help"])));
    // This help text shows the current value of `TRIALNET_SEED`.
    let place = tempfile::tempdir().unwrap();
    let mut command = trialnet(place.path());
    command.env_remove(trialnet_model::env::SEED).env_remove("COLUMNS");
    let output = command.args(["run", "--help"]).output().unwrap();
    insta::assert_snapshot!("run-help", seen(&output));
}

#[test]
fn lists_explains_and_plans() {
    insta::assert_snapshot!("list", seen(&call(root(), &["list", "scenarios"])));
    insta::assert_snapshot!("explain", seen(&call(root(), &["explain", "safety/fork"])));
    insta::assert_snapshot!("explain-unknown", seen(&call(root(), &["explain", "safety/fokr"])));
    let arguments = ["plan", "scenarios/quickstart.toml", "--seed", "1"];
    insta::assert_snapshot!("plan", seen(&call(root(), &arguments)));
}

#[test]
fn a_file_with_several_problems() {
    let arguments = [
        "validate",
        "fixtures/invalid/many-at-once.toml",
        "scenarios/kill-one.toml",
    ];
    insta::assert_snapshot!("validate", seen(&call(root(), &arguments)));
    insta::assert_snapshot!("no-such-file", seen(&call(root(), &["run", "no-such-file.toml"])));
}

#[test]
fn a_file_with_a_matrix() {
    let file = "scenarios/sizes.toml";
    insta::assert_snapshot!("matrix-list", seen(&call(root(), &["list", file])));
    insta::assert_snapshot!("matrix-validate", seen(&call(root(), &["validate", file])));
    let only = ["plan", file, "--seed", "1", "--only", "validator-7"];
    insta::assert_snapshot!("matrix-plan", seen(&call(root(), &only)));
    insta::assert_snapshot!("matrix-up", seen(&call(root(), &["up", file])));
    let none = ["run", file, "--only", "validator-5"];
    insta::assert_snapshot!("matrix-none", seen(&call(root(), &none)));
}

#[test]
fn plan_prints_one_json_document_for_each_run() {
    for backend in ["local", "kubernetes"] {
        let output = call(
            root(),
            &["plan", "scenarios/sizes.toml", "--json", "--backend", backend],
        );
        assert_eq!(output.status.code(), Some(0), "{}", seen(&output));
        let plans = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<serde_json::Value>();
        let names: Vec<_> = plans.map(|plan| plan.unwrap()["scenario"].clone()).collect();
        assert_eq!(names, ["sizes-validator-4", "sizes-validator-7"]);
    }
}

/// Two runs of a matrix side by side, twice each.
#[test]
#[ignore = "starts node processes"]
fn runs_of_a_matrix_are_repeated_and_compared() {
    let place = tempfile::tempdir().unwrap();
    let text = "format = 1\nname = \"again\"\n[network]\nchain = \"devnode\"\n[network.groups.v]\nrole = \"validator\"\n\
                [matrix]\n\"groups.v.count\" = [1, 2]\n[[steps]]\nexpect.progress = { blocks = 1, within = \"30s\" }\n";
    std::fs::write(place.path().join("again.toml"), text).unwrap();
    let arguments = [
        "run",
        "again.toml",
        "--repeat",
        "2",
        "--jobs",
        "2",
        "--run-dir",
        "runs",
        "--seed",
        "3",
    ];
    let output = call(place.path(), &arguments);
    let told = seen(&output);
    assert_eq!(output.status.code(), Some(0), "{told}");
    for name in ["again-v-1", "again-v-2"] {
        assert!(told.contains(&format!("{name}  2 of 2 passed (100 %)")), "{told}");
        assert!(
            told.contains(&format!("trialnet run again.toml --only {name} --seed 3")),
            "{told}"
        );
        for folder in [name.to_owned(), format!("{name}-2")] {
            let junit = std::fs::read_to_string(place.path().join("runs").join(folder).join("junit.xml")).unwrap();
            assert!(junit.contains(&format!("<testsuite name=\"{name}\"")), "{junit}");
        }
    }
    assert!(
        told.contains("time between blocks") && told.contains("seed 3 each time"),
        "{told}"
    );
    let output = call(place.path(), &["report", "runs/again-v-1", "runs/again-v-2-2"]);
    let told = seen(&output);
    assert_eq!(output.status.code(), Some(0), "{told}");
    for row in [
        "----- stdout\n| | again-v-1 | again-v-2-2 |",
        "| verdict | passed | passed |",
        "| scenario | again-v-1 | again-v-2 |",
        "| seed | 3 | 3 |",
    ] {
        assert!(told.contains(row), "{row}: {told}");
    }
    let arguments = ["report", "runs/again-v-1", "runs/again-v-1-2", "--out", "both.html"];
    let output = call(place.path(), &arguments);
    assert_eq!(output.status.code(), Some(0), "{}", seen(&output));
    let page = std::fs::read_to_string(place.path().join("both.html")).unwrap();
    assert!(page.contains("<th>again-v-1</th><th>again-v-1-2</th>"), "{page}");
}

#[test]
#[ignore = "starts node processes"]
fn again_and_again_until_one_fails() {
    let place = tempfile::tempdir().unwrap();
    let text = "format = 1\nname = \"fails\"\n[network]\nchain = \"devnode\"\n[network.groups.v]\nrole = \"validator\"\n\
                [[steps]]\nexpect.height = { at_least = 1_000_000 }\n";
    std::fs::write(place.path().join("fails.toml"), text).unwrap();
    let output = call(
        place.path(),
        &["run", "fails.toml", "--until-fail", "--run-dir", "runs"],
    );
    let told = seen(&output);
    assert_eq!(output.status.code(), Some(100), "{told}");
    assert!(told.contains("fails  0 of 1 passed (0 %)"), "{told}");
}

/// `init` writes a valid scenario, prints the next step and never overwrites a file.
#[test]
fn the_first_file_of_a_new_user() {
    let place = tempfile::tempdir().unwrap();
    insta::assert_snapshot!("init", seen(&call(place.path(), &["init"])));
    insta::assert_snapshot!("init-again", seen(&call(place.path(), &["init"])));
    for chain in ["cometbft", "ethereum"] {
        let file = format!("{chain}.toml");
        assert_eq!(
            call(place.path(), &["init", &file, "--chain", chain]).status.code(),
            Some(0)
        );
        let output = call(place.path(), &["validate", &file]);
        assert_eq!(output.status.code(), Some(0), "{}", seen(&output));
    }
}

#[test]
#[ignore = "starts node processes"]
fn the_scenario_written_by_init_passes() {
    let place = tempfile::tempdir().unwrap();
    assert_eq!(call(place.path(), &["init"]).status.code(), Some(0));
    let output = call(place.path(), &["run", "scenario.toml", "--run-dir", "evidence"]);
    assert_eq!(output.status.code(), Some(0), "{}", seen(&output));
}

#[test]
fn doctor_fails_if_a_version_of_the_scenario_has_no_binary_or_image() {
    let place = tempfile::tempdir().unwrap();
    let scenario = r#"
format = 1
name = "missing"
[network]
chain = "cometbft"
version = "old"
groups.validator = { role = "validator", count = 4 }
[versions]
old = { binary = "/bin/sh", image = "example/chain:old", reports = "1" }
new = { binary = "no-such-binary", reports = "2" }
unused = { binary = "no-such-binary" }
[[steps]]
upgrade = { to = "new" }
"#;
    std::fs::write(place.path().join("scenario.toml"), scenario).unwrap();
    for backend in ["local", "kubernetes"] {
        let output = call(place.path(), &["doctor", "scenario.toml", "--backend", backend]);
        let text = seen(&output);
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
fn what_this_machine_has() {
    let place = tempfile::tempdir().unwrap();
    let output = trialnet(place.path())
        .arg("doctor")
        .env("PATH", "/no/such/folder")
        .output()
        .unwrap();
    let filters = vec![(r"(registry of runs +)\S+", "${1}PATH"), (r"up to \d+", "up to N")];
    insta::with_settings!({ filters => filters }, { insta::assert_snapshot!("doctor", seen(&output)) });
}

#[test]
fn one_bad_file_of_several_and_nothing_is_started() {
    let place = tempfile::tempdir().unwrap();
    let folder = place.path().join("runs");
    let (good, bad) = ("scenarios/quickstart.toml", "fixtures/invalid/corrupt.toml");
    let output = call(root(), &["run", good, bad, "--run-dir", folder.to_str().unwrap()]);
    assert_eq!(output.status.code(), Some(94), "{}", seen(&output));
    assert!(!folder.exists(), "{}", seen(&output));
}

#[test]
#[ignore = "starts node processes"]
fn homes_are_kept_as_it_was_asked() {
    let place = tempfile::tempdir().unwrap();
    let scenario = |least: u32, window: &str| {
        format!(
            "format = 1\nname = \"kept\"\n[network]\nchain = \"devnode\"\n[network.groups.validator]\nrole = \"validator\"\ncount = 1\n\
             [[steps]]\nexpect.height = {{ at_least = {least}{window} }}\n"
        )
    };
    let files = [
        ("passes.toml", scenario(2, ", within = \"30s\"")),
        ("fails.toml", scenario(1_000_000, "")),
    ];
    for (file, text) in &files {
        std::fs::write(place.path().join(file), text).unwrap();
    }
    for (file, keep, code, kept) in [
        ("passes.toml", "never", 0, false),
        ("passes.toml", "on-failure", 0, false),
        ("passes.toml", "always", 0, true),
        ("fails.toml", "never", 100, false),
        ("fails.toml", "on-failure", 100, true),
    ] {
        let folder = place.path().join(format!("{file}-{keep}"));
        let output = call(
            place.path(),
            &["run", file, "--keep", keep, "--run-dir", folder.to_str().unwrap()],
        );
        assert_eq!(output.status.code(), Some(code), "{}", seen(&output));
        let home = folder.join("homes/validator-0");
        assert_eq!(home.is_dir(), kept, "{file} --keep {keep}: {}", seen(&output));
    }
}

#[test]
fn keep_is_refused_on_kubernetes() {
    let refused = [
        "run",
        "scenarios/quickstart.toml",
        "--keep",
        "always",
        "--backend",
        "kubernetes",
    ];
    let output = call(root(), &refused);
    assert_eq!(output.status.code(), Some(2), "{}", seen(&output));
    assert!(seen(&output).contains("trialnet up"), "{}", seen(&output));
}

/// Numbers that the machine decides, and lines that come when they come.
const FILTERS: &[(&str, &str)] = &[
    // The order of what two processes say is theirs, and heights are said every ten seconds.
    (
        r"(?m)^ .*(started again|tearing down|validator-0 (\d+|silent|down), ).*\n",
        "",
    ),
    (r"(?m)^( *\| ).*\n(?: *\| .*\n)*", "${1}the last lines of the log\n"),
    (r"(?m)^ *\+?\d+\.\d+s  ", "   TIME  "),
    (r"\d+(\.\d+)?m?s after ready", "TIME after ready"),
    (r"\(\d+(\.\d+)?s\)", "(TIME)"),
    (
        r"(up|verified|over|recovered|for|in) (after |in )?\d+\.\d+s",
        "$1 ${2}TIME",
    ),
    (r"(start|run|settle|teardown) \d+(\.\d+)?s", "$1 TIME"),
    (r"pid \d+", "pid PID"),
    // The width of the numbers decides where this line wraps.
    (r"\d+\s+blocks?\s+committed,\s+", "N blocks committed, "),
    (r"seen( +)validator-1 \d+", "seen${1}validator-1 N"),
    (r"\d+ of \d+ heights \(\d+ %\)", "N of N heights (N %)"),
    (r"(at height|height|quorum at) \d+\b", "$1 N"),
];

/// Runs steps on four validators, checks the verdict and returns the output.
#[track_caller]
fn run(name: &str, expected: Verdict, steps: &str) -> String {
    let place = tempfile::tempdir().unwrap();
    let text = format!(
        "format = 1\nname = \"{name}\"\nabout = \"A run for a snapshot.\"\n[network]\nchain = \"devnode\"\n\
         [network.groups.validator]\nrole = \"validator\"\ncount = 4\n\
         [limits]\nsettle = \"2m\"\n[invariants]\nmax_stall = \"2m\"\n{steps}"
    );
    std::fs::write(place.path().join("shown.toml"), text).unwrap();
    let arguments = ["run", "shown.toml", "--seed", "7", "--run-dir", "evidence"];
    let output = seen(&call(place.path(), &arguments));
    let report = std::fs::read(place.path().join("evidence/verdict.json"));
    let report = report.unwrap_or_else(|_| panic!("no verdict:\n{output}"));
    assert_verdict(&serde_json::from_slice(&report).unwrap(), expected, &output);
    output
}

#[test]
#[ignore = "starts node processes"]
fn a_run_that_passes_in_plain_lines() {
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
fn a_run_that_fails_in_plain_lines() {
    let text = run(
        "fails",
        Verdict::ExpectationFailed,
        "[[steps]]\nexpect.height = { nodes = [\"validator-1\"], at_most = 2, for = \"2m\" }\n\
         [[steps]]\nexpect.progress = { blocks = 2, within = \"2m\" }\n",
    );
    insta::with_settings!({ filters => FILTERS.to_vec() }, { insta::assert_snapshot!("fails", text) });
}
