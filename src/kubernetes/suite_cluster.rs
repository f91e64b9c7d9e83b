//! The kind cluster that `--create` creates once for all runs of a suite.
//!
//! It has a reaper and a registry entry of its own, so it is deleted even if trialnet is killed between two runs. The
//! runs are guests: each deletes only its namespace.

use std::path::{Path, PathBuf};

use tokio::sync::mpsc;
use trialnet_model::Kubernetes;
use trialnet_model::error::{Context as _, InfraCode, InfraError};

use crate::lifecycle::reaper::{self, Reaper};
use crate::lifecycle::teardown;
use crate::provider::{self, Cluster, Flags};

/// The subdirectory of a suite's directory for the files of the cluster's reaper. No run directory has this name.
const DIRECTORY: &str = ".cluster";
/// The name under which `trialnet ps` lists the cluster.
const TITLE: &str = "cluster of a suite";

/// A handle to the kind cluster of a suite. Dropping it makes the reaper delete the cluster.
pub struct SuiteCluster {
    cluster: Cluster,
    id: String,
    reaper: Reaper,
    dir: PathBuf,
}

impl SuiteCluster {
    /// Names the cluster and starts its reaper from `exe`. `flags` must have `create` set, and `id` is a new run ID.
    ///
    /// # Errors
    /// If a setting conflicts with `--create`, or the reaper cannot be started.
    pub async fn reserve(
        settings: &Kubernetes,
        flags: &Flags,
        exe: &Path,
        suite_dir: &Path,
        id: String,
    ) -> Result<Self, InfraError> {
        let cluster = provider::choose_async(settings, flags).await?;
        let dir = std::path::absolute(suite_dir.join(DIRECTORY))
            .and_then(|dir| fs_err::create_dir(&dir).map(|()| dir))
            .context(InfraCode::RunDirectory, "cannot create a directory for the cluster")?;
        let setup = reaper::Setup::new(&id, TITLE, &dir, &cluster)?;
        // If the reaper dies, `delete` does its work, so its events need no receiver.
        let (records, _) = mpsc::unbounded_channel();
        let reaper = Reaper::spawn(exe, &dir.join(reaper::LOG), setup, records).await?;
        Ok(Self {
            cluster,
            id,
            reaper,
            dir,
        })
    }

    /// Creates the cluster, and returns it for [`Flags::suite_cluster`]. Cancel safe.
    ///
    /// # Errors
    /// `infra/cluster-create` with kind's output.
    pub async fn create(&self) -> Result<Cluster, InfraError> {
        self.cluster.create(&self.id).await?;
        Ok(self.cluster.clone())
    }

    /// Deletes the cluster, even if it is incomplete. Returns a description of each leftover.
    pub async fn delete(self) -> Vec<String> {
        let left = self.reaper.teardown(teardown::DEFAULT_TIMEOUT).await;
        if left.is_empty()
            && let Err(error) = fs_err::remove_dir_all(&self.dir)
        {
            tracing::debug!("{error}");
        }
        left
    }
}
