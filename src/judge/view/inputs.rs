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
    /// By node: the number of answered reads, and the requests on which they concentrated last.
    reads: BTreeMap<NodeId, (u64, Vec<String>)>,
    settings: BTreeMap<NodeId, Vec<String>>,
    /// The hashes of the transactions in the blocks after which states differ, by height.
    disputed_blocks: BTreeMap<u64, Vec<String>>,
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
                let (total, last) = self.reads.entry(node).or_default();
                *total += count;
                last.clone_from(subjects);
            }
            InputEvent::Replayed(_) => {}
            InputEvent::Settings(settings) => drop(self.settings.insert(node, settings.clone())),
            InputEvent::DisputedBlock { height, txs } => drop(self.disputed_blocks.insert(*height, txs.clone())),
        }
    }

    fn coverage_of(&mut self, version: &str) -> &mut InputCoverage {
        let known = self.coverage.iter().position(|coverage| coverage.version == version);
        let index = known.unwrap_or_else(|| {
            self.coverage.push(InputCoverage {
                version: version.to_owned(),
                transactions: 0,
                kinds: BTreeMap::new(),
            });
            self.coverage.len() - 1
        });
        &mut self.coverage[index]
    }

    pub(crate) fn coverage(&self) -> &[InputCoverage] {
        &self.coverage
    }

    /// Describes the requests on which the reads of `node` have concentrated last.
    pub(crate) fn describe_last_reads(&self, node: NodeId) -> Option<String> {
        let (_, subjects) = self.reads.get(&node).filter(|(_, subjects)| !subjects.is_empty())?;
        Some(format!("the last reads were {}", subjects.join(" and ")))
    }

    /// Describes the transactions of the block at `height`; `None` if they were not read.
    pub(crate) fn describe_block(&self, height: u64) -> Option<String> {
        let txs = self.disputed_blocks.get(&height)?;
        let describe = |hash: &String| {
            let short: String = hash.chars().take(8).collect();
            match self.messages.get(hash) {
                Some(messages) => format!("{messages} {short}"),
                None => short,
            }
        };
        let listed: Vec<String> = txs.iter().map(describe).collect();
        Some(match txs.len() {
            0 => format!("block {height} has no transactions"),
            number => format!(
                "block {height} has {}: {}",
                count(number, "transaction"),
                list(&listed, MAX_LISTED_TXS)
            ),
        })
    }
}

impl View {
    /// Describes each way in which `node` has differed from the others so far.
    pub(crate) fn describe_differences(&self, node: NodeId) -> Vec<String> {
        let (network, track) = (&self.run.plan().network, &self.nodes[node]);
        let describe = |difference: &Difference| {
            network
                .differing_nodes(*difference)
                .find(|other| other.name == *track.name())?;
            match difference {
                Difference::Reads => Some(count(self.inputs.reads.get(&node)?.0, "read")),
                Difference::Settings => Some(self.inputs.settings.get(&node)?.join(", ")),
                Difference::Restart => (!track.process().restarted().is_empty())
                    .then(|| format!("a restart at height {}", track.process().start_height())),
                Difference::Replay => track.started().then(|| "a replay from the genesis".to_owned()),
                Difference::StateSync => track.started().then(|| "state sync".to_owned()),
            }
        };
        let lines = network.differences.iter().filter_map(describe);
        lines.filter(|line| !line.is_empty()).collect()
    }

    /// Returns [`Self::describe_differences`] for each node that has any.
    pub(crate) fn list_differences(&self) -> BTreeMap<NodeName, Vec<String>> {
        let nodes = self.nodes.chain_nodes().iter();
        let described = nodes.map(|node| (node.name().clone(), self.describe_differences(node.id())));
        described.filter(|(_, lines)| !lines.is_empty()).collect()
    }
}
