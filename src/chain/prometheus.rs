//! Reads values from metrics in Prometheus's text format.

mod syntax;

use std::collections::BTreeMap;

use serde_json::Value;
use trialnet_model::reading::{MAX_SERIES, MetricSelector, Reading};

use self::syntax::{Sample, parse_name, parse_sample};

/// The name of the node's port that serves Prometheus metrics.
pub const METRICS: &str = "metrics";

/// Returns the sum of the series in `page` that match the selector. If there is none, the reading lists similar ones.
#[must_use]
pub fn read_metric(page: &str, selector: &MetricSelector) -> Reading {
    match select_samples(page, selector) {
        Ok(samples) => Reading::Value(sum(&samples)),
        Err(reason) => Reading::Missing(reason),
    }
}

/// Like [`read_metric`], but also returns each series of a counter, from which its increase is computed.
#[must_use]
pub fn read_series(page: &str, selector: &MetricSelector) -> Reading {
    if !is_counter(page, &selector.name) {
        return read_metric(page, selector);
    }
    match select_samples(page, selector) {
        Ok(samples) if samples.len() > MAX_SERIES => Reading::too_many_series(),
        Ok(samples) => Reading::Counters {
            sum: sum(&samples),
            series: samples
                .iter()
                .map(|(id, value)| (*id, value.to_string().into()))
                .collect(),
        },
        Err(reason) => Reading::Missing(reason),
    }
}

fn sum(samples: &BTreeMap<u64, f64>) -> Value {
    samples.values().sum::<f64>().to_string().into()
}

/// Returns the value of each matching series by a digest of its labels, or the reason why there is no value.
fn select_samples(page: &str, selector: &MetricSelector) -> Result<BTreeMap<u64, f64>, String> {
    let mut samples = BTreeMap::new();
    for line in page.lines().filter(|line| parse_name(line) == Some(&selector.name)) {
        // Skipping the line would give a wrong sum.
        let Sample { labels, value, .. } = parse_sample(line).ok_or_else(|| format!("invalid sample `{line:.200}`"))?;
        if selector
            .labels
            .iter()
            .all(|(name, wanted)| labels.get(name.as_str()) == Some(wanted))
        {
            let id = trialnet_model::hash64(labels);
            *samples.entry(id).or_default() += value;
        }
    }
    if samples.is_empty() {
        return Err(describe_missing(page, &selector.name));
    }
    Ok(samples)
}

/// Lists the samples in `page` whose names are most like `wanted`.
fn describe_missing(page: &str, wanted: &str) -> String {
    let mut lines = Vec::from_iter(page.lines().filter_map(|line| Some((parse_sample(line)?.name, line))));
    if lines.is_empty() {
        return format!("no metrics in the response `{:.80}`", page.trim());
    }
    // The most likely mistake is a missing or wrong namespace, followed by a typo.
    let unprefixed = wanted.split_once('_').map_or(wanted, |(_, rest)| rest);
    lines.dedup_by(|next, kept| next.0 == kept.0 && next.0 != wanted);
    lines.sort_by_cached_key(|(name, _)| (!name.contains(unprefixed), strsim::levenshtein(name, wanted)));
    let similar = lines.iter().take(3).filter_map(|(_, line)| parse_sample(line));
    let similar = Vec::from_iter(similar.map(|sample| format!("{:.200}", sample.describe_series())));
    format!("no such series (similar: {})", similar.join(", "))
}

/// Returns whether a metric only decreases when it is reset. Without a `TYPE` line for the name, its suffix decides.
fn is_counter(page: &str, name: &str) -> bool {
    let has_type = |kind: &str| page.contains(&format!("# TYPE {name} {kind}"));
    let suffix = name.rsplit('_').next().unwrap_or_default();
    has_type("counter") || !has_type("gauge") && ["total", "count", "sum", "bucket"].contains(&suffix)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = r#"# HELP app_peers 7 peers.
# TYPE app_peers gauge
app_peers{chain="a",kind="in"} 2
app_peers{chain="a",kind="out",} 1.5e0 1700000000
app_peers_max {} +Inf
# TYPE app_sent counter
app_sent{text="a \"b\" } c,\n"} 12
# TYPE app_wait_seconds histogram
app_wait_seconds_count 3
# TYPE app_open_count gauge
app_open_count 0
"#;

    fn read(page: &str, name: &str, labels: &[(&str, &str)]) -> Reading {
        let labels = labels.iter().map(|(name, value)| ((*name).into(), (*value).into()));
        let selector = MetricSelector {
            name: name.into(),
            labels: labels.collect(),
            endpoint: (METRICS.into(), "/metrics".into()),
        };
        read_series(page, &selector)
    }

    #[test]
    fn the_matching_series_are_summed() {
        let gauge = |text: &str| Reading::Value(text.into());
        assert_eq!(read(PAGE, "app_peers", &[]), gauge("3.5"));
        assert_eq!(read(PAGE, "app_peers", &[("kind", "in")]), gauge("2"));
        assert_eq!(read(PAGE, "app_peers_max", &[]), gauge("inf"));
    }

    #[test]
    fn the_type_of_a_metric_takes_precedence_over_its_suffix() {
        let sent = read(PAGE, "app_sent", &[("text", "a \"b\" } c,\n")]);
        assert!(matches!(sent, Reading::Counters { sum, .. } if sum == "12"));
        assert!(matches!(
            read(PAGE, "app_wait_seconds_count", &[]),
            Reading::Counters { .. }
        ));
        assert_eq!(read(PAGE, "app_open_count", &[]), Reading::Value("0".into()));
    }

    #[test]
    fn a_missing_metric_is_not_zero_and_lists_similar_ones() {
        let missing = |page, name, labels| match read(page, name, labels) {
            Reading::Missing(reason) => reason,
            other => panic!("{other:?}"),
        };
        let similar = r#"no such series (similar: app_peers{chain="a",kind="in"}, app_peers_max, "#;
        assert!(missing(PAGE, "tendermint_peers", &[]).starts_with(similar));
        assert!(
            missing(PAGE, "app_peers", &[("kind", "up")]).contains(r#"kind="in"}, app_peers{chain="a",kind="out"}"#)
        );
        let page = missing("404 page not found\n", "app_peers", &[]);
        assert_eq!(page, "no metrics in the response `404 page not found`");
    }

    #[test]
    fn an_exemplar_is_neither_the_value_nor_a_label() {
        for line in [r#"a{b="}"} 17 # {id="4"} 1.0"#, r#"a 17 1.5 # {id="4"} 1 2"#] {
            assert_eq!(read(line, "a", &[]), Reading::Value("17".into()));
            assert_eq!(read(line, "a", &[("id", "4")]).value(), None);
        }
    }

    #[test]
    fn an_invalid_sample_spoils_only_its_own_metric() {
        let page = "a 1\na{b=\"c} 2\nab 3\n";
        assert_eq!(read(page, "a", &[]).value(), None);
        assert_eq!(read(page, "ab", &[]), Reading::Value("3".into()));
    }
}
