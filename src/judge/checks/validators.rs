//! The chain's validator set is the one that the scenario assumes. Otherwise its quorum analysis is not valid.

use std::collections::BTreeMap;

use trialnet_model::codes::{FindingCode, InfraCode};
use trialnet_model::record::Record;
use trialnet_model::{Ms, NodeName};

use crate::check::Check;
use crate::checks::responses::RPC_FAILURE_TIMEOUT;
use crate::findings::{DraftFinding, Findings};
use crate::obligations::Proof;
use crate::text::{format_duration, join_list};
use crate::view::View;

#[derive(Clone, Debug, Default)]
pub(super) struct ValidatorSet {
    /// Whether a finding already reports that the chain's voting powers differ from the scenario's.
    has_mismatch: bool,
    /// For each node that reports a validator set without voting power: since when, and whether that has a finding.
    zero_power: BTreeMap<usize, (Ms, bool)>,
}

impl Check for ValidatorSet {
    fn observe(&mut self, view: &View, record: &Record, findings: &mut Findings) {
        if let Some((i, sample)) = view.new_sample() {
            self.check_zero_power(view, i, sample.sent, findings);
        }
        let Record::Validators { node, sent, powers, .. } = record else {
            return;
        };
        let Some(i) = view.nodes.index_of(node) else { return };
        if view.nodes[i].zero_power {
            self.zero_power.entry(i).or_insert((*sent, false));
            return;
        }
        self.zero_power.remove(&i);
        let mismatch = match view.run.plan.network.knows_keys() {
            _ if self.has_mismatch || view.run.interrupted => None,
            true => find_jailed(view),
            false => compare_attached_powers(view, i, powers),
        };
        if let Some(draft) = mismatch {
            self.has_mismatch = true;
            findings.add(view, draft);
        }
    }

    /// This check guards an assumption of the others, and promises nothing itself; `expect.validators` does.
    fn proofs(&self, _: &View) -> Vec<Proof> {
        Vec::new()
    }
}

impl ValidatorSet {
    /// Reports node `i` if it keeps returning a validator set whose total voting power is zero.
    fn check_zero_power(&mut self, view: &View, i: usize, sent: Ms, findings: &mut Findings) {
        let Some((since, reported)) = self.zero_power.get_mut(&i) else {
            return;
        };
        if view.symptoms().is_rpc_excused(i) || view.run.ready.is_none() {
            *since = sent;
        }
        let duration = sent.since(*since);
        if *reported || duration <= RPC_FAILURE_TIMEOUT {
            return;
        }
        *reported = true;
        let expected = "a validator set with voting power, as no fault targets this node";
        let observed = format!(
            "the node reported a validator set without any voting power for {}",
            format_duration(duration)
        );
        let draft = DraftFinding::new(FindingCode::LivenessInvalidResponse, *since, expected, observed);
        findings.add(view, draft.on_node(i).at_height(view.nodes[i].max_height));
    }
}

/// Reports validators that the chain has jailed: they lost their voting power although no step removes it. The
/// quorum analysis of the scenario is then no longer valid.
fn find_jailed(view: &View) -> Option<DraftFinding> {
    if !view.run.plan.network.jails {
        return None;
    }
    let reporters = view.nodes.indices_where(|i| !view.run.plan.is_twin(i));
    let is_confirmed = |name: &NodeName| {
        let sets = reporters.iter().filter_map(|i| view.nodes[*i].validators.as_ref());
        2 * sets.filter(|set| set.power_of(name) == 0).count() > reporters.len()
    };
    let voting = view.run.plan.network.nodes.iter().zip(&view.chain.net.powers);
    let lost = voting.filter(|(node, power)| node.power > 0 && **power == 0 && is_confirmed(&node.name));
    let is_removed = |name: &NodeName| {
        view.run
            .plan
            .power_changes()
            .any(|(_, node, power)| node == name && power == 0)
    };
    let names = lost.map(|(node, _)| node.name.clone());
    // A chaos schedule cannot declare the jailing, and checks its budget against the current powers.
    let has_chaos_twin = |name: &NodeName| {
        let mut schedule = view.run.plan.chaos.iter().flat_map(|chaos| &chaos.schedule);
        schedule.any(|entry| entry.fault.twins().contains(&trialnet_model::Node::twin_name(name)))
    };
    let names: Vec<NodeName> = names
        .filter(|name| !is_removed(name) && !has_chaos_twin(name))
        .collect();
    let first = names.first()?;
    let node = view.nodes.index_of(first);

    let expected = "validators keep their power unless a step changes it";
    let mut observed = format!("the chain removed the voting power of {}", join_list(names));
    if node.is_some_and(|i| view.symptoms().may_double_sign(i)) {
        observed.push_str("; if it double-signed, declare that with `expect.evidence`");
    }
    Some(DraftFinding::new(FindingCode::Infra(InfraCode::Jailed), view.run.now, expected, observed).on_node(node))
}

/// Reports an attached network whose voting powers differ from the scenario's, which invalidates the quorum
/// analysis. The number of validators must be equal, and each share of the total may differ by 1%.
fn compare_attached_powers(view: &View, i: usize, reported: &BTreeMap<String, u64>) -> Option<DraftFinding> {
    let network = &view.run.plan.network;
    if network.attach.is_none() || network.has_external_validators() {
        return None;
    }
    let voting = |powers: &mut dyn Iterator<Item = u64>| {
        let mut powers: Vec<u64> = powers.filter(|power| *power > 0).collect();
        powers.sort_unstable_by(|a, b| b.cmp(a));
        powers
    };
    let declared = voting(&mut view.run.plan.network.nodes.iter().map(|node| node.power));
    let observed = voting(&mut reported.values().copied());
    let sum = |powers: &[u64]| powers.iter().map(|power| u128::from(*power)).sum::<u128>();
    let (declared_total, observed_total) = (sum(&declared), sum(&observed));
    let near = |(a, b): (&u64, &u64)| {
        (u128::from(*a) * observed_total).abs_diff(u128::from(*b) * declared_total) * 100
            <= declared_total * observed_total
    };
    if declared.len() == observed.len() && declared.iter().zip(&observed).all(near) {
        return None;
    }

    let shown = |powers: &[u64]| join_list(powers.iter().map(u64::to_string));
    let expected = format!("validators with the scenario's voting powers: {}", shown(&declared));
    let observed = format!("voting powers {}", shown(&observed));
    Some(
        DraftFinding::new(
            FindingCode::Infra(InfraCode::AttachPowers),
            view.run.now,
            expected,
            observed,
        )
        .on_node(i),
    )
}
