//! `trialnet gc`: removes the resources that crashed or expired runs left on this host and in clusters.

use std::time::Duration;

use clap::Args;
use itertools::Itertools;
use trialnet_host::registry::{self, GcReport};
use trialnet_kubernetes::teardown::DEFAULT_TIMEOUT;
use trialnet_kubernetes::{gc, provider};
use trialnet_model::count;
use trialnet_report::exit;
use trialnet_report::ui::Ui;

use super::options::WriteClusterArgs;
use crate::error::{CommandError, Result};

#[derive(Clone, Debug, Args)]
pub(crate) struct GcArgs {
    /// Only print what would be removed.
    #[arg(long)]
    dry_run: bool,

    /// Remove a run's cluster resources only if the run expired at least this long ago. A nonzero duration also delays
    /// the removal of crashed runs that were started from this host.
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = trialnet_model::duration::parse)]
    older_than: Duration,

    /// Remove the run with this ID from this host's list of runs, without deleting any of its resources. Use this
    /// option when the run's cluster no longer exists.
    #[arg(long, value_name = "RUN", conflicts_with_all = ["dry_run", "older_than"])]
    #[arg(conflicts_with_all = ["context", "kubeconfig", "namespace", "allow_remote"])]
    forget: Option<String>,

    /// The cluster to clean up. If none is named and the default cluster is unreachable, that cluster is skipped.
    #[command(flatten)]
    cluster: WriteClusterArgs,
}

/// Removes and lists the leftovers of runs that ended without cleaning up. An unreachable cluster does not stop the
/// other cleanup.
pub(super) async fn run(args: &GcArgs, ui: &Ui) -> Result {
    if let Some(run) = &args.forget {
        return forget_run(run, ui);
    }
    let (dry_run, older_than) = (args.dry_run, args.older_than);
    let flags = if dry_run {
        args.cluster.read_only.flags()
    } else {
        args.cluster.flags()
    };
    let state_dir = registry::state_dir().ok();
    let (mut swept, mut exit_code) = (registry::gc(dry_run), exit::PASSED);
    if let Some(dir) = &state_dir {
        swept.extend(Box::pin(gc::sweep_registered(dir, &flags, older_than, dry_run, DEFAULT_TIMEOUT)).await);
    }
    match Box::pin(gc::connect(&flags, provider::API_SERVER_TIMEOUT)).await {
        Ok(Some(api)) => {
            swept.extend(Box::pin(gc::sweep_shared(&api, flags.namespace.as_deref(), older_than, dry_run)).await);
            if flags.namespace.is_none() {
                swept.extend(Box::pin(gc::sweep(&api, older_than, dry_run, DEFAULT_TIMEOUT)).await);
            }
        }
        Ok(None) => {}
        Err(error) => exit_code = CommandError::from(error).print(ui),
    }
    // Without the registry, the owners of clusters are unknown.
    if let Some(dir) = &state_dir {
        swept.extend(Box::pin(gc::sweep_clusters(dir, older_than, dry_run)).await);
    }
    ui.out(&render(&swept, dry_run));
    Ok(if swept.left.is_empty() {
        exit_code
    } else {
        exit::INFRASTRUCTURE
    })
}

/// Implements `--forget`, for a run whose cleanup cannot be confirmed because its cluster no longer exists.
fn forget_run(run: &str, ui: &Ui) -> Result {
    let dir = registry::state_dir().map_err(|_| CommandError::usage("cannot open the run registry"))?;
    gc::forget(&dir, run).map_err(|error| CommandError::usage(error.to_string()))?;
    ui.out(&format!(
        "removed run {run} from the registry; any resources in its cluster were not deleted"
    ));
    Ok(exit::PASSED)
}

/// Renders the resources that were removed or, in a dry run, would be removed.
fn render(swept: &GcReport, dry_run: bool) -> String {
    let verb = if dry_run { "would remove" } else { "removed" };
    let sections = [(verb, &swept.done), ("could not remove", &swept.left)];
    let sections = sections.iter().filter(|(_, resources)| !resources.is_empty());
    let text = sections
        .map(|(verb, list)| format!("{verb} {}:\n  {}", count(list.len(), "resource"), list.join("\n  ")))
        .join("\n");
    if text.is_empty() {
        "nothing to remove".to_owned()
    } else {
        text
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::commands::options::ReadClusterArgs;
    use crate::commands::{Cli, Command};

    #[test]
    fn parses_gc_arguments() {
        let cli = Cli::try_parse_from(["trialnet", "gc", "--older-than", "1h", "--context", "kind-x"]).unwrap();
        let Command::Gc(args) = cli.command else {
            panic!("not gc")
        };
        assert_eq!((args.older_than, args.dry_run), (Duration::from_secs(3600), false));
        let flags = args.cluster.flags();
        assert_eq!((flags.context.as_deref(), flags.allow_remote), (Some("kind-x"), false));
        assert!(!ReadClusterArgs::default().flags().allow_remote);
    }

    #[test]
    fn renders_gc_results() {
        let mut swept = GcReport::default();
        assert_eq!(render(&swept, false), "nothing to remove");
        swept.done.push("process 12".into());
        assert_eq!(render(&swept, true), "would remove 1 resource:\n  process 12");
        swept.left.push("process 13".into());
        let both = "removed 1 resource:\n  process 12\ncould not remove 1 resource:\n  process 13";
        assert_eq!(render(&swept, false), both);
    }
}
