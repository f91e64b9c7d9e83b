//! Searches the nodes' logs during a run, and records when all lines written so far have been searched.
//!
//! The absence of a line is evidence only if the log was read completely. The judge therefore waits for a
//! [`Record::LogsRead`] before it fails an `expect.log` with `within`, or passes one with `never`.

use std::collections::BTreeSet;
use std::convert::Infallible;

use futures::future::join_all;
use tokio_util::sync::CancellationToken;
use trialnet_chain::clock::Clock;
use trialnet_chain::observe::logs::{Gaps, Reader, Source};
use trialnet_model::record::Record;
use trialnet_model::{Action, Condition, Expect, LogPattern, Ms, NodeName, Plan, Window};

use crate::backend::NodeOps;
use crate::dispatcher::EngineHandle;
use crate::network::Network;

/// The timeout for fetching and searching all log lines that the nodes have written so far.
pub(super) const READ_TIMEOUT: Ms = Ms::secs(120);

/// Searches the nodes' logs for expected lines and fatal errors during a run.
pub(super) struct Logs {
    reader: Reader,
    /// Ends the search, which outlasts the other background tasks because it covers the shutdown of the nodes.
    stop: CancellationToken,
    ops: NodeOps,
    engine: EngineHandle,
    /// The nodes whose logs are searched for the text of an `expect.log` step or for the chain's fatal error messages.
    nodes: BTreeSet<NodeName>,
    /// Whether the plan has an `expect.log` step.
    expected: bool,
}

/// Returns the patterns that the plan's `expect.log` steps search for in a node's log.
fn expected_patterns<'a>(plan: &'a Plan, node: &'a NodeName) -> impl Iterator<Item = &'a LogPattern> {
    plan.steps.iter().filter_map(move |step| match &step.action {
        Action::Expect(Expect {
            condition: Condition::Log(pattern),
            nodes,
            ..
        }) if nodes.as_ref().is_none_or(|nodes| nodes.contains(node)) => Some(pattern),
        _ => None,
    })
}

impl Drop for Logs {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Logs {
    /// Starts searching the nodes' logs, until [`Self::stop`].
    pub(super) fn start(network: &Network, clock: Clock) -> Self {
        let (plan, ops, engine) = (&network.plan, &network.ops, &network.engine);
        // A liveness finding quotes a fatal error if one was found. Only an upgrade needs the search to be complete.
        let has_upgrade = plan.upgrades().next().is_some();
        let defined = plan
            .network
            .definition
            .iter()
            .flat_map(|chain| &chain.fatal_log_patterns);
        let builtin = network.chain.info().fatal_log_patterns.iter().copied();
        let fatal = builtin.chain(defined.map(String::as_str));
        let (mut sources, mut nodes) = (Vec::new(), BTreeSet::new());
        for spec in &network.prepared.rendered.nodes {
            let mut patterns: BTreeSet<LogPattern> = expected_patterns(plan, &spec.name).cloned().collect();
            let has_expectation = !patterns.is_empty();
            patterns.extend(fatal.clone().map(|text| LogPattern::Contains((*text).into())));
            if has_expectation || (has_upgrade && !patterns.is_empty()) {
                nodes.insert(spec.name.clone());
            }

            sources.extend(spec.components.iter().map(|component| Source {
                node: spec.name.clone(),
                component: component.name.clone(),
                path: ops.nodes.log(&spec.name, &component.name),
                patterns: patterns.iter().cloned().collect(),
            }));
        }
        let expected = nodes.iter().any(|node| expected_patterns(plan, node).next().is_some());
        let stop = CancellationToken::new();
        Self {
            reader: Reader::spawn(sources, clock, engine.records.clone(), &stop),
            stop,
            ops: ops.clone(),
            engine: engine.clone(),
            nodes,
            expected,
        }
    }

    pub(super) fn stop(&self) {
        self.stop.cancel();
    }

    /// Whether the result of the run depends on the log of this node or service.
    pub(super) fn is_searched(&self, name: &str) -> bool {
        self.nodes.contains(name)
    }

    /// If `expect` is an `expect.log` with `within`, waits for its deadline and then searches all remaining log lines.
    /// Never resolves, because the judge decides when the step ends.
    pub(super) async fn read_at_deadline(&self, step: usize, expect: &Expect) -> Infallible {
        if let (Condition::Log(_), Window::Within(within)) = (&expect.condition, expect.window) {
            tokio::time::sleep(within.duration()).await;
            self.read_to_end(Some(step), READ_TIMEOUT).await;
        }
        std::future::pending().await
    }

    /// Searches all log lines that the nodes have written so far, and records whether any could not be read. `step` is
    /// the index of the `expect.log` step that waits for this, or `None` at the end of the run.
    pub(super) async fn read_to_end(&self, step: Option<usize>, timeout: Ms) {
        let reading = async {
            let synced = join_all(self.nodes.iter().map(|node| self.ops.nodes.sync_logs(node))).await;
            let mut gaps = match step {
                Some(_) => self.reader.catch_up().await?,
                None => self.reader.read_to_end().await?,
            };
            let failed = self.nodes.iter().zip(synced);
            gaps.extend(failed.filter_map(|(node, synced)| Some((node.clone(), synced.err()?.to_string()))));
            Some(gaps)
        };
        let gaps = tokio::time::timeout(timeout.duration(), reading).await.ok().flatten();
        let late = |node: &NodeName| (node.clone(), format!("reading the log timed out after {timeout}"));
        let gaps: Gaps = gaps.unwrap_or_else(|| self.nodes.iter().map(late).collect());
        if self.expected {
            self.engine.record(Record::LogsRead { step, gaps });
        }
    }
}
