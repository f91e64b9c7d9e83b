//! Attributes failures to exhausted host resources.
//!
//! There are two kinds of evidence. A backend's *measurement* (a full file system, an OOM kill) is a finding by itself.
//! An *error message* such as "too many open files" becomes one only if the run also fails, because a node may recover
//! from it. From then on, liveness and expectation failures are infrastructure. Safety violations keep their class.

use trialnet_model::Ms;
use trialnet_model::error::InfraError;
use trialnet_model::exhaustion::{Resource, is_exhaustion};
use trialnet_model::record::{NodeEvent, Record};
use trialnet_model::verdict::Class;

use crate::Judge;
use crate::findings::DraftFinding;

/// How late the judge may learn that a resource ran out, because resources and logs are polled. A failure up to this
/// long before that is still blamed on the resource.
const DETECTION_DELAY: Ms = Ms::secs(5);

/// The signs so far that a host resource, such as memory or disk space, has run out.
#[derive(Clone, Debug, Default)]
pub(crate) struct Exhaustion {
    /// When a resource first ran out without a fault consuming it, and the message that showed this.
    first: Option<(Ms, String)>,
    /// The latest out-of-resource error for each node and resource. An error becomes a finding if the run fails
    /// afterwards, and is discarded if the node recovers.
    reported: Vec<DraftFinding>,
}

impl Judge {
    /// Checks an infrastructure error for signs that a resource, such as memory or disk space, ran out.
    pub(crate) fn track_infra_exhaustion(&mut self, error: &InfraError) {
        let (code, node, message) = (error.code(), error.node(), error.message());
        let index = node.and_then(|node| self.node_index(node));
        if !is_exhaustion(code.as_str()) {
            self.track_error(node, message, self.now);
        } else if code != Resource::Memory.code() || !self.is_injected(Resource::Memory, index) {
            self.mark_exhausted(self.now, message);
        }
    }

    /// Checks an RPC failure, a log line or a process exit for signs that a resource ran out.
    pub(crate) fn track_exhaustion(&mut self, record: &Record) {
        let now = self.now;
        match record {
            Record::RpcFailure { node, detail, .. } => self.track_error(Some(node), detail, now),
            Record::Log {
                node, line, written, ..
            } => self.track_error(Some(node), line, written.unwrap_or(now)),
            Record::Node {
                node,
                event: NodeEvent::Exited { tail, cause, .. },
            } => {
                let lines: Vec<&str> = cause.iter().chain(tail).map(String::as_str).collect();
                self.track_error(Some(node), &lines.join("\n"), now);
            }
            _ => {}
        }
    }

    fn track_error(&mut self, name: Option<&str>, text: &str, at: Ms) {
        let Some((resource, line)) = Resource::reported_in(text) else {
            return;
        };
        let node = name.and_then(|name| self.node_index(name));
        let same = |draft: &DraftFinding| draft.code == resource.code().as_str() && draft.node == node;
        if self.findings.drafts().any(same) || self.is_injected(resource, node) {
            return;
        }
        self.exhaustion.reported.retain(|draft| !same(draft));
        let on = name.map(|name| format!(" on {name}")).unwrap_or_default();
        let expected = format!("enough {}", resource.name());
        let observed = format!("out of {}{on}; error: {}", resource.name(), line.trim());
        let draft = DraftFinding::new(resource.code().as_str(), at, expected, observed);
        self.exhaustion.reported.push(draft.on_node(node));
    }

    /// Whether a fault has deliberately used up `resource` on `node`, or on any node if `node` is `None`.
    fn is_injected(&self, resource: Resource, node: Option<usize>) -> bool {
        self.faults.iter().any(|tracked| {
            let consumes = resource == Resource::Disk && tracked.impact.consumes_disk
                || resource == Resource::Memory && tracked.impact.consumes_memory;
            consumes && tracked.planned.is_some() && node.is_none_or(|node| tracked.targets.contains(&node))
        })
    }

    fn mark_exhausted(&mut self, at: Ms, cause: &str) {
        if self.exhaustion.first.as_ref().is_none_or(|(first, _)| at < *first) {
            self.exhaustion.first = Some((at, cause.to_owned()));
        }
    }

    /// Reports each stored out-of-resource error message as a finding once a failure of the run has followed it.
    pub(crate) fn confirm_exhaustion(&mut self) {
        for draft in std::mem::take(&mut self.exhaustion.reported) {
            let follows = |other: &DraftFinding| {
                (Class::LivenessFailed..=Class::Infrastructure).contains(&other.class)
                    && other.detected + DETECTION_DELAY >= draft.since
            };
            if self.findings.drafts().any(follows) {
                self.mark_exhausted(draft.since, &draft.observed);
                self.add_finding(draft);
            } else if !self.has_recovered_from(&draft) {
                self.exhaustion.reported.push(draft);
            }
        }
    }

    /// Whether the node that logged this out-of-resource error has since received a new block, and so still works.
    fn has_recovered_from(&self, error: &DraftFinding) -> bool {
        let later = error.since + DETECTION_DELAY;
        let last = error.node.and_then(|node| self.nodes[node].sample_since(later));
        last.is_some_and(|sample| sample.height > self.heights.quorum_at(later))
    }

    /// Returns the message of the resource exhaustion that probably caused a liveness or expectation failure, if any.
    pub(crate) fn exhaustion_behind(&self, draft: &DraftFinding) -> Option<&str> {
        let (at, cause) = self.exhaustion.first.as_ref()?;
        let of_chain = matches!(draft.class, Class::LivenessFailed | Class::ExpectationFailed);
        (of_chain && draft.detected + DETECTION_DELAY >= *at).then_some(cause)
    }
}
