//! The lines of a run's summary about the validators' participation and the nodes' resources.

use itertools::Itertools as _;
use trialnet_model::count;
use trialnet_model::series::{BuiltinSeries, SeriesReport, Statistic};
use trialnet_model::verdict::Report;

use crate::node_names::format_node_names;

/// The growth of a node's memory, in bytes, from which a brief summary mentions it, if the memory has also doubled.
const NOTABLE_GROWTH: f64 = 100.0 * 1024.0 * 1024.0;

fn select(report: &Report, series: BuiltinSeries) -> impl Iterator<Item = (&str, &SeriesReport)> {
    let named = report.series.iter().filter(move |one| one.name == series.as_str());
    named.filter_map(|one| Some((one.node.as_deref()?, one)))
}

/// Lists how many blocks each validator has proposed or signed, the fewest first:
/// `of 14 blocks, 0 by validator-3, 14 by validator-0..2`. `None` if the chain does not show that.
pub(crate) fn participation(report: &Report, series: BuiltinSeries) -> Option<String> {
    let counts =
        select(report, series).filter_map(|(node, one)| Some((*one.statistics.get(&Statistic::Last)? as u64, node)));
    let groups = counts.into_group_map().into_iter().sorted();
    let list = groups
        .map(|(blocks, nodes)| format!("{blocks} by {}", format_node_names(&nodes)))
        .join("; ");
    (!list.is_empty()).then(|| format!("{list} (of {})", count(report.participation_blocks, "block")))
}

/// Describes each node whose memory has grown much, the fastest first: `leaky-0 grew from 12 MiB to 310 MiB, by 16
/// MiB/s`.
pub(crate) fn memory_growth(report: &Report) -> impl Iterator<Item = String> {
    let grown = select(report, BuiltinSeries::Memory).filter_map(|(node, one)| {
        let [first, last, slope] =
            [Statistic::First, Statistic::Last, Statistic::Slope].map(|of| one.statistics.get(&of));
        let (first, last, slope) = (*first?, *last?, *slope?);
        let [from, to] = [first, last].map(|size| one.unit.format(size));
        let text = format!(
            "{node} grew from {from} to {to}, by {}",
            Statistic::Slope.format(slope, one.unit)
        );
        has_grown(one).then_some((slope, text))
    });
    grown
        .sorted_by(|(one, _), (other, _)| other.total_cmp(one))
        .map(|(_, text)| text)
}

/// Returns whether a size has more than doubled, and has grown by more than [`NOTABLE_GROWTH`].
pub(crate) fn has_grown(size: &SeriesReport) -> bool {
    match [Statistic::First, Statistic::Last, Statistic::Slope].map(|of| size.statistics.get(&of)) {
        [Some(first), Some(last), Some(slope)] => last - first > NOTABLE_GROWTH.max(*first) && *slope > 0.0,
        _ => false,
    }
}

/// Describes the node that used the most of each resource: `cpu.mean 0.12 cores (validator-1)`.
pub(crate) fn highest_usage(report: &Report) -> impl Iterator<Item = String> {
    let resources = [
        (BuiltinSeries::Cpu, Statistic::Mean),
        (BuiltinSeries::Memory, Statistic::Max),
        (BuiltinSeries::DataSize, Statistic::Last),
    ];
    resources.into_iter().filter_map(|(series, statistic)| {
        let values = select(report, series).filter_map(|(node, one)| Some((*one.statistics.get(&statistic)?, node)));
        let (value, node) = values.max_by(|one, other| one.0.total_cmp(&other.0))?;
        Some(format!(
            "{}.{statistic} {} on {node}",
            series.as_str(),
            series.unit().format(value)
        ))
    })
}

#[cfg(test)]
mod tests {
    use trialnet_samples::run as sample;

    use super::*;

    fn report_with(series: BuiltinSeries, nodes: &[&[(Statistic, f64)]]) -> Report {
        let of_node = |(index, statistics): (usize, &&[(Statistic, f64)])| SeriesReport {
            name: series.as_str().to_owned(),
            unit: series.unit(),
            node: Some(format!("validator-{index}").into()),
            load: None,
            statistics: statistics.iter().copied().collect(),
        };
        Report {
            series: nodes.iter().enumerate().map(of_node).collect(),
            participation_blocks: 14,
            ..sample::passed()
        }
    }

    #[test]
    fn the_validator_with_the_fewest_blocks_comes_first() {
        let (all, none) = (&[(Statistic::Last, 14.0)][..], &[(Statistic::Last, 0.0)][..]);
        let report = report_with(BuiltinSeries::Signed, &[all, all, all, none]);
        let line = participation(&report, BuiltinSeries::Signed).unwrap();
        assert_eq!(line, "0 by validator-3; 14 by validator-0..2 (of 14 blocks)");
        assert_eq!(participation(&report, BuiltinSeries::Proposed), None);
    }

    #[test]
    fn only_a_large_growth_of_memory_is_mentioned() {
        let grows = |first, last| {
            [
                (Statistic::First, first),
                (Statistic::Last, last),
                (Statistic::Slope, 1_048_576.0),
            ]
        };
        let report = report_with(
            BuiltinSeries::Memory,
            &[&grows(1e7, 9e7), &grows(1e9, 1.5e9), &grows(1e7, 3e8)],
        );
        let lines = memory_growth(&report).collect_vec();
        assert_eq!(lines, ["validator-2 grew from 9.54 MiB to 286 MiB, by 1 MiB/s"]);
    }
}
