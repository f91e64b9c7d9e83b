//! The command line: clap definitions here, one function per command in the submodules.
//!
//! Each command takes its arguments and a [`Ui`], and returns an exit code from [`crate::exit`].

mod binaries;
pub mod cluster;
pub mod completions;
pub mod doctor;
pub mod faults;
pub mod files;
pub mod host;
pub mod image;
pub mod judge;
pub mod list;
pub mod plan;
pub mod ps;
pub mod rbac;
pub mod reference;
pub mod render;
pub mod report;
pub mod run;
mod runs;
pub mod session;
pub mod shrink;
pub mod validate;
pub mod watch;

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use clap::{Args, Parser, Subcommand, ValueEnum, ValueHint};
use trialnet_chain::Registry;
use trialnet_engine::Cancel;
use trialnet_kubernetes::provider::Flags;
use trialnet_model::{BackendKind, Provider, PullSecret, env};
use trialnet_report::ui::{Color, Ui};

use crate::exit;

/// Trialnet: a declarative test-network harness for blockchains.
///
/// From one scenario file, trialnet starts a network, injects faults, observes every node, and reports with evidence
/// whether the chain met its height, liveness and safety requirements. It then removes everything it created.
#[derive(Clone, Debug, Parser)]
#[command(name = "trialnet", version, after_help = exit::help(), after_long_help = format!("{}\n\n{}", exit::help(), env::help()))]
#[command(
    max_term_width = 100,
    propagate_version = true,
    subcommand_required = true,
    arg_required_else_help = true
)]
pub struct Cli {
    /// When to use color.
    #[arg(long, global = true, value_enum, value_name = "WHEN", default_value_t)]
    pub color: Color,

    /// The command to run.
    #[command(subcommand)]
    pub command: Command,
}

/// Runs a command and returns an exit code from [`crate::exit`]. `exe` is the binary that implements the
/// hidden subcommands; `cancel` interrupts runs.
pub async fn run(cli: Cli, ui: &Ui, exe: &Path, cancel: &Cancel) -> u8 {
    match cli.command {
        Command::Run(args) => Box::pin(run::run(&args, ui, exe, cancel)).await,
        Command::Validate(args) => validate::run(&args, ui),
        Command::Plan(args) => validate::plan(&args, ui),
        Command::Render(args) => render::run(&args, ui, exe),
        Command::List(args) => list::run(&args, ui),
        Command::Faults(args) => Box::pin(faults::run(&args, ui)).await,
        Command::Up(args) => Box::pin(session::up(&args, ui, exe, cancel)).await,
        Command::Status(args) => Box::pin(session::status(&args, ui, exe)).await,
        Command::Logs(args) => Box::pin(session::logs(&args, ui, cancel)).await,
        Command::Inject(args) => Box::pin(session::inject(&args, ui, exe, cancel)).await,
        Command::Heal(args) => Box::pin(session::heal(&args, ui, exe)).await,
        Command::Down(args) => Box::pin(session::down(&args, ui, exe)).await,
        Command::Ps(args) => Box::pin(host::ps(&args, ui)).await,
        Command::Schema => reference::schema(ui),
        Command::Explain(args) => reference::explain(&args, ui),
        Command::Judge(args) => judge::run(&args, ui),
        Command::Report(args) => report::run(&args, ui),
        Command::Watch(args) => Box::pin(watch::run(&args, ui, cancel)).await,
        Command::Shrink(args) => Box::pin(shrink::run(&args, ui, exe, cancel)).await,
        Command::Doctor(args) => Box::pin(host::doctor(&args, ui)).await,
        Command::Rbac(args) => rbac::run(&args, ui),
        Command::Image(args) => image::run(&args, ui, exe),
        Command::Gc(args) => Box::pin(host::gc(&args, ui)).await,
        Command::Init(args) => reference::init(&args, ui),
        Command::Completions(args) => completions::run(&args, ui),
    }
}

/// A subcommand.
#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Run scenarios and report a verdict with evidence for each.
    Run(RunArgs),
    /// Check scenario files without starting anything.
    Validate(ValidateArgs),
    /// Show a scenario's plan: nodes, steps, fault targets and quorum analysis.
    Plan(PlanArgs),
    /// Print a scenario's Kubernetes objects as YAML; needs no cluster.
    ///
    /// To have the API server validate them without creating anything, run `trialnet render FILE --namespace NAME |
    /// kubectl apply --dry-run=server -f -`. The namespace must already exist, because a dry run does not create it.
    Render(RenderArgs),
    /// List the scenarios in files and directories.
    List(ListArgs),
    /// List the available faults, and how each is injected and verified.
    Faults(FaultsArgs),
    /// Start a scenario's network and leave it running as an interactive session.
    Up(session::UpArgs),
    /// Show the nodes and active faults of a running network.
    Status(session::StatusArgs),
    /// Print the logs of a node in a running network.
    Logs(session::LogsArgs),
    /// Inject a fault, start a node or send a transaction in a running network, and verify the effect.
    Inject(session::InjectArgs),
    /// Revert faults in a running network, and verify the revert.
    Heal(session::HealArgs),
    /// Stop and remove a running network.
    Down(session::DownArgs),
    /// List active and left-over runs on this host and in the cluster.
    Ps(PsArgs),
    /// Print the JSON schema of scenario files.
    Schema,
    /// Explain an error or finding code; without a code, list all codes.
    Explain(ExplainArgs),
    /// Recompute a run's verdict from its run directory.
    Judge(JudgeArgs),
    /// Write the HTML report of a run, or compare several runs, from their run directories.
    Report(ReportArgs),
    /// Serve the live report of a run in progress.
    Watch(WatchArgs),
    /// Reduce a failed chaos run to the smallest schedule that still fails, and write it as a scenario.
    Shrink(ShrinkArgs),
    /// Check that this host, or a cluster, meets the requirements for runs.
    Doctor(DoctorArgs),
    /// Print the minimal RBAC role for Kubernetes runs, as YAML.
    Rbac(RbacArgs),
    /// Build a container image of trialnet or another binary, and write it as an archive.
    Image(ImageArgs),
    /// Remove resources left over from dead runs on this host and in the cluster.
    Gc(GcArgs),
    /// Write a commented starter scenario.
    Init(InitArgs),
    /// Print a completion script for a shell.
    Completions(CompletionsArgs),
}

impl Command {
    /// Returns the message to print on the first signal; `None` if the command keeps the default signal behavior.
    #[must_use]
    pub const fn interrupt_message(&self) -> Option<&'static str> {
        Some(match self {
            Self::Validate(_)
            | Self::Plan(_)
            | Self::Render(_)
            | Self::List(_)
            | Self::Faults(_)
            | Self::Schema
            | Self::Explain(_)
            | Self::Judge(_)
            | Self::Report(_)
            | Self::Rbac(_)
            | Self::Image(_)
            | Self::Init(_)
            | Self::Completions(_) => return None,
            Self::Inject(_) => "reverting the fault; interrupt twice more to exit immediately",
            Self::Logs(_) | Self::Watch(_) => "exiting",
            Self::Status(_) | Self::Heal(_) | Self::Down(_) => {
                "finishing this command; interrupt twice more to exit immediately"
            }
            Self::Run(_) | Self::Up(_) | Self::Shrink(_) | Self::Ps(_) | Self::Doctor(_) | Self::Gc(_) => {
                "reverting faults and cleaning up; interrupt again to kill"
            }
        })
    }
}

/// Options for loading scenario files.
#[derive(Clone, Debug, Default, Args)]
pub struct LoadArgs {
    /// Select the run with this name, or else the runs whose names contain it. A file with a `[matrix]` has several
    /// runs; `trialnet list` shows their names.
    #[arg(long, value_name = "NAME")]
    pub only: Option<String>,

    /// Treat warnings in the scenario files as errors.
    #[arg(long)]
    pub deny_warnings: bool,
}

/// `trialnet run`.
#[derive(Clone, Debug, Args)]
pub struct RunArgs {
    /// Scenario files, or directories to search recursively for *.toml.
    #[arg(required = true, value_name = "FILES", value_hint = ValueHint::AnyPath)]
    pub files: Vec<PathBuf>,

    /// Options for loading the scenario.
    #[command(flatten)]
    pub load: LoadArgs,

    /// Number of scenarios to run concurrently.
    #[arg(long, short, value_name = "N", default_value = "1")]
    pub jobs: NonZeroUsize,

    /// Run each scenario N times, then report the pass rate and the spread of timings. Unless a seed is set, each
    /// repetition gets a new one.
    #[arg(long, value_name = "N")]
    pub repeat: Option<NonZeroUsize>,

    /// Repeat the scenarios until one does not pass; with --repeat, at most N times.
    #[arg(long)]
    pub until_fail: bool,

    /// Where the networks run.
    #[arg(long, value_enum, value_name = "BACKEND", default_value_t)]
    pub backend: Backend,

    /// Seed for all random choices; the same seed selects the same targets. Overrides the file's seed and all seeds of
    /// a `[matrix]` [default: the file's seed, else random].
    #[arg(long, value_name = "N", env = env::SEED)]
    pub seed: Option<u64>,

    /// The run directory, which must be new or empty; with several runs, their parent directory [default: under
    /// .trialnet/runs].
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub run_dir: Option<PathBuf>,

    /// When to keep node data in the run directory after the run (local backend only). Logs are always kept. To keep a
    /// whole network, on any backend, use `trialnet up`.
    #[arg(long, value_enum, value_name = "WHEN", default_value_t)]
    pub keep: Keep,

    /// Start no more scenarios after one does not pass.
    #[arg(long)]
    pub fail_fast: bool,

    /// Serve a live report on localhost and print its URL; without PORT, use any free port.
    #[arg(long, value_name = "PORT", num_args = 0..=1, require_equals = true, default_missing_value = "0")]
    pub serve: Option<u16>,

    /// Create a kind cluster for this run, and delete it afterwards.
    #[arg(long, conflicts_with_all = ["context", "allow_remote"], help_heading = "Cluster")]
    pub create: bool,

    /// Cluster selection.
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

/// When to keep node data after a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Keep {
    /// Always delete the data.
    #[default]
    Never,
    /// Keep the data unless the run passed or was interrupted.
    OnFailure,
    /// Always keep the data.
    Always,
}

/// A backend that can be chosen on the command line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Backend {
    /// Processes on this host.
    #[default]
    Local,
    /// Pods in a namespace of a Kubernetes cluster.
    Kubernetes,
}

impl From<Backend> for BackendKind {
    fn from(backend: Backend) -> Self {
        match backend {
            Backend::Local => Self::Local,
            Backend::Kubernetes => Self::Kubernetes,
        }
    }
}

/// Selects the cluster for a command. Ignored by the local backend.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Cluster")]
pub struct ClusterArgs {
    /// The kubeconfig context [default: the scenario's, else the current context if it is local].
    #[arg(long, value_name = "NAME")]
    pub context: Option<String>,

    /// The name of the kind cluster or minikube profile.
    #[arg(long, value_name = "NAME")]
    pub cluster: Option<String>,

    /// The type of cluster [default: detected from the context].
    #[arg(long, value_enum, value_name = "PROVIDER")]
    pub provider: Option<ProviderName>,

    /// The kubeconfig file [default: $KUBECONFIG, else ~/.kube/config].
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub kubeconfig: Option<PathBuf>,

    /// Allow --context to name a remote cluster.
    #[arg(long, requires = "context")]
    pub allow_remote: bool,
}

impl ClusterArgs {
    /// Converts these arguments to the backend's [`Flags`].
    #[must_use]
    pub fn flags(&self) -> Flags {
        let Self {
            context,
            cluster,
            provider,
            kubeconfig,
            allow_remote,
        } = self.clone();
        Flags {
            context,
            cluster,
            provider: provider.map(Into::into),
            kubeconfig,
            allow_remote,
            create: false,
        }
    }
}

/// A cluster type that can be chosen on the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ProviderName {
    /// Kubernetes in Docker: images are loaded into the cluster nodes.
    Kind,
    /// Images are loaded with the minikube CLI.
    Minikube,
    /// Any other cluster: images are pulled from a registry.
    Existing,
}

impl From<ProviderName> for Provider {
    fn from(name: ProviderName) -> Self {
        match name {
            ProviderName::Kind => Self::Kind,
            ProviderName::Minikube => Self::Minikube,
            ProviderName::Existing => Self::Existing,
        }
    }
}

/// `trialnet doctor`.
#[derive(Clone, Debug, Args)]
pub struct DoctorArgs {
    /// A scenario file: also check the capacity and binaries that it needs.
    #[arg(value_hint = ValueHint::FilePath)]
    pub file: Option<PathBuf>,

    /// The backend to check.
    #[arg(long, value_enum, value_name = "BACKEND", default_value_t)]
    pub backend: Backend,

    /// Cluster selection.
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

/// `trialnet rbac`.
#[derive(Clone, Debug, Args)]
pub struct RbacArgs {
    /// The name of the role and of its binding.
    #[arg(long, value_name = "NAME", default_value = "trialnet")]
    pub name: String,

    /// Bind the role to a user.
    #[arg(long, value_name = "NAME", conflicts_with = "group")]
    pub user: Option<String>,

    /// Bind the role to a group.
    #[arg(long, value_name = "NAME")]
    pub group: Option<String>,

    /// Bind the role to a service account.
    #[arg(long, value_name = "NAMESPACE/NAME", default_value = "default/trialnet", value_parser = rbac::parse_service_account, conflicts_with_all = ["user", "group"])]
    pub service_account: (String, String),

    /// Also allow creating the privileged node agents, needed for packet-level faults, read-only volumes and faults on
    /// attached pods.
    #[arg(long)]
    pub node_agent: bool,

    /// Also allow reading and patching cluster nodes, needed to drain them or make them fail.
    #[arg(long)]
    pub nodes: bool,

    /// Grant permissions for runs that `attach` to existing pods in this namespace, instead of runs that create their
    /// own namespace.
    #[arg(long, value_name = "NAMESPACE")]
    pub attach: Option<String>,

    /// A Secret that scenarios list in `pull_secrets`; NAMESPACE defaults to `default`. Can be repeated.
    #[arg(long = "pull-secret", value_name = "[NAMESPACE/]NAME", value_parser = rbac::parse_pull_secret)]
    pub pull_secrets: Vec<PullSecret>,
}

/// `trialnet image`.
#[derive(Clone, Debug, Args)]
pub struct ImageArgs {
    /// The binary to package with its shared libraries: a path, or a name on PATH [default: trialnet's agent].
    #[arg(value_hint = ValueHint::AnyPath)]
    pub binary: Option<PathBuf>,

    /// The binary's name in the image [default: its file name].
    #[arg(long = "as", value_name = "NAME", requires = "binary")]
    pub called: Option<String>,

    /// The architecture of the agent [default: the host's].
    #[arg(long, value_parser = ["amd64", "arm64"], conflicts_with = "binary")]
    pub arch: Option<String>,

    /// The image name [default: trialnet.local/BINARY, tagged with a content hash].
    #[arg(long, value_name = "REGISTRY/NAME:TAG", value_parser = image::parse_image_name)]
    pub name: Option<String>,

    /// The archive to write, for use with `docker load`, `skopeo` or `kind load image-archive`.
    #[arg(long, short, value_name = "FILE.tar", value_hint = ValueHint::FilePath)]
    pub output: PathBuf,
}

/// `trialnet faults`.
#[derive(Clone, Debug, Args)]
pub struct FaultsArgs {
    /// The backend to describe. If a cluster is reachable, show which faults it supports.
    #[arg(long, value_enum, value_name = "BACKEND", default_value_t)]
    pub backend: Backend,

    /// Cluster selection.
    #[command(flatten)]
    pub cluster: ReadClusterArgs,

    /// Print a JSON array. Each entry has `step`, and either `mechanism`, `verification` and optionally `cluster`
    /// (cluster details), or `unsupported`.
    #[arg(long)]
    pub json: bool,
}

/// `trialnet validate`.
#[derive(Clone, Debug, Args)]
pub struct ValidateArgs {
    /// Scenario files, or directories to search recursively for *.toml.
    #[arg(required = true, value_name = "FILES", value_hint = ValueHint::AnyPath)]
    pub files: Vec<PathBuf>,

    /// The backend to validate against.
    #[arg(long, value_enum, value_name = "BACKEND", default_value_t)]
    pub backend: Backend,

    /// Treat warnings as errors.
    #[arg(long)]
    pub deny_warnings: bool,
}

/// `trialnet plan`.
#[derive(Clone, Debug, Args)]
pub struct PlanArgs {
    /// The scenario file.
    #[arg(value_hint = ValueHint::FilePath)]
    pub file: PathBuf,

    /// Options for loading the scenario.
    #[command(flatten)]
    pub load: LoadArgs,

    /// Seed for all random choices.
    #[arg(long, value_name = "N", env = env::SEED)]
    pub seed: Option<u64>,

    /// The backend to plan for.
    #[arg(long, value_enum, value_name = "BACKEND", default_value_t)]
    pub backend: Backend,

    /// Print JSON in the format of plan.json, one document per run.
    #[arg(long)]
    pub json: bool,
}

/// `trialnet render`.
#[derive(Clone, Debug, Args)]
pub struct RenderArgs {
    /// The scenario file.
    #[arg(value_hint = ValueHint::FilePath)]
    pub file: PathBuf,

    /// Options for loading the scenario.
    #[command(flatten)]
    pub load: LoadArgs,

    /// Seed for all random choices, including keys.
    #[arg(long, value_name = "N", env = env::SEED)]
    pub seed: Option<u64>,

    /// The namespace [default: trialnet-SCENARIO-SEED].
    #[arg(long, value_name = "NAME")]
    pub namespace: Option<String>,

    /// Print keys instead of REDACTED.
    #[arg(long)]
    pub show_secrets: bool,

    /// Print only the node agents, which all runs in a cluster share; prints nothing if the scenario needs none.
    #[arg(long, conflicts_with_all = ["namespace", "show_secrets"])]
    pub agents: bool,
}

/// `trialnet list`.
#[derive(Clone, Debug, Args)]
pub struct ListArgs {
    /// Files and directories to search.
    #[arg(value_name = "PATHS", default_value = ".", value_hint = ValueHint::AnyPath)]
    pub paths: Vec<PathBuf>,
}

/// `trialnet ps`.
#[derive(Clone, Debug, Args)]
pub struct PsArgs {
    /// For CI: exit with 96 if this host has an active or left-over run, or the cluster has a left-over run.
    ///
    /// A run in the cluster is left over if its lease has expired, or if it was started from this host and its
    /// processes are gone. Active runs in the cluster do not count: they belong to other users, or are sessions started
    /// by `up`.
    #[arg(long)]
    pub check: bool,

    /// Cluster selection; the default cluster is skipped if it is unreachable.
    #[command(flatten)]
    pub cluster: ReadClusterArgs,
}

/// Selects the cluster for a read-only command that also works without one.
#[derive(Clone, Debug, Default, Args)]
pub struct ReadClusterArgs {
    /// The kubeconfig context [default: the current context if it is local and reachable].
    #[arg(long, value_name = "NAME")]
    pub context: Option<String>,

    /// The kubeconfig file [default: $KUBECONFIG, else ~/.kube/config].
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub kubeconfig: Option<PathBuf>,
}

impl From<&ReadClusterArgs> for Flags {
    fn from(ReadClusterArgs { context, kubeconfig }: &ReadClusterArgs) -> Self {
        Self {
            context: context.clone(),
            kubeconfig: kubeconfig.clone(),
            // Read-only commands may use a remote cluster.
            allow_remote: context.is_some(),
            ..Self::default()
        }
    }
}

/// Selects the cluster for a command that modifies it and also works without one.
#[derive(Clone, Debug, Default, Args)]
pub struct WriteClusterArgs {
    /// Cluster selection.
    #[command(flatten)]
    pub options: ReadClusterArgs,

    /// Allow --context to name a remote cluster.
    #[arg(long, requires = "context")]
    pub allow_remote: bool,
}

impl From<&WriteClusterArgs> for Flags {
    fn from(WriteClusterArgs { options, allow_remote }: &WriteClusterArgs) -> Self {
        Self {
            allow_remote: *allow_remote,
            ..options.into()
        }
    }
}

/// `trialnet explain`.
#[derive(Clone, Debug, Args)]
pub struct ExplainArgs {
    /// For example safety/fork.
    pub code: Option<String>,
}

/// `trialnet judge`.
#[derive(Clone, Debug, Args)]
pub struct JudgeArgs {
    /// The run directory.
    #[arg(value_name = "RUN_DIR", value_hint = ValueHint::DirPath)]
    pub run_dir: PathBuf,

    /// Print JSON in the format of verdict.json.
    #[arg(long)]
    pub json: bool,
}

/// `trialnet report`.
#[derive(Clone, Debug, Args)]
pub struct ReportArgs {
    /// Run directories. With one, write its HTML report, even if the run is incomplete. With several, print a Markdown
    /// table that compares each run to the first.
    #[arg(value_name = "RUN_DIR", value_hint = ValueHint::DirPath, required = true)]
    pub run_dirs: Vec<PathBuf>,

    /// The file to write [default for one run: RUN_DIR/report.html]. A comparison is written as HTML if FILE ends in
    /// .html.
    #[arg(long, short, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub out: Option<PathBuf>,
}

/// `trialnet watch`.
#[derive(Clone, Debug, Args)]
pub struct WatchArgs {
    /// The directory of a run in progress.
    #[arg(value_name = "RUN_DIR", value_hint = ValueHint::DirPath)]
    pub run_dir: PathBuf,

    /// The localhost port to serve on [default: any free port].
    #[arg(long, value_name = "PORT", default_value = "0", hide_default_value = true)]
    pub port: u16,
}

/// `trialnet gc`.
#[derive(Clone, Debug, Args)]
pub struct GcArgs {
    /// Only print what would be removed.
    #[arg(long)]
    pub dry_run: bool,

    /// In clusters, remove only resources that expired at least this long ago, even those of runs started from this
    /// host.
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = trialnet_model::duration::parse)]
    pub older_than: Duration,

    /// Only remove this left-over run from the registry; use it when the run's cluster no longer exists.
    #[arg(long, value_name = "RUN", conflicts_with_all = ["dry_run", "older_than"])]
    pub forget: Option<String>,

    /// Cluster selection; the default cluster is skipped if it is unreachable.
    #[command(flatten)]
    pub cluster: WriteClusterArgs,
}

/// `trialnet shrink`.
#[derive(Clone, Debug, Args)]
pub struct ShrinkArgs {
    /// The directory of a failed chaos run (a scenario with `[chaos]`).
    #[arg(value_name = "RUN_DIR", value_hint = ValueHint::DirPath)]
    pub run_dir: PathBuf,

    /// The file to write; must not exist [default: SCENARIO-smallest.toml].
    #[arg(long, short, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub output: Option<PathBuf>,

    /// The finding code to reproduce [default: that of the most severe finding].
    #[arg(long, value_name = "CODE")]
    pub code: Option<String>,

    /// Maximum number of runs.
    #[arg(long, value_name = "N", default_value = "200")]
    pub tries: NonZeroUsize,

    /// Number of times to run a candidate before concluding that it does not fail.
    #[arg(long, value_name = "N", default_value = "2")]
    pub repeat: NonZeroUsize,

    /// Number of concurrent runs.
    #[arg(long, short, value_name = "N", default_value = "2")]
    pub jobs: NonZeroUsize,

    /// Cluster selection.
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

/// `trialnet init`.
#[derive(Clone, Debug, Args)]
pub struct InitArgs {
    /// The file to write; must not exist.
    #[arg(default_value = "scenario.toml", value_hint = ValueHint::FilePath)]
    pub file: PathBuf,

    /// The chain.
    #[arg(long = "chain", value_name = "CHAIN", default_value = "devnode", value_parser = template_parser())]
    pub template: &'static str,
}

/// Returns a parser that maps the name of a registered chain to its scenario template.
fn template_parser() -> impl TypedValueParser<Value = &'static str> {
    let chains = Registry::current().chains().map(|chain| chain.info());
    let with_template = chains.filter(|info| info.template.is_some());
    PossibleValuesParser::new(with_template.map(|info| PossibleValue::new(info.name).help(info.description)))
        .map(|name| trialnet_chain::adapter(&name).info().template.unwrap_or_default())
}

/// `trialnet completions`.
#[derive(Clone, Debug, Args)]
pub struct CompletionsArgs {
    /// The shell.
    pub shell: clap_complete::Shell,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn clap_definition_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn parses_run_arguments() {
        let cli = Cli::try_parse_from([
            "trialnet",
            "run",
            "a.toml",
            "scenarios",
            "-j",
            "4",
            "--keep",
            "on-failure",
            "--seed",
            "7",
            "--fail-fast",
            "--color",
            "never",
        ])
        .unwrap();
        assert_eq!(cli.color, Color::Never);
        let Command::Run(args) = cli.command else {
            panic!("not run")
        };
        assert_eq!(args.files, ["a.toml", "scenarios"].map(PathBuf::from));
        assert_eq!((args.jobs.get(), args.seed, args.keep), (4, Some(7), Keep::OnFailure));
        assert!(args.fail_fast && args.run_dir.is_none());
    }

    #[test]
    fn parses_gc_arguments() {
        let cli = Cli::try_parse_from(["trialnet", "gc", "--older-than", "1h", "--context", "kind-x"]).unwrap();
        let Command::Gc(args) = cli.command else {
            panic!("not gc")
        };
        assert_eq!((args.older_than, args.dry_run), (Duration::from_secs(3600), false));
        let flags = Flags::from(&args.cluster);
        assert_eq!((flags.context.as_deref(), flags.allow_remote), (Some("kind-x"), false));
        assert!(!Flags::from(&ReadClusterArgs::default()).allow_remote);
    }

    #[test]
    fn allow_remote_requires_context() {
        for command in [&["gc"][..], &["down"], &["heal"], &["inject", "kill = {}"]] {
            let args = [&["trialnet"], command, &["--context", "far"]].concat();
            assert!(Cli::try_parse_from(&args).is_ok(), "{args:?}");
            let allowed = [&args[..], &["--allow-remote"]].concat();
            assert!(Cli::try_parse_from(&allowed).is_ok(), "{allowed:?}");
            let unnamed = [&["trialnet"], command, &["--allow-remote"]].concat();
            assert!(Cli::try_parse_from(&unnamed).is_err(), "{unnamed:?}");
        }
    }

    #[test]
    fn invalid_arguments_exit_with_usage_code() {
        for line in [
            &["trialnet", "run"][..],
            &["trialnet", "run", "a", "--jobs", "0"],
            &["trialnet", "fly"],
            &["trialnet"],
        ] {
            let error = Cli::try_parse_from(line).unwrap_err();
            assert_eq!(error.exit_code(), i32::from(exit::USAGE), "{line:?}");
        }
    }

    #[test]
    fn help_lists_exit_codes_and_variables() {
        insta::assert_snapshot!(Cli::command().render_long_help());
    }
}
