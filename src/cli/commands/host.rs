//! `trialnet ps`, `gc` and `doctor`: inspect and clean up this host and its cluster.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::sys::resource::rlim_t;
use trialnet_agent::registry;
use trialnet_agent::registry::{GcReport, RunEntry, RunLiveness};
use trialnet_kubernetes::api::Failure;
use trialnet_kubernetes::{gc, provider, teardown};
use trialnet_model::error::InfraError;
use trialnet_model::{Ms, Provider};
use trialnet_report::ui::Ui;

use super::doctor::{self, Check};
use super::ps::{self, ClusterRuns, HostRow, State};
use super::{Backend, DoctorArgs, GcArgs, LoadArgs, PsArgs, ReadClusterArgs, binaries, cluster, runs};
use crate::exit;

/// Chain binaries that `doctor` looks for.
const CHAIN_BINARIES: &[&str] = &[
    "cometbft-0.37.18",
    "cometbft-0.38.17",
    "cometbft-0.38.26",
    "cometbft-1.0.1",
    "geth-1.12.2",
    "geth-1.13.15",
    "simd-0.45.16",
    "simd-0.46.16",
];
/// Approximate number of files that the local supervisor keeps open for 100 nodes.
const MIN_OPEN_FILES: rlim_t = 4096;

/// API server timeout for a cluster that was not named explicitly.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(2);

/// Lists the active and left-over runs on this host and in the cluster.
pub async fn ps(args: &PsArgs, ui: &Ui) -> u8 {
    let now = SystemTime::now();
    let since = now.duration_since(UNIX_EPOCH).unwrap_or_default().into();
    let row = |entry: RunEntry| HostRow {
        state: if entry.liveness() == RunLiveness::LeftOver {
            State::LeftOver
        } else {
            State::Up
        },
        pid: entry.owner.pid,
        age: Some(Ms::since(since, Ms(entry.started_at))),
        run: entry.run,
        scenario: entry.scenario,
        run_dir: entry.run_dir,
    };
    let rows: Vec<_> = registry::list_runs().into_iter().map(row).collect();
    let found = match Box::pin(list_cluster_runs(&args.cluster)).await {
        Ok(found) => found,
        Err(error) => {
            ui.error(&error, None);
            return exit::INFRASTRUCTURE;
        }
    };
    let found = found.map(|(context, runs)| ClusterRuns {
        context,
        rows: runs
            .into_iter()
            .map(|run| ps::ClusterRow::new(run, now, &rows))
            .collect(),
    });
    ui.out(&ps::render(&rows, found.as_ref()));
    ps::exit_code(&rows, found.as_ref(), args.check)
}

/// Returns the cluster's context and runs; `None` if there is no cluster to query.
async fn list_cluster_runs(args: &ReadClusterArgs) -> Result<Option<(String, Vec<gc::ClusterRun>)>, InfraError> {
    let Some(api) = gc::connect(&args.into(), CLUSTER_TIMEOUT).await? else {
        return Ok(None);
    };
    let runs = gc::list(&api.with_timeout(CLUSTER_TIMEOUT))
        .await
        .map_err(Failure::into_infra_error)?;
    Ok(Some((api.context().unwrap_or_default().to_owned(), runs)))
}

/// Removes resources left over from dead runs on this host and in clusters.
pub async fn gc(args: &GcArgs, ui: &Ui) -> u8 {
    let GcArgs {
        dry_run,
        older_than,
        forget,
        cluster,
    } = args;
    let dir = registry::state_dir().ok();
    if let Some(run) = forget {
        return forget_run(run, dir.as_deref(), ui);
    }
    let flags = if *dry_run {
        // A dry run is read-only.
        (&cluster.options).into()
    } else {
        cluster.into()
    };
    let mut swept = registry::gc(*dry_run);
    if let Some(dir) = &dir {
        let sweeping = gc::sweep_registered(dir, &flags, *older_than, *dry_run, teardown::DEFAULT_TIMEOUT);
        swept.extend(Box::pin(sweeping).await);
    }
    let mut failed = false;
    match Box::pin(gc::connect(&flags, provider::API_SERVER_TIMEOUT)).await {
        Ok(Some(api)) => {
            swept.extend(Box::pin(gc::sweep(&api, *older_than, *dry_run, teardown::DEFAULT_TIMEOUT)).await)
        }
        Ok(None) => {}
        Err(error) => {
            ui.error(&error, None);
            failed = true;
        }
    }
    // Without the registry, the owners of clusters are unknown.
    if let Some(dir) = &dir {
        swept.extend(Box::pin(gc::sweep_clusters(dir, *older_than, *dry_run)).await);
    }
    ui.out(&ps::render_gc(&swept, *dry_run));
    if failed || !swept.left.is_empty() {
        return exit::INFRASTRUCTURE;
    }
    exit::PASSED
}

/// Implements `gc --forget`, for runs whose cleanup cannot be confirmed because their cluster no longer exists.
fn forget_run(run: &str, dir: Option<&Path>, ui: &Ui) -> u8 {
    let forgotten = dir.map_or_else(
        || Err("cannot open the run registry".to_owned()),
        |dir| gc::forget(dir, run),
    );
    match forgotten {
        Ok(()) => {
            ui.out(&format!(
                "removed run {run} from the registry; any resources in its cluster were not deleted"
            ));
            exit::PASSED
        }
        Err(message) => {
            ui.err(&message);
            exit::USAGE
        }
    }
}

/// Checks that this host and, for the Kubernetes backend, the cluster meet the requirements for runs.
pub async fn doctor(args: &DoctorArgs, ui: &Ui) -> u8 {
    let DoctorArgs { file, backend, cluster } = args;
    let loaded = file.as_ref().map(|file| {
        let files = std::slice::from_ref(file);
        runs::load(files, (*backend).into(), None, &LoadArgs::default(), ui)
    });
    let plans: Vec<_> = match loaded {
        None => Vec::new(),
        Some(Ok(runs)) => runs.into_iter().map(|(_, loaded)| loaded.plan).collect(),
        Some(Err(code)) => return code,
    };
    // If the largest network fits, the others do too.
    let plan = plans.iter().max_by_key(|plan| plan.network.nodes.len());
    let mut checks = match backend {
        Backend::Local => vec![
            check_loopback(),
            check_registry(),
            check_open_files(),
            check_leftovers(),
        ],
        Backend::Kubernetes => vec![check_registry(), check_open_files(), check_leftovers()],
    };
    let mut host_binaries = true;
    if *backend == Backend::Kubernetes {
        let (of_cluster, provider) = Box::pin(cluster::checks(cluster, plan)).await;
        checks.extend(of_cluster);
        host_binaries = provider != Some(Provider::Existing);
    }
    match plan {
        Some(_) => checks.extend(binaries::checks(&plans, host_binaries)),
        None => checks.extend(CHAIN_BINARIES.iter().map(|binary| check_chain_binary(binary))),
    }
    ui.out(&doctor::render(&checks));
    doctor::exit_code(&checks)
}

fn check(name: &str, result: Result<String, String>, help: &str) -> Check {
    let ok = result.is_ok();
    let detail = result.unwrap_or_else(|detail| detail);
    Check {
        name: name.to_owned(),
        ok,
        optional: false,
        detail,
        help: Some(help.to_owned()),
    }
}

/// Checks loopback addresses: on Linux, each node and link gets its own.
fn check_loopback() -> Check {
    let bound = std::net::TcpListener::bind(("127.126.1.1", 0));
    let result = match bound {
        Ok(_) => Ok("each node and link gets its own address".to_owned()),
        Err(error) if cfg!(target_os = "linux") => Err(format!("cannot listen on 127.126.1.1: {error}")),
        Err(_) => Ok("nodes share 127.0.0.1 and use separate ports".to_owned()),
    };
    check(
        "loopback addresses",
        result,
        "bring the loopback interface up: ip link set lo up",
    )
}

fn check_registry() -> Check {
    let result = registry::state_dir()
        .map(|dir| dir.display().to_string())
        .map_err(|error| error.to_string());
    check("run registry", result, "set TRIALNET_STATE_DIR to a writable directory")
}

fn check_open_files() -> Check {
    use nix::sys::resource::{Resource, getrlimit};
    let result = match getrlimit(Resource::RLIMIT_NOFILE) {
        Ok((_, hard)) if hard >= MIN_OPEN_FILES => Ok(format!("up to {hard}")),
        Ok((_, hard)) => Err(format!(
            "limit is {hard}; a network of 100 nodes needs {MIN_OPEN_FILES}"
        )),
        Err(error) => Err(error.to_string()),
    };
    check("open files", result, "raise the hard limit of open files (ulimit -Hn)")
}

fn check_leftovers() -> Check {
    let GcReport { done, mut left } = registry::gc(true);
    left.extend(done);
    let result = if left.is_empty() {
        Ok("none".to_owned())
    } else {
        Err(left.join("; "))
    };
    Check {
        optional: true,
        ..check("left-over resources", result, "run `trialnet gc` to remove them")
    }
}

fn check_chain_binary(binary: &str) -> Check {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path)
        .map(|dir| dir.join(binary))
        .find(|path| path.is_file());
    let result = found
        .map(|path| path.display().to_string())
        .ok_or_else(|| "not on PATH".to_owned());
    let (name, version) = binary.split_once('-').unwrap_or((binary, ""));
    let install = match name {
        "geth" => format!("go install github.com/ethereum/go-ethereum/cmd/geth@v{version}"),
        // Its go.mod has `replace` directives, which `go install` rejects.
        "simd" => format!("go build ./simapp/simd in github.com/cosmos/cosmos-sdk at v{version}"),
        _ => format!("go install github.com/cometbft/cometbft/cmd/cometbft@v{version}"),
    };
    let help = format!("{install}, and name the binary {binary}; only scenarios with this version need it");
    Check {
        optional: true,
        ..check(binary, result, &help)
    }
}
