//! Validates the key `service`, which sends a step's requests through a Kubernetes Service.

use std::collections::BTreeSet;

use trialnet_model::capability::need;
use trialnet_model::codes::scenario as code;
use trialnet_model::plan::clients::KubeService;

use crate::diag::Span;
use crate::raw::At;
use crate::validate::needs::require_of_nodes;
use crate::validate::network::kubernetes::is_dns_label;
use crate::validate::phase_results::CheckedNetwork;
use crate::validate::reporter::Reporter;

/// Validates `NAME` or `NAME:PORT`. `conflicts` are the keys that the step cannot have with it, if it has them.
pub(crate) fn validate_kube_service(
    net: &CheckedNetwork,
    service: &At<String>,
    conflicts: &[Option<&Span>],
    out: &mut Reporter<'_>,
) -> Option<KubeService> {
    require_of_nodes(
        net,
        &[],
        &[need::SERVICE, need::CLIENT_POD],
        "`service`",
        &service.key,
        out,
    )?;
    require_one_cluster(net, &service.key, out)?;
    if let Some(at) = conflicts.iter().flatten().next() {
        let key = out.text(at);
        let message = format!("`{key}` cannot be combined with `service`: the Service chooses the node");
        let help = format!("remove either `{key}` or `service`");
        return out.reject(code::NO_EFFECT, at, message, "conflicting key", help);
    }
    let (name, port) = match service.split_once(':') {
        Some((name, port)) => (name, Some(port)),
        None => (service.as_str(), None),
    };
    if !is_dns_label(name) || !port.is_none_or(is_dns_label) {
        let message = format!("\"{service}\" is not the name of a Service");
        let help = "write the name of a Service in the run's namespace, such as \"rpc\", or \"rpc:8545\" with its port";
        return out.reject(code::BAD_NAME, &service.at, message, "invalid name", help);
    }
    Some(KubeService {
        name: name.to_owned(),
        port: port.map(str::to_owned),
    })
}

/// Rejects the key at `span`, which needs the client pod, if the network has pods in several clusters.
pub(crate) fn require_one_cluster(net: &CheckedNetwork, span: &Span, out: &mut Reporter<'_>) -> Option<()> {
    let nodes = net.plan.network.nodes.iter();
    let contexts: BTreeSet<_> = nodes.map(|node| net.plan.kubernetes.context_of(&node.name)).collect();
    if contexts.len() <= 1 {
        return Some(());
    }
    let message = format!(
        "`{}` is not supported for a network in several clusters",
        out.text(span)
    );
    let help = "run all groups of the network in one cluster";
    out.reject(code::UNSUPPORTED, span, message, "needs one cluster", help)
}

#[cfg(test)]
mod tests {
    use trialnet_model::{BackendKind, Plan};

    use super::*;
    use crate::validate::tests::{load_text, options};
    use crate::{Diagnostics, Options};

    fn load(backend: BackendKind, step: &str) -> Result<Plan, Diagnostics> {
        let text = format!("[network]\nchain = \"devnode\"\nvalidators = 4\n[[steps]]\n{step}");
        load_text("test.toml", &text, &Options { backend, ..options() })
    }

    #[test]
    fn a_service_needs_a_cluster_and_chooses_the_node_itself() {
        let rpc = |keys| format!("expect.rpc = {{ request = '/status#/result', matches = '.', {keys} }}");
        let send = |keys| format!("load = {{ rate = 1, for = '5s', service = 'rpc', {keys} }}");
        let plan = load(BackendKind::Kubernetes, &rpc("service = 'rpc:http'")).unwrap();
        assert_eq!(plan.kube_services().next().unwrap().port.as_deref(), Some("http"));
        assert!(plan.needs_client_pod());
        for (backend, step, code) in [
            (BackendKind::Local, rpc("service = 'rpc'"), code::UNSUPPORTED),
            (BackendKind::Kubernetes, rpc("service = 'rpc.other'"), code::BAD_NAME),
            (
                BackendKind::Kubernetes,
                rpc("service = 'rpc', nodes = 'all'"),
                code::NO_EFFECT,
            ),
            (BackendKind::Kubernetes, send("nodes = 'all'"), code::NO_EFFECT),
        ] {
            let diagnostics = load(backend, &step).expect_err(&step);
            let codes: Vec<_> = diagnostics.problems().iter().map(|problem| problem.code).collect();
            assert_eq!(codes, [code], "{step}: {diagnostics}");
        }
    }
}
