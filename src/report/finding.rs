//! The text of findings and verdicts, shared by the terminal, the summary and JUnit.

use itertools::Itertools;
use trialnet_model::StepId;
use trialnet_model::verdict::{Finding, Report, Verdict};

use crate::node_names::format_node_names;
use crate::text::{ellipsize, prefixed};
use crate::time::from_ready;
use crate::ui::paint;

/// Returns whether a verdict blames the chain, as opposed to the infrastructure or a lack of evidence.
#[must_use]
pub const fn blames_chain(verdict: Verdict) -> bool {
    match verdict {
        Verdict::SafetyViolated | Verdict::LivenessFailed | Verdict::ExpectationFailed => true,
        Verdict::Infrastructure | Verdict::Interrupted | Verdict::Inconclusive | Verdict::Passed => false,
    }
}

/// Formats a verdict as the heading of a summary.
pub(crate) fn headline(verdict: Verdict) -> String {
    verdict.to_string().to_uppercase()
}

/// Returns the color of a verdict: green if the run passed, red if the chain failed, otherwise yellow.
pub(crate) fn color(verdict: Verdict) -> fn(&str) -> String {
    match verdict {
        Verdict::Passed => paint::good,
        _ if blames_chain(verdict) => paint::bad,
        _ => paint::warn,
    }
}

/// Formats a verdict as a heading in its [`color`].
pub(crate) fn colored_headline(verdict: Verdict) -> String {
    color(verdict)(&headline(verdict))
}

/// Formats a finding's label, which is its code and location: `safety/fork on validator-2 at height 13`.
pub(crate) fn label(finding: &Finding) -> String {
    let node = prefixed(" on ", finding.node.as_ref());
    let network = prefixed(" in ", finding.network.as_ref());
    format!(
        "{}{network}{node}{}",
        finding.code,
        prefixed(" at height ", finding.height)
    )
}

/// Formats the label of a report's most severe finding for a table cell; empty if it has none.
pub(crate) fn first_label(report: &Report) -> String {
    ellipsize(&report.findings.first().map(label).unwrap_or_default(), 60)
}

/// Returns a finding's message as (label, text) rows: `expected` and `observed`, or `error` if nothing was expected.
#[must_use]
pub fn message_rows(finding: &Finding) -> Vec<(&'static str, String)> {
    let observed = finding.observed.clone();
    let mut rows = match finding.expected.as_str() {
        "" => vec![("error", observed)],
        expected => vec![("expected", expected.to_owned()), ("observed", observed)],
    };
    rows.extend(finding.excuse.iter().map(|excuse| {
        let nodes = prefixed(
            " on ",
            (!excuse.nodes.is_empty()).then(|| format_node_names(&excuse.nodes)),
        );
        (
            "excuse",
            format!(
                "{} (from {}{nodes}), so {} is not blamed on the chain",
                excuse.cause,
                from_ready(excuse.from_ms),
                excuse.code
            ),
        )
    }));
    rows
}

/// The most lines about the state of the nodes. `verdict.json` and the HTML report have all of them.
pub(crate) const MAX_DIAGNOSIS_LINES: usize = 5;

/// Returns a finding's message, start time and active faults, as labeled rows.
pub(crate) fn evidence_rows(report: &Report, finding: &Finding) -> Vec<(&'static str, String)> {
    let mut rows = message_rows(finding);
    rows.push(("since", from_ready(finding.since_ms)));
    rows.push(("faults", fault_names(report, &finding.faults)));
    let labels = std::iter::once("state").chain(std::iter::repeat(""));
    rows.extend(labels.zip(finding.diagnosis.iter().take(MAX_DIAGNOSIS_LINES).cloned()));
    rows
}

/// Formats a finding's label and message as one line. Each part of the message is truncated to `width` characters.
#[must_use]
pub fn one_line(finding: &Finding, width: usize) -> String {
    let format_part = |(name, text): (&str, String)| format!("{name}: {}", ellipsize(&text, width));
    let message = message_rows(finding).into_iter().map(format_part).join("; ");
    format!("{}: {message}", label(finding))
}

/// Formats faults as `split (partition on validator-0..3), victim (kill on validator-2)`, or `none`.
pub(crate) fn fault_names(report: &Report, ids: &[StepId]) -> String {
    if ids.is_empty() {
        return "none".to_owned();
    }
    let describe = |id: &StepId| match report.faults.iter().find(|fault| fault.id == *id) {
        Some(fault) if fault.targets.is_empty() => format!("{id} ({})", fault.kind),
        Some(fault) => format!("{id} ({} on {})", fault.kind, format_node_names(&fault.targets)),
        None => id.to_string(),
    };
    ids.iter().map(describe).join(", ")
}
