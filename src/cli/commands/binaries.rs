//! The checks of `trialnet doctor FILE` that every version of the scenario has a binary or an image.

use trialnet_agent::binary::find_binary;
use trialnet_model::spec::Program;
use trialnet_model::{BackendKind, Node, Plan};

use super::doctor::Check;

/// Returns one check per binary that the plans run, at the start or after an upgrade. `host_binaries` is whether the
/// backend can run a binary from this host.
pub(super) fn checks(plans: &[Plan], host_binaries: bool) -> Vec<Check> {
    let mut checks = Vec::new();
    for plan in plans.iter().filter(|plan| plan.network.attach.is_none()) {
        let adapter = trialnet_chain::adapter(&plan.network.chain);
        let upgraded = plan.upgrades().filter_map(|(_, upgrade)| {
            Some(Node {
                version: upgrade.to.clone(),
                ..plan.network.nodes.first()?.clone()
            })
        });
        for node in plan.network.nodes.iter().cloned().chain(upgraded) {
            let node_checks: Vec<Check> = match adapter.programs(plan, &node) {
                Ok(programs) => (programs.iter())
                    .filter_map(|(name, program)| check(name, program, plan.backend, host_binaries))
                    .collect(),
                Err(error) => vec![failed(&format!("version {}", node.version), "no binary", error.reason)],
            };
            for check in node_checks {
                if !checks.contains(&check) {
                    checks.push(check);
                }
            }
        }
    }
    checks
}

/// Checks that a binary or an image is available. Returns `None` for trialnet's own binary.
fn check(name: &str, program: &Program, backend: BackendKind, host_binaries: bool) -> Option<Check> {
    let Program::Chain {
        binary,
        image,
        hint,
        table,
        ..
    } = program
    else {
        return None;
    };
    let in_pods = backend == BackendKind::Kubernetes;
    let path = binary.as_deref().filter(|_| host_binaries).and_then(find_binary);
    let image = image.as_ref().filter(|_| in_pods);
    let image = image.map(|image| format!("image {image}, which the cluster must have or be able to pull"));
    if let Some(detail) = path.map(|path| path.display().to_string()).or(image) {
        return Some(Check {
            name: name.to_owned(),
            ok: true,
            optional: false,
            detail,
            help: None,
        });
    }
    let missing = format!("the binary {} was not found", binary.as_deref().unwrap_or_default());
    Some(match (in_pods, host_binaries) {
        (false, _) => failed(name, &missing, hint.clone()),
        (true, true) => failed(
            name,
            &format!("{missing}, and there is no image"),
            format!("{hint}; or set `image` in {table}"),
        ),
        (true, false) => failed(
            name,
            "there is no image, and a binary cannot be loaded into this cluster",
            format!("build one with `trialnet image`, push it, and set `image` in {table}"),
        ),
    })
}

fn failed(name: &str, detail: &str, help: String) -> Check {
    Check {
        name: name.to_owned(),
        ok: false,
        optional: false,
        detail: detail.to_owned(),
        help: Some(help),
    }
}
