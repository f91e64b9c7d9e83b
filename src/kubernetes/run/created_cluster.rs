//! Shares the kind cluster of `--create` between the networks of a run.
//!
//! The first network that needs the cluster creates it. Only that network's reaper deletes it: when the last network is
//! removed, or when trialnet dies. The other networks are guests, as are all networks in the cluster of a suite.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use tokio_util::sync::{CancellationToken, DropGuard};
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::sync::lock;

use crate::lifecycle::reaper::Reaper;
use crate::lifecycle::teardown;
use crate::provider::Cluster;

/// A handle to the kind cluster that `--create` creates for a run. Clones refer to the same cluster.
#[derive(Clone, Default)]
pub struct CreatedCluster(Arc<State>);

#[derive(Default)]
struct State {
    /// The run IDs of the networks that have not been removed.
    users: Mutex<BTreeSet<String>>,
    is_claimed: AtomicBool,
    /// Cancelled when the attempt to create the cluster has succeeded, has failed or was abandoned.
    attempt_ended: CancellationToken,
    /// The reaper that deletes the cluster.
    reaper: OnceLock<Arc<Reaper>>,
    ready: OnceLock<Cluster>,
}

impl fmt::Debug for CreatedCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("CreatedCluster").field(&self.0.ready.get()).finish()
    }
}

impl CreatedCluster {
    /// Keeps the cluster until the network with this run ID releases it.
    pub(super) fn add_user(&self, run_id: &str) {
        lock(&self.0.users).insert(run_id.to_owned());
    }

    /// Returns whether no user remains.
    fn remove_user(&self, run_id: &str) -> bool {
        let mut users = lock(&self.0.users);
        users.remove(run_id);
        users.is_empty()
    }

    /// Returns a guard to the first caller only, which must hold it until it has tried to create the cluster.
    pub(super) fn claim(&self) -> Option<DropGuard> {
        let is_first = !self.0.is_claimed.swap(true, Ordering::Relaxed);
        is_first.then(|| self.0.attempt_ended.clone().drop_guard())
    }

    /// Creates `cluster`, which `reaper` will delete. `run_id` is that of the reaper's network.
    pub(super) async fn create(&self, cluster: &Cluster, reaper: &Arc<Reaper>, run_id: &str) -> Result<(), InfraError> {
        self.0.reaper.get_or_init(|| Arc::clone(reaper));
        cluster.create(run_id).await?;
        self.0.ready.get_or_init(|| cluster.clone());
        Ok(())
    }

    /// Waits until another network has created the cluster.
    pub(super) async fn wait_until_ready(&self) -> Result<Cluster, InfraError> {
        self.0.attempt_ended.cancelled().await;
        let ready = self.0.ready.get().cloned();
        ready.ok_or_else(|| InfraError::new(InfraCode::ClusterCreate, "the run's cluster could not be created"))
    }

    /// Ends a network's use of the cluster, and deletes the cluster if no other network uses it. `own` is the network's
    /// reaper. Returns a description of each leftover. Cancel safe.
    pub(super) async fn release(&self, run_id: &str, own: Option<&Arc<Reaper>>) -> Vec<String> {
        let mut left = Vec::new();
        if let Some(guest) = own.filter(|reaper| reaper.is_guest()) {
            left = guest.teardown(teardown::DEFAULT_TIMEOUT).await;
        }
        if self.remove_user(run_id)
            && let Some(reaper) = self.0.reaper.get()
        {
            left.extend(reaper.teardown(teardown::DEFAULT_TIMEOUT).await);
        }
        left
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn one_network_creates_the_cluster_and_the_others_learn_of_its_failure() {
        let cluster = CreatedCluster::default();
        let attempt = cluster.claim().unwrap();
        assert!(cluster.claim().is_none());
        assert!(cluster.wait_until_ready().now_or_never().is_none());
        drop(attempt);
        assert!(cluster.wait_until_ready().now_or_never().unwrap().is_err());
    }

    #[test]
    fn a_repeated_teardown_does_not_count_for_another_network() {
        let cluster = CreatedCluster::default();
        cluster.add_user("hub");
        cluster.add_user("zone");
        assert!(!cluster.remove_user("hub"));
        assert!(!cluster.remove_user("hub"));
        assert!(cluster.remove_user("zone"));
    }
}
