//! The `allow` key, with which a step overrules the quorum analysis.

use trialnet_model::codes::FindingCode;
use trialnet_model::codes::scenario as code;

use crate::diag::{Problem, did_you_mean};
use crate::raw;

/// The codes that the quorum analysis reports.
pub(super) const CODES: [&str; 11] = [
    code::QUORUM_CHAOS,
    code::CONTRADICTION,
    code::MAX_UNAVAILABLE,
    code::NO_ELIGIBLE_NODES,
    code::RECOVERY_IMPOSSIBLE,
    code::UNDECLARED_HALT,
    code::UNDETERMINED,
    code::ALREADY_DOWN,
    code::BOUNDS,
    code::VACUOUS_EXPECTATION,
    code::FAULT_TOO_SHORT,
];

/// Returns the codes that `step` allows. Adds an error to `problems` for each one that the analysis never reports.
pub(crate) fn read_allowed_codes(step: &raw::Step, problems: &mut impl Extend<Problem>) -> Vec<String> {
    let mut allowed = Vec::new();
    for name in step.allow.iter().flat_map(|list| &list.value) {
        let is_stall = name.value == FindingCode::LivenessStall.as_str();
        if is_stall && step.fault.0.is_none() {
            let problem = Problem::new(code::NO_EFFECT, &name.at, "only a fault can allow a stall");
            problems.extend([problem
                .label("no effect")
                .help("move this code to the step that injects the fault")]);
        }
        if is_stall || CODES.contains(&name.as_str()) {
            allowed.push(name.value.clone());
            continue;
        }
        let message = format!("`{name}` is not a code that a step can allow");
        let problem = Problem::new(code::UNKNOWN_VALUE, &name.at, message)
            .label("cannot be allowed")
            .help(did_you_mean(name, CODES));
        problems.extend([problem]);
    }
    allowed
}
