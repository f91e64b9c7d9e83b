//! `trialnet doctor`: checks that this host and, for the Kubernetes backend, the cluster meet the requirements for
//! runs.

mod binaries;
mod cluster;
mod faults;
mod host;

use std::path::PathBuf;

use clap::{Args, ValueHint};
use trialnet_model::error::InfraError;
use trialnet_model::{Provider, count};
use trialnet_report::exit;
use trialnet_report::text::wrap_indented;
use trialnet_report::ui::paint;

use super::context::Context;
use super::options::{Backend, ClusterArgs, ClusterFileArg, ParamArgs};
use super::scenarios::LoadArgs;
use crate::error::Result;

#[derive(Clone, Debug, Args)]
#[command(mut_arg("set", |flag| flag.requires("file")))]
pub(crate) struct DoctorArgs {
    /// A scenario file: also check its capacity and binaries, and that the cluster admits its pods. Downloads the
    /// binaries that have a `url`. Faults that depend on a cluster node's kernel are tried on two short-lived pods.
    #[arg(value_hint = ValueHint::FilePath)]
    file: Option<PathBuf>,

    /// The backend to check.
    #[arg(long, value_enum, value_name = "BACKEND", default_value_t)]
    backend: Backend,

    #[command(flatten)]
    cluster_file: ClusterFileArg,

    #[command(flatten)]
    params: ParamArgs,

    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Runs the checks and prints their results.
pub(super) async fn run(args: &DoctorArgs, context: Context<'_>) -> Result {
    let Context { ui, cancel, .. } = context;
    let load = LoadArgs::all_runs(false, &args.cluster_file, &args.params);
    let runs = match &args.file {
        Some(file) => load.load(std::slice::from_ref(file), args.backend.into(), None, ui)?,
        None => Vec::new(),
    };
    let plans: Vec<_> = (runs.iter().flat_map(|(_, run)| run.plan.networks()))
        .cloned()
        .collect();
    let mut checks = host::checks(args.backend.into());
    match trialnet_run::download_binaries(&plans, cancel).await {
        None => return Ok(exit::INTERRUPTED),
        Some(downloaded) => checks.extend(downloaded.err().map(|error| CheckResult::error("download", &error))),
    }
    let options = context.run_options(None, args.cluster.flags());
    let mut runs_host_binaries = true;
    if args.backend.uses_cluster() {
        let checked = match plans.is_empty() {
            true => load.load_example(ui)?.networks().to_vec(),
            false => plans.clone(),
        };
        let (cluster_checks, provider) =
            Box::pin(cluster::checks(&args.cluster.flags(), &checked, !plans.is_empty())).await;
        checks.extend(cluster_checks);
        runs_host_binaries = provider != Some(Provider::Existing);
        if exit_code(&checks) == exit::PASSED {
            checks.extend(Box::pin(faults::check_cluster(&plans, &options)).await);
        }
    } else {
        checks.extend(Box::pin(faults::check_host(&plans, &options)).await);
    }
    if cancel.stop.is_cancelled() {
        return Ok(exit::INTERRUPTED);
    }
    match plans.is_empty() {
        true => checks.extend(binaries::list_installed()),
        false => checks.extend(binaries::check_plans(&plans, runs_host_binaries)),
    }
    ui.out(&render(&checks));
    Ok(exit_code(&checks))
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct CheckResult {
    name: String,
    state: State,
    /// What the check found, such as a version, a path or an error code.
    detail: String,
    /// The remedy, shown unless the check passed.
    help: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum State {
    Passed,
    /// An optional check failed. This is shown as a warning and does not affect the exit code.
    Absent,
    Failed,
}

impl CheckResult {
    fn new(name: &str, passed: bool, detail: impl Into<String>, help: impl Into<String>) -> Self {
        Self {
            name: name.to_owned(),
            state: if passed { State::Passed } else { State::Failed },
            detail: detail.into(),
            help: help.into(),
        }
    }

    fn pass(name: &str, detail: impl Into<String>) -> Self {
        Self::new(name, true, detail, "")
    }

    fn fail(name: &str, detail: impl Into<String>, help: impl Into<String>) -> Self {
        Self::new(name, false, detail, help)
    }

    /// Returns a failed check that shows the code of `error` as its detail, and the message as its help text.
    fn error(name: &str, error: &InfraError) -> Self {
        Self::fail(name, error.code().as_str(), error.to_string())
    }

    /// Turns a failed check into a warning.
    fn optional(self) -> Self {
        self.required_if(false)
    }

    /// Turns a failure into a warning unless the check is required.
    fn required_if(mut self, is_required: bool) -> Self {
        if self.state == State::Failed && !is_required {
            self.state = State::Absent;
        }
        self
    }
}

/// Renders the checks as colored text.
fn render(checks: &[CheckResult]) -> String {
    let width = checks.iter().map(|check| check.name.chars().count()).max().unwrap_or(0);
    let mut lines = Vec::new();
    for check in checks {
        let label = match check.state {
            State::Passed => paint::good("ok     "),
            State::Absent => paint::warn("absent "),
            State::Failed => paint::bad("FAILED "),
        };
        lines.push(format!("{label}  {:<width$}  {}", check.name, check.detail));
        if check.state != State::Passed {
            let indent = width + 11;
            lines.extend(wrap_indented(&check.help, indent, indent + 80, 8));
        }
    }
    lines.push(
        match checks.iter().filter(|check| check.state == State::Failed).count() {
            0 => "all required checks passed".to_owned(),
            failed => format!("{} failed", count(failed, "check")),
        },
    );
    lines.join("\n")
}

fn exit_code(checks: &[CheckResult]) -> u8 {
    let failed = checks.iter().any(|check| check.state == State::Failed);
    if failed { exit::INFRASTRUCTURE } else { exit::PASSED }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(name: &str, ok: bool, optional: bool) -> CheckResult {
        CheckResult::new(name, ok, "observed value", "suggested remedy").required_if(!optional)
    }

    #[test]
    fn only_required_checks_affect_exit_code() {
        let mut checks = vec![check("loopback addresses", true, false), check("cometbft", false, true)];
        assert_eq!(exit_code(&checks), exit::PASSED);
        checks.push(check("state directory", false, false));
        assert_eq!(exit_code(&checks), exit::INFRASTRUCTURE);
        insta::assert_snapshot!(anstream::adapter::strip_str(&render(&checks)).to_string());
    }
}
