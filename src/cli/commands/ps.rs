//! `trialnet ps`: lists the active and left-over runs on this host and in the cluster.

use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::Args;
use trialnet_host::registry::{self, RunLiveness};
use trialnet_kubernetes::gc::{self, ClusterRun, time_until};
use trialnet_model::Ms;
use trialnet_model::duration::format_seconds;
use trialnet_model::error::InfraError;
use trialnet_report::exit;
use trialnet_report::table::table_with_header;
use trialnet_report::ui::Ui;

use super::options::ReadClusterArgs;
use crate::error::Result;

/// API server timeout for a cluster that was not named explicitly.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, Args)]
pub(crate) struct PsArgs {
    /// For CI: exit with 96 if this host has an active or left-over run, or the cluster has a left-over run.
    ///
    /// A run in the cluster is left over if its lease has expired, or if it was started from this host and its
    /// processes are gone. Active runs in the cluster do not count: they belong to other hosts or users.
    #[arg(long)]
    check: bool,

    /// The cluster to list. If none is named and the default cluster is unreachable, that cluster is skipped.
    #[command(flatten)]
    cluster: ReadClusterArgs,
}

/// Prints the active and left-over runs on this host and in the cluster.
pub(super) async fn run(args: &PsArgs, ui: &Ui) -> Result {
    let mut listing = Listing::new(SystemTime::now());
    listing
        .host
        .extend(registry::list_runs().into_iter().map(|entry| HostRun {
            is_left_over: entry.liveness() == RunLiveness::LeftOver,
            pid: entry.owner.pid,
            started: UNIX_EPOCH + Duration::from_millis(entry.started_at),
            run: entry.run,
            scenario: entry.scenario,
            run_dir: entry.run_dir,
        }));
    let flags = args.cluster.flags();
    if let Some(api) = Box::pin(gc::connect(&flags, CLUSTER_TIMEOUT)).await? {
        let api = api.with_timeout(CLUSTER_TIMEOUT);
        if flags.namespace.is_none() {
            listing.cluster = Box::pin(gc::list(&api)).await.map_err(InfraError::from)?;
        }
        let sharing = Box::pin(gc::list_shared(&api, flags.namespace.as_deref())).await;
        listing.cluster.extend(sharing.map_err(InfraError::from)?);
        listing.context = api.context().unwrap_or_default().to_owned();
    }
    ui.out(&listing.render());
    Ok(if args.check && !listing.is_clean() {
        exit::INFRASTRUCTURE
    } else {
        exit::PASSED
    })
}

/// A run that was started from this host, as the run registry records it.
struct HostRun {
    run: String,
    scenario: String,
    /// Whether the run's processes are gone although some of its resources remain.
    is_left_over: bool,
    /// The PID of the trialnet process that started the run.
    pid: u32,
    started: SystemTime,
    run_dir: PathBuf,
}

/// The runs found on this host and in the cluster at the time `now`.
struct Listing {
    now: SystemTime,
    host: Vec<HostRun>,
    /// The kubeconfig context of the cluster.
    context: String,
    cluster: Vec<ClusterRun>,
}

impl Listing {
    const fn new(now: SystemTime) -> Self {
        Self {
            now,
            host: Vec::new(),
            context: String::new(),
            cluster: Vec::new(),
        }
    }

    /// Returns whether `--check` passes: this host has no run, and the cluster has no left-over run.
    fn is_clean(&self) -> bool {
        self.host.is_empty() && !self.cluster.iter().any(|run| self.is_left_over(run))
    }

    /// Returns whether a run in the cluster needs `trialnet gc`: its namespace has expired, or the run was started from
    /// this host and its processes are gone.
    fn is_left_over(&self, run: &ClusterRun) -> bool {
        let is_expired = run.expires.is_some_and(|expires| time_until(expires, self.now).1);
        let is_orphaned = self.host.iter().any(|own| own.run == run.run && own.is_left_over);
        // A namespace that is still terminating when it expires is stuck, for example on a finalizer.
        is_expired || is_orphaned && !run.terminating
    }

    /// Renders one table of this host's runs and one of the cluster's, with a cleanup hint if any are left over.
    fn render(&self) -> String {
        match (self.host.is_empty(), self.cluster.is_empty()) {
            (true, true) => "no active or left-over runs".to_owned(),
            (true, false) => self.render_cluster(),
            (false, true) => self.render_host(),
            (false, false) => format!("{}\n\n{}", self.render_host(), self.render_cluster()),
        }
    }

    fn render_host(&self) -> String {
        let rows = self.host.iter().map(|run| {
            [
                run.run.clone(),
                run.scenario.clone(),
                if run.is_left_over { "LEFT OVER" } else { "up" }.to_owned(),
                run.pid.to_string(),
                self.format_age(run.started),
                run.run_dir.display().to_string(),
            ]
        });
        let table = table_with_header("", ["RUN", "SCENARIO", "STATE", "PID", "AGE", "DIRECTORY"], rows);
        table + &gc_hint(self.host.iter().filter(|run| run.is_left_over).count())
    }

    fn render_cluster(&self) -> String {
        let rows = self.cluster.iter().map(|run| {
            let state = match (self.is_left_over(run), run.terminating) {
                (true, _) => "LEFT OVER",
                (false, true) => "terminating",
                (false, false) => "up",
            };
            let expires = match run.expires.map(|expires| time_until(expires, self.now)) {
                Some((time, true)) => format!("{} ago", format_seconds(time)),
                Some((time, false)) => format!("in {}", format_seconds(time)),
                None => "never".to_owned(),
            };
            [
                run.namespace.clone(),
                run.scenario.clone(),
                state.to_owned(),
                run.owner.clone(),
                run.created.map_or_else(|| "?".to_owned(), |time| self.format_age(time)),
                expires,
                format!("{}/{}", run.running, run.pods),
            ]
        });
        let header = ["NAMESPACE", "SCENARIO", "STATE", "OWNER", "AGE", "EXPIRES", "PODS"];
        let hint = gc_hint(self.cluster.iter().filter(|run| self.is_left_over(run)).count());
        format!(
            "in cluster {}:\n{}{hint}",
            self.context,
            table_with_header("", header, rows)
        )
    }

    fn format_age(&self, since: SystemTime) -> String {
        format_seconds(Ms::from(self.now.duration_since(since).unwrap_or_default()))
    }
}

/// Returns the cleanup hint for a number of left-over runs; empty if there are none.
fn gc_hint(left_over: usize) -> String {
    match left_over {
        0 => String::new(),
        1 => "\n1 run left over: run `trialnet gc` to remove it".to_owned(),
        _ => format!("\n{left_over} runs left over: run `trialnet gc` to remove them"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn now() -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(1_000_000)
    }

    fn host_run(run: &str, is_left_over: bool) -> HostRun {
        HostRun {
            run: run.into(),
            scenario: "kill-one".into(),
            is_left_over,
            pid: 4711,
            started: now() - Duration::from_millis(12_345),
            run_dir: ".trialnet/runs/kill-one".into(),
        }
    }

    #[test]
    fn check_fails_for_any_host_run() {
        let mut listing = Listing::new(now());
        assert!(listing.is_clean());
        for is_left_over in [false, true] {
            listing.host = vec![host_run("a1", is_left_over)];
            assert!(!listing.is_clean(), "{is_left_over}");
        }
    }

    #[test]
    fn renders_host_runs() {
        let mut listing = Listing::new(now());
        assert_eq!(listing.render(), "no active or left-over runs");
        listing.host = vec![host_run("a1b2c3", false), host_run("d4", true)];
        insta::assert_snapshot!(listing.render());
    }

    #[test]
    fn renders_cluster_runs() {
        let run = |namespace: &str, expires: u64, terminating| ClusterRun {
            namespace: namespace.into(),
            run: "r".into(),
            scenario: "kill-one".into(),
            owner: "me@here 4711".into(),
            created: Some(now() - Duration::from_secs(70)),
            expires: Some(UNIX_EPOCH + Duration::from_secs(expires)),
            terminating,
            pods: 5,
            running: 4,
        };
        let mut listing = Listing::new(now());
        listing.context = "kind-x".into();
        listing.cluster = vec![
            run("trialnet-kill-one-a1", 1_000_090, false),
            run("trialnet-kill-one-b2", 999_000, false),
            run("trialnet-kill-one-c3", 1_000_090, true),
        ];
        insta::assert_snapshot!(listing.render());
        assert!(!listing.is_clean());
        listing.cluster.remove(1);
        assert!(listing.is_clean(), "active and terminating runs do not count");
        assert!(listing.is_left_over(&run("stuck", 999_000, true)));
        for is_left_over in [false, true] {
            listing.host = vec![host_run("r", is_left_over)];
            assert_eq!(listing.is_left_over(&listing.cluster[0]), is_left_over);
        }
        let both = listing.render();
        assert!(
            both.starts_with("RUN") && both.contains("\n\nin cluster kind-x:\nNAMESPACE"),
            "{both}"
        );
    }
}
