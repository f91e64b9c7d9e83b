//! The warnings that Kubernetes has reported for the nodes' pods, such as a failed probe or hook.

use std::collections::BTreeMap;

use trialnet_model::Ms;

use crate::view::nodes::NodeId;

/// How long before a failure a warning may be reported and still explain it. A probe runs every 10 s by default.
const LEAD: Ms = Ms::secs(10);

/// The time and the text of the latest warning of each node and reason.
#[derive(Clone, Debug, Default)]
pub(crate) struct PodWarnings(BTreeMap<(NodeId, String), (Ms, String)>);

impl PodWarnings {
    pub(super) fn add(&mut self, at: Ms, node: NodeId, reason: &str, message: &str) {
        self.0.insert((node, reason.to_owned()), (at, message.to_owned()));
    }

    /// Returns the node, the reason and the message of each warning that may explain a failure that began at `since`.
    pub(crate) fn near(&self, since: Ms) -> impl Iterator<Item = (NodeId, &str, &str)> {
        let recent = self.0.iter().filter(move |(_, (at, _))| *at + LEAD >= since);
        recent.map(|((node, reason), (_, message))| (*node, reason.as_str(), message.as_str()))
    }
}
