//! Runs on a bad CI runner: without root or user namespaces, behind a slow and lossy API server, with default timeouts.

mod proxy;

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use serde_json::Value;
use tokio_util::sync::CancellationToken;
use trialnet_kubernetes::api::Api;
use trialnet_testutil::suite::{repetitions, seed};

use self::proxy::BadProxy;
use super::harness::Run;
use super::opt_in::{cluster, use_relay};
use crate::support::{exe, isolate, require_binary};

const BINARIES: [&str; 4] = ["cometbft-0.38.17", "cometbft-0.38.26", "wasmd-0.55.1", "wasmd-0.60.11"];
/// The user `nobody`.
const USER: &str = "65534";
/// A hang guard for one run.
const RUN_TIMEOUT: Duration = Duration::from_mins(20);

const POD_DELETION: &str = r#"
[network]
chain = "cometbft"
version = "0.38.17"
validators = 4

[[steps]]
kill = { nodes = "validator-1", method = "delete" }

[[steps]]
expect.recovery = {}
"#;

const ROLLING_UPGRADE: &str = r#"
[network]
chain = "cometbft"
version = "0.38.17"
validators = 4

[[steps]]
upgrade = { to = "0.38.26" }
"#;

const UPGRADE_PLAN: &str = r#"
[network]
chain = "cosmos-sdk"
version = "old"
validators = 2

[versions.old]
binary = "wasmd-0.55.1"
env.LD_LIBRARY_PATH = "TOOLS/wasmd-0.55.1.libraries"

[versions.new]
binary = "wasmd-0.60.11"
env.LD_LIBRARY_PATH = "TOOLS/wasmd-0.60.11.libraries"

[[steps]]
upgrade = { to = "new", plan = "v0.60" }
"#;

/// The programs of the runs, in a directory that any user can read, and the command that drops the privileges.
struct Runner {
    tools: tempfile::TempDir,
    prefix: Vec<String>,
}

impl Runner {
    fn new() -> Self {
        let tools = tempfile::tempdir().unwrap();
        set_mode(tools.path(), 0o755);
        fs::copy(exe(), tools.path().join("trialnet")).unwrap();
        for name in BINARIES {
            copy_with_libraries(&require_binary(name), &tools.path().join(name));
        }
        let mut prefix = vec!["env".to_owned()];
        if nix::unistd::getuid().is_root() {
            // A runner's user may use docker.
            let docker = fs::metadata("/var/run/docker.sock").unwrap().gid().to_string();
            let drop_root = ["setpriv", "--reuid", USER, "--regid", USER, "--groups", &docker];
            prefix.extend(drop_root.map(str::to_owned));
        }
        let mut runner = Self { tools, prefix };
        if runner.has_user_namespaces() {
            // A user without a mapping in its namespace cannot create another.
            runner.prefix.extend(["unshare", "--user"].map(str::to_owned));
        }
        assert!(!runner.has_user_namespaces());
        runner
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.prefix[0]);
        command.args(&self.prefix[1..]);
        command
    }

    fn has_user_namespaces(&self) -> bool {
        let unshare = ["unshare", "--user", "--map-root-user", "true"];
        self.command().args(unshare).output().unwrap().status.success()
    }

    /// Runs the scenario with this `number` behind its own proxy, and returns its verdict. It must leave nothing behind.
    async fn run(&self, api: &Api, number: u64) -> Value {
        let scenario = [POD_DELETION, ROLLING_UPGRADE, UPGRADE_PLAN][number as usize % 3];
        let tools = self.tools.path().display().to_string();
        let (proxy, begun) = (BadProxy::start(seed() + number).await, Instant::now());
        let mut run = Run::start_with(api, &scenario.replace("TOOLS", &tools), |command, dir| {
            set_mode(dir, 0o777);
            let kubeconfig = dir.join("kubeconfig");
            proxy.write_kubeconfig(&kubeconfig);
            let output = |name| fs::File::create(dir.join(name)).unwrap();
            let mut unprivileged = self.command();
            isolate(&mut unprivileged, dir)
                .arg(format!("{tools}/trialnet"))
                .args(command.get_args())
                .current_dir(dir)
                .env("HOME", dir)
                .env("PATH", format!("{tools}:/usr/local/bin:/usr/bin:/bin"))
                .stdout(output("out"))
                .stderr(output("err"));
            use_relay(&mut unprivileged, &kubeconfig);
            *command = unprivileged;
        });
        run.wait_for_exit(RUN_TIMEOUT).await;
        let verdict = run.verdict();
        println!("run {number}: {} after {:?}", verdict["verdict"], begun.elapsed());
        if verdict["verdict"] != "passed" {
            run.dir.disable_cleanup(true);
            println!("{}\n{}", run.output(), run.run_dir().display());
        }
        assert!(proxy.has_stalled(), "{}", run.output());
        run.assert_cleaned_up().await;
        verdict
    }

    /// Returns the verdicts of three runs, or of twenty in the full suite. They mostly wait, so `jobs` run at once.
    async fn run_all(&self, jobs: usize) -> Vec<Value> {
        let api = cluster().await;
        let runs = futures::stream::iter(0..repetitions(3, 20)).map(|number| self.run(&api, number));
        runs.buffer_unordered(jobs).collect().await
    }
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

/// Copies a program, and beside it the libraries that it does not get from the system.
fn copy_with_libraries(program: &Path, to: &Path) {
    fs::copy(program, to).unwrap();
    let listed = Command::new("ldd").arg(program).output().unwrap();
    for word in String::from_utf8_lossy(&listed.stdout).split_whitespace() {
        if word.starts_with('/') && !word.starts_with("/lib") && !word.starts_with("/usr/") {
            // The two versions of wasmd have libraries of one name.
            let directory = to.with_added_extension("libraries");
            fs::create_dir_all(&directory).unwrap();
            fs::copy(word, directory.join(Path::new(word).file_name().unwrap())).unwrap();
        }
    }
}

fn count_passes(verdicts: &[Value]) -> usize {
    verdicts.iter().filter(|report| report["verdict"] == "passed").count()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a cluster and chain binaries"]
async fn every_run_passes_behind_a_slow_and_lossy_api_server() {
    let verdicts = Runner::new().run_all(4).await;
    assert_eq!(count_passes(&verdicts), verdicts.len());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a cluster and chain binaries"]
async fn nine_of_ten_runs_pass_beside_busy_loops_and_none_blames_the_chain() {
    let (runner, stop) = (Runner::new(), CancellationToken::new());
    let _stop = stop.clone().drop_guard();
    for _ in 0..4 * std::thread::available_parallelism().unwrap().get() {
        let stop = stop.clone();
        std::thread::spawn(move || while !stop.is_cancelled() {});
    }
    let verdicts = runner.run_all(3).await;
    for report in &verdicts {
        let verdict = report["verdict"].as_str().unwrap();
        assert!(
            ["passed", "inconclusive", "infrastructure"].contains(&verdict),
            "{report:#}"
        );
    }
    assert!(count_passes(&verdicts) * 10 >= verdicts.len() * 9);
}
