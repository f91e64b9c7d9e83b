//! Detects that a pod of the run, or its namespace, was deleted or evicted by something other than a scenario step,
//! or that the kubelet has killed one of its containers. Also records the warnings of Kubernetes about the pods.
//!
//! The verdict blames a deletion, not the chain, only for failures that are recorded after that deletion. So
//! [`Deletions::check`] is called before a node's exit is recorded.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::jiff::Timestamp;
use tokio::sync::mpsc;
use tokio::time::Instant;
use trialnet_model::NodeName;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::record::Record;
use trialnet_model::sync::lock;

use crate::api::watch::{self, NamespaceView, Pod, PodWatcher};
use crate::api::{Api, Failure, Kind, is_terminating, on_node};
use crate::objects::{LEASE, observer};

/// Timeout for the request that checks whether the whole namespace is being deleted.
const NAMESPACE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the cluster may take to report why it terminated a container. The kubelet reports an eviction only after
/// the containers have exited.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// Detects pod deletions and evictions that no scenario step requested, and records each as an infrastructure error.
pub(crate) struct Deletions {
    api: Api,
    pods: PodWatcher,
    records: mpsc::UnboundedSender<Record>,
    tracker: Mutex<Tracker>,
    /// Locked while a detected deletion is being recorded, so that a concurrent [`Self::check`] waits for the record.
    reporting: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Tracker {
    /// The run's pods that were neither terminating nor terminated at the last update, by UID.
    live: BTreeMap<String, Pod>,
    /// The UIDs of the pods that scenario steps delete on purpose.
    expected: BTreeSet<String>,
    /// The nodes that a step is upgrading, so that their pods are expected to be deleted.
    replacing: BTreeSet<NodeName>,
    /// Whether an external deletion, eviction or kill has been detected.
    detected: bool,
    stopped: bool,
    /// How many of the namespace's events have been read.
    seen_events: u64,
    /// When the run attached to its pods; `None` if it has created them, so that all their events concern it.
    attached_at: Option<Timestamp>,
}

impl Deletions {
    pub(crate) fn new(api: Api, pods: PodWatcher, records: mpsc::UnboundedSender<Record>) -> Self {
        let mut tracker = Tracker::default();
        pods.with_view(|view| tracker.update(view));
        tracker.attached_at = pods.with_view(|view| view.is_attached.then(Timestamp::now));
        Self {
            api,
            pods,
            records,
            tracker: Mutex::new(tracker),
            reporting: tokio::sync::Mutex::default(),
        }
    }

    /// Runs `delete`, which deletes the pod `uid` for a step. Unless it fails, that deletion is not reported.
    pub(crate) async fn expect_while<E>(
        &self,
        uid: &str,
        delete: impl Future<Output = Result<(), E>>,
    ) -> Result<(), E> {
        let is_new = lock(&self.tracker).expected.insert(uid.to_owned());
        let deleted = delete.await;
        if deleted.is_err() && is_new {
            lock(&self.tracker).expected.remove(uid);
        }
        deleted
    }

    /// Marks the current pod of `node` as one that a step may delete, so that its deletion is not reported as an error.
    pub(crate) fn expect_current(&self, node: &NodeName) {
        let uid = self.pods.with_view(|view| view.pod_of(node).map(|pod| pod.uid.clone()));
        lock(&self.tracker).expected.extend(uid);
    }

    /// Sets whether a step is upgrading `node`. While it is, deletions of the node's pods are not reported as errors.
    pub(crate) fn set_replacing(&self, node: &NodeName, is_replacing: bool) {
        if is_replacing {
            self.expect_current(node);
            lock(&self.tracker).replacing.insert(node.to_owned());
        } else {
            lock(&self.tracker).replacing.remove(node);
        }
    }

    /// Stops reporting external pod deletions. Called at the start of teardown.
    pub(crate) fn stop(&self) {
        lock(&self.tracker).stopped = true;
    }

    /// Calls [`Self::check`] after every change of a pod. Never returns.
    pub(crate) async fn watch(&self) {
        let mut pods = self.pods.clone();
        loop {
            self.check().await;
            pods.changed().await;
        }
    }

    /// Records an error for each pod deletion seen so far that no step requested. Returns only after they are recorded.
    pub(crate) async fn check(&self) {
        let _reporting = self.reporting.lock().await;
        for record in self.pods.with_view(|view| lock(&self.tracker).read_events(view)) {
            drop(self.records.send(record));
        }
        let deleted = self.pods.with_view(|view| lock(&self.tracker).update(view));
        let Some(first) = deleted.first() else { return };
        let namespace = &first.namespace;
        let api = self.api.with_timeout(NAMESPACE_TIMEOUT);
        let found = api.get::<Namespace>(None, namespace).await;
        let errors = if is_gone(found) {
            vec![namespace_deleted(namespace)]
        } else if self.is_lease_gone(&api).await {
            vec![lease_ended(namespace)]
        } else {
            deleted.iter().map(pod_deleted).collect()
        };
        for error in errors {
            // The receiver is closed only after the run.
            drop(self.records.send(error.into()));
        }
    }

    async fn is_lease_gone(&self, api: &Api) -> bool {
        let Some(scope) = self
            .pods
            .with_view(|view| (!view.is_attached).then(|| view.scope.clone()))
        else {
            return false;
        };
        is_gone(api.get::<Job>(Some(&scope.namespace), &scope.name(LEASE)).await)
    }

    /// Called when a container of `node` in the pod `uid` shuts down unexpectedly. Waits up to [`REPORT_TIMEOUT`] for
    /// the cluster to report a deletion or eviction, and records that as the cause.
    pub(crate) async fn await_cause(&self, node: &NodeName, uid: &str) {
        let deadline = Instant::now() + REPORT_TIMEOUT;
        let mut pods = self.pods.clone();
        loop {
            self.check().await;
            let is_explained = {
                let tracker = lock(&self.tracker);
                tracker.detected
                    || tracker.stopped
                    || tracker.expected.contains(uid)
                    || tracker.replacing.contains(node)
            };
            if is_explained || tokio::time::timeout_at(deadline, pods.changed()).await.is_err() {
                return;
            }
        }
    }
}

impl Tracker {
    /// Returns the records of the warnings and the kills that are new since the last call.
    fn read_events(&mut self, view: &NamespaceView) -> Vec<Record> {
        let mut records = Vec::new();
        for event in view.new_events(&mut self.seen_events) {
            let is_earlier = self.attached_at.is_some_and(|attached| event.time < Some(attached));
            if self.stopped || is_earlier {
                continue;
            }
            let Some(pod) = view.subject_of(event) else {
                continue;
            };
            if let Some(error) = view.explain_kill(pod, event) {
                self.detected = true;
                records.push(error.into());
            } else if event.warning
                && let Some(node) = &pod.node
            {
                records.push(Record::PodWarning {
                    node: node.clone(),
                    reason: event.reason.clone(),
                    message: event.message.trim().to_owned(),
                });
            }
        }
        records
    }

    /// Updates the tracked pods. Returns those that were deleted or evicted unexpectedly since the last call.
    fn update(&mut self, view: &NamespaceView) -> Vec<Pod> {
        let mut deleted = Vec::new();
        for (uid, before) in std::mem::take(&mut self.live) {
            let now = view.pods.get(&before.name).filter(|pod| pod.uid == uid);
            let is_replaced = before.node.as_ref().is_some_and(|node| self.replacing.contains(node));
            if self.stopped || is_replaced || self.expected.contains(&uid) || now.is_some_and(|pod| !is_removed(pod)) {
                continue;
            }
            deleted.push(Pod {
                node: before.node.clone(),
                ..now.cloned().or_else(|| find_deleted(view, &uid)).unwrap_or(before)
            });
        }
        for pod in view.pods.values() {
            // A controller deletes a pod that has terminated by itself. That is a consequence and not a cause.
            if pod.is_live() && !is_removed(pod) && is_tracked(view, pod) {
                self.live.insert(pod.uid.clone(), pod.clone());
            }
        }
        self.detected |= !deleted.is_empty();
        deleted
    }
}

/// Returns whether the run depends on `pod`, because it runs a node, a relay or the observer.
fn is_tracked(view: &NamespaceView, pod: &Pod) -> bool {
    pod.node.is_some() || pod.is_relay() || !view.is_attached && pod.name == view.scope.pod_name(observer::NAME)
}

/// Returns the last known state of the deleted pod with this UID.
fn find_deleted(view: &NamespaceView, uid: &str) -> Option<Pod> {
    let last = view
        .deleted_pods
        .iter()
        .rfind(|pod| pod.metadata.uid.as_deref() == Some(uid))?;
    Some(watch::convert_pod((**last).clone(), None))
}

fn is_removed(pod: &Pod) -> bool {
    pod.deleting || pod.reason.is_some()
}

/// Returns the error for a run's namespace that was deleted externally.
pub(crate) fn namespace_deleted(namespace: &str) -> InfraError {
    InfraError::new(
        InfraCode::NamespaceGone,
        format!("the namespace {namespace} was deleted externally"),
    )
}

/// Returns the error for a run whose lease no longer exists.
pub(crate) fn lease_ended(namespace: &str) -> InfraError {
    let message = format!("the Job that is the run's lease in {namespace} has expired or was deleted");
    InfraError::new(InfraCode::NamespaceGone, message).with_help("TRIALNET_EXPIRY sets its duration in seconds")
}

/// Returns whether the API server has confirmed that an object is deleted or terminating.
fn is_gone(response: Result<Option<impl Kind>, Failure>) -> bool {
    response.is_ok_and(|found| found.is_none_or(|found| is_terminating(&found)))
}

fn pod_deleted(pod: &Pod) -> InfraError {
    let code = match (&pod.reason, &pod.disruption) {
        // Only the kubelet sets a reason, and it evicts because resources are exhausted.
        (Some(_), _) => InfraCode::Evicted,
        (None, Some(_)) => InfraCode::PodEvicted,
        (None, None) => InfraCode::PodDeleted,
    };
    let what = match pod.reason.as_ref().or(pod.disruption.as_ref()) {
        Some((reason, message)) => format!("evicted externally ({reason}: {message})"),
        None => "deleted externally".to_owned(),
    };
    let error = InfraError::new(code, format!("the pod {}/{} was {what}", pod.namespace, pod.name));
    on_node(error, pod.node.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(uid: &str) -> Pod {
        Pod {
            name: "a-0".to_owned(),
            namespace: "run".to_owned(),
            uid: uid.to_owned(),
            node: Some("a".into()),
            ..Pod::default()
        }
    }

    /// Returns the errors that `tracker` reports while the node's pod goes from `pod("1")` through `states`.
    fn errors(mut tracker: Tracker, states: &[Option<Pod>]) -> Vec<String> {
        let mut errors = Vec::new();
        for state in [Some(pod("1"))].iter().chain(states) {
            let view = NamespaceView {
                pods: state.iter().map(|pod| (pod.name.clone(), pod.clone())).collect(),
                ..NamespaceView::default()
            };
            let deleted = tracker.update(&view);
            errors.extend(
                deleted
                    .iter()
                    .map(pod_deleted)
                    .map(|error| format!("{}: {}", error.code(), error)),
            );
        }
        errors
    }

    fn deleting(uid: &str) -> Pod {
        Pod {
            deleting: true,
            ..pod(uid)
        }
    }

    #[test]
    fn an_external_deletion_is_reported_once_however_it_is_observed() {
        for states in [
            &[Some(deleting("1")), None, Some(pod("2"))][..],
            &[None],
            &[Some(pod("2"))],
        ] {
            let expected = ["infra/pod-deleted: the pod run/a-0 was deleted externally"];
            assert_eq!(errors(Tracker::default(), states), expected);
        }
    }

    #[test]
    fn an_eviction_is_reported_with_its_reason() {
        let cause = Some(("Reason".to_owned(), "message".to_owned()));
        let by_api = Pod {
            disruption: cause.clone(),
            ..deleting("1")
        };
        let by_kubelet = Pod {
            reason: cause,
            ..pod("1")
        };
        for (evicted, code) in [(by_api, "infra/pod-evicted"), (by_kubelet, "infra/evicted")] {
            let expected = [format!(
                "{code}: the pod run/a-0 was evicted externally (Reason: message)"
            )];
            assert_eq!(errors(Tracker::default(), &[Some(evicted), None]), expected);
        }
    }

    #[test]
    fn a_step_explains_the_deletion_of_its_pod_and_not_of_the_successor() {
        let expecting = || Tracker {
            expected: ["1".to_owned()].into(),
            ..Tracker::default()
        };
        let states = [Some(deleting("1")), Some(pod("2")), None];
        assert_eq!(errors(expecting(), &states[..2]).len(), 0);
        assert_eq!(errors(expecting(), &states).len(), 1);
        let failed = Pod {
            phase: "Failed".to_owned(),
            ..pod("1")
        };
        assert_eq!(errors(Tracker::default(), &[Some(failed), None]).len(), 0);
    }
}
