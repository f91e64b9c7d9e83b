//! The part of a namespace that belongs to a run.

use trialnet_model::Kubernetes;
use trialnet_model::error::{InfraCode, InfraError};

/// The label whose value is the run ID.
pub const RUN: &str = "trialnet.dev/run";

/// The namespace of a run's objects. If other workloads share it, the run's objects have a prefix in their names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunScope {
    /// The name of the namespace.
    pub namespace: String,
    /// The run ID if the namespace is shared; `None` if all of its objects belong to the run.
    run: Option<String>,
}

impl RunScope {
    /// Returns the scope that covers all objects of a namespace.
    #[must_use]
    pub fn whole(namespace: &str) -> Self {
        Self {
            namespace: namespace.to_owned(),
            run: None,
        }
    }

    /// Returns the scope of a run in a namespace that trialnet has not created.
    #[must_use]
    pub fn shared(namespace: &str, run: &str) -> Self {
        Self {
            namespace: namespace.to_owned(),
            run: Some(run.to_owned()),
        }
    }

    /// Returns the scope of a run in the `shared` namespace if there is one, and otherwise in its `own`.
    #[must_use]
    pub fn of_run(run: &str, own: &str, shared: Option<&str>) -> Self {
        shared.map_or_else(|| Self::whole(own), |shared| Self::shared(shared, run))
    }

    /// Returns whether the namespace may hold objects of other workloads.
    #[must_use]
    pub const fn is_shared(&self) -> bool {
        self.run.is_some()
    }

    /// Returns the name of the namespace if it is shared.
    #[must_use]
    pub fn shared_namespace(&self) -> Option<&str> {
        self.is_shared().then_some(&self.namespace)
    }

    /// Checks that a network with these settings can run in this scope.
    ///
    /// # Errors
    /// `infra/cluster-config` if it needs a namespace of its own.
    pub fn check_settings(&self, settings: &Kubernetes) -> Result<(), InfraError> {
        if self.is_shared()
            && let Some(reason) = settings.own_namespace_reason()
        {
            return Err(InfraError::new(InfraCode::ClusterConfig, reason).with_help("remove --namespace"));
        }
        Ok(())
    }

    /// Returns the prefix of the run's object names; empty unless the namespace is shared.
    pub(crate) fn prefix(&self) -> String {
        // The IDs of a network's further clusters have a suffix, but a node needs the same host name in all of them.
        self.run.as_ref().map_or_default(|run| format!("tn-{run:.8}-"))
    }

    /// Returns the name of the run's object that is called `base` in a namespace of its own.
    pub(crate) fn name(&self, base: &str) -> String {
        self.prefix() + base
    }

    /// Returns the name of the pod of a node, or of another StatefulSet with this `base` name.
    pub(crate) fn pod_name(&self, base: &str) -> String {
        self.name(&pod_name(base))
    }

    /// Returns whether the object with this namespace and name belongs to the run. Use it where labels are unknown.
    pub(crate) fn contains(&self, namespace: &str, name: &str) -> bool {
        // The name of a claim starts with that of its volume.
        self.namespace == namespace && name.contains(&self.prefix())
    }

    /// Returns the value of the [`RUN`] label that selectors must match; `None` if they need not match it.
    pub(crate) fn run_label(&self) -> Option<&str> {
        self.run.as_deref()
    }

    /// Returns the label selector of the run's objects; empty if all objects match.
    pub(crate) fn selector(&self) -> String {
        self.run.as_ref().map_or_default(|run| format!("{RUN}={run}"))
    }
}

/// Returns the name of a node's pod in a run's own namespace.
#[must_use]
pub fn pod_name(node: &str) -> String {
    format!("{node}-0")
}
