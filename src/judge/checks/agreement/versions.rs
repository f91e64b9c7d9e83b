//! Decides which readings of a node's version are final: those from the end of its upgrade until its next one.

use std::collections::BTreeMap;

use trialnet_model::record::{Record, Sample, UpgradeState};
use trialnet_model::{Ms, NodeName, Version};

use crate::checks::agreement::facts::{Fact, Facts, Kind};
use crate::ledger::Ledger;
use crate::view::View;
use crate::view::nodes::NodeId;
use crate::view::nodes::polls::MAX_GAP;

/// The latest verified upgrade of each node.
#[derive(Clone, Debug, Default)]
pub(super) struct Versions {
    by_node: BTreeMap<NodeId, Verified>,
    /// The number of verified upgrades of all nodes.
    count: u64,
}

#[derive(Clone, Debug)]
struct Verified {
    /// The key in the ledger of facts.
    key: u64,
    step: usize,
    /// The version that the node reported to the upgrade.
    version: String,
    at: Ms,
    /// The version in the node's latest final reading; `None` before the first.
    latest: Option<String>,
}

impl Versions {
    pub(super) fn observe(&mut self, view: &View, record: &Record, facts: &mut Facts, ledger: &mut Ledger) {
        if let Some((node, sample)) = view.new_sample() {
            self.on_sample(view, node, sample, facts, ledger);
        }
        let Record::Upgrade { id, node, state, .. } = record else {
            return;
        };
        let Some(node) = view.nodes.id_of(node) else { return };
        let Some(step) = view.run.upgrade_step(id) else { return };
        match state {
            UpgradeState::Begun | UpgradeState::Failed { .. } => {
                self.by_node.remove(&node);
            }
            UpgradeState::Verified { reported_version } if !reported_version.is_empty() => {
                self.count += 1;
                let verified = Verified {
                    key: self.count,
                    step,
                    version: reported_version.clone(),
                    at: view.run.now(),
                    latest: None,
                };
                let height = view.nodes[node].polls().max_height();
                facts.add(view, node, verified.to_fact(reported_version, height), ledger);
                self.by_node.insert(node, verified);
            }
            _ => {}
        }
    }

    fn on_sample(&mut self, view: &View, node: NodeId, sample: &Sample, facts: &mut Facts, ledger: &mut Ledger) {
        let Some(verified) = self.by_node.get_mut(&node) else {
            return;
        };
        if sample.version.is_empty() || sample.sent <= verified.at {
            return;
        }
        if sample.version != verified.version {
            // The observer asks for the version in the background, and may still have that of the old process.
            let may_be_stale = verified.latest.is_none() && sample.sent <= verified.at + MAX_GAP;
            if may_be_stale || may_change_version(view, node, verified, &sample.version) {
                return;
            }
        }
        facts.add(view, node, verified.to_fact(&sample.version, sample.height), ledger);
        verified.latest = Some(sample.version.clone());
    }

    /// Returns the nodes that have left the version of their last upgrade, each with the version that it reports.
    pub(super) fn list_deviations(&self, view: &View) -> BTreeMap<NodeName, String> {
        let mut deviations = BTreeMap::new();
        for (node, verified) in &self.by_node {
            if let Some(latest) = &verified.latest
                && *latest != verified.version
            {
                deviations.insert(view.nodes[*node].name().clone(), latest.clone());
            }
        }
        deviations
    }
}

impl Verified {
    const fn to_fact<'a>(&self, version: &'a str, height: u64) -> Fact<'a> {
        Fact {
            kind: Kind::Version(self.step),
            key: self.key,
            height,
            name: "version",
            value: version,
            header: None,
        }
    }
}

/// Whether a step after the `verified` upgrade can make `node` report this `version` before trialnet begins to upgrade
/// it: the node's own supervisor or a controller replaces the binary.
fn may_change_version(view: &View, node: NodeId, verified: &Verified, version: &str) -> bool {
    let plan = view.run.plan();
    for (step, upgrade) in plan.upgrades() {
        if step.index > verified.step && upgrade.supervised && Version::matches(version, &upgrade.expect_version) {
            return true;
        }
    }
    view.faults.iter().any(|tracked| {
        tracked.planned() > Some(verified.at)
            && tracked.targets().contains(&node)
            && tracked.rolled_out_version(plan).is_some()
    })
}
