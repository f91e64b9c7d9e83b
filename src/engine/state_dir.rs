//! Keeps a network in its state directory, so that the next session can continue it.
//!
//! The manifest is kept current during the run. Unless the backend runs the nodes in that directory, their files are
//! downloaded at the end of the run.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Seek as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::time::{Instant, sleep};
use trialnet_files::archive;
use trialnet_model::error::{BoxError, Context as _, InfraCode, InfraError};
use trialnet_model::{Ms, NodeName};
use trialnet_state::{Manifest, Session, StateDir};
use trialnet_tasks::join_all;

use crate::network::Network;
use crate::prepare::run_blocking;
use crate::saved_state::{add_history, describe_setup, download, pack_files};

/// The interval for checking whether a step or an upgrade has changed the manifest.
const CHECKPOINT_POLL: Ms = Ms(200);
/// The pause before a failed download is repeated, as when a fault has just removed the node's pod.
const RETRY_PAUSE: Ms = Ms::secs(1);

/// The version of each node; empty if the run has upgraded none.
pub(crate) type Versions = BTreeMap<NodeName, String>;

/// The parts of a manifest that change during a run.
#[derive(PartialEq)]
struct Changes {
    steps: usize,
    versions: Versions,
    started: BTreeSet<NodeName>,
    killed: BTreeSet<NodeName>,
}

impl Changes {
    fn of(network: &Network, versions: Versions) -> Self {
        Self {
            steps: network.faults.current_plan().steps.len(),
            versions,
            started: network.faults.started_nodes(),
            killed: network.faults.injector.stopper.killed(),
        }
    }
}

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

    /// Keeps the manifest of a ready network current. One that runs in the directory then survives a crash of trialnet.
    pub(crate) fn start_checkpoints(self: &Arc<Self>, network: &Arc<Network>) -> Result<(), InfraError> {
        let written = Changes::of(network, Versions::new());
        self.write_checkpoint(network, Versions::new())?;
        network.spawn(Arc::clone(self).follow_changes(Arc::clone(network), written));
        Ok(())
    }

    async fn follow_changes(self: Arc<Self>, network: Arc<Network>, mut written: Changes) {
        loop {
            sleep(CHECKPOINT_POLL.duration()).await;
            let current = Changes::of(&network, read_versions(&network).await);
            if current != written
                && let Err(error) = self.write_checkpoint(&network, current.versions.clone())
            {
                return network.engine.record(error);
            }
            written = current;
        }
    }

    fn write_checkpoint(&self, network: &Network, versions: Versions) -> Result<(), InfraError> {
        if self.dir.is_deleted() {
            return Ok(());
        }
        let written = run_blocking(|| {
            let mut manifest = describe(network, versions)?;
            manifest.mark_killed(find_killed(network));
            Ok::<_, BoxError>(self.dir.write_checkpoint(&manifest)?)
        });
        written.context(InfraCode::SavedState, self.describe_failure())
    }

    /// Stops the nodes and services that still run, and saves the network. Only if the run `has_passed` must the next
    /// one find the same heights and hashes, because a node may have lost blocks otherwise.
    pub(crate) async fn save(&self, network: &Network, versions: Versions, has_passed: bool) -> Result<(), InfraError> {
        if self.dir.is_deleted() {
            return Ok(());
        }
        let save = async {
            let mut manifest = describe(network, versions)?;
            if has_passed && !network.plan.network.may_lose_blocks() {
                add_history(network, &mut manifest).await;
            }
            let mut started = network.faults.started_nodes();
            started.retain(|name| manifest.heights.contains_key(name));
            stop_network(network).await;
            if !self.is_in_place {
                for name in &started {
                    self.download_with_retries(network, name).await?;
                }
            }
            manifest.mark_killed(find_killed(network));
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

    async fn download_with_retries(&self, network: &Network, name: &NodeName) -> Result<(), BoxError> {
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

    async fn download_home(&self, network: &Network, name: &NodeName) -> Result<(), BoxError> {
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
    let started = network.faults.started_nodes();
    let earlier = &network.plan.network.data.heights;
    let manifest = describe_setup(network, |name| started.contains(name) || earlier.contains_key(name))
        .ok_or("trialnet did not create these nodes")?;
    Ok(Manifest { versions, ..manifest })
}

/// Returns the nodes and services that this run has killed, or that an earlier one has killed and this one not started.
fn find_killed(network: &Network) -> BTreeSet<NodeName> {
    let mut killed = network.faults.injector.stopper.killed();
    if let Some(saved) = network.plan.saved_plan() {
        killed.extend(&saved.network.data.killed - &network.faults.started_nodes());
    }
    killed
}

/// Stops the nodes, and then the services that they may need in order to shut down.
pub(crate) async fn stop_network(network: &Network) {
    let started = network.faults.started_nodes();
    let lasting = network.plan.lasting_names().filter(|name| started.contains(*name));
    let (services, nodes): (Vec<_>, Vec<_>) = lasting.partition(|name| network.plan.service(name).is_some());
    for names in [nodes, services] {
        join_all(names.into_iter().map(|name| stop(network, name))).await;
    }
}

async fn stop(network: &Network, name: &NodeName) {
    let limits = network.plan.timeouts.stop_limits();
    // It may be down already.
    if let Err(error) = network.faults.injector.stopper.stop(name, None, limits).await {
        tracing::debug!("cannot stop {name}: {error}");
    }
}
