//! The table of backends: everything that code outside a backend may know about it.

use super::Capability;

crate::keywords! {
    /// The backend that runs a network. Ask for its [properties](Self::properties) instead of comparing it.
    #[derive(Default)]
    pub enum BackendKind {
        /// Processes on this host.
        #[default]
        Local = "local",
        /// Pods in a namespace of a Kubernetes cluster.
        Kubernetes = "kubernetes",
        /// A simulated backend without real nodes, for trialnet's own tests.
        Memory = "memory",
    }
}

/// The properties of a backend.
#[derive(Clone, Copy, Debug)]
pub struct BackendProperties {
    /// The name in messages. Completes "the … backend".
    pub title: &'static str,
    /// Where the nodes run. Completes "4 nodes on …".
    pub place: &'static str,
    /// Whether users can select the backend, with `--backend` or `TRIALNET_BACKEND`.
    pub is_selectable: bool,
    /// Whether nodes run from container images. Otherwise they need a binary on the host.
    pub runs_images: bool,
    /// Whether a process that has died is restarted without trialnet, as by the kubelet.
    pub restarts_processes: bool,
    /// Whether the host reaches the nodes through port-forwards, which add latency and limit throughput.
    pub forwards_ports: bool,
    /// The most nodes that a network can have; `None` if the backend has no limit of its own.
    pub max_nodes: Option<u64>,
    /// Returns why the nodes that the backend creates lack a capability; `None` if they have it.
    pub(super) explain_lack: fn(Capability) -> Option<&'static str>,
}

impl BackendKind {
    /// A selectable backend that has every capability and no limits. Examples are validated for it, and messages
    /// suggest it.
    pub const MOST_CAPABLE: Self = Self::Kubernetes;

    /// Returns the backend's row of the table.
    #[must_use]
    pub const fn properties(self) -> BackendProperties {
        match self {
            Self::Local => BackendProperties {
                title: "local",
                place: "this host",
                is_selectable: true,
                runs_images: false,
                restarts_processes: false,
                forwards_ports: false,
                // Each node has its own loopback address in one /24.
                max_nodes: Some(254),
                explain_lack: explain_local_lack,
            },
            Self::Kubernetes => BackendProperties {
                title: "Kubernetes",
                place: "Kubernetes",
                is_selectable: true,
                runs_images: true,
                restarts_processes: true,
                forwards_ports: true,
                max_nodes: None,
                explain_lack: |_| None,
            },
            Self::Memory => BackendProperties {
                title: "simulated",
                place: "this host",
                is_selectable: false,
                runs_images: false,
                restarts_processes: false,
                forwards_ports: false,
                max_nodes: None,
                explain_lack: |_| None,
            },
        }
    }

    /// Returns the backends that users can select.
    pub fn selectable() -> impl Iterator<Item = Self> {
        let all = Self::VARIANTS.iter().map(|(backend, _)| *backend);
        all.filter(|backend| backend.properties().is_selectable)
    }

    /// Returns whether the nodes that the backend creates have `capability`.
    #[must_use]
    pub fn has(self, capability: Capability) -> bool {
        (self.properties().explain_lack)(capability).is_none()
    }
}

const fn explain_local_lack(capability: Capability) -> Option<&'static str> {
    match capability {
        Capability::NodeAgent => Some("local nodes share the host's network and file system"),
        Capability::OwnClusterNode | Capability::Pod => Some("local nodes are processes, not pods"),
        Capability::KnownLimits => Some("local nodes share the host's memory and disk"),
        Capability::Linux | Capability::LinuxX86 if !cfg!(target_os = "linux") => Some("this host does not run Linux"),
        Capability::LinuxX86 if !cfg!(target_arch = "x86_64") => Some("this host's CPU is not x86-64"),
        Capability::Supervisor
        | Capability::LinkProxies
        | Capability::KnownSpec
        | Capability::StartedByRun
        | Capability::GeneratedFiles
        | Capability::OwnNamespace
        | Capability::Linux
        | Capability::LinuxX86 => None,
    }
}
