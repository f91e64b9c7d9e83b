//! The state of the nodes, faults and steps, as the records show it. Checks read it; it reports no findings.
//!
//! The [`View`] consists of parts with private fields. Only [`View::apply`] updates a part, through the part's own
//! methods, which get other parts only to read them. Questions that span many parts have read-only types of their own,
//! such as [`Exemptions`].
//!
//! The *quorum height* is the height that a quorum of nodes has reached; the *max height* is the highest on any node.
//! Neither ever decreases. On a chain that builds blocks without a quorum, one validator raises the quorum height.
//!
//! The exact time at which a fault starts or ends is unknown, so each check makes the assumption that favors the chain.
//! The chain may halt from the start of a fault's injection until its revert is verified. It must halt only from the
//! fault's verification until the revert begins.

pub(crate) mod assumptions;
mod branches;
mod catch_up;
mod chain;
pub(crate) mod change;
mod chaos_budget;
pub(crate) mod declared_quorum;
mod demand;
mod double_signs;
pub(crate) mod exemptions;
pub(crate) mod fault_scope;
pub(crate) mod faults;
mod inputs;
pub(crate) mod load;
pub(crate) mod logs;
mod lost_blocks;
mod membership;
pub(crate) mod nodes;
mod participation;
mod pod_warnings;
mod queries;
mod quiet_period;
pub(crate) mod quorum;
mod quorum_calculator;
mod readiness;
mod records;
pub(crate) mod recovery;
pub(crate) mod run;
pub(crate) mod series;
pub(crate) mod settle;
pub(crate) mod steps;
pub(crate) mod txs;
mod upgrade;
pub(crate) mod upgrade_halts;

use trialnet_model::record::Sample;
use trialnet_model::{Ms, Plan};

use crate::view::branches::Branches;
use crate::view::chain::Chain;
use crate::view::change::Change;
use crate::view::demand::Demand;
use crate::view::double_signs::DoubleSigns;
use crate::view::exemptions::Exemptions;
use crate::view::fault_scope::FaultScopes;
use crate::view::faults::Faults;
use crate::view::inputs::Inputs;
use crate::view::logs::Logs;
use crate::view::membership::Memberships;
use crate::view::nodes::{NodeId, Nodes};
use crate::view::participation::Participation;
use crate::view::pod_warnings::PodWarnings;
use crate::view::quorum::Quorum;
use crate::view::quorum::inputs::QuorumInputs;
use crate::view::quorum_calculator::QuorumCalculator;
use crate::view::recovery::RecoveryStatus;
use crate::view::run::Run;
use crate::view::series::SeriesTracks;
use crate::view::settle::Settle;
use crate::view::steps::Steps;
use crate::view::txs::Txs;
use crate::view::upgrade::Upgrades;
use crate::view::upgrade_halts::UpgradeHalts;

/// The state of a run after the records so far.
#[derive(Clone, Debug)]
pub struct View {
    pub(crate) run: Run,
    pub(crate) nodes: Nodes,
    pub(crate) quorum: Quorum,
    pub(crate) chain: Chain,
    pub(crate) branches: Branches,
    pub(crate) faults: Faults,
    pub(crate) steps: Steps,
    pub(crate) memberships: Memberships,
    pub(crate) scopes: FaultScopes,
    pub(crate) upgrades: Upgrades,
    /// The result of each step that has one, by step index.
    pub(crate) results: std::collections::BTreeMap<usize, serde_json::Value>,
    pub(crate) inputs: Inputs,
    pub(crate) logs: Logs,
    pub(crate) pod_warnings: PodWarnings,
    pub(crate) txs: Txs,
    pub(crate) double_signs: DoubleSigns,
    pub(crate) participation: Participation,
    pub(crate) series: SeriesTracks,
    pub(crate) settle: Settle,
    /// What the latest record has changed, where the record alone does not show that.
    pub(crate) change: Option<Change>,
    demand: Demand,
    quorum_inputs: QuorumInputs,
    /// Whether a [`Change::PowerMismatch`] has occurred.
    has_power_mismatch: bool,
}

impl View {
    pub(crate) fn new(plan: &Plan) -> Self {
        let nodes = Nodes::new(plan);
        Self {
            run: Run::new(plan),
            pod_warnings: PodWarnings::default(),
            chain: Chain::new(plan, &nodes),
            nodes,
            quorum: Quorum::default(),
            branches: Branches::default(),
            faults: Faults::new(plan),
            steps: Steps::new(plan),
            memberships: Memberships::default(),
            scopes: FaultScopes::default(),
            upgrades: Upgrades::default(),
            results: std::collections::BTreeMap::new(),
            inputs: Inputs::default(),
            logs: Logs::default(),
            txs: Txs::default(),
            double_signs: DoubleSigns::default(),
            participation: Participation::default(),
            series: SeriesTracks::default(),
            settle: Settle::default(),
            change: None,
            demand: Demand::default(),
            quorum_inputs: QuorumInputs::default(),
            has_power_mismatch: false,
        }
    }

    /// Returns the times at which a fault or a node's time to catch up expires.
    pub(crate) fn deadlines(&self) -> impl Iterator<Item = Ms> {
        let of_faults = self
            .faults
            .current()
            .flat_map(|tracked| [tracked.recovery_deadline(), tracked.certain_until()]);
        let of_joining_nodes = self
            .quorum
            .liveness()
            .absent
            .iter()
            .map(|node| self.nodes[*node].join_by());
        of_faults.chain(of_joining_nodes).flatten()
    }

    /// Returns the sample that the latest record has added, with its node.
    pub(crate) fn new_sample(&self) -> Option<(NodeId, &Sample)> {
        match self.change {
            Some(Change::Sampled(node)) => Some((node, self.nodes[node].polls().last()?)),
            _ => None,
        }
    }

    /// Returns the quorum calculation for any set of faults.
    pub(crate) const fn calculator(&self) -> QuorumCalculator<'_> {
        QuorumCalculator {
            run: &self.run,
            nodes: &self.nodes,
            chain: &self.chain,
            faults: &self.faults,
            memberships: &self.memberships,
        }
    }

    /// Returns what the faults and steps exempt the nodes from.
    pub(crate) const fn exemptions(&self) -> Exemptions<'_> {
        Exemptions {
            run: &self.run,
            nodes: &self.nodes,
            quorum: &self.quorum,
            faults: &self.faults,
            steps: &self.steps,
        }
    }

    /// Returns the nodes' progress in recovering.
    pub(crate) const fn recovery(&self) -> RecoveryStatus<'_> {
        RecoveryStatus {
            run: &self.run,
            nodes: &self.nodes,
            quorum: &self.quorum,
            chain: &self.chain,
            faults: &self.faults,
            branches: &self.branches,
            participation: &self.participation,
            settle: &self.settle,
            calculator: self.calculator(),
        }
    }

    /// Returns the halts of nodes at upgrade heights.
    pub(crate) const fn upgrade_halts(&self) -> UpgradeHalts<'_> {
        UpgradeHalts {
            run: &self.run,
            nodes: &self.nodes,
            chain: &self.chain,
            faults: &self.faults,
            upgrades: &self.upgrades,
            logs: &self.logs,
        }
    }
}
