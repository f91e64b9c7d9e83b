//! Derives the starts and exits of attached nodes' processes from their pods' status.

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::NodeName;
use trialnet_model::oom::OomKill;
use trialnet_model::process::{ComponentState, RunState};
use trialnet_model::record::NodeEvent;

use crate::api::watch::{CrashedContainer, NamespaceView, strip_runtime_prefix};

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
}

/// A container start or exit and, for an unexpected exit, the container whose log may show the cause.
pub(super) type Change = (NodeEvent, Option<CrashedContainer>);

/// Returns the names of a node's containers, which are known even while it has no pod.
pub(super) fn container_names<'a>(view: &'a NamespaceView, node: &str) -> &'a [String] {
    let binding = view.bindings.as_ref().and_then(|bindings| bindings.get(node));
    binding.map_or(&[], |binding| &binding.containers)
}

impl Containers {
    /// Returns a node's container starts and exits since the last call.
    pub(super) fn update(&mut self, view: &NamespaceView, node: &str, version: &str) -> Vec<Change> {
        let mut changes = Vec::new();
        for name in container_names(view, node) {
            let known = self.tracked.entry((node.to_owned(), name.clone())).or_default();
            let now = view.pod_of(node).and_then(|pod| Some((pod, pod.container(name)?)));
            if self.replacing.contains(node) && now.is_none_or(|(pod, _)| pod.deleting || pod.uid != known.uid) {
                self.expected_exits.extend(known.running.then(|| known.uid.clone()));
            }
            let running = now.filter(|(_, container)| container.is_running());
            // A container may be OOM-killed before the pod's status ever shows it running.
            if let Some((pod, container)) = now.filter(|(pod, container)| pod.oom_kill(container).is_some())
                && let Some(ended) = container.last_termination()
                && !known.running
                && ended.id != known.id
            {
                (known.pod, known.uid) = (pod.name.clone(), pod.uid.clone());
                (known.id, known.running) = (ended.id.clone(), true);
            }
            if known.running && running.is_none_or(|(_, container)| container.id != known.id) {
                let ended = now.and_then(|(_, container)| container.last_termination());
                let ended = ended.filter(|ended| ended.id == known.id);
                let oom_kill = ended.and(now).and_then(|(pod, container)| pod.oom_kill(container));
                let requested = known.is_in(&self.expected_exits);
                let has_log = now.is_some_and(|(pod, _)| pod.uid == known.uid);
                let crashed = (has_log && !requested).then(|| CrashedContainer {
                    pod: known.pod.clone(),
                    container: name.clone(),
                    restarted: running.is_some(),
                });
                let exited = NodeEvent::Exited {
                    component: name.clone(),
                    pid: 0,
                    generation: known.generation,
                    code: ended.map(|ended| ended.code),
                    signal: ended.and_then(|ended| ended.signal),
                    requested,
                    tail: Vec::new(),
                    cause: oom_kill.map(OomKill::cause),
                };
                changes.push((exited, crashed));
                known.running = false;
            }
            if let Some((pod, container)) = running.filter(|(_, container)| container.id != known.id) {
                *known = TrackedContainer {
                    pod: pod.name.clone(),
                    uid: pod.uid.clone(),
                    id: container.id.clone(),
                    generation: known.generation + 1,
                    running: true,
                    reported: false,
                };
                let started = NodeEvent::Started {
                    component: name.clone(),
                    pid: 0,
                    generation: known.generation,
                    version: version.to_owned(),
                };
                changes.push((started, None));
            }
        }
        changes
    }

    /// Marks the starts of all tracked containers as recorded. Call this after recording the result of
    /// [`Self::update`].
    pub(super) fn mark_reported(&mut self) {
        self.tracked.values_mut().for_each(|known| known.reported = true);
    }

    /// Returns whether a step has deleted a node's pod or killed its containers, and the node is not running again yet.
    pub(super) fn is_restarting(&self, view: &NamespaceView, node: &str) -> bool {
        let mut own = self.tracked.iter().filter(|((name, _), _)| name == node);
        !view.pod_of(node).is_some_and(|pod| pod.is_running())
            && own.any(|(_, known)| known.is_in(&self.expected_exits))
    }

    /// Returns the state of a node's containers, as far as the pod's status shows it.
    pub(super) fn states(&self, view: &NamespaceView, node: &str) -> Vec<ComponentState> {
        let state = |name: &String| {
            let known = self.tracked.get(&(node.to_owned(), name.clone()));
            let now = view.pod_of(node).and_then(|pod| pod.identity(name));
            let runs = (now.as_ref().zip(known)).is_some_and(|((now, is_running), known)| {
                *is_running && known.reported && known.id == now.container_id
            });
            ComponentState {
                name: name.clone(),
                pid: None,
                generation: known.map_or(0, |known| known.generation),
                run: if runs { RunState::Running } else { RunState::Gone },
                container: now.map(|(identity, _)| identity),
            }
        };
        container_names(view, node).iter().map(state).collect()
    }
}

#[cfg(test)]
mod tests {
    use trialnet_model::labels::Selector;

    use super::*;
    use crate::api::watch::bindings::tests::{nodes, pod, view};
    use crate::api::watch::{self, Container, PodBindings, State, Terminated};

    #[test]
    fn an_oom_kill_is_an_exit_that_names_the_limit() {
        let ended = Terminated {
            id: "c1".into(),
            reason: "OOMKilled".into(),
            ..Terminated::default()
        };
        let mut pod = pod("tm-0", "a", "s");
        pod.memory_limits.insert("node".into(), "64Mi".into());
        pod.containers.push(Container {
            name: "node".into(),
            init: false,
            image: String::new(),
            id: "c1".into(),
            restarts: 0,
            state: State::Terminated(ended),
            last: None,
            initial_restarts: 0,
        });
        let view = NamespaceView {
            bindings: Some(PodBindings::new(&nodes(1), &Selector::default(), vec![pod.clone()])),
            pods: view(vec![pod]),
            ..NamespaceView::default()
        };
        let mut known = Containers::default();
        let changes = known.update(&view, "validator-0", "1");
        let [(NodeEvent::Exited { cause: Some(cause), .. }, _)] = &changes[..] else {
            panic!("{changes:?}")
        };
        assert!(cause.contains("`memory_limit` of 64Mi"), "{cause}");
        assert!(known.update(&view, "validator-0", "1").is_empty());
    }

    #[test]
    fn container_events_are_reported_once() {
        let container = |id: &str, state: State, last| Container {
            name: "node".into(),
            init: false,
            image: String::new(),
            id: id.into(),
            restarts: 0,
            state,
            last,
            initial_restarts: 0,
        };
        let running = || State::Running;
        let with = |uid: &str, container: Container| {
            let mut pod = pod("tm-0", uid, "s");
            pod.containers = vec![container];
            pod
        };
        let first = with("a", container("c1", running(), None));
        let bindings = PodBindings::new(&nodes(1), &Selector::default(), vec![first.clone()]);
        let mut known = Containers::default();
        let mut observe = |pods: Vec<watch::Pod>, ended: &str| {
            let mut view = NamespaceView {
                pods: view(pods),
                bindings: Some(bindings.clone()),
                ..NamespaceView::default()
            };
            let NamespaceView { pods, bindings, .. } = &mut view;
            let bindings = bindings.as_mut().unwrap();
            bindings.rebind(pods);
            bindings.assign_nodes(pods);
            known.expected_exits = [ended.to_owned()].into();
            (known.update(&view, "validator-0", "1"))
                .into_iter()
                .map(|(event, _)| match event {
                    NodeEvent::Started { generation, .. } => format!("started {generation}"),
                    NodeEvent::Exited {
                        requested: asked, code, ..
                    } => format!("exited {asked} {code:?}"),
                    NodeEvent::Wiped | NodeEvent::Damaged { .. } => "lost".to_owned(),
                })
                .collect::<Vec<_>>()
        };
        assert_eq!(observe(vec![first.clone()], ""), ["started 1"]);
        assert_eq!(observe(vec![first], ""), [""; 0]);
        let last = Terminated {
            id: "c1".into(),
            code: 2,
            ..Terminated::default()
        };
        let again = with("a", container("c2", running(), Some(last)));
        assert_eq!(observe(vec![again], ""), ["exited false Some(2)", "started 2"]);
        assert_eq!(observe(vec![], "a"), ["exited true None"]);
        assert_eq!(
            observe(vec![with("b", container("c3", running(), None))], "a"),
            ["started 3"]
        );
        let again = container("c4", running(), None);
        assert_eq!(
            observe(vec![with("b", again)], "c3"),
            ["exited true None", "started 4"],
            "a step terminated only the container"
        );
    }
}
