//! Orders the backend calls that change the same node or the links, and lets all other calls run concurrently.
//!
//! No backend call is awaited under the fault controller's lock. Instead, the controller takes a [`Ticket`] for the
//! resources that a change affects, and a task applies the change once all earlier tickets have been dropped.

use std::collections::BTreeMap;

use futures::FutureExt as _;
use futures::future::Shared;
use tokio::sync::oneshot;
use trialnet_model::NodeName;

/// A part of the network that only one task of the fault controller may change at a time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Resource {
    /// All links together: the backend sets the state of every link in a single call.
    Links,
    /// One node's processes, its volume, and the Kubernetes cluster node that hosts it.
    Node(NodeName),
}

/// A future that resolves when one particular `Ticket` is dropped, which lets the next task in the queue proceed.
type Released = Shared<oneshot::Receiver<()>>;

/// The queue of pending changes for each resource. Only the last [`Ticket`] of each queue is stored.
#[derive(Default)]
pub(super) struct Queues(BTreeMap<Resource, Released>);

/// A place in the queues of some [`Resource`]s. Await [`Ticket::wait`], change the resources, and then drop the ticket.
pub(super) struct Ticket {
    earlier: Vec<Released>,
    _release: oneshot::Sender<()>,
}

impl Queues {
    /// Returns one ticket that joins the queues of all `resources`. Joining them all at once prevents deadlocks.
    pub(super) fn enter(&mut self, resources: impl IntoIterator<Item = Resource>) -> Ticket {
        let (release, released) = oneshot::channel();
        let released = released.shared();
        let replaced = resources.into_iter().map(|key| self.0.insert(key, released.clone()));
        Ticket {
            earlier: replaced.flatten().filter(|last| !last.ptr_eq(&released)).collect(),
            _release: release,
        }
    }

    /// Queues a change to these nodes, and returns the ticket with which the caller awaits its turn.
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
        let node = ["a".into(), "a".into()];
        let first = queues.enter_nodes(&node).wait().now_or_never().unwrap();
        let mut second = Box::pin(queues.enter_nodes(&node).wait());
        assert!(queues.enter([Resource::Links]).wait().now_or_never().is_some());
        assert!((&mut second).now_or_never().is_none());
        drop(first);
        assert!(second.now_or_never().is_some());
    }
}
