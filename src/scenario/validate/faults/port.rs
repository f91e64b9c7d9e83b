//! The key `port` of `delay` and `isolate`, which turns them into faults on the clients of one port.

use trialnet_chain::RPC;
use trialnet_model::fault::port::PortShape;

use super::prelude::*;
use crate::validate::steps::kube_service::require_one_cluster;

/// Returns the fault that gives `port` of the targets this `shape`. `description` is that of [`Lowered`].
pub(super) fn lower(
    step: &FaultStep<'_>,
    port: &At<String>,
    shape: PortShape,
    description: String,
    out: &mut Reporter<'_>,
) -> Option<Lowered> {
    if let Some((key, at)) = step.shared.present.among(&["between", "on_restart"]).first() {
        let message = format!("`{key}` cannot be combined with `port`");
        let help = "remove it; the fault acts on all clients of the port of `nodes`, also after a restart";
        return out.reject(code::NO_EFFECT, at, message, "conflicting key", help);
    }
    let plan = &step.net.plan;
    if plan.network.peer_port_names().contains(&port.as_str()) {
        let message = format!("`{port}` is a peer port, and `port` selects a port for clients");
        let help = "remove `port`; without it, the fault acts on the links between the nodes";
        return out.reject(code::UNSUPPORTED, &port.at, message, "a peer port", help);
    }
    let layout = step.net.chain?.layout(&plan.network);
    let client_ports = layout.ports.iter().filter(|known| !known.is_peer);
    out.find_name(
        code::UNKNOWN_VALUE,
        "port",
        port,
        client_ports.clone().map(|known| &*known.name),
    )?;
    let is_shared = client_ports
        .into_iter()
        .any(|known| known.name == port.value && known.wildcard_bind);
    if is_shared && !plan.network_has(Capability::Pod) {
        let message = format!("the nodes bind `{port}` on all addresses of the host, so no proxy can precede it");
        return out.reject_on_chain(&port.at, message, "use `--backend kubernetes`");
    }
    if plan
        .network
        .queries()
        .is_some_and(|queries| queries.polls_with_commands())
    {
        let message = "the nodes are polled with commands, which the fault would affect like any client";
        return out.reject_on_chain(&port.at, message, "use requests in the definition's `[queries]`");
    }
    require_one_cluster(step.net, &port.key, out)?;
    Some(Lowered {
        selected_by: Some(port.with(())),
        ..Lowered::new(Disruption::Port(port.value.clone(), shape), description)
    })
}

/// Rejects a fault on a port through which a target may get its signatures. The quorum analysis would count its vote.
pub(super) fn check_signers(step: &FaultStep<'_>, port: Option<&At<String>>, fault: &Fault, out: &mut Reporter<'_>) {
    let Some(port) = port.filter(|port| port.value != RPC) else {
        return;
    };
    for service in &step.net.plan.services {
        if let Some(node) = service
            .required_by
            .iter()
            .find(|node| fault.targets.nodes().contains(node))
        {
            let name = &service.name;
            let message = format!("`{node}` needs the service `{name}` for consensus, which may use this port");
            let help = format!("target other nodes, or use `pause = {{ nodes = \"{name}\" }}`");
            out.report(code::SERVICE, &port.at, message, "may stop the node's votes", help);
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Diagnostics;

    fn load(step: &str) -> Result<Plan, Diagnostics> {
        crate::validate::tests::load(&format!(
            "name = \"port\"\n[network]\nchain = \"devnode\"\nvalidators = 4\n[[steps]]\n{step}"
        ))
    }

    #[test]
    fn a_fault_on_a_port_affects_no_link_and_no_vote() {
        let plan = load(r#"isolate = { nodes = ["validator-0", "validator-1"], port = "rpc", for = "5s" }"#).unwrap();
        let (_, fault) = plan.faults().next().unwrap();
        assert_eq!(fault.disruptions, [Disruption::Port("rpc".into(), PortShape::CUT)]);
        let impact = fault.impact();
        assert!(impact.acts_on_clients() && !impact.acts_on_links() && !impact.may_stop_following());
        assert_eq!(Vec::from_iter(plan.port_fault_nodes()), ["validator-0", "validator-1"]);
        assert!(plan.needs_client_pod());
        let backend = trialnet_model::BackendKind::Local;
        assert!(!Plan { backend, ..plan }.needs_client_pod());
    }

    #[test]
    fn keys_that_do_not_fit_a_port_are_rejected() {
        for (keys, code) in [
            (r#"port = "rcp""#, code::UNKNOWN_VALUE),
            (r#"port = "p2p""#, code::UNSUPPORTED),
            (r#"port = "rpc", pick = "leader""#, code::PICK),
            (
                r#"port = "rpc", between = ["validator-0", "validator-1"]"#,
                code::NO_EFFECT,
            ),
            (r#"port = "rpc", regions = { all = "all" }"#, code::NO_EFFECT),
        ] {
            let diagnostics = load(&format!("delay = {{ latency = \"1s\", {keys} }}")).expect_err(keys);
            let codes: Vec<_> = diagnostics.problems().iter().map(|problem| problem.code).collect();
            assert_eq!(codes, [code], "{keys}: {diagnostics}");
        }
    }
}
