//! Compares the report of a run with the `[outcome]` that its scenario expects.

use trialnet_model::codes::FindingCode;
use trialnet_model::verdict::{Class, Finding, Report, StepEnd, Verdict};
use trialnet_model::{Action, Outcome, Plan, ScenarioPlan, Step};

use crate::text::prefixed;

/// A difference between a report and the scenario's `outcome`.
#[derive(Debug, thiserror::Error)]
pub enum OutcomeMismatch {
    /// The verdict (the first field) is not the expected one (the second field).
    #[error("unexpected verdict: {0} (expected {1})")]
    Verdict(Verdict, Verdict),
    /// The report lacks the finding that the scenario's `outcome` expects. The text describes that finding.
    #[error("the report lacks the finding that `outcome` expects: {0}")]
    MissingFinding(String),
    /// The finding with this code and on this node fits the scenario's `outcome`, but no step can have caused it.
    #[error("no step had acted on {1}; if `outcome` means this {0}, give it a `node` or `message_contains`")]
    Unprovoked(String, String),
    /// The report has a finding, with this code and on this node, that the scenario's `outcome` does not allow.
    #[error("the report has a finding that `outcome` does not allow: {0} on {1}")]
    AdditionalFinding(String, String),
    /// The step with this number (counted from 1) and title did not succeed, and no finding refers to that step.
    #[error("step {0} ({1}) did not succeed, and no finding explains why")]
    Step(usize, String),
    /// The run has the expected verdict, but also this infrastructure error or interruption. The rest of the run might
    /// have had a result that the `outcome` does not allow.
    #[error("the failure is expected, but the run is incomplete because of {0}")]
    Incomplete(FindingCode, Class),
}

/// Checks a report against the scenario's `outcome`. A scenario without an `outcome` has to pass.
///
/// # Errors
/// The first difference between the report and the expected outcome.
pub fn check_outcome(plan: &ScenarioPlan, report: &Report) -> Result<(), OutcomeMismatch> {
    check_verdict(plan.outcome(), report)?;
    for network in plan.networks() {
        let Some(own) = report.of_network(network) else {
            continue;
        };
        let outcome = network.outcome.as_ref();
        // A network without an `outcome` may have been stopped by the expected failure of another one.
        if outcome.is_some() || !own.findings.is_empty() {
            check_verdict(outcome, own)?;
        }
        if let Some(mismatch) = outcome.and_then(|outcome| find_mismatch(outcome, network, own)) {
            return Err(mismatch);
        }
        let is_allowed = |code: &FindingCode| {
            let allowed = outcome.and_then(|outcome| outcome.allowed_codes.as_ref());
            allowed.is_some_and(|codes| codes.contains(&code.to_string()))
        };
        let is_disruption = |finding: &&Finding| {
            matches!(finding.class, Class::Infrastructure | Class::Interrupted) && finding.class != own.verdict
        };
        if let Some(other) = (own.findings.iter().filter(is_disruption)).find(|other| !is_allowed(&other.code)) {
            return Err(OutcomeMismatch::Incomplete(other.code, other.class));
        }
    }
    Ok(())
}

/// Returns the verdict by which a run counts: [`Verdict::Passed`] if it has its expected result, and otherwise the
/// reason why not. An unexpected pass is a failed expectation.
#[must_use]
pub fn effective_verdict(plan: &ScenarioPlan, report: &Report) -> Verdict {
    match check_outcome(plan, report) {
        Ok(()) => Verdict::Passed,
        Err(OutcomeMismatch::Incomplete(_, class)) => class,
        Err(_) if report.verdict == Verdict::Passed => Verdict::ExpectationFailed,
        Err(_) => report.verdict,
    }
}

fn check_verdict(outcome: Option<&Outcome>, report: &Report) -> Result<(), OutcomeMismatch> {
    let expected = outcome.map_or(Verdict::Passed, |outcome| outcome.verdict);
    if report.verdict != expected {
        return Err(OutcomeMismatch::Verdict(report.verdict, expected));
    }
    Ok(())
}

/// Returns the first difference between a report's findings and steps and the scenario's `outcome`.
fn find_mismatch(outcome: &Outcome, plan: &Plan, report: &Report) -> Option<OutcomeMismatch> {
    let (code, message) = (&outcome.code, outcome.message_contains.as_ref());
    let node = &outcome.node.clone().filter(|node| node != Outcome::ANY_NODE);
    let on_node = |finding: &Finding| node.is_none() || finding.node == *node;
    let fits = |finding: &Finding| on_node(finding) && code.as_ref().is_none_or(|code| finding.code == code.as_str());
    let matches = |finding: &Finding| fits(finding) && message.is_none_or(|text| finding.observed.contains(text));
    if (code.is_some() || node.is_some() || message.is_some()) && !report.findings.iter().any(matches) {
        let (code, node) = (
            code.as_deref().unwrap_or("any code"),
            node.as_deref().unwrap_or("any node"),
        );
        let message = prefixed(" whose message contains ", message.map(|text| format!("\"{text}\"")));
        return Some(OutcomeMismatch::MissingFinding(format!("{code} on {node}{message}")));
    }
    if let Some(mismatch) = find_undeclared(outcome, plan, report) {
        return Some(mismatch);
    }
    let allowed_codes = outcome.allowed_codes.as_ref()?;
    let is_allowed =
        |finding: &Finding| fits(finding) || (on_node(finding) && allowed_codes.contains(&finding.code.to_string()));
    // A fatal log line always accompanies the finding that it explains.
    let mut independent = report
        .findings
        .iter()
        .filter(|finding| finding.code != FindingCode::LivenessFatalError);
    if let Some(other) = independent.find(|finding| !is_allowed(finding)) {
        return Some(OutcomeMismatch::AdditionalFinding(other.code.to_string(), place(other)));
    }
    let has_finding = |step| report.findings.iter().any(|finding| finding.step == Some(step));
    let was_ended_by_invariant = report.findings.iter().any(|finding| finding.step.is_none());
    let is_expected = |state| state == StepEnd::Ok || state == StepEnd::NotReached && was_ended_by_invariant;
    let step = (report.steps.iter()).find(|step| !is_expected(step.state) && !has_finding(step.index))?;
    Some(OutcomeMismatch::Step(step.index + 1, step.title.clone()))
}

/// Returns a failure of the chain that has the code of the `outcome`, or else its verdict, but is another bug: it is
/// on another node than the named one or, if the `outcome` identifies no finding, no step can have caused it. Any
/// violation of safety on another node than the named one is another bug too.
fn find_undeclared(outcome: &Outcome, plan: &Plan, report: &Report) -> Option<OutcomeMismatch> {
    for finding in report
        .findings
        .iter()
        .filter(|finding| finding.class < Class::Infrastructure)
    {
        let has_code = outcome.code.as_ref().map(|code| finding.code == code.as_str());
        let is_alike = has_code.unwrap_or(finding.class == outcome.verdict);
        if !is_alike && finding.class != Class::SafetyViolated {
            continue;
        }
        let code = finding.code.to_string();
        match (outcome.node.as_deref(), finding.node.as_deref()) {
            (Some(named), Some(node)) if named != Outcome::ANY_NODE && named != node => {
                return Some(OutcomeMismatch::AdditionalFinding(code, place(finding)));
            }
            (None, _) if is_alike && outcome.message_contains.is_none() && !follows_step(finding, plan, report) => {
                return Some(OutcomeMismatch::Unprovoked(code, place(finding)));
            }
            _ => {}
        }
    }
    None
}

/// Whether a step that acts on the node of `finding` has begun. In a scenario that only observes the network, or whose
/// faults are random, every finding counts.
fn follows_step(finding: &Finding, plan: &Plan, report: &Report) -> bool {
    if plan.chaos.is_some() || !plan.steps.iter().any(acts) {
        return true;
    }
    // A step's own finding may be on any node that the step tests.
    let node = finding.node.as_ref().filter(|_| finding.step.is_none());
    let begun = report.steps.iter().filter(|step| step.began_ms.is_some());
    let mut acting = begun
        .filter_map(|step| plan.steps.get(step.index))
        .filter(|step| acts(step));
    acting.any(|step| match (step.action.named_nodes(), node) {
        // Any node may depend on a service.
        (Some(named), Some(node)) => named.iter().any(|name| *name == node || plan.service(name).is_some()),
        _ => true,
    })
}

/// Whether a step does something to the network. The load of the whole run is only the background of the other steps.
const fn acts(step: &Step) -> bool {
    match &step.action {
        Action::Load(load) => load.duration.is_some(),
        Action::Expect(_) | Action::Resource(_) | Action::Wait(_) | Action::Join { .. } | Action::Remote(_) => false,
        // The step of the fault has named the nodes.
        Action::Heal { .. } => false,
        _ => true,
    }
}

fn place(finding: &Finding) -> String {
    finding.node.as_deref().unwrap_or("the network").to_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};
    use trialnet_samples::run as sample;

    use super::*;

    /// Returns whether an `outcome` with these further `keys` accepts forks on `nodes`, after `begun` steps have begun.
    /// The second step of the sample kills `validator-2`.
    fn accepts(keys: serde_json::Value, begun: usize, nodes: &[Option<&str>]) -> bool {
        let mut outcome = keys;
        outcome["verdict"] = "safety-violated".into();
        let mut report = sample::violated();
        for step in &mut report.steps {
            step.began_ms = (step.index < begun).then_some(0);
        }
        report.findings.clear();
        for node in nodes {
            report.findings.push(Finding {
                node: node.map(Into::into),
                ..sample::fork()
            });
        }
        find_mismatch(&from_value(outcome).unwrap(), &sample::plan(), &report).is_none()
    }

    #[test]
    fn an_outcome_without_a_node_covers_the_nodes_that_steps_have_acted_on() {
        for keys in [json!({}), json!({ "code": "safety/fork" })] {
            for (begun, nodes, is_accepted) in [
                (2, &[Some("validator-2")][..], true),
                (2, &[None], true),
                (1, &[Some("validator-2")], false),
                (1, &[None], false),
                (3, &[Some("full-0")], false),
                (3, &[Some("validator-2"), Some("full-0")], false),
            ] {
                assert_eq!(accepts(keys.clone(), begun, nodes), is_accepted, "{begun} {nodes:?}");
            }
        }
    }

    #[test]
    fn an_outcome_that_identifies_its_finding_needs_no_step_and_covers_no_other_node() {
        for keys in [
            json!({ "node": "full-0" }),
            json!({ "node": "any" }),
            json!({ "message_contains": "00D1E5F3" }),
        ] {
            assert!(accepts(keys.clone(), 0, &[Some("full-0")]), "{keys}");
        }
        let both = [Some("validator-2"), Some("full-0")];
        assert!(!accepts(json!({ "node": "validator-2" }), 3, &both));
        assert!(accepts(json!({ "node": "any" }), 3, &both));
    }

    #[test]
    fn an_expected_violation_of_safety_covers_no_other_one_on_another_node() {
        let outcome = json!({ "verdict": "safety-violated", "code": "safety/fork", "node": "validator-2" });
        for (node, is_accepted) in [("validator-2", true), ("full-0", false)] {
            let mut report = sample::violated();
            let on = |code, node: &str| Finding {
                code,
                node: Some(node.into()),
                ..sample::fork()
            };
            report.findings = vec![
                on(FindingCode::SafetyFork, "validator-2"),
                on(FindingCode::SafetyTxLost, node),
            ];
            let mismatch = find_mismatch(&from_value(outcome.clone()).unwrap(), &sample::plan(), &report);
            assert_eq!(mismatch.is_none(), is_accepted, "{node}");
        }
    }

    #[test]
    fn outcome_checks_message_and_allowed_codes() {
        let finding = |code, observed| {
            json!({
                "code": code, "class": "expectation-failed", "node": "a", "expected": "", "observed": observed, "since_ms": 0, "faults": [], "step": 0,
            })
        };
        let step = |index, state| json!({ "index": index, "title": "t", "state": state, "observed": "" });
        let mut report: Report = from_value(json!({
            "format": 2, "verdict": "expectation-failed", "scenario": "s", "seed": 1, "backend": "local",
            "coverage": { "compared": 1, "total": 1 }, "faults": [], "timings": {},
            "findings": [finding("expect/log", "a panic"), finding("expect/tx", "silence")],
            "steps": [step(0, "failed"), step(1, "ok")],
        }))
        .unwrap();
        let wrong = |report: &Report, message_contains: &str, allowed_codes: Option<&[&str]>| {
            let outcome = json!({ "verdict": "expectation-failed", "code": "expect/log", "node": "a", "message_contains": message_contains, "allowed_codes": allowed_codes });
            find_mismatch(&from_value(outcome).unwrap(), &Plan::default(), report)
                .map_or(String::new(), |mismatch| mismatch.to_string())
        };
        assert_eq!(wrong(&report, "panic", None), "");
        assert_eq!(wrong(&report, "panic", Some(&["expect/tx"])), "");
        assert!(wrong(&report, "silence", None).contains("whose message contains"));
        assert!(wrong(&report, "panic", Some(&[])).contains("expect/tx on a"));
        report.steps[1].state = StepEnd::NotReached;
        assert!(wrong(&report, "panic", Some(&["expect/tx"])).contains("step 2"));
        report.findings[1].node = Some("b".into());
        assert!(wrong(&report, "panic", Some(&["expect/tx"])).contains("expect/tx on b"));
    }
}
