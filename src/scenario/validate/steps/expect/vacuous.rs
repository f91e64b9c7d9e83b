//! Detects impossible and vacuous expectations. They have the same result in every run, so they cannot tell a healthy
//! network from a broken one.

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::definition::query::BuiltinClient;
use trialnet_model::series::{BuiltinSeries, Series, SeriesCondition, Statistic};
use trialnet_model::{Bounds, Condition, Expect, NodeName, Window};

use crate::diag::list;
use crate::validate::phase_results::CheckedNetwork;
use crate::validate::steps::context::StepContext;
use crate::validate::steps::timeline::Timeline;

/// Returns a message and help if the first reading decides a step that is written as if it covered a period.
pub(super) fn detect_decided_at_once(expect: &Expect) -> Option<(String, String)> {
    let Window::Within(time) = expect.window else {
        return None;
    };
    let is_maximum = |bounds: &Bounds| bounds.at_least.unwrap_or(0) == 0;
    let subject = match &expect.condition {
        Condition::Restarts(bounds) if is_maximum(bounds) => "the number of restarts",
        Condition::Reorg(bounds) if is_maximum(bounds) => "the depth of the deepest reorg",
        // A step that names its nodes may wait for them to return without their data.
        _ if expect.nodes.is_some() => return None,
        Condition::Height(bounds) if is_maximum(bounds) => "the height",
        Condition::Series(tested)
            if is_level_of(tested, BuiltinSeries::Height) && tested.lower_bound().is_none() && !tested.test.same =>
        {
            "the height"
        }
        _ => return None,
    };
    Some((
        format!("`within` has no meaning for a maximum of {subject}, which only grows: the step would end at once"),
        format!("write `for = \"{time}\"` to test the whole period"),
    ))
}

/// Returns a message and help if the expectation can never pass.
pub(super) fn detect_impossible(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    expect: &Expect,
) -> Option<(String, String)> {
    if !ctx.net.nodes_known || !ctx.plan.uses_generated_files() {
        return None;
    }
    // Later steps can also affect the result.
    let later = ctx.background || expect.window == Window::Never;
    match &expect.condition {
        Condition::Series(tested) if is_level_of(tested, BuiltinSeries::Peers) => {
            let (least, others) = (tested.lower_bound()?, ctx.plan.network.nodes.len() - 1);
            (least > others as f64).then(|| {
                let message = format!("a node cannot have {least} peers: there are only {others} other nodes");
                (message, format!("expect at most {others}"))
            })
        }
        Condition::Series(tested) if is_level_of(tested, BuiltinSeries::Lag) && expect.window == Window::Never => {
            tested.test.test(&0.into())?.then(forbids_zero)
        }
        Condition::Restarts(bounds) | Condition::Reorg(bounds) if expect.window == Window::Never => {
            (bounds.at_least.unwrap_or(0) == 0).then(forbids_zero)
        }
        Condition::Version(test) if !later => impossible_version(
            ctx.net,
            timeline,
            test.equals.as_ref()?.as_str()?,
            expect.nodes.as_deref(),
        ),
        Condition::Validators { count, powers } if !later => {
            impossible_validator_set(ctx.net, timeline, *count, powers)
        }
        _ => None,
    }
}

/// Whether a condition tests the values of `series`, rather than their change.
fn is_level_of(tested: &SeriesCondition, series: BuiltinSeries) -> bool {
    tested.builtin() == Some(series) && !matches!(tested.statistic, Statistic::Increase | Statistic::Slope)
}

fn forbids_zero() -> (String, String) {
    (
        "this always fails: `never` forbids the value 0, which every node starts with".to_owned(),
        "set `at_least` to the lowest forbidden value".to_owned(),
    )
}

/// Returns a message and help text if the expectation can never fail, and so checks nothing.
pub(super) fn detect_vacuous(net: &CheckedNetwork, expect: &Expect) -> Option<(String, String)> {
    if !net.nodes_known || !net.plan.uses_generated_files() {
        return None;
    }
    let first = net.plan.network.initial_height.unwrap_or(1);
    match &expect.condition {
        Condition::Series(tested) if is_level_of(tested, BuiltinSeries::Peers) && tested.lower_bound().is_none() => {
            let (most, others) = (tested.upper_bound()?, net.plan.network.nodes.len() - 1);
            (most >= others as f64).then(|| {
                let message = format!("a node can never exceed {most} peers: there are only {others} other nodes");
                (message, "lower `at_most`, or use `at_least`".to_owned())
            })
        }
        Condition::Series(tested) if is_never_negative(tested) && demands_only_zero(tested) => Some((
            "this can never fail: the value is never below 0".to_owned(),
            "raise `at_least`".to_owned(),
        )),
        // The network only becomes ready once it has its first block.
        Condition::Height(Bounds {
            at_least: Some(least),
            at_most: None,
        }) if expect.nodes.is_none() && (1..=first).contains(least) => Some((
            format!("this can never fail: a ready network already has height {first}"),
            format!("use a height of {} or more, or expect `progress`", first + 1),
        )),
        _ => None,
    }
}

fn is_never_negative(tested: &SeriesCondition) -> bool {
    let is_change = matches!(tested.statistic, Statistic::Increase | Statistic::Slope);
    match tested.series {
        Series::Builtin(series) => !is_change || series == BuiltinSeries::Height || series.is_participation(),
        Series::Counter(_) => true,
        Series::Metric(_) => false,
    }
}

fn demands_only_zero(tested: &SeriesCondition) -> bool {
    let test = &tested.test;
    tested.lower_bound().is_some_and(|least| least <= 0.0)
        && test.at_most.is_none()
        && test.equals.is_none()
        && !test.same
}

/// Returns whether a node may misbehave and report false values.
pub(crate) fn may_misbehave(net: &CheckedNetwork) -> bool {
    let network = &net.plan.network;
    let of_nodes = network.nodes.iter().map(|node| &node.config);
    let of_upgrades = net.plan.upgrades().map(|(_, upgrade)| &upgrade.settings.config);
    let mut configs = of_nodes.chain(of_upgrades).chain([&network.config]);
    configs.any(|config| config.contains_key("misbehave"))
        || net.plan.faults().any(|(_, fault)| fault.impact().misbehaves())
}

fn impossible_version(
    net: &CheckedNetwork,
    timeline: &Timeline,
    is: &str,
    queried: Option<&[NodeName]>,
) -> Option<(String, String)> {
    // Nodes with a beacon node report two versions, of which the scenario may declare only one.
    let client = net.plan.network.queries().and_then(|queries| queries.client);
    if may_misbehave(net) || client.is_some_and(BuiltinClient::reads_beacon_api) {
        return None;
    }
    let version = net.plan.versions.get(is);
    let reported = version.and_then(|version| version.reported_version.as_ref());
    // The versions that a node can report, if they are known and the expected one is not among them.
    let other_versions = |node: usize| {
        let names = possible_versions(net, timeline, node)?;
        let fits = names.contains(is) || reported.is_some_and(|name| names.contains(name));
        (!fits).then_some(names)
    };
    let of_all: Option<Vec<_>> = net.all_nodes().into_iter().map(other_versions).collect();
    if let Some(of_all) = of_all {
        let names: BTreeSet<String> = of_all.into_iter().flatten().collect();
        let help = format!("possible versions: {}", list(&Vec::from_iter(names), 6));
        return Some((format!("no node can report version \"{is}\" at this step"), help));
    }
    // Every queried node must be able to report the version.
    for name in queried? {
        if let Some(names) = net.plan.node_index(name).and_then(other_versions) {
            let help = format!("possible versions for this node: {}", list(&Vec::from_iter(names), 6));
            return Some((format!("`{name}` cannot report version \"{is}\" at this step"), help));
        }
    }
    None
}

/// Returns the versions that a node may report at this step, or `None` if they are unknown.
pub(crate) fn possible_versions(net: &CheckedNetwork, timeline: &Timeline, node: usize) -> Option<BTreeSet<String>> {
    let name = &net.plan.network.nodes[node].name;
    let mut names = BTreeSet::new();
    let mut versions = vec![&net.plan.network.nodes[node].version, &timeline.versions[node]];
    for (_, upgrade) in net.plan.upgrades() {
        if upgrade.nodes().any(|upgraded| upgraded == name) {
            names.insert(upgrade.expect_version.clone());
            versions.push(&upgrade.to);
        }
    }
    for version in versions {
        names.insert(net.plan.versions.get(version)?.reported_version.clone()?);
    }
    Some(names)
}

fn impossible_validator_set(
    net: &CheckedNetwork,
    timeline: &Timeline,
    count: Option<Bounds>,
    powers: &BTreeMap<NodeName, u64>,
) -> Option<(String, String)> {
    // The validators of a defined chain need not correspond to its nodes.
    if net.plan.network.definition.is_some() {
        return None;
    }
    for (name, power) in powers {
        let known = possible_powers(net, timeline, net.plan.node_index(name)?);
        if !known.contains(power) {
            let known: Vec<String> = known.iter().map(u64::to_string).collect();
            let message = format!("`{name}` cannot have voting power {power} at this step");
            return Some((message, format!("its voting power is {}", known.join(" or "))));
        }
    }
    let known: Vec<BTreeSet<u64>> = (0..net.plan.network.nodes.len())
        .map(|node| possible_powers(net, timeline, node))
        .collect();
    let least = known.iter().filter(|powers| !powers.contains(&0)).count() as u64;
    let most = known.iter().filter(|powers| powers.last() > Some(&0)).count() as u64;
    let count = count.filter(|count| count.contains_uncertain(least, most) == Some(false))?;
    let count = count.to_short_string();
    let help = if least == most {
        format!("the validator count is {least}")
    } else {
        format!("the validator count is between {least} and {most}")
    };
    Some((format!("there cannot be {count} validators at this step"), help))
}

/// Returns the voting powers that a node may have at this step: its genesis power and any that steps have set.
fn possible_powers(net: &CheckedNetwork, timeline: &Timeline, node: usize) -> BTreeSet<u64> {
    let first = &net.plan.network.nodes[node];
    let given = net
        .plan
        .power_changes()
        .filter(|(_, validator, _)| **validator == first.name)
        .map(|(.., power)| power);
    given.chain([first.power, timeline.powers[node]]).collect()
}
