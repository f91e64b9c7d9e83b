//! Makes the fault injectors report success without acting, by rewriting trialnet's requests to them. Tests use this to
//! check that trialnet detects a fault that had no effect or was not reverted.

use serde_json::{Value, json};

/// The environment variable that selects the malfunction: `cut-nothing` (no link, packet or mount fault is injected),
/// `heal-nothing` (link faults are not reverted), `pause-nothing`, `resume-nothing`, `skew-nothing` or `disk-nothing`.
const VARIABLE: &str = "TRIALNET_TAMPER";

/// Returns `request`, or a request that does nothing if [`VARIABLE`] disables this kind of request.
pub(crate) fn rewrite(request: Value) -> Value {
    let has = |variant: &str| request.get(variant).is_some();
    match std::env::var(VARIABLE).unwrap_or_default().as_str() {
        "cut-nothing" if has("Apply") || has("Mount") => json!({ "Apply": { "lease": 1, "pods": [] } }),
        "cut-nothing" if has("SetLinks") => json!("Renew"),
        "heal-nothing" if request["SetLinks"] == json!({ "shapes": [], "rates": [] }) => json!("Renew"),
        "pause-nothing" if request["Node"]["request"] == "Pause" => json!("Renew"),
        "resume-nothing" if request["Node"]["request"] == "Resume" => json!("Renew"),
        "skew-nothing" if request["Node"]["request"].get("SkewClock").is_some() => json!("Renew"),
        "disk-nothing" if has("SetFaults") || has("ControlDisk") => json!({ "SetFaults": [[], 1] }),
        _ => request,
    }
}
