//! Tracks the log lines that match an `expect.log` or a fatal error pattern, and whether each log was read to its end.
//! Only a completely read log proves that a line is absent.

use std::collections::BTreeMap;

use trialnet_model::{Condition, LogPattern, Ms, NodeName, Window};

use crate::text::join_list;
use crate::view::nodes::{NodeId, Nodes};
use crate::view::run::Run;
use crate::view::steps::Steps;

/// The maximum number of stored log lines that match a fatal pattern.
const MAX_FATAL_LINES: usize = 10_000;
/// The most matching lines that a description quotes.
const MAX_QUOTED_LINES: usize = 3;

/// The log lines that matched a pattern, and how completely each log was searched.
#[derive(Clone, Debug, Default)]
pub(crate) struct Logs {
    /// The last matching line and its time, by pattern and node.
    matches: BTreeMap<(String, NodeId), (Ms, String)>,
    /// The lines that match a fatal pattern, as (time, node, line).
    fatal_lines: Vec<(Ms, NodeId, String)>,
    /// The completed log searches, by step index, or `None` for the search at the end of the run. Each gives the reason
    /// for each node whose log is incomplete.
    reads: BTreeMap<Option<usize>, BTreeMap<NodeName, String>>,
}

impl Logs {
    pub(crate) fn fatal_lines(&self) -> &[(Ms, NodeId, String)] {
        &self.fatal_lines
    }

    pub(crate) const fn reads(&self) -> &BTreeMap<Option<usize>, BTreeMap<NodeName, String>> {
        &self.reads
    }

    /// Records that the logs were searched for `step`, or at the end of the run, except for these `gaps`.
    pub(super) fn on_read(&mut self, step: Option<usize>, gaps: &BTreeMap<NodeName, String>) {
        self.reads.insert(step, gaps.clone());
    }

    /// Stores a log line of `node` that matched `pattern`. A pattern that no `expect.log` uses comes from the chain
    /// adapter and indicates a fatal error.
    pub(super) fn on_line(&mut self, run: &Run, node: NodeId, pattern: &str, line: &str, at: Ms) {
        self.matches.insert((pattern.to_owned(), node), (at, line.to_owned()));
        if run.closed().is_some() || trialnet_model::record::assertions::PATTERNS.contains(&pattern) {
            return;
        }
        let mut expectations = (0..run.plan().steps.len()).filter_map(|step| run.expectation(step));
        let is_expected =
            expectations.any(|expect| matches!(&expect.condition, Condition::Log(own) if own.to_string() == pattern));
        if !is_expected && !is_recovered_panic(pattern, line) && self.fatal_lines.len() < MAX_FATAL_LINES {
            self.fatal_lines.push((at, node, line.to_owned()));
        }
    }

    /// Returns the last log line of `node` that matches `pattern`, unless the line is too old to count for `step`.
    pub(crate) fn line(&self, steps: &Steps, pattern: &LogPattern, step: usize, node: NodeId) -> Option<&str> {
        let (at, line) = self.matches.get(&(pattern.to_string(), node))?;
        if *at < steps[step].logs_since() {
            return None;
        }
        Some(line)
    }

    /// Describes which of the `listed` nodes have logged the `pattern` of `step`.
    pub(crate) fn describe(
        &self,
        run: &Run,
        nodes: &Nodes,
        steps: &Steps,
        pattern: &LogPattern,
        step: usize,
        listed: &[NodeId],
    ) -> String {
        let mut found = Vec::new();
        let mut silent = Vec::new();
        for &node in listed {
            let name = nodes[node].name();
            match self.line(steps, pattern, step, node) {
                Some(line) if found.len() < MAX_QUOTED_LINES => found.push(format!("{name}: {line}")),
                Some(_) => {}
                None => silent.push(name.clone()),
            }
        }
        let Some(first) = found.first() else {
            return format!("no line with \"{pattern}\"");
        };
        let needs_all = run
            .expectation(step)
            .is_some_and(|expect| expect.window != Window::Never && !expect.any_node);
        if needs_all && !silent.is_empty() {
            return format!(
                "no such line on {} (set `any = true` if one node is enough); {first}",
                join_list(silent)
            );
        }
        found.join("; ")
    }

    /// Returns the last matching line of `node_id` for each pattern.
    pub(crate) fn last_matches(&self, node_id: NodeId) -> impl Iterator<Item = &str> {
        let own = self.matches.iter().filter(move |((_, node), _)| *node == node_id);
        own.map(|(_, (_, line))| line.as_str())
    }
}

/// Whether `line` matched a `pattern` for panics only because it quotes one that the node has handled. CometBFT rejects
/// some messages of its peers in this way, and logs `err="recovered from panic: …"`.
pub(crate) fn is_recovered_panic(pattern: &str, line: &str) -> bool {
    if !pattern.starts_with("panic") {
        return false;
    }
    let Some((before, _)) = line.split_once(pattern) else {
        return false;
    };
    let before = before.to_lowercase();
    let words: Vec<&str> = before.trim_end().split(|char: char| !char.is_alphabetic()).collect();
    match words.trim_suffix(&["from"]) {
        [.., "not", "recovered"] => false,
        words => words.ends_with(&["recovered"]),
    }
}
