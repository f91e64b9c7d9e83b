//! Tracks which of the user's pods, attached or deployed, runs which node. Their labels do not say so.

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::NodeName;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::kubernetes::labels::{self, Selector};

use super::{Pod, Terminated};

/// The assignment of the user's pods to chain nodes. When a pod is replaced, its node is assigned the new pod.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PodBindings(pub(crate) Vec<PodBinding>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PodBinding {
    node: NodeName,
    /// The label selector that a pod must match to be assigned to this chain node.
    selector: Selector,
    pub(crate) pod: String,
    uid: String,
    owner: Option<String>,
    workload: Option<String>,
    /// The names of the non-init containers of the node's latest pod, kept even while the node has no pod.
    pub(crate) containers: Vec<String>,
    /// The UIDs of the node's previous pods.
    previous_uids: BTreeSet<String>,
    /// The IDs of the pod's containers that had already exited when the run attached.
    exited_before_attach: BTreeSet<String>,
    /// The restart count of each container at the time when the run attached to the pod, by container name.
    restarts: BTreeMap<String, u32>,
    /// The UID of the node's pod when the run attached.
    initial_uid: String,
}

/// A group of nodes whose pods the user's objects create, before or during the run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PodGroup {
    /// The label selector of the group's pods.
    pub(crate) selector: Selector,
    pub(crate) nodes: Vec<NodeName>,
    /// The nodes that are waiting for their first pod, in order.
    pub(crate) awaited: Vec<NodeName>,
}

impl PodGroup {
    /// Returns a group whose first `replicas` nodes wait for pods that match `selector`.
    pub(crate) fn new(selector: &str, nodes: &[NodeName], replicas: usize) -> Result<Self, InfraError> {
        Ok(Self {
            selector: labels::parse(selector).context(InfraCode::AttachPods, "invalid label selector")?,
            nodes: nodes.to_vec(),
            awaited: nodes[..replicas].to_vec(),
        })
    }
}

impl PodBindings {
    /// Assigns unassigned pods to the nodes that `group` awaits, once there are enough. Assigning them earlier could
    /// mix up their order.
    pub(super) fn bind_awaited(&mut self, group: &mut PodGroup, pods: &BTreeMap<String, Pod>) {
        let free: Vec<Pod> = pods
            .values()
            .filter(|pod| self.is_free(pod, &group.selector))
            .cloned()
            .collect();
        if free.len() >= group.awaited.len() {
            let nodes = std::mem::take(&mut group.awaited);
            self.0.extend(Self::new(&nodes, &group.selector, free).0);
        }
    }

    /// Returns whether `pod` is live, matches `selector` and has never run a node.
    fn is_free(&self, pod: &Pod, selector: &Selector) -> bool {
        pod.is_live() && selector.matches(&pod.labels) && self.of(pod).is_none()
    }

    /// Assigns `pods`, sorted by name with `x-2` before `x-10`, to `nodes` in order. Later pods must match `selector`.
    #[must_use]
    pub fn new(nodes: &[NodeName], selector: &Selector, mut pods: Vec<Pod>) -> Self {
        pods.sort_by_cached_key(|pod| natural_key(&pod.name));
        let bindings = nodes.iter().zip(pods).map(|(node, pod)| {
            let mut binding = PodBinding {
                node: node.clone(),
                selector: selector.clone(),
                initial_uid: pod.uid.clone(),
                ..PodBinding::default()
            };
            for container in &pod.containers {
                for ended in container.last.iter().chain(container.last_termination()) {
                    binding.exited_before_attach.insert(ended.id.clone());
                }
                binding.restarts.insert(container.name.clone(), container.restarts);
            }
            binding.bind(&pod);
            binding
        });
        Self(bindings.collect())
    }

    /// Returns the UID of a node's most recent pod.
    pub(super) fn uid(&self, node: &NodeName) -> Option<&str> {
        self.get(node).map(|binding| binding.uid.as_str())
    }

    /// Assigns a new pod to each node whose pod is terminating or gone.
    pub(crate) fn rebind(&mut self, pods: &BTreeMap<String, Pod>) {
        for index in 0..self.0.len() {
            let binding = &self.0[index];
            if pods.values().any(|pod| pod.uid == binding.uid && pod.is_live()) {
                continue;
            }
            let free = pods.values().filter(|pod| self.is_free(pod, &binding.selector));
            let ranked = free.filter_map(|pod| Some((self.rank_replacement(binding, pod)?, pod)));
            if let Some((_, pod)) = ranked.min_by_key(|(rank, pod)| (*rank, natural_key(&pod.name))) {
                self.0[index].bind(pod);
            }
        }
    }

    /// Ranks `pod` as a replacement for the pod of `binding`. The lowest rank is the best; `None` if it is unsuitable.
    fn rank_replacement(&self, binding: &PodBinding, pod: &Pod) -> Option<u8> {
        let mut others = self.0.iter();
        if pod.name == binding.pod {
            Some(0)
        } else if binding.has_owner_of(pod) {
            Some(1)
        } else if binding.has_workload_of(pod) {
            Some(2)
        } else if others.any(|other| other.has_owner_of(pod) || other.has_workload_of(pod)) {
            // An extra pod of a known workload either replaces one of that workload's pods or is surplus.
            None
        } else {
            Some(3)
        }
    }

    /// Sets [`Pod::node`] in each of `pods`, and hides container restarts that happened before the run attached.
    pub(crate) fn assign_nodes(&self, pods: &mut BTreeMap<String, Pod>) {
        for pod in pods.values_mut() {
            let binding = self.of(pod);
            pod.node = binding.map(|binding| binding.node.clone());
            let first = binding.filter(|binding| binding.initial_uid == pod.uid);
            for container in &mut pod.containers {
                let before = first.and_then(|binding| binding.restarts.get(&container.name));
                container.initial_restarts = before.copied().unwrap_or_default();
                if container.is_running()
                    && let Some(binding) = binding
                {
                    container.last.take_if(|ended| binding.predates_attach(ended));
                }
            }
        }
    }

    /// Returns the entry of the chain node that `pod` runs or used to run; `None` if the pod never ran a node.
    fn of(&self, pod: &Pod) -> Option<&PodBinding> {
        self.0
            .iter()
            .find(|binding| binding.uid == pod.uid || binding.previous_uids.contains(&pod.uid))
    }

    pub(crate) fn get(&self, node: &NodeName) -> Option<&PodBinding> {
        self.0.iter().find(|binding| binding.node == *node)
    }
}

impl PodBinding {
    /// Returns whether this container had already exited when the run attached.
    pub(crate) fn predates_attach(&self, ended: &Terminated) -> bool {
        self.exited_before_attach.contains(&ended.id)
    }

    fn has_owner_of(&self, pod: &Pod) -> bool {
        self.owner.is_some() && self.owner == pod.owner
    }

    fn has_workload_of(&self, pod: &Pod) -> bool {
        self.workload.is_some() && self.workload == pod.workload
    }

    fn bind(&mut self, pod: &Pod) {
        if !self.uid.is_empty() {
            self.previous_uids.insert(std::mem::take(&mut self.uid));
        }
        self.pod.clone_from(&pod.name);
        self.uid.clone_from(&pod.uid);
        self.owner.clone_from(&pod.owner);
        self.workload.clone_from(&pod.workload);
        self.containers = pod.main_containers().map(|container| container.name.clone()).collect();
    }
}

/// Returns a key that sorts names in natural order: `node-2` before `node-10`.
pub(crate) fn natural_key(name: &str) -> Vec<(Option<u128>, Vec<u8>)> {
    let parts = name
        .as_bytes()
        .chunk_by(|one, next| one.is_ascii_digit() == next.is_ascii_digit());
    let mut key = Vec::new();
    for part in parts {
        let number = str::from_utf8(part).ok().and_then(|digits| digits.parse().ok());
        key.push((number, part.to_vec()));
    }
    key
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::api::watch::{Container, State};

    pub(crate) fn pod(name: &str, uid: &str, owner: &str) -> Pod {
        Pod {
            name: name.to_owned(),
            uid: uid.to_owned(),
            owner: Some(owner.to_owned()),
            phase: "Running".to_owned(),
            ..Pod::default()
        }
    }

    pub(crate) fn view(pods: Vec<Pod>) -> BTreeMap<String, Pod> {
        pods.into_iter().map(|pod| (pod.name.clone(), pod)).collect()
    }

    pub(crate) fn nodes(count: usize) -> Vec<NodeName> {
        (0..count).map(|index| format!("validator-{index}").into()).collect()
    }

    pub(crate) fn bound_uids(bindings: &PodBindings) -> Vec<(&str, &str)> {
        bindings
            .0
            .iter()
            .map(|binding| (binding.node.as_str(), binding.uid.as_str()))
            .collect()
    }

    #[test]
    fn pods_are_bound_in_natural_order() {
        let pods = vec![pod("tm-10", "k", "s"), pod("tm-2", "b", "s"), pod("tm-01", "a", "s")];
        let bindings = PodBindings::new(&nodes(3), &Selector::default(), pods);
        assert_eq!(
            bound_uids(&bindings),
            [("validator-0", "a"), ("validator-1", "b"), ("validator-2", "k")]
        );
    }

    #[test]
    fn awaited_nodes_get_their_pods_in_order_once_all_exist() {
        let mut group = PodGroup {
            awaited: nodes(2),
            ..PodGroup::default()
        };
        let (mut bindings, mut pods) = (PodBindings::default(), vec![pod("tm-1", "b", "s")]);
        bindings.bind_awaited(&mut group, &view(pods.clone()));
        assert_eq!(bound_uids(&bindings), []);
        pods.extend([pod("tm-0", "a", "s"), pod("tm-2", "c", "s")]);
        for _ in 0..2 {
            bindings.bind_awaited(&mut group, &view(pods.clone()));
            assert_eq!(bound_uids(&bindings), [("validator-0", "a"), ("validator-1", "b")]);
        }
        group.awaited = nodes(3).split_off(2);
        bindings.bind_awaited(&mut group, &view(pods));
        assert_eq!(bound_uids(&bindings)[2], ("validator-2", "c"));
    }

    #[test]
    fn node_is_rebound_to_pod_with_same_name() {
        let mut bindings = PodBindings::new(
            &nodes(2),
            &Selector::default(),
            vec![pod("tm-0", "a", "s"), pod("tm-1", "b", "s")],
        );
        let mut pods = view(vec![pod("tm-0", "a", "s"), pod("tm-1", "b2", "s")]);
        bindings.rebind(&pods);
        bindings.assign_nodes(&mut pods);
        assert_eq!(bound_uids(&bindings), [("validator-0", "a"), ("validator-1", "b2")]);
        assert_eq!(pods["tm-1"].node.as_deref(), Some("validator-1"));
    }

    #[test]
    fn node_is_rebound_to_pod_with_same_owner() {
        let mut bindings = PodBindings::new(
            &nodes(2),
            &Selector::default(),
            vec![pod("x-aaa", "a", "one"), pod("y-bbb", "b", "two")],
        );
        let mut going = pod("y-bbb", "b", "two");
        going.deleting = true;
        let mut pods = view(vec![pod("x-aaa", "a", "one"), going.clone(), pod("x-new", "z", "one")]);
        bindings.rebind(&pods);
        bindings.assign_nodes(&mut pods);
        assert_eq!(
            bound_uids(&bindings)[1],
            ("validator-1", "b"),
            "another owner's pod is not a replacement"
        );
        assert_eq!(pods["x-new"].node, None);
        let mut pods = view(vec![pod("x-aaa", "a", "one"), going, pod("y-ccc", "c", "two")]);
        bindings.rebind(&pods);
        bindings.assign_nodes(&mut pods);
        assert_eq!(bound_uids(&bindings)[1], ("validator-1", "c"));
        assert_eq!(
            pods["y-bbb"].node.as_deref(),
            Some("validator-1"),
            "its log still belongs to the node"
        );
        // A previous pod is never mistaken for a new one.
        bindings.rebind(&view(vec![pod("x-aaa", "a", "one"), pod("y-bbb", "b", "two")]));
        assert_eq!(bound_uids(&bindings)[1], ("validator-1", "c"));
    }

    #[test]
    fn rollout_rebinds_nodes_to_new_revision() {
        let owned_pod = |name: &str, uid: &str, owner: &str, workload: &str| Pod {
            workload: Some(workload.to_owned()),
            ..pod(name, uid, owner)
        };
        let (x, y) = ("Deployment/x", "Deployment/y");
        let old = [owned_pod("x-1-a", "a", "x1", x), owned_pod("y-1-b", "b", "y1", y)];
        let mut bindings = PodBindings::new(&nodes(2), &Selector::default(), old.to_vec());
        // The new pods exist before the old ones are deleted.
        let new = [owned_pod("x-2-c", "c", "x2", x), owned_pod("y-2-d", "d", "y2", y)];
        bindings.rebind(&view([old.clone(), new.clone()].concat()));
        assert_eq!(bound_uids(&bindings), [("validator-0", "a"), ("validator-1", "b")]);
        // The second old pod is deleted first.
        bindings.rebind(&view([&old[..1], &new[..]].concat()));
        assert_eq!(bound_uids(&bindings), [("validator-0", "a"), ("validator-1", "d")]);
        bindings.rebind(&view(new.to_vec()));
        assert_eq!(bound_uids(&bindings), [("validator-0", "c"), ("validator-1", "d")]);
        // A different workload takes over from y.
        let other = owned_pod("z-0", "e", "z", "StatefulSet/z");
        bindings.rebind(&view(vec![new[0].clone(), other]));
        assert_eq!(bound_uids(&bindings), [("validator-0", "c"), ("validator-1", "e")]);
    }

    #[test]
    fn exits_before_attaching_are_ignored() {
        let ended = |id: &str| Terminated {
            id: id.to_owned(),
            reason: "OOMKilled".to_owned(),
            ..Terminated::default()
        };
        let with = |last: &str| Pod {
            containers: vec![Container {
                name: "node".to_owned(),
                init: false,
                image: String::new(),
                id: "now".to_owned(),
                restarts: 1,
                state: State::Running,
                last: Some(ended(last)),
                initial_restarts: 0,
            }],
            ..pod("tm-0", "a", "s")
        };
        let bindings = PodBindings::new(&nodes(1), &Selector::default(), vec![with("old")]);
        for (last, forgotten) in [("old", true), ("new", false)] {
            let mut pods = view(vec![with(last)]);
            bindings.assign_nodes(&mut pods);
            assert_eq!(pods["tm-0"].containers[0].last.is_none(), forgotten, "{last}");
        }
    }

    #[test]
    fn evicted_pod_loses_its_binding() {
        let mut bindings = PodBindings::new(&nodes(1), &Selector::default(), vec![pod("y-bbb", "b", "two")]);
        let mut evicted = pod("y-bbb", "b", "two");
        evicted.phase = "Failed".to_owned();
        bindings.rebind(&view(vec![evicted, pod("y-ccc", "c", "two")]));
        assert_eq!(bound_uids(&bindings), [("validator-0", "c")]);
    }
}
