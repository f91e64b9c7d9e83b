//! Orders the backend calls that change the same resource, and lets all others run concurrently.
//!
//! No backend call is awaited under the controller's lock. The controller takes a [`Ticket`] for the resources that a
//! change affects, and a job applies the change when the earlier tickets have been dropped.

use std::collections::BTreeMap;

use futures::FutureExt as _;
use futures::future::Shared;
use tokio::sync::oneshot;
use trialnet_model::NodeName;

/// A part of the network that only one task of the fault controller may change at a time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Resource {
    /// All links, because each call to the backend sets the state of all of them.
    Links,
    /// One node's processes, its volume, and the Kubernetes cluster node that hosts it.
    Node(NodeName),
}

/// Resolves when a ticket is dropped.
type Released = Shared<oneshot::Receiver<()>>;

/// One queue of pending changes per resource, represented by the last [`Ticket`] issued for that resource.
#[derive(Default)]
pub(super) struct Queues(BTreeMap<Resource, Released>);

/// A task's turn to change some [`Resource`]s. Await [`Ticket::wait`], apply the change, and then drop the ticket.
pub(super) struct Ticket {
    earlier: Vec<Released>,
    _release: oneshot::Sender<()>,
}

impl Queues {
    /// Joins the queues of all `resources` at once, so that tickets cannot wait for each other.
    pub(super) fn enter(&mut self, resources: impl IntoIterator<Item = Resource>) -> Ticket {
        let (release, released) = oneshot::channel();
        let released = released.shared();
        let replaced = resources.into_iter().map(|key| self.0.insert(key, released.clone()));
        Ticket {
            earlier: replaced.flatten().filter(|last| !last.ptr_eq(&released)).collect(),
            _release: release,
        }
    }

    /// Returns a ticket for changing these nodes after all earlier changes to them.
    pub(super) fn enter_nodes(&mut self, nodes: &[NodeName]) -> Ticket {
        self.enter(nodes.iter().cloned().map(Resource::Node))
    }
}

impl Ticket {
    /// Waits until all earlier tickets for the same resources have been dropped.
    pub(super) async fn wait(mut self) -> Self {
        for earlier in std::mem::take(&mut self.earlier) {
            // The sender never sends; dropping it is the signal.
            let _: Result<(), _> = earlier.await;
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ticket_waits_only_for_earlier_ones_of_its_resources() {
        let mut queues = Queues::default();
        let node = ["a".to_owned(), "a".to_owned()];
        let first = queues.enter_nodes(&node).wait().now_or_never().unwrap();
        let mut second = Box::pin(queues.enter_nodes(&node).wait());
        assert!(queues.enter([Resource::Links]).wait().now_or_never().is_some());
        assert!((&mut second).now_or_never().is_none());
        drop(first);
        assert!(second.now_or_never().is_some());
    }
}
