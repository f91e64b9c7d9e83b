//! Derives the starts and exits of attached nodes' processes from their pods' status.

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::NodeName;
use trialnet_model::record::NodeEvent;
use trialnet_model::record::oom::OomKill;
use trialnet_model::record::process::{ComponentState, ExecutionState};

use crate::api::watch::{Container, CrashedContainer, NamespaceView, Pod, Terminated, strip_runtime_prefix};

/// Tracks the containers of attached pods, to detect when they start and exit.
#[derive(Default)]
pub(super) struct Containers {
    /// The last observed state of each container, by node and container name.
    tracked: BTreeMap<(NodeName, String), TrackedContainer>,
    /// The UIDs of pods that a step deleted, and the IDs of containers that a step killed.
    pub(super) expected_exits: BTreeSet<String>,
    /// The nodes whose pods a controller is expected to delete.
    pub(super) replacing: BTreeSet<NodeName>,
}

/// The last observed state of a container.
#[derive(Clone, Debug, Default)]
struct TrackedContainer {
    pod: String,
    uid: String,
    id: String,
    /// The restart count in the pod's status when this container was first seen.
    restarts: u32,
    generation: u32,
    running: bool,
    /// Whether the container's start has been recorded. Until then the container is reported as not running, so that
    /// nothing that depends on the start is recorded before the start itself.
    reported: bool,
}

impl TrackedContainer {
    /// Returns whether a step terminated this container, that is, its ID or its pod's UID is in `expected_exits`.
    fn is_in(&self, expected_exits: &BTreeSet<String>) -> bool {
        expected_exits.contains(&self.uid) || expected_exits.contains(strip_runtime_prefix(&self.id))
    }

    /// Returns the termination of a later container than this one, which exited so soon after its start that the pod's
    /// status never showed it running.
    fn find_unseen_termination<'a>(&self, pod: &Pod, container: &'a Container) -> Option<&'a Terminated> {
        let ended = container.last_termination()?;
        // The kubelet reports a termination without an ID if it cannot find the container.
        let has_run = !ended.id.is_empty() && !ended.never_ran();
        // `lastState` can also describe this container or an earlier one.
        let restarts = container.restarts.saturating_sub(container.is_running().into());
        let is_later = pod.uid != self.uid || ended.id != self.id && restarts > self.restarts;
        (has_run && is_later && !pod.deleting).then_some(ended)
    }

    /// Begins to track the instance of `container` with this `id`, and returns its start.
    fn track_start(&mut self, pod: &Pod, container: &Container, id: &str, version: &str) -> Change {
        *self = Self {
            pod: pod.name.clone(),
            uid: pod.uid.clone(),
            id: id.to_owned(),
            restarts: container.restarts,
            generation: self.generation + 1,
            running: true,
            reported: false,
        };
        let started = NodeEvent::Started {
            component: container.name.clone(),
            pid: 0,
            generation: self.generation,
            version: version.to_owned(),
        };
        (started, None)
    }

    /// Marks this container as not running, and returns its exit. `current` is the node's current pod and container.
    fn track_exit(
        &mut self,
        name: &str,
        current: Option<(&Pod, &Container)>,
        expected_exits: &BTreeSet<String>,
    ) -> Change {
        self.running = false;
        let ended = current.and_then(|(_, container)| container.last_termination());
        let ended = ended.filter(|ended| ended.id == self.id);
        let oom_kill = ended.and(current).and_then(|(pod, container)| pod.oom_kill(container));
        let requested = self.is_in(expected_exits);
        let has_log = current.is_some_and(|(pod, _)| pod.uid == self.uid);
        let crashed = (has_log && !requested).then(|| CrashedContainer {
            pod: self.pod.clone(),
            container: name.to_owned(),
            restarted: current.is_some_and(|(_, container)| container.is_running()),
        });
        let exited = NodeEvent::Exited {
            component: name.to_owned(),
            pid: 0,
            generation: self.generation,
            code: ended.map(|ended| ended.code),
            signal: ended.and_then(|ended| ended.signal),
            requested,
            tail: Vec::new(),
            cause: oom_kill.map(OomKill::cause),
        };
        (exited, crashed)
    }
}

/// A container start or exit and, for an unexpected exit, the container whose log may show the cause.
pub(super) type Change = (NodeEvent, Option<CrashedContainer>);

/// Returns the names of a node's containers, which are known even while it has no pod.
pub(super) fn container_names<'a>(view: &'a NamespaceView, node: &NodeName) -> &'a [String] {
    view.bindings.get(node).map_or(&[], |binding| &binding.containers)
}

impl Containers {
    /// Returns a node's container starts and exits since the last call.
    pub(super) fn update(&mut self, view: &NamespaceView, node: &NodeName, version: &str) -> Vec<Change> {
        self.expect_exits_beside_old_pod(view, node);
        let mut changes = Vec::new();
        for name in container_names(view, node) {
            let key = (node.to_owned(), name.clone());
            let is_first_update = !self.tracked.contains_key(&key);
            let known = self.tracked.entry(key).or_default();
            let current = view.pod_of(node).and_then(|pod| Some((pod, pod.container(name)?)));
            if known.running
                && self.replacing.contains(node)
                && current.is_none_or(|(pod, _)| pod.deleting || pod.uid != known.uid)
            {
                self.expected_exits.insert(known.uid.clone());
            }
            let running = current.filter(|(_, container)| container.is_running());
            if known.running && running.is_none_or(|(_, container)| container.id != known.id) {
                changes.push(known.track_exit(name, current, &self.expected_exits));
            }
            if let Some((pod, container)) = current
                && let Some(ended) = known.find_unseen_termination(pod, container)
            {
                let is_tolerated = if view.is_attached {
                    view.bindings
                        .get(node)
                        .is_some_and(|binding| binding.predates_attach(ended))
                } else {
                    // A deployed pod may need several attempts to start, for example until its peers' names resolve.
                    is_first_update && container.is_running()
                };
                // No OOM kill is tolerated: if the node reached its own memory limit, only this record reports it.
                if !is_tolerated || pod.oom_kill(container).is_some() {
                    changes.push(known.track_start(pod, container, &ended.id, version));
                    changes.push(known.track_exit(name, current, &self.expected_exits));
                }
            }
            if let Some((pod, container)) = running
                && container.id != known.id
            {
                changes.push(known.track_start(pod, container, &container.id, version));
            }
        }
        changes
    }

    /// Attributes the exits in a node's new pod to the step that deleted the old pod, until that pod is gone. A
    /// Deployment does not wait for the old pod, whose process may still hold a lock on the node's data.
    fn expect_exits_beside_old_pod(&mut self, view: &NamespaceView, node: &NodeName) {
        let Some(new) = view.pod_of(node) else { return };
        let has_old_pod = view
            .pods
            .values()
            .any(|pod| pod.node == new.node && pod.uid != new.uid && self.expected_exits.contains(&pod.uid));
        if !has_old_pod {
            return;
        }
        for ended in new.containers.iter().filter_map(Container::last_termination) {
            self.expected_exits.insert(strip_runtime_prefix(&ended.id).to_owned());
        }
    }

    /// Marks the starts of all tracked containers as recorded. Call this after recording the result of
    /// [`Self::update`].
    pub(super) fn mark_reported(&mut self) {
        for known in self.tracked.values_mut() {
            known.reported = true;
        }
    }

    /// Returns whether a step has deleted a node's pod or killed its containers, and the node is not running again yet.
    pub(super) fn is_restarting(&self, view: &NamespaceView, node: &NodeName) -> bool {
        let mut own = self.tracked.iter().filter(|((name, _), _)| name == node);
        !view.pod_of(node).is_some_and(|pod| pod.is_running())
            && own.any(|(_, known)| known.is_in(&self.expected_exits))
    }

    /// Returns the state of a node's containers, as far as the pod's status shows it.
    pub(super) fn states(&self, view: &NamespaceView, node: &NodeName) -> Vec<ComponentState> {
        let mut states = Vec::new();
        for name in container_names(view, node) {
            let known = self.tracked.get(&(node.to_owned(), name.clone()));
            let current = view.pod_of(node).and_then(|pod| pod.identity(name));
            let runs = match (&current, known) {
                (Some((identity, true)), Some(known)) => known.reported && known.id == identity.container_id,
                _ => false,
            };
            states.push(ComponentState {
                name: name.clone(),
                pid: None,
                generation: known.map_or(0, |known| known.generation),
                run: if runs {
                    ExecutionState::Running
                } else {
                    ExecutionState::Gone
                },
                container: current.map(|(identity, _)| identity),
            });
        }
        states
    }
}

#[cfg(test)]
mod tests {
    use trialnet_model::kubernetes::labels::Selector;

    use super::*;
    use crate::api::watch::bindings::tests::{nodes, pod, view};
    use crate::api::watch::{PodBindings, State};

    fn crash_of(id: &str) -> Terminated {
        Terminated {
            id: id.into(),
            code: 2,
            ..Terminated::default()
        }
    }

    fn backoff() -> State {
        State::Waiting {
            reason: "CrashLoopBackOff".into(),
            message: String::new(),
        }
    }

    /// Returns the node's pod with this `uid`, and with one container, which has the ID "c1" after one restart.
    fn pod_with(uid: &str, restarts: u32, state: State, last: Option<Terminated>) -> Pod {
        let mut pod = pod("tm-0", uid, "s");
        pod.containers = vec![Container {
            name: "node".into(),
            init: false,
            image: String::new(),
            id: format!("c{restarts}"),
            restarts,
            state,
            last,
            initial_restarts: 0,
        }];
        pod
    }

    struct AttachedNode {
        bindings: PodBindings,
        is_attached: bool,
        containers: Containers,
    }

    impl AttachedNode {
        fn bind(pod: Pod) -> Self {
            Self {
                bindings: PodBindings::new(&nodes(1), &Selector::default(), vec![pod]),
                is_attached: true,
                containers: Containers::default(),
            }
        }

        fn deploy() -> Self {
            Self {
                is_attached: false,
                ..Self::bind(pod_with("a", 0, backoff(), None))
            }
        }

        /// Attaches while the container "c1" runs in the pod "a". The container "c0" crashed before the run.
        fn new() -> Self {
            let first = pod_with("a", 1, State::Running, Some(crash_of("c0")));
            let mut node = Self::bind(first.clone());
            assert_eq!(node.observe(first), ["started 1"]);
            node
        }

        fn expect_exit(&mut self, id: &str) {
            self.containers.expected_exits.insert(id.to_owned());
        }

        fn observe(&mut self, pod: Pod) -> Vec<String> {
            self.observe_pods(vec![pod])
        }

        /// Describes the events for a new state of the namespace, and asserts that they are reported only once.
        fn observe_pods(&mut self, pods: Vec<Pod>) -> Vec<String> {
            let mut pods = view(pods);
            self.bindings.rebind(&pods);
            self.bindings.assign_nodes(&mut pods);
            let view = NamespaceView {
                pods,
                bindings: self.bindings.clone(),
                is_attached: self.is_attached,
                ..NamespaceView::default()
            };
            let changes = self.containers.update(&view, &"validator-0".into(), "1");
            assert!(self.containers.update(&view, &"validator-0".into(), "1").is_empty());
            let describe = |(event, _)| match event {
                NodeEvent::Started { generation, .. } => format!("started {generation}"),
                NodeEvent::Exited { requested: true, .. } => "terminated".to_owned(),
                NodeEvent::Exited { cause: Some(cause), .. } => cause,
                NodeEvent::Exited { code: Some(code), .. } => format!("exited with {code}"),
                other => format!("{other:?}"),
            };
            changes.into_iter().map(describe).collect()
        }
    }

    #[test]
    fn an_exit_is_requested_only_if_a_step_terminated_the_pod_or_the_container() {
        let mut node = AttachedNode::new();
        let restarted = pod_with("a", 2, State::Running, Some(crash_of("c1")));
        assert_eq!(node.observe(restarted), ["exited with 2", "started 2"]);

        node.expect_exit("a");
        assert_eq!(node.observe_pods(Vec::new()), ["terminated"]);
        assert_eq!(node.observe(pod_with("b", 3, State::Running, None)), ["started 3"]);

        node.expect_exit("c3");
        let restarted = pod_with("b", 4, State::Running, None);
        assert_eq!(node.observe(restarted), ["terminated", "started 4"]);
    }

    #[test]
    fn a_crash_is_reported_although_the_status_never_showed_the_container_running() {
        let expected = ["terminated", "started 2", "exited with 2", "started 3"];
        // A step has deleted the pod, or killed its container.
        for (terminated, uid) in [("a", "b"), ("c1", "a")] {
            let exited = pod_with(uid, 2, State::Terminated(crash_of("c2")), None);
            let waiting = pod_with(uid, 2, backoff(), Some(crash_of("c2")));
            let restarted = pod_with(uid, 3, State::Running, Some(crash_of("c2")));
            let states = [exited, waiting, restarted];
            for skipped in 0..states.len() {
                let mut node = AttachedNode::new();
                node.expect_exit(terminated);
                let events = states[skipped..].iter().flat_map(|pod| node.observe(pod.clone()));
                assert_eq!(events.into_iter().collect::<Vec<_>>(), expected, "{uid} {skipped}");
            }
        }
    }

    #[test]
    fn an_exit_in_the_new_pod_is_no_crash_until_the_deleted_pod_is_gone() {
        let old = Pod {
            deleting: true,
            ..pod_with("a", 1, State::Running, None)
        };
        let new = |restarts, id| Pod {
            name: "tm-new".into(),
            ..pod_with("b", restarts, State::Terminated(crash_of(id)), None)
        };
        let mut node = AttachedNode::new();
        node.expect_exit("a");
        let events = node.observe_pods(vec![old, new(2, "c2")]);
        assert_eq!(events, ["terminated", "started 2", "terminated"]);
        assert_eq!(node.observe(new(3, "c3")), ["started 3", "exited with 2"]);
    }

    #[test]
    fn an_oom_kill_is_an_exit_that_names_the_limit() {
        let ended = Terminated {
            reason: "OOMKilled".into(),
            ..crash_of("c2")
        };
        let mut pod = pod_with("b", 2, State::Terminated(ended), None);
        pod.memory_limits.insert("node".into(), "64Mi".into());
        let events = AttachedNode::new().observe(pod);
        assert!(events[2].contains("`memory_limit` of 64Mi"), "{events:?}");
    }

    #[test]
    fn a_container_that_never_ran_has_not_crashed() {
        for (id, reason) in [("c2", "StartError"), ("", "ContainerStatusUnknown")] {
            let ended = Terminated {
                reason: reason.into(),
                ..crash_of(id)
            };
            let mut node = AttachedNode::new();
            node.expect_exit("a");
            let failed = pod_with("b", 2, State::Terminated(ended), None);
            assert_eq!(node.observe(failed), ["terminated"], "{reason}");
        }
    }

    #[test]
    fn an_earlier_crash_is_not_reported_when_the_runtime_removes_a_container() {
        let mut node = AttachedNode::new();
        node.expect_exit("c1");
        let removed = pod_with("a", 1, backoff(), Some(crash_of("c0")));
        assert_eq!(node.observe(removed), ["terminated"]);
    }

    #[test]
    fn a_deployed_pod_may_restart_before_the_network_is_up() {
        let restarted = pod_with("a", 1, State::Running, Some(crash_of("c0")));
        assert_eq!(AttachedNode::deploy().observe(restarted), ["started 1"]);

        let down = pod_with("a", 0, backoff(), Some(crash_of("c0")));
        assert_eq!(AttachedNode::deploy().observe(down), ["started 1", "exited with 2"]);
    }

    #[test]
    fn only_the_exits_after_attaching_are_reported() {
        let exited = pod_with("a", 1, State::Terminated(crash_of("c1")), Some(crash_of("c0")));
        let waiting = pod_with("a", 1, backoff(), Some(crash_of("c1")));
        for first in [exited, waiting.clone()] {
            let attach = || {
                let mut node = AttachedNode::bind(first.clone());
                assert_eq!(node.observe(first.clone()), [""; 0]);
                assert_eq!(node.observe(waiting.clone()), [""; 0]);
                node
            };
            let recovered = pod_with("a", 2, State::Running, Some(crash_of("c1")));
            assert_eq!(attach().observe(recovered), ["started 1"]);

            let crashed = pod_with("a", 2, State::Terminated(crash_of("c2")), Some(crash_of("c1")));
            assert_eq!(attach().observe(crashed), ["started 1", "exited with 2"]);
        }
    }

    #[test]
    fn a_crash_between_attaching_and_the_first_update_is_reported() {
        let attach = || AttachedNode::bind(pod_with("a", 0, State::Running, None));
        let down = pod_with("a", 0, State::Terminated(crash_of("c0")), None);
        assert_eq!(attach().observe(down), ["started 1", "exited with 2"]);

        let restarted = pod_with("a", 1, State::Running, Some(crash_of("c0")));
        assert_eq!(attach().observe(restarted), ["started 1", "exited with 2", "started 2"]);
    }
}
