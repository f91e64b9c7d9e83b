//! Runs scripts in copies of `fixtures/flags/project`, out of reach of any real cluster or container engine.
//!
//! `PATH` has only trialnet, a few tools and `fixtures/flags/bin`. Each kubeconfig leads to a mock API server.

use std::collections::BTreeSet;
use std::fmt;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};

use fs_err as fs;
use http::{Method, StatusCode, Uri};
use serde_json::{Value, json};

use super::table::Script;
use crate::support;

const TOOLS: [&str; 12] = [
    "cat", "cp", "grep", "gzip", "mkdir", "readlink", "rm", "sed", "sh", "sleep", "tar", "touch",
];

/// The kubeconfig files of a project, with their contexts. The first context is the current one.
const KUBECONFIGS: [(&str, &[&str]); 2] = [
    (
        "kubeconfig",
        &["current", "mock", "kind-named", "k3d-named", "from-file"],
    ),
    ("other-kubeconfig", &["elsewhere"]),
];

pub(super) fn fixtures() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/flags")
}

pub(super) struct Sandbox {
    root: tempfile::TempDir,
    /// Runs the API servers.
    runtime: tokio::runtime::Runtime,
}

/// What a script has done.
pub(super) struct Observation {
    script: String,
    pub(super) exit_code: i32,
    /// Stdout, followed by stderr.
    pub(super) output: String,
    /// The paths in the project afterwards.
    pub(super) files: BTreeSet<String>,
    pub(super) requests: Vec<String>,
}

impl Observation {
    pub(super) fn has(&self, text: &str) -> bool {
        self.output.contains(text)
    }
}

impl fmt::Display for Observation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "$ {}\n{:.1500}\nexit code {}",
            self.script, self.output, self.exit_code
        )?;
        self.requests
            .iter()
            .try_for_each(|request| writeln!(f, "{request:.150}"))
    }
}

impl Sandbox {
    /// Creates the project `shared`, and runs the `setup` scripts in it. `programs` are added to `PATH`.
    pub(super) fn new(programs: &[String], setup: &[String]) -> Self {
        let sandbox = Self {
            root: tempfile::tempdir().unwrap(),
            runtime: tokio::runtime::Runtime::new().unwrap(),
        };
        let bin = sandbox.root.path().join("bin");
        fs::create_dir(&bin).unwrap();
        symlink(support::exe(), bin.join("trialnet")).unwrap();
        for tool in TOOLS.into_iter().chain(programs.iter().map(String::as_str)) {
            symlink(support::require_binary(tool), bin.join(tool)).unwrap();
        }
        copy_project(&sandbox.shared());
        for text in setup {
            let seen = sandbox.run(text, false, &sandbox.shared());
            assert_eq!(seen.exit_code, 0, "{seen}");
        }
        sandbox
    }

    fn shared(&self) -> PathBuf {
        self.root.path().join("shared")
    }

    /// Runs a script in the shared project, or else in a new one.
    pub(super) fn observe(&self, script: &Script, is_shared: bool) -> Observation {
        if is_shared {
            return self.run(&script.text, script.has_flag, &self.shared());
        }
        let project = tempfile::tempdir_in(&self.root).unwrap();
        copy_project(project.path());
        let seen = self.run(&script.text, script.has_flag, project.path());
        self.end_networks(project.path());
        seen
    }

    fn run(&self, script: &str, has_flag: bool, project: &Path) -> Observation {
        let requests = self.start_api_server(project);
        let mut shell = self.shell(script, project);
        let output = shell.envs(has_flag.then_some(("HAS_FLAG", "1"))).output().unwrap();
        let paths = list_paths(project);
        Observation {
            script: script.to_owned(),
            exit_code: output.status.code().unwrap_or(-1),
            output: String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
            files: paths.iter().map(|path| path.display().to_string()).collect(),
            requests: requests.lock().unwrap().clone(),
        }
    }

    fn shell(&self, script: &str, project: &Path) -> Command {
        let path = std::env::join_paths([self.root.path().join("bin"), fixtures().join("bin")]).unwrap();
        let mut shell = Command::new(self.root.path().join("bin/sh"));
        support::isolate(shell.env_clear(), project)
            .args(["-c", script])
            .current_dir(project)
            .env("PATH", path)
            .env("HOME", project)
            .env("KUBECONFIG", project.join("kubeconfig"))
            .env("FIXTURES", fixtures().join(".."))
            // The rows state seeds, so they must not meet the random one of the full suite.
            .env(trialnet_host::env::SEED, "1")
            .stdin(Stdio::null());
        shell
    }

    fn end_networks(&self, project: &Path) {
        if fs::read_dir(project.join("state/runs")).is_ok_and(|mut runs| runs.next().is_some()) {
            // A panic here would hide that of the test.
            drop(self.shell("trialnet down --all --now", project).output());
        }
    }

    /// Starts an API server, and writes the kubeconfig files of `project` for it. Returns the list of its requests.
    fn start_api_server(&self, project: &Path) -> Arc<Mutex<Vec<String>>> {
        let requests = Arc::new(Mutex::new(Vec::new()));
        let log = Arc::clone(&requests);
        let handler = move |method: Method, uri: Uri, body: String| async move {
            log.lock().unwrap().push(format!("{method} {} {body}", uri.path()));
            let (status, document) = respond(&method, uri.path(), &body);
            (status, document.to_string())
        };
        let address = self.runtime.block_on(trialnet_testutil::serve(handler));
        for (file, names) in KUBECONFIGS {
            let contexts = names
                .iter()
                .map(|name| json!({ "name": name, "context": { "cluster": "mock" } }));
            let config = json!({
                "current-context": names[0],
                "contexts": Value::from_iter(contexts),
                "clusters": [{ "name": "mock", "cluster": { "server": format!("http://{address}") } }],
            });
            fs::write(project.join(file), config.to_string()).unwrap();
        }
        requests
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        self.end_networks(&self.shared());
    }
}

/// Responds like an empty cluster that stores nothing, and admits a run's lease but no other workload.
fn respond(method: &Method, path: &str, body: &str) -> (StatusCode, Value) {
    let reject = |code: StatusCode, reason: &str| {
        let status = json!({ "status": "Failure", "code": code.as_u16(), "reason": reason, "message": "by the mock" });
        (code, status)
    };
    let mut object: Value = serde_json::from_str(body).unwrap_or_default();
    if path == "/version" {
        object = json!({ "major": "1", "minor": "33", "gitVersion": "v1.33.0" });
    } else if path.ends_with("accessreviews") {
        object["status"] = json!({ "allowed": true });
    } else if method == Method::GET && path.ends_with('s') {
        object = json!({ "metadata": {}, "items": [] });
    } else if method == Method::GET || method == Method::DELETE {
        return reject(StatusCode::NOT_FOUND, "NotFound");
    } else if body.contains("\"containers\"") && object["metadata"]["name"] != "trialnet-lease" {
        return reject(StatusCode::UNPROCESSABLE_ENTITY, "Invalid");
    } else {
        object["metadata"]["uid"] = json!("mock");
        if object["kind"] == "Service" {
            object["spec"]["clusterIP"] = json!("127.0.0.1");
        }
    }
    (StatusCode::OK, object)
}

fn copy_project(target: &Path) {
    let source = fixtures().join("project");
    fs::create_dir_all(target).unwrap();
    for path in list_paths(&source) {
        if source.join(&path).is_dir() {
            fs::create_dir(target.join(&path)).unwrap();
        } else {
            fs::copy(source.join(&path), target.join(&path)).unwrap();
        }
    }
}

/// Returns the relative paths below `root`, each after its parent. Does not follow links.
fn list_paths(root: &Path) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    let mut pending = vec![PathBuf::new()];
    while let Some(dir) = pending.pop() {
        // A running network may remove a directory at any time.
        for entry in fs::read_dir(root.join(&dir)).into_iter().flatten().flatten() {
            let path = dir.join(entry.file_name());
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                pending.push(path.clone());
            }
            paths.push(path);
        }
    }
    paths
}
