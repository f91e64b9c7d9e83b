//! What the generated inputs have covered, and in what the differing nodes have differed.

use std::collections::BTreeMap;

use trialnet_model::plan::inputs::Difference;
use trialnet_model::record::input::{InputCoverage, InputEvent};
use trialnet_model::{NodeName, count, list};

use crate::view::View;
use crate::view::nodes::{NodeId, Nodes};

/// The most transactions of a block that a finding lists.
const MAX_LISTED_TXS: usize = 12;

#[derive(Clone, Debug, Default)]
pub(crate) struct Inputs {
    coverage: Vec<InputCoverage>,
    /// The short names of the messages in each generated transaction, by its hash.
    messages: BTreeMap<String, String>,
    reads: BTreeMap<NodeId, Reads>,
    settings: BTreeMap<NodeId, Vec<String>>,
    /// The hashes of the transactions in the blocks after which states differ, by height.
    disputed_blocks: BTreeMap<u64, Vec<String>>,
}

/// The generated read requests that one node has answered.
#[derive(Clone, Debug, Default)]
struct Reads {
    count: u64,
    /// The requests on which they concentrated last.
    last_subjects: Vec<String>,
}

impl Inputs {
    pub(super) fn on_event(&mut self, nodes: &Nodes, node: NodeId, event: &InputEvent) {
        let version = nodes[node].version();
        match event {
            InputEvent::Kinds(names) => {
                let coverage = self.coverage_of(version);
                for name in names {
                    coverage.kinds.entry(name.clone()).or_default();
                }
            }
            InputEvent::Sent { hash, tx } => {
                self.coverage_of(version).transactions += 1;
                let types = tx
                    .messages
                    .iter()
                    .filter_map(|message| message["@type"].as_str()?.rsplit('.').next());
                self.messages.insert(hash.clone(), types.collect::<Vec<_>>().join("+"));
            }
            InputEvent::Result { kind, error } => {
                let results = self.coverage_of(version).kinds.entry(kind.clone()).or_default();
                match error {
                    None => results.succeeded += 1,
                    Some(error) => results.last_error = Some(error.clone()),
                }
            }
            InputEvent::Reads { count, subjects } => {
                let reads = self.reads.entry(node).or_default();
                reads.count += count;
                reads.last_subjects.clone_from(subjects);
            }
            InputEvent::Replayed(_) => {}
            InputEvent::Settings(settings) => {
                self.settings.insert(node, settings.clone());
            }
            InputEvent::DisputedBlock { height, txs } => {
                self.disputed_blocks.insert(*height, txs.clone());
            }
        }
    }

    fn coverage_of(&mut self, version: &str) -> &mut InputCoverage {
        if let Some(index) = self.coverage.iter().position(|coverage| coverage.version == version) {
            return &mut self.coverage[index];
        }
        self.coverage.push_mut(InputCoverage {
            version: version.to_owned(),
            transactions: 0,
            kinds: BTreeMap::new(),
        })
    }

    pub(crate) fn coverage(&self) -> &[InputCoverage] {
        &self.coverage
    }

    /// Describes the requests on which the reads of `node` have concentrated last.
    pub(crate) fn describe_last_reads(&self, node: NodeId) -> Option<String> {
        let subjects = &self.reads.get(&node)?.last_subjects;
        if subjects.is_empty() {
            return None;
        }
        Some(format!("the last reads were {}", subjects.join(" and ")))
    }

    /// Describes the transactions of the block at `height`; `None` if they were not read.
    pub(crate) fn describe_block(&self, height: u64) -> Option<String> {
        let txs = self.disputed_blocks.get(&height)?;
        if txs.is_empty() {
            return Some(format!("block {height} has no transactions"));
        }
        let listed: Vec<String> = txs.iter().map(|hash| self.describe_tx(hash)).collect();
        Some(format!(
            "block {height} has {}: {}",
            count(txs.len(), "transaction"),
            list(&listed, MAX_LISTED_TXS)
        ))
    }

    /// Returns the start of a transaction's hash, after its messages if it was generated.
    fn describe_tx(&self, hash: &str) -> String {
        let short: String = hash.chars().take(8).collect();
        match self.messages.get(hash) {
            Some(messages) => format!("{messages} {short}"),
            None => short,
        }
    }
}

impl View {
    /// Describes each way in which `node` has differed from the others so far.
    pub(crate) fn describe_differences(&self, node: NodeId) -> Vec<String> {
        let network = &self.run.plan().network;
        let mut lines = Vec::new();
        for &difference in &network.differences {
            if network
                .differing_nodes(difference)
                .any(|other| other.name == *self.nodes[node].name())
                && let Some(line) = self.describe_difference(node, difference)
                && !line.is_empty()
            {
                lines.push(line);
            }
        }
        lines
    }

    /// Returns `None` if `node` has not differed in this way yet.
    fn describe_difference(&self, node: NodeId, difference: Difference) -> Option<String> {
        let track = &self.nodes[node];
        match difference {
            Difference::Reads => Some(count(self.inputs.reads.get(&node)?.count, "read")),
            Difference::Settings => Some(self.inputs.settings.get(&node)?.join(", ")),
            Difference::Restart if track.process().restarted().is_empty() => None,
            Difference::Restart => Some(format!("a restart at height {}", track.process().start_heights().1)),
            Difference::Replay | Difference::StateSync if !track.started() => None,
            Difference::Replay => Some("a replay from the genesis".to_owned()),
            Difference::StateSync => Some("state sync".to_owned()),
        }
    }

    /// Returns [`Self::describe_differences`] for each node that has any.
    pub(crate) fn list_differences(&self) -> BTreeMap<NodeName, Vec<String>> {
        let nodes = self.nodes.chain_nodes().iter();
        let described = nodes.map(|node| (node.name().clone(), self.describe_differences(node.id())));
        described.filter(|(_, lines)| !lines.is_empty()).collect()
    }
}
