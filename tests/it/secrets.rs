//! A planted secret reaches no file and no output.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use crate::support;

/// The environment of trialnet: a secret parameter, a parameter that is only named like one, no parameter, a
/// mnemonic, and a secret parameter that no pod's own process uses.
const VARIABLES: [(&str, &str); 5] = [
    ("API_TOKEN", "to\\en+/Zq8LmN3vX7pR"),
    ("DB_PASSWORD", "pa\"ss&<H4kTy6wB9cJd"),
    ("DEPLOY_TOKEN", "deploy-U2sFe5gA1hVn"),
    ("WALLET", MNEMONIC),
    ("HOST_ONLY", "host-B3wXk7uD5mQa"),
];
/// A test vector of BIP-39.
const MNEMONIC: &str = "legal winner thank year wave sausage worth useful legal winner thank yellow";
const URL_PASSWORD: &str = "url-N8vGt2zL6yRc";
/// The value of a variable that only the sender of a step has.
const LATE_TOKEN: &str = "late-P5jHs9eW4fKb";
/// A password that only the URL in a sent step has.
const SENT_PASSWORD: &str = "sent-T7cYd3qM1gZu";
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
        self.run_with(&[], arguments, exit_code)
    }

    /// Like [`Self::run`], with further environment variables.
    #[track_caller]
    fn run_with(&self, env: &[(&str, &str)], arguments: &[&str], exit_code: i32) -> String {
        let mut command = (self.trialnet)(self.dir.path());
        command.args(arguments).envs(VARIABLES).env("GITHUB_ACTIONS", "true");
        // The name of a key in a keyring, which is also a word of every scenario.
        command.env("KEY", "validator").envs(env.iter().copied());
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
        let line = format!("{line} scenario.toml {}", assignments());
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

fn assignments() -> String {
    format!("--set api_key={API_KEY} --set database=postgres://me:{URL_PASSWORD}@localhost/blocks")
}

/// Returns texts of which any encoding of a secret has one: its last letters, which no escape changes, in plain text,
/// in hex, and in base64 at each offset.
fn traces() -> Vec<String> {
    let mut traces = Vec::new();
    let others = [API_KEY, KEY_FILE, URL_PASSWORD, LATE_TOKEN, SENT_PASSWORD];
    for secret in VARIABLES.map(|(_, value)| value).into_iter().chain(others) {
        // The last word of the mnemonic is also a color of the reports.
        let secret = secret.trim_suffix(" legal winner thank yellow");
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
    assert!(project.load("render", 0).contains("name: validator-0"));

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
    let step = format!("run = 'ls --{LATE_TOKEN} --db=https://me:{SENT_PASSWORD}@localhost'");
    project.run_with(&[("LATE_TOKEN", LATE_TOKEN)], &["inject", &step], 100);
    project.run(&["status"], 0);
    project.run(&["status", "--json"], 0);
    project.run(&["down", "--json"], 100);
    for stored in ["session/scenario.toml", "session/replay.toml"] {
        let line = format!("validate {stored} --backend {backend} {}", assignments());
        project.run(&line.split(' ').collect::<Vec<_>>(), 0);
    }

    assert_eq!(project.leaks(), []);
}

/// A scenario whose secrets reach no file of a node.
const SAVING: &str = r#"
params.token = { env = "DEPLOY_TOKEN" }
params.wallet = { env = "WALLET" }

[network]
chain = "devnode"
validators = 1
block_time = "200ms"
env.TOKEN = "{{ params.token }} {{ params.wallet }}"
"#;

#[test]
#[ignore = "starts node processes"]
fn no_saved_state_or_log_has_a_secret_of_a_parameter_or_a_sent_step() {
    let project = Project::new(support::trialnet);
    let write = |name: &str, rest: &str| {
        let text = format!("{SAVING}{rest}\n{}", support::with_hang_guards(""));
        fs::write(project.dir.path().join(name), text).unwrap();
    };
    let step = "[[steps]]\nexpect.progress = { blocks = 1, within = '1m' }";
    write("save.toml", &format!("data.save = 'state.tar'\n{step}"));
    project.run(&["run", "save.toml", "--keep", "always", "--dir", "saved"], 0);
    assert!(project.read("saved/homes/state.json").contains("<secret:DEPLOY_TOKEN>"));
    write("load.toml", &format!("data.from = 'state.tar'\n{step}"));
    project.run(&["run", "load.toml", "--keep", "always", "--dir", "loaded"], 0);

    let follower = "[services.follower]\nbinary = 'tail'\nargs = ['-f', '-n+1', '{{ params.file }}']";
    let file = tempfile::NamedTempFile::new().unwrap();
    write(
        "up.toml",
        &follower.replace("{{ params.file }}", &file.path().to_string_lossy()),
    );
    project.run(&["up", "up.toml", "--state", "kept", "--dir", "session"], 0);
    for step in [
        format!(
            "run = ['sh', '-c', 'echo got {LATE_TOKEN} >> {}']",
            file.path().display()
        ),
        format!("expect.log = {{ nodes = 'follower', contains = 'got {LATE_TOKEN}', within = '1m' }}"),
    ] {
        project.run_with(&[("LATE_TOKEN", LATE_TOKEN)], &["inject", &step], 0);
    }
    project.run(&["down"], 0);
    assert!(project.run(&["logs", "session"], 0).contains("got <secret:LATE_TOKEN>"));
    assert_eq!(project.leaks(), []);

    let plan = project.run_with(&[("LATE_TOKEN", LATE_TOKEN)], &["plan", "session/replay.toml"], 0);
    assert!(plan.contains("<secret:LATE_TOKEN>"), "{plan}");
}

/// Returns the objects of `fixtures/secrets.toml` with further `keys` of its service, as a cluster would get them.
fn render(keys: &str) -> Vec<Value> {
    let project = Project::new(support::trialnet);
    let scenario = project
        .read("scenario.toml")
        .replace("ready.log", &format!("{keys}\nready.log"));
    fs::write(project.dir.path().join("scenario.toml"), scenario).unwrap();
    // Otherwise trialnet hashes its own binary for the image tag.
    fs::write(
        project.dir.path().join("cluster.toml"),
        "agent_image = 'example/trialnet:1'",
    )
    .unwrap();
    serde_saphyr::from_multiple(&project.load("render --show-secrets --cluster-file cluster.toml", 0)).unwrap()
}

#[test]
fn only_a_secret_holds_a_planted_secret_or_a_generated_key() {
    let objects = render("env.SIGNER = 'marker-{{ nodes[0].keys.secp256k1.private | fromhex | b64encode }}'");
    let mut traces = traces();
    traces.extend(["marker-", "\\\"private\\\"", "<secret:DB_PASSWORD", "<secret:params"].map(str::to_owned));
    for object in objects.iter().filter(|object| object["kind"] != "Secret") {
        let text = object.to_string();
        let found: Vec<_> = traces.iter().filter(|trace| text.contains(*trace)).collect();
        assert!(found.is_empty(), "{found:?} in {text}");
    }
}

#[test]
fn a_pod_gets_only_the_secret_parameters_that_it_uses() {
    let objects = render("");
    let mut users = Vec::new();
    for object in &objects {
        let text = object.to_string();
        assert!(!text.contains("envFrom") && !text.contains("HOST_ONLY"), "{text}");
        if text.contains("secretKeyRef") {
            users.push(object["metadata"]["name"].as_str().unwrap());
        }
    }
    assert_eq!(users, ["validator-0", "printer"]);
    for name in users {
        let find = |kind: &str| {
            let mut all = objects.iter();
            all.find(|object| object["kind"] == kind && object["metadata"]["name"] == name)
        };
        let container = &find("StatefulSet").unwrap()["spec"]["template"]["spec"]["containers"][0];
        let source = &container["env"][0]["valueFrom"]["secretKeyRef"];
        assert_eq!(container["env"][0]["name"], "TRIALNET_SECRET_API_TOKEN");
        assert_eq!(source["name"], name);
        assert!(find("Secret").unwrap()["data"][source["key"].as_str().unwrap()].is_string());
    }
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

#[test]
fn a_filter_does_not_unmask_a_parameter() {
    let dir = tempfile::tempdir().unwrap();
    let scenario = r#"
        params = { db_password = "", url = "" }
        [network]
        chain = "devnode"
        validators = 1
        files."upper.txt" = "{{ params.db_password | upper }}"
        files."host.txt" = "{{ (params.url | split('@'))[-1] }}"
        env.MODE = "{{ 'protected' if params.db_password else 'open' }}"
    "#;
    fs::write(dir.path().join("a.toml"), scenario).unwrap();
    let url = format!("url=http://me:{URL_PASSWORD}@database.test");
    for command in ["plan --json", "render"] {
        let mut trialnet = support::trialnet(dir.path());
        trialnet.args(command.split(' '));
        trialnet.args(["a.toml", "--set", "db_password=Nn2urlPassQ", "--set", &url]);
        let printed = crate::stopping::capture(&mut trialnet, 0);
        assert!(!printed.contains("NN2URLPASSQ"), "{printed}");
        assert!(
            printed.contains("database.test") && printed.contains("protected"),
            "{printed}"
        );
    }
}

#[test]
fn a_parameter_is_masked_if_it_gives_a_mnemonic_or_has_a_password() {
    let dir = tempfile::tempdir().unwrap();
    let scenario = r#"
        params = { head = { env = "HEAD" }, tail = { env = "TAIL" }, urls = { default = [""] } }
        [network]
        chain = "ethereum-clique"
        validators = 1
        accounts.alice = { mnemonic = "{{ params.head }} {{ params.tail }}", balance = "1ether" }
        env.KEY = "{{ accounts.alice.private_key }}"
    "#;
    fs::write(dir.path().join("a.toml"), scenario).unwrap();
    let (head, tail) = MNEMONIC.split_once(" worth ").unwrap();
    let mut command = support::trialnet(dir.path());
    command.env("HEAD", head).env("TAIL", format!("worth {tail}"));
    let urls = format!("urls=['http://a', 'http://me:{URL_PASSWORD}@b']");
    let output = command
        .args(["plan", "a.toml", "--json", "--set", &urls])
        .output()
        .unwrap();
    let plan = String::from_utf8(output.stdout).unwrap();
    assert!(plan.contains("<secret:HEAD> <secret:TAIL>"), "{plan}");
    assert!(plan.contains("http://me:<secret:params.urls.part1>@b"), "{plan}");
    assert!(!plan.contains("sausage") && !plan.contains(URL_PASSWORD), "{plan}");
}

mod gate {
    use super::*;

    #[test]
    #[ignore = "starts node processes"]
    fn no_command_writes_or_prints_a_planted_secret() {
        assert_no_leak(support::trialnet, "local");
    }
}
