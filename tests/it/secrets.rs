//! A planted secret reaches no file and no output.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use crate::support;

/// The environment of trialnet: a secret parameter, a parameter that is only named like one, and no parameter.
const VARIABLES: [(&str, &str); 3] = [
    ("API_TOKEN", "to\\en+/Zq8LmN3vX7pR"),
    ("DB_PASSWORD", "pa\"ss&<H4kTy6wB9cJd"),
    ("DEPLOY_TOKEN", "deploy-U2sFe5gA1hVn"),
];
const API_KEY: &str = "api-key-M7oPq3iK8xWz";
const KEY_FILE: &str = "key-file-C6tRb4yD0lEj";

/// A project with `fixtures/secrets.toml`, which keeps the output of each command.
struct Project {
    dir: tempfile::TempDir,
    trialnet: fn(&Path) -> Command,
}

impl Project {
    fn new(trialnet: fn(&Path) -> Command) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let scenario = include_str!("../../fixtures/secrets.toml").to_owned() + &support::with_hang_guards("");
        fs::write(dir.path().join("scenario.toml"), scenario).unwrap();
        fs::write(dir.path().join("node.key"), KEY_FILE).unwrap();
        fs::set_permissions(dir.path().join("node.key"), fs::Permissions::from_mode(0o600)).unwrap();
        fs::create_dir(dir.path().join("out")).unwrap();
        Self { dir, trialnet }
    }

    /// Runs a command as in a CI job, and returns its standard output.
    #[track_caller]
    fn run(&self, arguments: &[&str], exit_code: i32) -> String {
        let mut command = (self.trialnet)(self.dir.path());
        command.args(arguments).envs(VARIABLES).env("GITHUB_ACTIONS", "true");
        let output = command.env("TRIALNET_LOG", "trialnet=trace").output().unwrap();
        let printed = String::from_utf8([&output.stdout[..], &output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(exit_code), "{arguments:?}: {printed}");
        let number = fs::read_dir(self.dir.path().join("out")).unwrap().count();
        fs::write(self.dir.path().join(format!("out/{number}-{}", arguments[0])), printed).unwrap();
        String::from_utf8(output.stdout).unwrap()
    }

    /// Like [`Self::run`], for a command that loads the scenario.
    #[track_caller]
    fn load(&self, line: &str, exit_code: i32) -> String {
        let line = format!("{line} scenario.toml --set api_key={API_KEY}");
        self.run(&line.split(' ').collect::<Vec<_>>(), exit_code)
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.dir.path().join(path)).unwrap()
    }

    /// Returns the files that trialnet has written or printed and that have a secret, each with the text found.
    fn leaks(&self) -> Vec<(PathBuf, String)> {
        let mut leaks = Vec::new();
        let mut pending = vec![self.dir.path().to_owned()];
        while let Some(path) = pending.pop() {
            if path.is_dir() {
                pending.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
            } else if path.is_file() && path != self.dir.path().join("node.key") {
                let content = String::from_utf8_lossy(&fs::read(&path).unwrap()).into_owned();
                let found = traces().into_iter().filter(|trace| content.contains(trace));
                leaks.extend(found.map(|trace| (path.clone(), trace)));
            }
        }
        leaks
    }
}

/// Returns texts of which any encoding of a secret has one: its last letters, which no escape changes, in plain text,
/// in hex, and in base64 at each offset.
fn traces() -> Vec<String> {
    let mut traces = Vec::new();
    for secret in VARIABLES.map(|(_, value)| value).into_iter().chain([API_KEY, KEY_FILE]) {
        let end = &secret[secret.len() - 12..];
        traces.extend([end[6..].to_owned(), hex::encode(end), hex::encode_upper(end)]);
        traces.extend((0..3).map(|offset| STANDARD.encode(&end[offset..offset + 9])));
    }
    traces
}

/// Runs `fixtures/secrets.toml` and a session of it on `backend`, with every command that reads either.
pub(crate) fn assert_no_leak(trialnet: fn(&Path) -> Command, backend: &str) {
    let project = Project::new(trialnet);
    for command in ["validate", "plan", "plan --json"] {
        project.load(&format!("{command} --backend {backend}"), 0);
    }
    project.load("render", 0);

    let run = format!("run --backend {backend} --dir suite --retries 1 --markdown summary.md --verbose --json");
    let printed: Value = serde_json::from_str(&project.load(&run, 100)).unwrap();
    let findings = printed["runs"][0]["report"]["findings"].as_array().unwrap();
    assert_eq!(findings.len(), 1, "{findings:?}");
    assert_eq!(findings[0]["step"], 6, "{findings:?}");
    assert!(findings[0]["observed"].to_string().contains("<secret:API_TOKEN"));
    let judged = project.run(&["judge", "suite/scenario", "--json"], 100);
    assert_eq!(
        serde_json::from_str::<Value>(&judged).unwrap(),
        printed["runs"][0]["report"]
    );
    project.run(&["report", "suite/scenario", "--output", "again.html"], 0);
    let logs = project.run(&["logs", "suite/scenario"], 0);
    for name in ["API_TOKEN", "DB_PASSWORD", "params.api_key", "node.key"] {
        assert!(logs.contains(&format!("<secret:{name}>")), "{name}: {logs}");
    }
    assert!(
        project
            .read("suite/scenario/logs/step.2.out")
            .contains("<secret:DEPLOY_TOKEN>")
    );

    project.load(&format!("up --backend {backend} --dir session"), 0);
    let argument = format!("--{}", VARIABLES[2].1);
    project.run(&["exec", "validator-0", "--", "trialnet", &argument], 2);
    project.run(&["inject", "--json", "run = { command = 'sh -c \"env; false\"' }"], 100);
    project.run(&["status"], 0);
    project.run(&["status", "--json"], 0);
    project.run(&["down", "--json"], 100);

    assert_eq!(project.leaks(), []);
}

#[test]
#[ignore = "starts node processes"]
fn no_command_writes_or_prints_a_planted_secret() {
    assert_no_leak(support::trialnet, "local");
}

/// Returns the exit code and the output of `plan --json` for a scenario with this `parameter`.
fn plan(parameter: &str, value: Option<&str>) -> (Option<i32>, String) {
    let dir = tempfile::tempdir().unwrap();
    let network = "network = { chain = 'devnode', validators = 1, env.DENOM = '{{ params.token }}' }";
    fs::write(
        dir.path().join("a.toml"),
        format!("params.token = {parameter}\n{network}"),
    )
    .unwrap();
    let mut command = support::trialnet(dir.path());
    command.args(["plan", "a.toml", "--json"]).env_remove("TOKEN");
    let output = command.envs(value.map(|value| ("TOKEN", value))).output().unwrap();
    (output.status.code(), String::from_utf8(output.stdout).unwrap())
}

#[test]
fn a_parameter_that_is_named_like_a_credential_is_masked_unless_it_opts_out() {
    let (code, masked) = plan("{ env = 'TOKEN' }", Some("ibc/27394FB0"));
    assert_eq!(code, Some(0));
    assert!(
        masked.contains("<secret:TOKEN>") && !masked.contains("27394FB0"),
        "{masked}"
    );
    let (_, shown) = plan("{ env = 'TOKEN', secret = false }", Some("ibc/27394FB0"));
    assert!(shown.contains("ibc/27394FB0") && !shown.contains("<secret:"), "{shown}");
}

#[test]
fn a_stored_scenario_needs_its_credentials_again() {
    let stored = "{ env = 'TOKEN', default = '<secret:TOKEN>' }";
    assert_eq!(plan(stored, Some("a1b2c3d4")).0, Some(0));
    let (code, printed) = plan(stored, None);
    assert_eq!(code, Some(94));
    assert!(printed.contains("set the environment variable TOKEN"), "{printed}");
}
