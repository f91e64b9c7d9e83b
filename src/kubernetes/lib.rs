//! The Kubernetes backend: runs nodes as pods in one namespace per run ([`Kubernetes`]), or uses existing pods as the
//! nodes ([`attach::Attached`]).
//!
//! The modules form layers, and each uses only the layers before it:
//!
//! 1. [`provider`] selects and creates clusters, and [`image`] builds and loads images.
//! 2. [`objects`] builds the manifests, without a cluster.
//! 3. [`api`] talks to the API server: requests, watches, logs and port-forwards.
//! 4. `lifecycle` removes what a run holds in a cluster, also after trialnet has died ([`reaper`], [`gc`]).
//! 5. `faults` injects and probes faults, through the supervisors, the node agents and the cluster nodes.
//! 6. `run` has what the two backends share.
//! 7. [`attach`] and `managed` are the backends, and [`create_deployer`] combines one `managed` backend per cluster.

pub mod api;
pub mod attach;
mod clusters;
mod command;
mod container_engine;
pub mod credentials;
mod faults;
pub mod image;
mod kubeconfig;
mod lifecycle;
mod limit;
mod local_cluster;
mod managed;
pub mod objects;
mod persistence;
pub mod provider;
mod recent;
mod room;
mod router;
mod run;
mod suite_cluster;
mod waits;
pub mod workers;

#[cfg(test)]
mod mock;

use std::path::PathBuf;

pub use kube::Client;

pub use self::api::{access, inspect, logs, port_forward, storage, watch};
pub use self::clusters::create_deployer;
pub use self::container_engine::read_image_id;
pub use self::faults::agents::check_installed as check_installed_agents;
pub use self::faults::capabilities;
pub use self::lifecycle::{dry_run, gc, kube_nodes, node_agents, reaper, teardown};
pub use self::limit::Limit;
pub use self::managed::Kubernetes;
pub use self::persistence::needs_claims;
pub use self::room::{ClusterDemand, ClusterRoom, demand, free_room, pod_requests};
pub use self::run::{CreatedCluster, KubernetesOptions, PostRenderArgs, post_render};
pub use self::suite_cluster::SuiteCluster;

/// Returns the directory of trialnet's run registry and lock files; a temporary directory in unit tests.
fn state_dir() -> std::io::Result<PathBuf> {
    #[cfg(test)]
    {
        let directory = trialnet_testutil::state_dir();
        std::fs::create_dir_all(&directory).map(|()| directory)
    }
    #[cfg(not(test))]
    trialnet_host::registry::state_dir()
}
