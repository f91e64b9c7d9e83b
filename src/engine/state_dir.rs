//! Keeps a network in its state directory, so that the next session can continue it.
//!
//! If the backend runs the nodes in that directory, only the manifest must be kept current. Otherwise the nodes' files
//! are downloaded at the end of the run.

use std::collections::BTreeMap;
use std::io::Seek as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::join_all;
use tokio::time::{Instant, sleep};
use trialnet_chain::saved_state::{Manifest, Session, StateDir};
use trialnet_model::error::{BoxError, Context as _, InfraCode, InfraError};
use trialnet_model::files::archive;
use trialnet_model::{Ms, NodeName, STOP_GRACE};

use crate::backend::ProcessOp;
use crate::network::Network;
use crate::prepare::run_blocking;
use crate::saved_state::{add_history, describe_setup, download, pack_files};

/// The interval for checking whether a step or an upgrade has changed the manifest.
const CHECKPOINT_POLL: Ms = Ms(200);
/// The pause before a failed download is repeated, as when a fault has just removed the node's pod.
const RETRY_PAUSE: Ms = Ms::secs(1);

/// The version of each node; empty if the run has upgraded none.
pub(crate) type Versions = BTreeMap<NodeName, String>;

/// The state directory of a run.
pub(crate) struct StateKeeper {
    dir: StateDir,
    path: PathBuf,
    is_in_place: bool,
}

impl StateKeeper {
    /// Locks the directory for `session`.
    pub(crate) fn open(path: &Path, session: &Session) -> Result<Self, InfraError> {
        let opened = StateDir::lock(path).and_then(|dir| dir.begin(session).map(|()| dir));
        Ok(Self {
            dir: opened.context(InfraCode::SavedState, format!("cannot use {}", path.display()))?,
            path: path.to_owned(),
            is_in_place: session.is_in_place,
        })
    }

    /// Makes a ready network that runs in the directory survive a crash of trialnet from now on.
    pub(crate) fn start_checkpoints(self: &Arc<Self>, network: &Arc<Network>) -> Result<(), InfraError> {
        if self.is_in_place {
            self.write_checkpoint(network, Versions::new())?;
            network.spawn(Arc::clone(self).follow_changes(Arc::clone(network)));
        }
        Ok(())
    }

    async fn follow_changes(self: Arc<Self>, network: Arc<Network>) {
        let mut written = (network.plan.steps.len(), Versions::new());
        loop {
            sleep(CHECKPOINT_POLL.duration()).await;
            let current = (network.faults.current_plan().steps.len(), read_versions(&network).await);
            if current != written
                && let Err(error) = self.write_checkpoint(&network, current.1.clone())
            {
                return network.engine.record(error);
            }
            written = current;
        }
    }

    fn write_checkpoint(&self, network: &Network, versions: Versions) -> Result<(), InfraError> {
        let write = || Ok::<_, BoxError>(self.dir.write_checkpoint(&describe(network, versions)?)?);
        run_blocking(write).context(InfraCode::SavedState, self.describe_failure())
    }

    /// Stops the nodes and services that still run, and saves the network. Only if the run `has_passed` must the next
    /// one find the same heights and hashes, because a node may have lost blocks otherwise.
    pub(crate) async fn save(&self, network: &Network, versions: Versions, has_passed: bool) -> Result<(), InfraError> {
        let save = async {
            let mut manifest = describe(network, versions)?;
            if has_passed && !network.plan.network.may_lose_blocks() {
                add_history(network, &mut manifest).await;
            }
            // A node may need a service in order to shut down.
            let (services, nodes): (Vec<_>, Vec<_>) =
                (manifest.heights.keys()).partition(|name| network.plan.service(name).is_some());
            for names in [nodes, services] {
                join_all(names.into_iter().map(|name| stop(network, name))).await;
            }
            for name in manifest.heights.keys().filter(|_| !self.is_in_place) {
                self.download_with_retries(network, name).await?;
            }
            Ok::<_, BoxError>(run_blocking(|| self.dir.save(&manifest).and_then(|()| self.dir.end()))?)
        };
        save.await.context(InfraCode::SavedState, self.describe_failure())
    }

    /// Ends a session whose network has not become ready, and which therefore has nothing to save.
    pub(crate) fn abandon(&self) {
        if let Err(error) = self.dir.end() {
            tracing::debug!("{}: {error}", self.describe_failure());
        }
    }

    async fn download_with_retries(&self, network: &Network, name: &str) -> Result<(), BoxError> {
        let deadline = Instant::now() + network.plan.timeouts.settle.duration();
        loop {
            match self.download_home(network, name).await {
                Err(error) if Instant::now() < deadline => tracing::debug!("cannot download {name}: {error}"),
                result => return result,
            }
            sleep(RETRY_PAUSE.duration()).await;
            // A new pod has started the node again.
            stop(network, name).await;
        }
    }

    async fn download_home(&self, network: &Network, name: &str) -> Result<(), BoxError> {
        let size = pack_files(network, name).await?;
        let mut file = tempfile::tempfile_in(&self.path)?;
        download(network, name, size, &mut file).await?;
        file.rewind()?;
        Ok(run_blocking(|| {
            archive::unpack(file, &self.dir.create_download(name)?)
        })?)
    }

    fn describe_failure(&self) -> String {
        format!("cannot save the network in {}", self.path.display())
    }
}

pub(crate) async fn read_versions(network: &Network) -> Versions {
    network.engine.query(|judge| judge.view().upgraded_versions()).await
}

fn describe(network: &Network, versions: Versions) -> Result<Manifest, BoxError> {
    let manifest = describe_setup(network, |_| true).ok_or("trialnet did not create these nodes")?;
    Ok(Manifest { versions, ..manifest })
}

async fn stop(network: &Network, name: &str) {
    // It may be down already.
    if let Err(error) = network.ops.nodes.control(name, ProcessOp::Stop(STOP_GRACE, None)).await {
        tracing::debug!("cannot stop {name}: {error}");
    }
}
