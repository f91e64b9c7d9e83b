//! Searches the nodes' logs during a run, and records when all lines written so far have been searched.
//!
//! The absence of a line is evidence only if the log was read completely. The judge therefore waits for a
//! [`Record::LogsRead`] before it fails an `expect.log` with `within`, or passes one with `never`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use tokio_util::sync::CancellationToken;
use trialnet_backend::Nodes;
use trialnet_chain::Chain;
use trialnet_model::definition::spec::NodeSpec;
use trialnet_model::error::InfraError;
use trialnet_model::plan::command::ExecOutput;
use trialnet_model::record::Record;
use trialnet_model::record::assertions;
use trialnet_model::series::{Counter, Series};
use trialnet_model::sync::lock;
use trialnet_model::{Action, Condition, Expect, LogPattern, Ms, NodeName, Plan, Step, Window};
use trialnet_observer::clock::Clock;
use trialnet_observer::logs::{Gaps, LineCounter, Reader, Source};
use trialnet_secrets::{self as secrets, Secrets};
use trialnet_tasks::join_all;

use crate::dispatcher::EngineHandle;

/// The least timeout for fetching and searching all log lines that the nodes have written so far.
const READ_TIMEOUT: Ms = Ms::secs(120);

/// The interval at which the logs are searched while a step waits for a line.
const TRIGGER_INTERVAL: Ms = Ms(10);

/// Returns the timeout for fetching and searching all log lines that the nodes have written so far.
pub(super) fn read_timeout(plan: &Plan) -> Ms {
    READ_TIMEOUT.max(plan.timeouts.start)
}

/// Searches the nodes' logs for expected lines and fatal errors during a run.
pub(super) struct Logs {
    search: Mutex<Search>,
    /// Ends the search, which outlasts the other background tasks because it covers the shutdown of the nodes.
    stop: CancellationToken,
    backend: Arc<dyn Nodes>,
    engine: EngineHandle,
    clock: Clock,
}

/// The files and the patterns of the search. Each step can add to them.
#[derive(Clone, Default)]
struct Search {
    /// Every log file, with the patterns of all readers.
    sources: Vec<Source>,
    /// One reader for the scenario's steps, and one for each sent step that has a new pattern.
    readers: Vec<Reader>,
    /// The nodes whose logs must be searched completely.
    nodes: BTreeSet<NodeName>,
    /// Whether the plan has an `expect.log` step or assertions.
    has_expectation: bool,
    /// The length of each file, in bytes, when the last step other than an expectation began.
    lengths_at_last_action: BTreeMap<PathBuf, u64>,
    /// Those lengths when each expectation began, by its step. A later action may begin before it reads them.
    lengths_at_expectation: BTreeMap<usize, BTreeMap<PathBuf, u64>>,
}

impl Search {
    fn add_assertions(&mut self) {
        self.has_expectation = true;
        for source in &mut self.sources {
            self.nodes.insert(source.node.clone());
            source
                .patterns
                .extend(assertions::PATTERNS.map(|text| LogPattern::Contains(text.to_owned())));
        }
    }

    /// Extends the search for a step. Returns the files that have gained a pattern, with only that pattern.
    fn add_step(&mut self, step: &Step) -> Vec<Source> {
        let mut added = Vec::new();
        for source in &mut self.sources {
            // An upgrade waits for the line with which a node halts.
            if matches!(step.action, Action::Upgrade(_)) && !source.patterns.is_empty()
                || counts_lines(step, &source.node)
            {
                self.nodes.insert(source.node.clone());
            }
            let Some(pattern) = expected_pattern(step, &source.node) else {
                continue;
            };
            self.has_expectation = true;
            self.nodes.insert(source.node.clone());
            if !source.patterns.contains(pattern) {
                source.patterns.push(pattern.clone());
                added.push(Source {
                    patterns: vec![pattern.clone()],
                    secrets: secrets_to_unmask(),
                    ..source.clone()
                });
            }
        }
        added
    }
}

/// Returns the secrets that a new search restores in the logs. A sent step can bring further ones.
fn secrets_to_unmask() -> Secrets {
    let secrets = secrets::current();
    // Unmasking needs whole lines, and no pattern is about a credential that the scenario does not use.
    if secrets.has_parameters() {
        secrets
    } else {
        Secrets::default()
    }
}

/// Returns the pattern that an `expect.log` step searches for in a node's log.
fn expected_pattern<'a>(step: &'a Step, node: &NodeName) -> Option<&'a LogPattern> {
    match &step.action {
        Action::Expect(Expect {
            condition: Condition::Log(pattern),
            nodes,
            ..
        }) if nodes.as_ref().is_none_or(|nodes| nodes.contains(node)) => Some(pattern),
        _ => None,
    }
}

/// Whether a step counts lines in a node's log.
fn counts_lines(step: &Step, node: &NodeName) -> bool {
    let Action::Expect(Expect {
        condition: Condition::Series(tested),
        nodes,
        ..
    }) = &step.action
    else {
        return false;
    };
    matches!(tested.series, Series::Counter(Counter::LogLines(_)))
        && nodes.as_ref().is_none_or(|nodes| nodes.contains(node))
}

/// Records the first assertion of each kind that a command has reported, as a line in the log of `node`.
pub(crate) fn record_assertions(engine: &EngineHandle, node: &NodeName, component: &str, output: &ExecOutput) {
    for pattern in assertions::PATTERNS {
        let text = match pattern {
            assertions::OUTDATED_SDK => &output.stderr,
            _ => &output.assertions,
        };
        if let Some(line) = text.lines().find(|line| line.contains(pattern)) {
            engine.record(Record::Log {
                node: node.to_owned(),
                component: component.to_owned(),
                pattern: pattern.to_owned(),
                line: format!("{line:.400}"),
                written: None,
            });
        }
    }
}

impl Drop for Logs {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Logs {
    /// Starts searching the logs of the nodes and services in `specs`, until [`Self::stop`].
    pub(super) fn start(
        plan: &Plan,
        chain: &dyn Chain,
        specs: &[NodeSpec],
        backend: Arc<dyn Nodes>,
        engine: EngineHandle,
        clock: Clock,
    ) -> Self {
        let fatal = chain.definition(&plan.network).fatal_log_patterns;
        let fatal: BTreeSet<LogPattern> = fatal.into_iter().map(LogPattern::Contains).collect();
        let secrets = secrets_to_unmask();
        let mut search = Search::default();
        for spec in specs {
            search.sources.extend(spec.components.iter().map(|component| Source {
                node: spec.name.clone(),
                component: component.name.clone(),
                path: backend.log(&spec.name, &component.name),
                patterns: fatal.iter().cloned().collect(),
                secrets: secrets.clone(),
            }));
        }
        if plan.invariants.assertions {
            search.add_assertions();
        }
        for step in &plan.steps {
            search.add_step(step);
        }
        let stop = CancellationToken::new();
        search.readers = vec![Reader::spawn(
            search.sources.clone(),
            clock,
            engine.records.clone(),
            &stop,
        )];
        Self {
            search: Mutex::new(search),
            stop,
            backend,
            engine,
            clock,
        }
    }

    /// Notes that a step other than an expectation begins. Only later lines can meet the next `expect.log`.
    pub(super) fn mark_action(&self) {
        let mut search = lock(&self.search);
        let lengths = search.sources.iter().filter_map(|source| {
            let metadata = std::fs::metadata(&source.path).ok()?;
            Some((source.path.clone(), metadata.len()))
        });
        search.lengths_at_last_action = lengths.collect();
    }

    /// Notes from where the expectation `step`, which begins now, counts lines.
    pub(super) fn mark_expectation(&self, step: usize) {
        let mut search = lock(&self.search);
        let lengths = search.lengths_at_last_action.clone();
        search.lengths_at_expectation.insert(step, lengths);
    }

    /// Extends the search for a step that was sent during the run, and searches the existing lines for its pattern.
    pub(super) async fn add_step(&self, step: &Step) {
        let reader = {
            let mut search = lock(&self.search);
            let sources = search.add_step(step);
            if sources.is_empty() {
                return;
            }
            let records = self.engine.records.clone();
            let reader = Reader::spawn_late(sources, &search.lengths_at_last_action, self.clock, records, &self.stop);
            search.readers.push(reader.clone());
            reader
        };
        reader.catch_up().await;
    }

    /// Waits until one of `nodes` has logged a matching line since the last action began. Returns the node and the
    /// line.
    pub(super) async fn wait_for_line(&self, nodes: &[NodeName], pattern: &LogPattern) -> (NodeName, String) {
        let Search {
            mut sources,
            lengths_at_last_action,
            ..
        } = lock(&self.search).clone();
        sources.retain(|source| nodes.contains(&source.node));
        for source in &mut sources {
            source.patterns = vec![pattern.clone()];
            source.secrets = secrets_to_unmask();
        }
        let (sender, mut matches) = tokio::sync::mpsc::unbounded_channel();
        let stop = self.stop.child_token();
        let reader = Reader::spawn_late(sources, &lengths_at_last_action, self.clock, sender, &stop);
        let _stop_reader = stop.drop_guard();
        loop {
            reader.catch_up().await;
            while let Ok(record) = matches.try_recv() {
                if let Record::Log {
                    node,
                    line,
                    written: Some(Ms(1..)),
                    ..
                } = record
                {
                    return (node, line);
                }
            }
            tokio::time::sleep(TRIGGER_INTERVAL.duration()).await;
        }
    }

    /// Returns a counter for each log of `node`, of the matching lines since the last action before `step` began. With
    /// `None`, it counts all.
    pub(super) fn line_counters(&self, node: &NodeName, pattern: &LogPattern, step: Option<usize>) -> Vec<LineCounter> {
        let search = lock(&self.search);
        let lengths = step.and_then(|step| search.lengths_at_expectation.get(&step));
        let mut counters = Vec::new();
        for source in search.sources.iter().filter(|source| source.node == *node) {
            let earlier = lengths.and_then(|lengths| lengths.get(&source.path));
            let source = Source {
                patterns: vec![pattern.clone()],
                secrets: secrets_to_unmask(),
                ..source.clone()
            };
            counters.push(LineCounter::new(source, earlier.copied().unwrap_or(0)));
        }
        counters
    }

    /// Waits until the log files of `node` have all lines that it has written so far.
    pub(super) async fn fetch(&self, node: &NodeName) -> Result<(), InfraError> {
        self.backend.sync_logs(node).await
    }

    pub(super) fn stop(&self) {
        self.stop.cancel();
    }

    /// Whether the result of the run depends on the log of this node or service.
    pub(super) fn is_searched(&self, name: &str) -> bool {
        lock(&self.search).nodes.contains(name)
    }

    /// If `expect` is an `expect.log` with `within`, waits for its deadline and then searches all remaining log lines.
    /// Never resolves, because the judge decides when the step ends.
    pub(super) async fn read_at_deadline(&self, plan: &Plan, step: usize, expect: &Expect) -> ! {
        if let (Condition::Log(_), Window::Within(within)) = (&expect.condition, expect.window) {
            tokio::time::sleep(within.duration()).await;
            self.read_to_end(Some(step), read_timeout(plan)).await;
        }
        std::future::pending().await
    }

    /// Searches all log lines that the nodes have written so far, and records whether any could not be read. `step` is
    /// the index of the `expect.log` step that waits for this, or `None` at the end of the run.
    pub(super) async fn read_to_end(&self, step: Option<usize>, timeout: Ms) {
        let search = lock(&self.search).clone();
        let mut nodes = search.nodes;
        if step.is_none() {
            // A fatal error may be in the last lines of the other logs.
            let searched = search.sources.iter().filter(|source| !source.patterns.is_empty());
            nodes.extend(searched.map(|source| source.node.clone()));
        }
        let reading = async {
            // One slow log must leave time to search the others.
            let mut gaps = self.sync(&nodes, Ms(timeout.0 * 3 / 4)).await;
            for reader in &search.readers {
                gaps.extend(match step {
                    Some(_) => reader.catch_up().await?,
                    None => reader.read_to_end().await?,
                });
            }
            Some(gaps)
        };
        let gaps: Gaps = match tokio::time::timeout(timeout.duration(), reading).await {
            Ok(Some(gaps)) => gaps,
            Ok(None) | Err(_) => {
                let reason = format!("reading the log timed out after {timeout}");
                nodes.iter().map(|node| (node.clone(), reason.clone())).collect()
            }
        };
        if search.has_expectation || !gaps.is_empty() {
            self.engine.record(Record::LogsRead { step, gaps });
        }
    }

    /// Fetches the last lines of `nodes`, and returns those whose log could not be fetched within `timeout`.
    async fn sync(&self, nodes: &BTreeSet<NodeName>, timeout: Ms) -> Gaps {
        let sync = async |node: &NodeName| {
            let reason = match tokio::time::timeout(timeout.duration(), self.backend.sync_logs(node)).await {
                Ok(synced) => synced.err()?.to_string(),
                Err(_) => format!("reading the log timed out after {timeout}"),
            };
            Some((node.clone(), reason))
        };
        let gaps = join_all(nodes.iter().map(sync)).await;
        gaps.into_iter().flatten().collect()
    }
}
