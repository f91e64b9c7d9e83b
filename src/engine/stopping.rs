//! Stops nodes with SIGTERM, and keeps track of those that had to be killed.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use tokio::time::timeout;
use trialnet_backend::{Nodes, ProcessOp};
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::record::Record;
use trialnet_model::sync::lock;
use trialnet_model::{NodeName, Plan, STOP_GRACE, StopLimits};

use crate::dispatcher::EngineHandle;

/// Stops the nodes of one network. It also works after the records of a held run have ended.
pub(crate) struct Stopper {
    nodes: Arc<dyn Nodes>,
    engine: EngineHandle,
    killed: Mutex<BTreeSet<NodeName>>,
}

impl Stopper {
    pub(crate) fn new(nodes: Arc<dyn Nodes>, engine: EngineHandle) -> Self {
        Self {
            nodes,
            engine,
            killed: Mutex::default(),
        }
    }

    /// Stops a node or a service, or one of its components. A kill at the `limits` is recorded, and is not an error.
    pub(crate) async fn stop(
        &self,
        node: &NodeName,
        component: Option<&str>,
        limits: StopLimits,
    ) -> Result<(), InfraError> {
        let mut stopping = self.nodes.control(node, ProcessOp::Stop(limits, component));
        let result = match timeout(STOP_GRACE.duration(), &mut stopping).await {
            Ok(result) => result,
            Err(_) => {
                if limits.total > STOP_GRACE {
                    self.warn(format!(
                        "{node} is still shutting down, and will be killed after {limits}"
                    ));
                }
                stopping.await
            }
        };
        match result {
            Err(error) if error.code() == InfraCode::StopTimeout => {
                lock(&self.killed).insert(node.to_owned());
                self.engine.record(Record::ForcedKill { node: node.to_owned() });
                self.warn(format!("{node}: {error}; if it needs longer, set `timeouts.stop`"));
                Ok(())
            }
            result => result,
        }
    }

    /// Returns the nodes and services that were killed at their limits at any time of the run.
    pub(crate) fn killed(&self) -> BTreeSet<NodeName> {
        lock(&self.killed).clone()
    }

    fn warn(&self, text: String) {
        self.engine.record(Record::Warning(text));
    }
}

/// Records which nodes start with data that the previous run has left by killing them.
pub(crate) fn record_earlier_kills(plan: &Plan, engine: &EngineHandle) {
    let Some(saved) = plan.saved_plan() else { return };
    for node in &saved.network.data.killed {
        if plan.network.data.heights.contains_key(node) {
            engine.record(Record::ForcedKill { node: node.clone() });
            let text = format!("{node} may have lost data: the previous run killed it before it had shut down");
            engine.record(Record::Warning(text));
        }
    }
}
