//! Saves a network in its state directory after trialnet has died. The reaper does so before it removes the pods.
//!
//! It has the same steps as the end of a session: stop the nodes, then the services, download their homes, and commit
//! them with the session's checkpoint. If any step fails, the directory keeps the data of the previous session.

use std::collections::BTreeSet;
use std::io::{Seek as _, Write as _};
use std::path::PathBuf;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use trialnet_agent::supervise::protocol::{ProcessState, SupervisorRequest};
use trialnet_agent::wire::{self, Connection};
use trialnet_files::archive;
use trialnet_model::error::{BoxError, InfraCode};
use trialnet_model::fault::volume::SnapshotOp;
use trialnet_model::{NodeName, StopLimits};
use trialnet_state::StateDir;
use trialnet_tasks::join_all;

use crate::api::{Api, port_forward};
use crate::objects::control_port;

/// The timeout of a request that a supervisor answers at once.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a step is repeated, as while the faults of the dead run expire or a pod is replaced.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The interval for renewing the supervisors' leases, without which they would start the stopped nodes again.
const RENEW_INTERVAL: Duration = Duration::from_secs(2);

/// What the reaper needs in order to save a network.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Rescue {
    pub(crate) state_dir: PathBuf,
    pub(crate) namespace: String,
    /// The secret with which the supervisors authenticate their client.
    pub(crate) token: String,
    pub(crate) limits: StopLimits,
    /// The nodes and services whose data belongs to the state.
    pub(crate) pods: Vec<RescuedPod>,
}

/// The pod of a node or a service.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RescuedPod {
    pub(crate) node: NodeName,
    pub(crate) name: String,
    /// The number of its containers with a supervisor.
    pub(crate) components: usize,
    pub(crate) is_service: bool,
}

impl Rescue {
    /// Saves the network, unless the session of `run` has saved it or has never been ready.
    pub(super) async fn save(&self, api: &Api, run: &str) -> Result<(), BoxError> {
        if StateDir::read_session(&self.state_dir).is_none_or(|session| session.run != run) {
            return Ok(());
        }
        // The dying process may close its pipe before it releases the lock.
        let dir = retry(|| std::future::ready(StateDir::lock(&self.state_dir).map_err(BoxError::from))).await?;
        let Some(mut manifest) = dir.read_checkpoint()? else {
            return Ok(());
        };
        let mut killed = BTreeSet::new();
        tokio::select! {
            saved = Box::pin(self.stop_and_download(api, &dir, &mut killed)) => saved?,
            never = Box::pin(self.renew_leases(api)) => never,
        }
        manifest.mark_killed(killed);
        dir.save(&manifest)?;
        Ok(dir.end()?)
    }

    async fn stop_and_download(
        &self,
        api: &Api,
        dir: &StateDir,
        killed: &mut BTreeSet<NodeName>,
    ) -> Result<(), BoxError> {
        // A node may need a service in order to shut down.
        for is_service in [false, true] {
            let pods: Vec<_> = self.pods.iter().filter(|pod| pod.is_service == is_service).collect();
            let results = join_all(pods.iter().map(|pod| retry(|| self.stop(api, pod)))).await;
            for (pod, was_killed) in pods.iter().zip(results) {
                if was_killed? {
                    killed.insert(pod.node.clone());
                }
            }
        }
        for pod in &self.pods {
            retry(|| self.download(api, pod, dir)).await?;
        }
        Ok(())
    }

    /// Stops all components of a pod. Returns whether one had to be killed.
    async fn stop(&self, api: &Api, pod: &RescuedPod) -> Result<bool, BoxError> {
        let stops = (0..pod.components).map(|component| self.stop_component(api, pod, component));
        let mut was_killed = false;
        for result in join_all(stops).await {
            was_killed |= result?;
        }
        Ok(was_killed)
    }

    async fn stop_component(&self, api: &Api, pod: &RescuedPod, component: usize) -> Result<bool, BoxError> {
        let mut supervisor = self.connect(api, pod, component).await?;
        let timeout = self.limits.total.duration() + REQUEST_TIMEOUT;
        match supervisor.call(&SupervisorRequest::Stop(self.limits), timeout).await? {
            Ok(_) => Ok(false),
            Err(error) if error.code() == InfraCode::StopTimeout => Ok(true),
            Err(error) => Err(error.into()),
        }
    }

    async fn download(&self, api: &Api, pod: &RescuedPod, dir: &StateDir) -> Result<(), BoxError> {
        let mut supervisor = self.connect(api, pod, 0).await?;
        let state: ProcessState = request(&mut supervisor, SupervisorRequest::State).await?;
        // A node gets its data at its first start.
        if state.generation == 0 {
            return Ok(());
        }
        let paths = vec![String::new()];
        request::<()>(&mut supervisor, SupervisorRequest::Copy(SnapshotOp::Pack { paths })).await?;
        let mut file = tempfile::tempfile_in(&self.state_dir)?;
        for number in 0.. {
            let read = SupervisorRequest::Read(SnapshotOp::archive_part(number));
            let part: String = request(&mut supervisor, read).await?;
            if part.is_empty() {
                break;
            }
            file.write_all(&BASE64.decode(part)?)?;
        }
        file.rewind()?;
        let home = dir.create_download(&pod.node)?;
        // The leases must be renewed meanwhile.
        let unpacked = trialnet_tasks::spawn_blocking(move || archive::unpack(file, &home)).await?;
        Ok(unpacked?)
    }

    async fn renew_leases(&self, api: &Api) -> ! {
        loop {
            let mut renewals = Vec::new();
            for pod in &self.pods {
                for component in 0..pod.components {
                    let renewal = self.renew_lease(api, pod, component);
                    renewals.push(tokio::time::timeout(RENEW_INTERVAL * 2, renewal));
                }
            }
            // A node that starts again is paused while it is packed, so its data is that of a crash.
            drop(join_all(renewals).await);
            sleep(RENEW_INTERVAL).await;
        }
    }

    async fn renew_lease(&self, api: &Api, pod: &RescuedPod, component: usize) -> Result<(), BoxError> {
        let mut supervisor = self.connect(api, pod, component).await?;
        supervisor.call(&SupervisorRequest::Renew, REQUEST_TIMEOUT).await??;
        Ok(())
    }

    async fn connect(&self, api: &Api, pod: &RescuedPod, component: usize) -> Result<Connection, BoxError> {
        let opened = port_forward::connect(
            api.client().clone(),
            &self.namespace,
            &pod.name,
            control_port(component),
        );
        let mut connection = Connection::new(Box::pin(opened).await.map_err(|(_, reason)| reason)?);
        let token = self.token.clone();
        connection
            .call(&SupervisorRequest::Hello { after: 0, token }, REQUEST_TIMEOUT)
            .await??;
        Ok(connection)
    }
}

async fn request<T: DeserializeOwned>(supervisor: &mut Connection, request: SupervisorRequest) -> Result<T, BoxError> {
    let timeout = match &request {
        SupervisorRequest::Copy(op) => op.extra_time() + REQUEST_TIMEOUT,
        _ => REQUEST_TIMEOUT,
    };
    Ok(wire::decode(supervisor.call(&request, timeout).await??)?)
}

/// Repeats an attempt until it succeeds, or returns its error after [`RETRY_TIMEOUT`].
async fn retry<T, F: Future<Output = Result<T, BoxError>>>(attempt: impl Fn() -> F) -> Result<T, BoxError> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        match attempt().await {
            Err(_) if Instant::now() < deadline => {}
            result => return result,
        }
        sleep(RETRY_PAUSE).await;
    }
}
