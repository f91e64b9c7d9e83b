//! The arguments that select a backend and a cluster.

use std::path::PathBuf;
use std::sync::LazyLock;

use clap::builder::PossibleValue;
use clap::{Args, ValueEnum, ValueHint};
use trialnet_host::env;
use trialnet_kubernetes::provider::{Flags, ensure_kept};
use trialnet_model::{BackendKind, Capability, Plan, Provider};
use trialnet_report::ui::Ui;

use crate::error::CommandError;

/// A backend that can be chosen on the command line.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Backend(BackendKind);

impl ValueEnum for Backend {
    fn value_variants<'a>() -> &'a [Self] {
        static ALL: LazyLock<Vec<Backend>> = LazyLock::new(|| BackendKind::selectable().map(Backend).collect());
        &ALL
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        let (_, description) = BackendKind::VARIANTS.iter().find(|(backend, _)| *backend == self.0)?;
        Some(PossibleValue::new(self.0.as_str()).help(description.trim().trim_end_matches('.')))
    }
}

impl From<Backend> for BackendKind {
    fn from(backend: Backend) -> Self {
        backend.0
    }
}

impl Backend {
    /// Returns whether the nodes run in a Kubernetes cluster, so that the options for a cluster apply.
    pub(super) fn uses_cluster(self) -> bool {
        self.0.has(Capability::Pod)
    }
}

/// Selects the cluster for a command. Each of these flags also selects the Kubernetes backend.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
#[command(next_help_heading = "Cluster")]
pub(super) struct ClusterArgs {
    /// The kubeconfig context [default: the scenario's, else the current context if it is local].
    #[arg(long, value_name = "NAME")]
    context: Option<String>,

    /// The name of the kind or k3d cluster, or of the minikube profile.
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,

    /// The type of cluster [default: detected from the context].
    #[arg(long, value_enum, value_name = "PROVIDER")]
    provider: Option<ProviderName>,

    /// The kubeconfig file [default: $KUBECONFIG, else ~/.kube/config].
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    kubeconfig: Option<PathBuf>,

    /// Run in this existing namespace, which other workloads may share [default: a new namespace for each run].
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,

    /// Allow --context to name a remote cluster; by default, trialnet modifies only local clusters.
    #[arg(long, requires = "context")]
    allow_remote: bool,
}

impl ClusterArgs {
    /// Returns whether any of the flags is given.
    pub(super) fn is_given(&self) -> bool {
        *self != Self::default()
    }

    pub(super) fn flags(&self) -> Flags {
        Flags {
            context: self.context.clone(),
            cluster: self.cluster.clone(),
            provider: self.provider.map(|name| match name {
                ProviderName::Kind => Provider::Kind,
                ProviderName::Minikube => Provider::Minikube,
                ProviderName::K3d => Provider::K3d,
                ProviderName::DockerDesktop => Provider::DockerDesktop,
                ProviderName::RancherDesktop => Provider::RancherDesktop,
                ProviderName::Existing => Provider::Existing,
            }),
            kubeconfig: self.kubeconfig.clone(),
            namespace: self.namespace.clone(),
            allow_remote: self.allow_remote,
            ..Flags::default()
        }
    }
}

/// Creates a cluster for the runs of a command.
#[derive(Clone, Debug, Default, Args)]
pub(super) struct CreateArg {
    /// Create a kind cluster, and delete it afterwards. The runs of a suite share it. With --cluster, create that
    /// cluster only if it is missing, and keep it for later runs.
    #[arg(long, conflicts_with_all = ["context", "allow_remote", "namespace", "kubeconfig"], help_heading = "Cluster")]
    create: bool,
}

impl CreateArg {
    /// Returns the `flags` for runs of `plan`. If they name the cluster to create, creates it now unless it exists.
    pub(super) async fn apply(&self, mut flags: Flags, plan: &Plan, ui: &Ui) -> crate::error::Result<Flags> {
        if self.create && flags.provider.is_some_and(|provider| provider != Provider::Kind) {
            let error = CommandError::usage("--create makes a kind cluster, but --provider names another type");
            return Err(error.with_help("remove one of the two"));
        }
        flags.create = self.create;
        if let Some(name) = flags
            .cluster
            .as_ref()
            .filter(|_| self.create && plan.backend.has(Capability::Pod))
        {
            let announce = || {
                ui.err(&format!(
                    "creating the kind cluster {name}; `kind delete cluster --name {name}` removes it"
                ));
            };
            flags.kubeconfig = Some(ensure_kept(name, &plan.kubernetes, announce).await?);
            flags.create = false;
        }
        Ok(flags)
    }
}

/// Names the file with a cluster's settings.
#[derive(Clone, Debug, Default, Args)]
pub(super) struct ClusterFileArg {
    /// A TOML file with the keys of `[backend.kubernetes]` for this cluster, such as `namespace` and `patches`.
    #[arg(long = "cluster-file", id = "cluster_file", value_name = "FILE", env = env::CLUSTER_FILE)]
    pub(super) path: Option<PathBuf>,
}

/// Sets the parameters of scenarios.
#[derive(Clone, Debug, Default, Args)]
pub(super) struct ParamArgs {
    /// Set a parameter of the scenario's `[params]`. Overrides `[matrix]` and the environment. Can be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_assignment)]
    set: Vec<(String, String)>,
}

impl ParamArgs {
    pub(super) fn assignments(&self) -> trialnet_scenario::Assignments {
        self.set.iter().cloned().collect()
    }
}

fn parse_assignment(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

/// A cluster type that can be chosen on the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum ProviderName {
    /// Kubernetes in Docker: images are loaded into the cluster nodes.
    Kind,
    /// Images are loaded with the minikube CLI.
    Minikube,
    /// k3s in Docker: images are loaded into the cluster nodes.
    K3d,
    /// Images are loaded with the docker CLI.
    DockerDesktop,
    /// Images are loaded with the rdctl CLI.
    RancherDesktop,
    /// Any other cluster: images are pulled from a registry.
    Existing,
}

/// The cluster options of commands that only read a cluster and also work without one, such as `ps`.
#[derive(Clone, Debug, Default, Args)]
pub(super) struct ReadClusterArgs {
    /// The kubeconfig context [default: the current context if it is local and reachable].
    #[arg(long, value_name = "NAME")]
    context: Option<String>,

    /// The kubeconfig file [default: $KUBECONFIG, else ~/.kube/config].
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    kubeconfig: Option<PathBuf>,

    /// In the cluster, consider only the runs that share this namespace.
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
}

impl ReadClusterArgs {
    pub(super) fn flags(&self) -> Flags {
        Flags {
            context: self.context.clone(),
            kubeconfig: self.kubeconfig.clone(),
            namespace: self.namespace.clone(),
            // Read-only commands may use a remote cluster.
            allow_remote: self.context.is_some(),
            ..Flags::default()
        }
    }
}

/// The cluster options of commands that may modify a cluster but also work without one, such as `gc`.
#[derive(Clone, Debug, Default, Args)]
pub(super) struct WriteClusterArgs {
    #[command(flatten)]
    pub(super) read_only: ReadClusterArgs,

    /// Allow --context to name a remote cluster; by default, trialnet modifies only local clusters.
    #[arg(long, requires = "context")]
    allow_remote: bool,
}

impl WriteClusterArgs {
    pub(super) fn flags(&self) -> Flags {
        Flags {
            allow_remote: self.allow_remote,
            ..self.read_only.flags()
        }
    }
}
