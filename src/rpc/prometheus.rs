//! Reads values from metrics in Prometheus's text format.

mod syntax;

use std::collections::BTreeMap;

use serde_json::Value;
use trialnet_model::number::Number;
use trialnet_model::record::reading::{MAX_SERIES, MetricSelector, Reading};

use self::syntax::{Sample, parse_name, parse_sample};

/// The name of the node's port that serves Prometheus metrics.
pub const METRICS: &str = "metrics";

/// Returns the sum of the series in `page` that match the selector. If there is none, the reading lists similar ones.
#[must_use]
pub fn read_metric(page: &str, selector: &MetricSelector) -> Reading {
    match read_samples(page, selector, false) {
        Reading::NoSeries(reason) => Reading::Missing(reason),
        reading => reading,
    }
}

/// Like [`read_metric`], but with the details from which an increase is computed: each series of a counter, and whether
/// the metric has no series yet.
#[must_use]
pub fn read_series(page: &str, selector: &MetricSelector) -> Reading {
    read_samples(page, selector, is_counter(page, &selector.name))
}

fn read_samples(page: &str, selector: &MetricSelector, keeps_series: bool) -> Reading {
    let samples = match select_samples(page, selector) {
        Ok(samples) if samples.is_empty() => return explain_missing(page, &selector.name),
        Ok(samples) => samples,
        Err(reason) => return Reading::Missing(reason),
    };
    let total = sum(samples.values().flatten());
    match keeps_series {
        false => Reading::Value(total),
        true if samples.len() > MAX_SERIES => Reading::too_many_series(),
        true => Reading::Counters {
            sum: total,
            series: samples.iter().map(|(id, values)| (*id, sum(values))).collect(),
        },
    }
}

fn sum<'a>(values: impl IntoIterator<Item = &'a &'a str>) -> Value {
    Number::sum(values.into_iter().map(|value| Number::parse(value)))
}

/// Returns the values of each matching series by a digest of its labels, or the reason why they are unknown.
fn select_samples<'a>(page: &'a str, selector: &MetricSelector) -> Result<BTreeMap<u64, Vec<&'a str>>, String> {
    let mut samples: BTreeMap<u64, Vec<&str>> = BTreeMap::new();
    for line in page.lines().filter(|line| parse_name(line) == Some(&selector.name)) {
        // Skipping the line would give a wrong sum.
        let Sample { labels, value, .. } = parse_sample(line).ok_or_else(|| format!("invalid sample `{line:.200}`"))?;
        let is_selected = selector
            .labels
            .iter()
            .all(|(name, wanted)| labels.get(name.as_str()) == Some(wanted));
        if is_selected {
            samples.entry(trialnet_model::hash64(labels)).or_default().push(value);
        }
    }
    Ok(samples)
}

/// Returns the reading for a `page` without the `wanted` series. It lists the samples with the most similar names.
fn explain_missing(page: &str, wanted: &str) -> Reading {
    let mut lines: Vec<_> = page
        .lines()
        .filter_map(|line| Some((parse_sample(line)?.name, line)))
        .collect();
    if lines.is_empty() {
        let reason = format!("no metrics in the response `{:.80}`", page.trim());
        // A program may have no series at all before its first event.
        return match page.lines().all(|line| line.trim().is_empty() || line.starts_with('#')) {
            true => Reading::NoSeries(reason),
            false => Reading::Missing(reason),
        };
    }
    // The most likely mistake is a missing or wrong namespace, followed by a typo.
    let unprefixed = wanted.split_once('_').map_or(wanted, |(_, rest)| rest);
    // Show one series of each other metric, but all of the wanted one, whose labels did not match.
    lines.dedup_by(|next, kept| next.0 == kept.0 && next.0 != wanted);
    lines.sort_by_cached_key(|(name, _)| (!name.contains(unprefixed), strsim::levenshtein(name, wanted)));
    let similar = lines.iter().take(3).filter_map(|(_, line)| parse_sample(line));
    let similar: Vec<_> = similar
        .map(|sample| format!("{:.200}", sample.describe_series()))
        .collect();
    Reading::NoSeries(format!("no such series (similar: {})", similar.join(", ")))
}

/// Returns whether a metric only decreases when it is reset. Without a `TYPE` line for the name, its suffix decides.
fn is_counter(page: &str, name: &str) -> bool {
    if page.contains(&format!("# TYPE {name} counter")) {
        return true;
    }
    if page.contains(&format!("# TYPE {name} gauge")) {
        return false;
    }
    let suffix = name.rsplit('_').next().unwrap_or_default();
    ["total", "count", "sum", "bucket"].contains(&suffix)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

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
        assert_eq!(read("a{b=\"1\"} 0.1\na{b=\"2\"} 0.2", "a", &[]), gauge("0.3"));
        assert_eq!(read("a 9007199254740993", "a", &[]), gauge("9007199254740993"));
    }

    #[test]
    fn the_type_of_a_metric_takes_precedence_over_its_suffix() {
        let sent = read(PAGE, "app_sent", &[("text", "a \"b\" } c,\n")]);
        assert_matches!(sent, Reading::Counters { sum, .. } if sum == "12");
        assert_matches!(read(PAGE, "app_wait_seconds_count", &[]), Reading::Counters { .. });
        assert_eq!(read(PAGE, "app_open_count", &[]), Reading::Value("0".into()));
    }

    #[test]
    fn a_missing_metric_is_not_zero_and_lists_similar_ones() {
        let missing = |page, name, labels| match read(page, name, labels) {
            Reading::NoSeries(reason) => reason,
            other => panic!("{other:?}"),
        };
        let similar = r#"no such series (similar: app_peers{chain="a",kind="in"}, app_peers_max, "#;
        assert!(missing(PAGE, "tendermint_peers", &[]).starts_with(similar));
        assert!(
            missing(PAGE, "app_peers", &[("kind", "up")]).contains(r#"kind="in"}, app_peers{chain="a",kind="out"}"#)
        );
        assert!(missing("# TYPE app_peers gauge\n", "app_peers", &[]).starts_with("no metrics"));
        assert_eq!(
            read("404 page not found\n", "app_peers", &[]),
            Reading::Missing("no metrics in the response `404 page not found`".into())
        );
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
