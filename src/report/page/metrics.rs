//! The curves of the Prometheus metrics that a scenario names.

use std::collections::BTreeMap;

use trialnet_model::{NodeName, Plan};

use super::series::{merge_to_limit, shifted};

/// The curve of each node, as (time in milliseconds, value). The value is `None` if a scrape failed or lacked it.
pub(super) type NodeCurves = BTreeMap<NodeName, Vec<(i64, Option<f64>)>>;

/// Adds a scrape to the curves of [`Plan::metrics`]. A curve above `max_len` points is downsampled, but keeps its gaps.
pub(super) fn add_scrape(all: &mut Vec<NodeCurves>, node: &str, at: i64, values: &[Option<f64>], max_len: usize) {
    all.resize_with(values.len(), NodeCurves::new);
    for (curves, value) in all.iter_mut().zip(values) {
        let points = curves.entry(node.to_owned()).or_default();
        points.push((at, *value));
        merge_to_limit(points, max_len, |(at, _)| *at, |kept, next| kept.1 = kept.1.and(next.1));
    }
}

/// Returns the name and the curves of each metric, with times relative to `zero`.
pub(super) fn name_curves(all: &[NodeCurves], plan: &Plan, zero: i64) -> Vec<(String, NodeCurves)> {
    let shift = |(node, points): (&NodeName, &Vec<_>)| (node.clone(), shifted(points, zero));
    let curves = all.iter().map(|curves| curves.iter().map(shift).collect());
    plan.metrics().iter().map(ToString::to_string).zip(curves).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_curve_is_downsampled_and_keeps_its_gaps() {
        let (mut curves, node) = (Vec::new(), "a".to_owned());
        for second in 0..10_000 {
            add_scrape(
                &mut curves,
                &node,
                second * 1000,
                &[(second != 77).then_some(1.0)],
                2000,
            );
        }
        let points = &curves[0][&node];
        assert!(points.len() <= 2000);
        assert_eq!(points.iter().filter(|point| point.1.is_none()).count(), 1);
    }
}
