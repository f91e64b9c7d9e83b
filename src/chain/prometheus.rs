//! Reads values from metrics in Prometheus's text format.

use trialnet_model::reading::{MetricSelector, Reading};

/// The name of the node's port that serves Prometheus metrics.
pub const METRICS: &str = "metrics";

/// Returns the sum of the series in `page` that match the selector. If there is none, the reading lists similar ones.
#[must_use]
pub fn read_metric(page: &str, selector: &MetricSelector) -> Reading {
    let wanted = selector.name.as_str();
    let mut series = Vec::from_iter(page.lines().filter_map(parse_line));
    let matching = series.iter().filter(|(name, labels, _)| {
        // Quotes inside a value are escaped, so this text cannot be a part of another label's value.
        let has = |(key, value), before| labels.contains(&format!("{before}{key}={value:?}"));
        *name == wanted && (selector.labels.iter()).all(|label| "{, ".chars().any(|before| has(label, before)))
    });
    match matching.map(|(.., value)| *value).reduce(|sum, value| sum + value) {
        Some(sum) if is_counter(page, wanted) => Reading::Counter(sum.to_string().into()),
        Some(sum) => Reading::Value(sum.to_string().into()),
        None if series.is_empty() => Reading::Missing(format!("no metrics in the response `{:.80}`", page.trim())),
        None => {
            // The most likely mistake is a missing or wrong namespace, followed by a typo.
            let unprefixed = wanted.split_once('_').map_or(wanted, |(_, rest)| rest);
            series.dedup_by(|next, kept| next.0 == kept.0 && next.0 != wanted);
            series.sort_by_cached_key(|(name, ..)| (!name.contains(unprefixed), strsim::levenshtein(name, wanted)));
            let similar = Vec::from_iter(series.iter().take(3).map(|(name, labels, _)| [*name, *labels].concat()));
            Reading::Missing(format!("no such series (similar: {})", similar.join(", ")))
        }
    }
}

/// Returns whether a metric only decreases when it is reset. Without a `TYPE` line for the name, its suffix decides.
fn is_counter(page: &str, name: &str) -> bool {
    let has_type = |kind: &str| page.contains(&format!("# TYPE {name} {kind}"));
    let suffix = name.rsplit('_').next().unwrap_or_default();
    has_type("counter") || !has_type("gauge") && ["total", "count", "sum", "bucket"].contains(&suffix)
}

/// Splits a line into the name, the labels with their braces, and the value. `None` for a comment or an invalid line.
fn parse_line(line: &str) -> Option<(&str, &str, f64)> {
    let line = Some(line.trim()).filter(|line| !line.starts_with('#'))?;
    let (name, rest) = line.split_at(line.find(['{', ' ', '\t'])?);
    let (labels, rest) = rest.split_at(rest.rfind('}').map_or(0, |end| end + 1));
    Some((name, labels.trim(), rest.split_whitespace().next()?.parse().ok()?))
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
        read_metric(page, &selector)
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
        assert_eq!(sent, Reading::Counter("12".into()));
        assert_eq!(read(PAGE, "app_wait_seconds_count", &[]), Reading::Counter("3".into()));
        assert_eq!(read(PAGE, "app_open_count", &[]), Reading::Value("0".into()));
    }

    #[test]
    fn a_missing_metric_is_not_zero_and_lists_similar_ones() {
        let missing = |page, name, labels| match read(page, name, labels) {
            Reading::Missing(reason) => reason,
            other => panic!("{other:?}"),
        };
        let similar = r#"no such series (similar: app_peers{chain="a",kind="in"}, app_peers_max{}, "#;
        assert!(missing(PAGE, "tendermint_peers", &[]).starts_with(similar));
        assert!(
            missing(PAGE, "app_peers", &[("kind", "up")]).contains(r#"kind="in"}, app_peers{chain="a",kind="out",}"#)
        );
        let page = missing("404 page not found\n", "app_peers", &[]);
        assert_eq!(page, "no metrics in the response `404 page not found`");
    }
}
