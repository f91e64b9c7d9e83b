//! Output of `trialnet ps` and `trialnet gc`. The commands themselves are in `host`.

use std::path::PathBuf;
use std::time::SystemTime;

use trialnet_agent::registry::GcReport;
use trialnet_kubernetes::gc::{ClusterRun, time_until};
use trialnet_model::Ms;
use trialnet_report::describe::{count, format_seconds, table};

use crate::exit;

/// A run in this host's registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostRow {
    /// The run ID.
    pub run: String,
    /// The scenario name.
    pub scenario: String,
    /// Whether the run is active or left over.
    pub state: State,
    /// The PID of the trialnet process that started the run.
    pub pid: u32,
    /// The run's age, if known.
    pub age: Option<Ms>,
    /// The run directory.
    pub run_dir: PathBuf,
}

/// The state of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// The run is active.
    Up,
    /// The trialnet process is gone, but some of its resources remain.
    LeftOver,
}

/// The runs in a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterRuns {
    /// The cluster's context.
    pub context: String,
    /// The runs.
    pub rows: Vec<ClusterRow>,
}

/// A run in a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterRow {
    /// The run's metadata from the cluster.
    pub info: ClusterRun,
    /// The run's age, if known.
    pub age: Option<Ms>,
    /// The time until or since expiry, and whether the run has expired; `None` if it never expires.
    pub expires: Option<(Ms, bool)>,
    /// Whether the run was started from this host and its processes are gone.
    pub orphaned: bool,
}

impl ClusterRow {
    /// Creates the row for a run at time `now`. `rows` are this host's runs.
    #[must_use]
    pub fn new(info: ClusterRun, now: SystemTime, rows: &[HostRow]) -> Self {
        Self {
            orphaned: rows
                .iter()
                .any(|row| row.run == info.run && row.state == State::LeftOver),
            age: info.created.map(|created| time_until(created, now).0),
            expires: info.expires.map(|expires| time_until(expires, now)),
            info,
        }
    }

    fn is_left_over(&self) -> bool {
        let expired = self.expires.is_some_and(|(_, over)| over);
        !self.info.terminating && (expired || self.orphaned)
    }

    fn cells(&self) -> [String; 7] {
        let ClusterRun {
            namespace,
            scenario,
            owner,
            terminating: ending,
            pods,
            running,
            ..
        } = &self.info;
        let state = match (self.is_left_over(), ending) {
            (true, _) => "LEFT OVER",
            (false, true) => "terminating",
            (false, false) => "up",
        };
        let expires = match self.expires {
            Some((span, true)) => format!("{} ago", format_seconds(span.0)),
            Some((span, false)) => format!("in {}", format_seconds(span.0)),
            None => "never".to_owned(),
        };
        [
            namespace.clone(),
            scenario.clone(),
            state.to_owned(),
            owner.clone(),
            self.age.map_or_else(|| "?".to_owned(), |age| format_seconds(age.0)),
            expires,
            format!("{running}/{pods}"),
        ]
    }
}

/// Renders one table of this host's runs and one of the cluster's, with a cleanup hint if any are left over.
#[must_use]
pub fn render(rows: &[HostRow], cluster: Option<&ClusterRuns>) -> String {
    let cluster = cluster.filter(|cluster| !cluster.rows.is_empty());
    match (rows.is_empty(), cluster) {
        (true, None) => "no active or left-over runs".to_owned(),
        (true, Some(cluster)) => render_cluster(cluster),
        (false, None) => render_host(rows),
        (false, Some(cluster)) => [render_host(rows), render_cluster(cluster)].join("\n\n"),
    }
}

fn render_cluster(ClusterRuns { context, rows }: &ClusterRuns) -> String {
    let mut cells = vec![["NAMESPACE", "SCENARIO", "STATE", "OWNER", "AGE", "EXPIRES", "PODS"].map(str::to_owned)];
    cells.extend(rows.iter().map(ClusterRow::cells));
    let left = rows.iter().filter(|row| row.is_left_over()).count();
    [format!("in cluster {context}:"), table("", &cells)].join("\n") + &gc_hint(left)
}

/// Returns the cleanup hint for `left` left-over runs; empty if there are none.
fn gc_hint(left: usize) -> String {
    if left == 0 {
        return String::new();
    }
    let them = if left == 1 { "it" } else { "them" };
    format!("\n{} left over: run `trialnet gc` to remove {them}", count(left, "run"))
}

fn render_host(rows: &[HostRow]) -> String {
    let mut cells = vec![["RUN", "SCENARIO", "STATE", "PID", "AGE", "DIRECTORY"].map(str::to_owned)];
    cells.extend(rows.iter().map(
        |HostRow {
             run,
             scenario,
             state,
             pid,
             age,
             run_dir,
         }| {
            let state = match state {
                State::Up => "up",
                State::LeftOver => "LEFT OVER",
            };
            [
                run.clone(),
                scenario.clone(),
                state.to_owned(),
                pid.to_string(),
                age.map_or_else(|| "?".to_owned(), |age| format_seconds(age.0)),
                run_dir.display().to_string(),
            ]
        },
    ));
    let left = rows.iter().filter(|row| row.state == State::LeftOver).count();
    table("", &cells) + &gc_hint(left)
}

/// Returns the exit code of `ps`. With `--check`, any run on this host and any left-over run in the cluster is a
/// failure. Active runs in the cluster belong to other users or are sessions.
#[must_use]
pub fn exit_code(rows: &[HostRow], cluster: Option<&ClusterRuns>, check: bool) -> u8 {
    let left = cluster.is_some_and(|cluster| cluster.rows.iter().any(ClusterRow::is_left_over));
    if check && (left || !rows.is_empty()) {
        exit::INFRASTRUCTURE
    } else {
        exit::PASSED
    }
}

/// Renders the resources that `gc` removed or, in a dry run, would remove.
#[must_use]
pub fn render_gc(swept: &GcReport, dry_run: bool) -> String {
    let verb = if dry_run { "would remove" } else { "removed" };
    let parts = [(verb, &swept.done), ("could not remove", &swept.left)];
    let parts: Vec<String> = (parts.into_iter())
        .filter(|(_, what)| !what.is_empty())
        .map(|(verb, what)| {
            let lines: String = what.iter().map(|what| format!("\n  {what}")).collect();
            format!("{verb} {}:{lines}", count(what.len(), "resource"))
        })
        .collect();
    if parts.is_empty() {
        return "nothing to remove".to_owned();
    }
    parts.join("\n")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn row(run: &str, state: State, age: Option<Ms>) -> HostRow {
        HostRow {
            run: run.into(),
            scenario: "kill-one".into(),
            state,
            pid: 4711,
            age,
            run_dir: ".trialnet/runs/kill-one".into(),
        }
    }

    #[test]
    fn check_fails_for_any_host_run() {
        for state in [State::Up, State::LeftOver] {
            let rows = [row("a1", state, None)];
            assert_eq!(exit_code(&rows, None, true), exit::INFRASTRUCTURE, "{state:?}");
            assert_eq!(exit_code(&rows, None, false), exit::PASSED, "{state:?}");
        }
        assert_eq!(exit_code(&[], None, true), exit::PASSED);
    }

    #[test]
    fn renders_host_runs() {
        let rows = [
            row("a1b2c3", State::Up, Some(Ms(12_345))),
            row("d4", State::LeftOver, None),
        ];
        insta::assert_snapshot!(render(&rows, None));
        let none = ClusterRuns {
            context: "kind-x".into(),
            rows: Vec::new(),
        };
        for cluster in [None, Some(&none)] {
            assert_eq!(render(&[], cluster), "no active or left-over runs");
            assert_eq!(exit_code(&[], cluster, true), exit::PASSED);
        }
    }

    #[test]
    fn renders_cluster_runs() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000);
        let run = |namespace: &str, expires: u64, ending| {
            let info = ClusterRun {
                namespace: namespace.into(),
                run: "r".into(),
                scenario: "kill-one".into(),
                owner: "me@here 4711".into(),
                created: Some(now - Duration::from_secs(70)),
                expires: Some(SystemTime::UNIX_EPOCH + Duration::from_secs(expires)),
                terminating: ending,
                pods: 5,
                running: 4,
            };
            ClusterRow::new(info, now, &[])
        };
        let cluster = ClusterRuns {
            context: "kind-x".into(),
            rows: vec![
                run("trialnet-kill-one-a1", 1_000_090, false),
                run("trialnet-kill-one-b2", 999_000, false),
                run("trialnet-kill-one-c3", 999_000, true),
            ],
        };
        insta::assert_snapshot!(render(&[], Some(&cluster)));
        let both = render(&[row("a1", State::Up, None)], Some(&cluster));
        assert!(
            both.starts_with("RUN") && both.contains("\n\nin cluster kind-x:\nNAMESPACE"),
            "{both}"
        );
        assert_eq!(exit_code(&[], Some(&cluster), true), exit::INFRASTRUCTURE);
        assert_eq!(exit_code(&[], Some(&cluster), false), exit::PASSED);
        let mut used = cluster.clone();
        used.rows.remove(1);
        assert_eq!(
            exit_code(&[], Some(&used), true),
            exit::PASSED,
            "active and terminating runs do not count"
        );
        let mine = |state| ClusterRow::new(used.rows[0].info.clone(), now, &[row("r", state, None)]);
        for (state, left) in [(State::Up, false), (State::LeftOver, true)] {
            assert_eq!(mine(state).is_left_over(), left, "{state:?}");
        }
    }

    #[test]
    fn renders_gc_results() {
        let mut swept = GcReport::default();
        assert_eq!(render_gc(&swept, false), "nothing to remove");
        swept.done.push("process 12".into());
        assert_eq!(render_gc(&swept, true), "would remove 1 resource:\n  process 12");
        swept.left.push("process 13".into());
        let both = "removed 1 resource:\n  process 12\ncould not remove 1 resource:\n  process 13";
        assert_eq!(render_gc(&swept, false), both);
    }
}
