//! Validates `differing`, and generates the steps that give its nodes another history. [`raw::add_differing_groups`] has
//! added the nodes.

use std::collections::BTreeSet;

use trialnet_chain::definition::differing::has_local_settings;
use trialnet_model::capability::need;
use trialnet_model::codes::scenario as code;
use trialnet_model::plan::inputs::{Difference, OperationKind};
use trialnet_model::plan::upgrade::Strategy;
use trialnet_model::{Action, Chaos, FaultDuration, Ms, NodeName, Plan, ScheduledFault, Step, Window};

use super::needs::require_of_network;
use super::phase_results::CheckedNetwork;
use super::reporter::Reporter;
use super::steps::context::StepContext;
use super::steps::generated::can_generate;
use super::steps::heal::is_healable;
use super::steps::timeline::Timeline;
use crate::compose::listing::Listing;
use crate::diag::Span;
use crate::fault_type::FaultType;
use crate::raw::{self, At, Differences};
use crate::step::{ActionSpec, ExpectSpec, FaultDraft, GateSpec, StepSpec, UpgradeSpec};

/// How many blocks the restarted node must execute.
const BLOCKS_AFTER_RESTART: u32 = 15;

/// Returns the ways in which the nodes of the network differ.
pub(super) fn validate_differences(
    net: &CheckedNetwork,
    scenario: &raw::Scenario,
    key: &At<Differences>,
    out: &mut Reporter<'_>,
) -> Option<BTreeSet<Difference>> {
    let can_read = can_generate(net, OperationKind::Read);
    let has_settings = has_local_settings(net.chain?, &net.plan.network);
    let differences: BTreeSet<Difference> = match &key.value {
        Differences::All(false) => return None,
        Differences::All(true) => {
            let all = Difference::VARIANTS.iter().map(|(difference, _)| *difference);
            all.filter(|difference| match difference {
                Difference::Reads => can_read,
                Difference::Settings => has_settings,
                Difference::Restart => net.plan.network_name.is_none(),
                _ => net
                    .plan
                    .network
                    .nodes
                    .iter()
                    .any(|node| node.group == difference.group()),
            })
            .collect()
        }
        Differences::Listed(list) => list.iter().map(|difference| difference.value).collect(),
    };
    require_of_network(net, need::INPUTS, "`differing`", &key.key, out)?;
    let own = scenario
        .explore
        .as_ref()
        .and_then(|explore| Some(explore.gossip.as_ref()?.value));
    if own.or(net.plan.network.stored_definition()?.explore.gossip) != Some(true) {
        let message = "the chain's definition does not say that a node can follow the chain without voting";
        let help = "if one can, add `gossip = true` to the definition's `[explore]`";
        return out.reject_on_chain(&key.key, message, help);
    }
    if differences.contains(&Difference::Reads) && !can_read {
        let help = "add `[operations.NAME]` with `kind = \"read\"` to the chain's definition";
        return out.reject_on_chain(&key.at, "trialnet cannot generate reads for this chain", help);
    }
    if differences.contains(&Difference::Settings) && !has_settings {
        let help = "list values in the `[explore.vary]` of the chain's definition, for keys that the scenario omits";
        return out.reject_on_chain(&key.at, "trialnet knows no setting in which a node could differ", help);
    }
    let mut voters = net.plan.network.nodes.iter().filter(|node| node.power > 0);
    if let Some(node) = voters.find(|node| differences.iter().any(|difference| difference.group() == node.group)) {
        let message = format!("{} differs from the other nodes, so it cannot vote", node.name);
        return out.reject(code::POWER, &key.key, message, "uses that group", "rename the group");
    }
    Some(differences)
}

/// Returns the steps that wait for the background steps and the `chaos`, and heal the active faults, so that another
/// history covers all of them. `key` is the span of `differing`.
pub(super) fn closing_steps(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    chaos: Option<&Chaos>,
    key: &Span,
    out: &mut Reporter<'_>,
) -> Vec<StepSpec> {
    let mut steps = Vec::new();
    for step in ctx.unjoined_steps().filter(|step| ends_by_itself(step)) {
        if let Some(id) = &step.id {
            steps.push(StepSpec::new(ActionSpec::Join { id: id.to_string() }));
        } else {
            let message = format!("the nodes get another history after step {} has ended", step.index + 1);
            out.report(code::BACKGROUND, key, message, "waits for it", "give that step an `id`");
        }
    }
    let scheduled = chaos.iter().flat_map(|chaos| &chaos.schedule);
    if let Some(end) = scheduled.map(end_of).max()
        && end > timeline.elapsed
    {
        let wait = StepSpec::new(ActionSpec::Wait(end.since(timeline.elapsed)));
        steps.push(wait.with_name("wait for the end of the chaos"));
    }
    if timeline.unhealed_faults().any(is_healable) {
        steps.push(StepSpec::new(ActionSpec::Heal(vec!["all".to_owned()])));
    }
    steps
}

fn ends_by_itself(step: &Step) -> bool {
    match &step.action {
        Action::Load(load) => load.duration.is_some(),
        Action::Expect(expect) => expect.window != Window::Never,
        _ => true,
    }
}

fn end_of(scheduled: &ScheduledFault) -> Ms {
    match scheduled.fault.duration {
        FaultDuration::For(time) => scheduled.at + time,
        _ => scheduled.at,
    }
}

/// Returns the steps that give the differing nodes of `plan` their history. The earlier steps take at least the time
/// `elapsed`.
pub(super) fn history_steps(plan: &Plan, elapsed: Ms) -> Vec<StepSpec> {
    // A node executes blocks faster than the chain has made them.
    let within = plan.timeouts.start + elapsed.min(plan.timeouts.run.since(elapsed));
    let mut steps = Vec::new();

    let restarted = names_of(plan, Difference::Restart);
    if !restarted.is_empty() {
        let restart = FaultType::find("restart").expect("the fault is registered");
        steps.push(StepSpec::new(FaultDraft::new(restart).on_nodes(&restarted)));
        if plan.network.stored_definition().is_none_or(|chain| !chain.on_demand) {
            steps.push(StepSpec::new(ExpectSpec::Progress {
                blocks: BLOCKS_AFTER_RESTART,
                within: None,
            }));
        }
    }

    let replaying = names_of(plan, Difference::Replay);
    if !replaying.is_empty() {
        steps.push(start(&replaying));
        // A replay halts at the height of each governance plan, as the chain did.
        for (_, upgrade) in plan.upgrades() {
            let Some(proposal) = &upgrade.proposal else { continue };
            steps.push(StepSpec::new(UpgradeSpec {
                to: upgrade.to.clone(),
                nodes: replaying.clone(),
                strategy: Some(Strategy::AtHeight),
                height: None,
                plan: Some(proposal.plan.clone()),
                gate: Some(GateSpec { within }),
            }));
        }
        steps.push(catch_up(&replaying, "replays the chain from its genesis", within));
    }

    let syncing = names_of(plan, Difference::StateSync);
    if !syncing.is_empty() {
        steps.push(start(&syncing));
        steps.push(catch_up(&syncing, "catches up from a state snapshot", within));
    }
    steps
}

fn names_of(plan: &Plan, difference: Difference) -> Vec<NodeName> {
    let nodes = plan.network.differing_nodes(difference);
    nodes.map(|node| node.name.clone()).collect()
}

fn start(nodes: &[NodeName]) -> StepSpec {
    StepSpec::new(ActionSpec::Start { nodes: nodes.to_vec() })
}

/// Returns the step that waits until `nodes` have caught up. Its name says that the first of them does `activity`.
fn catch_up(nodes: &[NodeName], activity: &str, within: Ms) -> StepSpec {
    let lag = ExpectSpec::Lag {
        nodes: nodes.to_vec(),
        at_most: 2,
        within,
    };
    StepSpec::new(lag).with_name(&format!("{} {activity}", nodes[0]))
}

/// Returns the keys of a generated step, each with the location `span`. Reports those that the language rejects.
pub(super) fn read_step(step: &StepSpec, span: &Span, out: &mut Reporter<'_>) -> At<raw::Step> {
    let keys = Listing::at(span).add_table(&step.to_table());
    let mut problems = Vec::new();
    let table = raw::read(keys.into_inner(), &mut problems);
    out.add_parse_errors(problems);
    At::new(span, table.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use trialnet_model::Action;

    use crate::validate::tests::load;

    const WASMD: &str = "[versions]\nold.binary = 'a'\nnew = { binary = 'b', reported_version = '2' }\n\
                         [network]\nchain = 'cosmos-sdk'\nversion = 'old'\nvalidators = 2\n";
    const UPGRADE: &str = "[[steps]]\nupgrade = { to = 'new', strategy = 'at-height', height = '+20', plan = 'v2' }";

    #[test]
    fn late_nodes_follow_the_upgrades_of_the_scenario() {
        let plan = load(&format!("{WASMD}differing = true\n{UPGRADE}")).unwrap();
        let nodes = plan.network.nodes.iter().filter(|node| node.power == 0);
        let nodes: Vec<_> = nodes.map(|node| (node.name.as_str(), node.version.as_str())).collect();
        assert_eq!(
            nodes,
            [("differing-0", "old"), ("replayed-0", "old"), ("synced-0", "new")]
        );
        let (_, last) = plan.upgrades().last().unwrap();
        assert_eq!(last.nodes().collect::<Vec<_>>(), ["replayed-0"]);
    }

    #[test]
    fn active_faults_are_healed_before_the_history_differs() {
        let plan = load(&format!(
            "{WASMD}differing = ['restart']\n[[steps]]\nisolate.nodes = 'differing-0'"
        ))
        .unwrap();
        assert_matches!(plan.steps[1].action, Action::Heal { .. });
    }

    #[test]
    fn the_history_differs_after_the_background_steps_and_the_chaos() {
        let plan = load(&format!(
            "{WASMD}differing = ['restart']\n[chaos]\nduration = '2m'\nnodes = 'differing-0'\n\
             [[steps]]\nid = 'long'\nbackground = true\nwait = '1m'"
        ))
        .unwrap();
        assert_matches!(plan.steps[1].action, Action::Join { .. });
        let last_fault = plan.chaos.as_ref().unwrap().schedule.last().unwrap().at;
        assert_matches!(plan.steps[2].action, Action::Wait(time) if time >= last_fault);
    }

    #[test]
    fn inputs_that_cannot_work_are_rejected() {
        let wait = "[[steps]]\nwait = '1s'";
        for (keys, expected) in [
            (
                format!("differing = ['replay']\n{UPGRADE}\ncontinue = true"),
                "cannot repeat the upgrade",
            ),
            (
                format!("differing = true\ngroups.differing.role = 'validator'\n{wait}"),
                "cannot vote",
            ),
            (
                format!("differing = ['restart']\n{wait}\nbackground = true"),
                "after step 1 has ended",
            ),
            (
                format!("[load]\ngenerate = true\nchecked = true\n{wait}"),
                "chooses its own transactions",
            ),
            (
                "[[steps]]\nrun = { node = 'validator-0', operation = 'prune' }".to_owned(),
                "no operation `prune`",
            ),
            (
                "[[steps]]\nrun = { node = 'validator-0', operation = 'rollback' }".to_owned(),
                "validator-0",
            ),
        ] {
            let errors = load(&format!("{WASMD}{keys}")).unwrap_err();
            assert!(
                errors
                    .problems()
                    .iter()
                    .any(|problem| problem.message.contains(expected)),
                "{keys}: {errors}"
            );
        }
    }
}
