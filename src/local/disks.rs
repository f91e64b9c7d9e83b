//! Disk faults of local nodes, each through its own [disk server](trialnet_agent::data::disk::server).

use std::path::PathBuf;
use std::sync::Arc;

use tokio::process::Command;
use trialnet_agent::data::disk::probe;
use trialnet_agent::data::disk::server::{DiskRequest, SUBCOMMAND};
use trialnet_agent::supervise::protocol::NodeDef;
use trialnet_agent::wire::Helper;
use trialnet_backend::{BoxFuture, Disks, unsupported};
use trialnet_model::NodeName;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::fault::disk::DiskCommand;
use trialnet_model::fault::disk::{DiskActivity, DiskFault, DiskOperation, DiskSample};
use trialnet_model::sync::lock;

use crate::{Local, REQUEST_TIMEOUT, SLOW_REQUEST_TIMEOUT};

/// The process that serves one node's home. It exits when trialnet does.
pub(super) struct DiskServer {
    helper: Helper<DiskRequest>,
    /// The path at which processes outside the node's mount namespace reach the mount.
    mount: PathBuf,
    /// The active faults. The lock is held during a request, so that a renewal cannot restore older ones.
    faults: tokio::sync::Mutex<Vec<DiskFault>>,
}

impl DiskServer {
    /// Returns the ID of the process, which leads its own process group.
    pub(super) fn pid(&self) -> u32 {
        self.helper.pid()
    }
}

impl Local {
    /// If the node gets disk faults, makes its processes use its disk server, which is started on first use.
    pub(super) async fn attach_disk_server(&self, node: &mut NodeDef) -> Result<(), InfraError> {
        if !self.shared.options.fuse_nodes.contains(&node.name) {
            return Ok(());
        }
        if self.disk_server(&node.name).is_err() {
            let server = self
                .spawn_disk_server(node)
                .context(InfraCode::StartFailed, "cannot start a disk server")?;
            lock(&self.shared.disk_servers).insert(node.name.clone(), server.into());
            self.set_disk_faults(&node.name, &[]).await?;
        }
        let pid = self.disk_server(&node.name)?.helper.pid();
        for component in &mut node.components {
            component
                .env
                .insert(trialnet_agent::DISK_SERVER_VARIABLE.to_owned(), pid.to_string());
        }
        Ok(())
    }

    fn spawn_disk_server(&self, node: &NodeDef) -> std::io::Result<DiskServer> {
        // An absolute symbolic link would lead out of `/proc/PID/root`.
        let home = node.home.canonicalize()?;
        let records = self.shared.records.clone();
        let name = node.name.clone();
        let mut command = Command::new(&self.shared.options.exe);
        command.arg(SUBCOMMAND).arg(&home);
        let helper = Helper::spawn::<()>("disk server", &mut command, drop, move |error| {
            let lost = InfraError::new(InfraCode::DiskLost, error.to_string());
            drop(records.send(lost.on_node(name).into()));
        })?;
        Ok(DiskServer {
            mount: format!("/proc/{}/root{}", helper.pid(), home.display()).into(),
            helper,
            faults: tokio::sync::Mutex::default(),
        })
    }

    fn disk_server(&self, node: &NodeName) -> Result<Arc<DiskServer>, InfraError> {
        let server = lock(&self.shared.disk_servers).get(node).cloned();
        server.ok_or_else(|| unsupported("inject disk faults that are not in the plan").on_node(node))
    }

    pub(super) async fn renew_disk_leases(&self) -> Result<(), InfraError> {
        let servers = lock(&self.shared.disk_servers).clone();
        for server in servers.into_values() {
            let faults = server.faults.lock().await;
            if !faults.is_empty() {
                let request = DiskRequest::SetFaults(faults.clone(), self.shared.options.lease);
                server.helper.request::<()>(request, REQUEST_TIMEOUT).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn stop_disk_servers(&self) {
        let servers = std::mem::take(&mut *lock(&self.shared.disk_servers));
        for server in servers.into_values() {
            server.helper.expect_exit();
            server.helper.wait_or_kill(None).await;
        }
    }
}

impl Disks for Local {
    fn set_disk_faults<'a>(
        &'a self,
        node: &'a NodeName,
        faults: &'a [DiskFault],
    ) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            let server = self.disk_server(node)?;
            let mut active = server.faults.lock().await;
            *active = faults.to_vec();
            let request = DiskRequest::SetFaults(active.clone(), self.shared.options.lease);
            server.helper.request(request, REQUEST_TIMEOUT).await
        })
    }

    fn control_disk<'a>(&'a self, node: &'a NodeName, command: DiskCommand) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            let server = self.disk_server(node)?;
            server
                .helper
                .request(DiskRequest::ControlDisk(command), SLOW_REQUEST_TIMEOUT)
                .await
        })
    }

    fn disk_activity<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<DiskActivity, InfraError>> {
        Box::pin(async move {
            let server = self.disk_server(node)?;
            server.helper.request(DiskRequest::ReadActivity, REQUEST_TIMEOUT).await
        })
    }

    fn probe_disk<'a>(
        &'a self,
        node: &'a NodeName,
        operation: DiskOperation,
    ) -> BoxFuture<'a, Result<DiskSample, InfraError>> {
        Box::pin(async move { probe::measure(self.disk_server(node)?.mount.clone(), operation).await })
    }

    fn write_markers<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move { probe::write_markers(self.disk_server(node)?.mount.clone()).await })
    }
}
