//! The terminal's table of load rates and latencies.

use trialnet_model::record::load::{LoadPeriod, format_rate};
use trialnet_model::verdict::Report;
use trialnet_model::{Ms, count};

use crate::table::table_with_header;
use crate::text::prefixed;

/// The most periods that are shown for one load.
const MAX_ROWS: usize = 12;

/// Returns one table for each load, or with `only_ramps` for each ramp, without a trailing newline.
pub(crate) fn tables(report: &Report, only_ramps: bool) -> impl Iterator<Item = String> {
    let loads = report.load.chunk_by(|a, b| a.load == b.load);
    loads
        .filter(move |periods| !only_ramps || is_ramp(report, &periods[0]))
        .map(|periods| {
            let title = format!("{} (tx/s)", periods[0].load);
            let header = [
                &title,
                "offered",
                "sent",
                "accepted",
                "committed",
                "p50",
                "p95",
                "p99",
                "limit",
            ];
            // The last stages of a ramp are its result.
            let skipped = if is_ramp(report, &periods[0]) {
                periods.len().saturating_sub(MAX_ROWS)
            } else {
                0
            };
            let table = table_with_header("  ", header, periods.iter().skip(skipped).take(MAX_ROWS).map(to_row));
            match periods.len().saturating_sub(MAX_ROWS) {
                0 => table,
                more => format!("{table}\n  and {more} more in the HTML report"),
            }
        })
}

/// Describes each load over its whole duration, such as `20.0 tx/s offered, 19.8 committed, p95 latency 400ms`, or the
/// result of a ramp.
pub(crate) fn totals(report: &Report) -> impl Iterator<Item = String> {
    report.load.chunk_by(|a, b| a.load == b.load).map(|periods| {
        if let Some(ramp) = report.ramps.iter().find(|ramp| ramp.load == periods[0].load) {
            return ramp.to_string();
        }
        let total = &periods[0];
        let reached = match total.committed {
            Some(rate) => format!("{} committed", format_rate(rate)),
            None => format!("{} accepted", format_rate(total.accepted)),
        };
        let latency = prefixed(", p95 latency ", total.latency_ms.map(|[_, p95, _]| Ms(p95)));
        let limit = prefixed("; limit: ", total.limit);
        format!("{} tx/s offered, {reached}{latency}{limit}", format_rate(total.offered))
    })
}

/// Describes what the generated inputs have covered on each version, such as `0.55.1: 41 of 93 kinds succeeded`.
pub(crate) fn input_coverage(report: &Report) -> impl Iterator<Item = String> {
    report.inputs.iter().map(|coverage| {
        let (version, succeeded, known) = (&coverage.version, coverage.count_succeeded(), coverage.kinds.len());
        match coverage.transactions {
            0 => format!("{version}: {succeeded} of {} succeeded", count(known, "operation")),
            sent => format!(
                "{version}: {succeeded} of {} succeeded; {} sent",
                count(known, "message type"),
                count(sent, "transaction")
            ),
        }
    })
}

fn is_ramp(report: &Report, period: &LoadPeriod) -> bool {
    report.ramps.iter().any(|ramp| ramp.load == period.load)
}

fn to_row(period: &LoadPeriod) -> [String; 9] {
    let latency = |index: usize| period.latency_ms.map(|all| Ms(all[index]).to_string());
    let cells = [
        Some(period.name.clone()),
        Some(format_rate(period.offered)),
        Some(format_rate(period.sent)),
        Some(format_rate(period.accepted)),
        period.committed.map(format_rate),
        latency(0),
        latency(1),
        latency(2),
        period.limit.map(|limit| limit.to_string()),
    ];
    cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
}
