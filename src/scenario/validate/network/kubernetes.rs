//! Validates Kubernetes settings: the cluster, pod resources, and attached pods.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use trialnet_chain::ChainSet;
use trialnet_model::capability::{Need, need};
use trialnet_model::codes::scenario as code;
use trialnet_model::kubernetes::labels;
use trialnet_model::kubernetes::quantity::Quantity;
use trialnet_model::{
    Attach, AttachGroup, Isolation, Kubernetes, LinkFaults, NodeName, ObserveFrom, PullSecret, Resources,
};

use crate::diag::Span;
use crate::raw::{self, At, Named, OptionalKey as _};
use crate::validate::chain::query::{describe_query_needing_host, find_port};
use crate::validate::needs::most_restricted_kind;
use crate::validate::phase_results::CheckedNetwork;
use crate::validate::reporter::Reporter;

/// The largest network that is observed from the host by default.
const MAX_OBSERVED_FROM_HOST: usize = 20;

/// The needs of a feature that adds pods which connect to the nodes.
const HELPER_POD_NEEDS: &[Need] = &[need::CLUSTER, need::STABLE_ADDRESSES];

/// Validates `[backend.kubernetes]`.
pub(super) fn validate_kubernetes(raw: &raw::Scenario, out: &mut Reporter<'_>) -> Kubernetes {
    let Some(table) = raw.backend.as_ref().and_then(|backend| backend.kubernetes.as_ref()) else {
        return Kubernetes::default();
    };
    out.require_non_empty(&[&table.context, &table.cluster, &table.node_image, &table.agent_image]);
    if let Some(name) = &table.storage_class {
        check_object_name(name, 253, out);
    }
    if let Some(name) = &table.namespace {
        check_object_name(name, 63, out);
    }
    let storage = table
        .storage
        .as_ref()
        .filter(|size| check_quantity(size, "`storage`", Quantity::mebibytes(1), out).is_some());
    let mut kubernetes = Kubernetes {
        provider: table.provider.value(),
        context: table.context.value(),
        cluster: table.cluster.value(),
        node_image: table.node_image.value(),
        storage_class: table.storage_class.value(),
        storage: storage.map(|size| size.value.clone()),
        pull_policy: table.pull_policy.value(),
        agent_image: table.agent_image.value(),
        pull_secrets: validate_pull_secrets(table.pull_secrets.as_ref().map_or(&[], |list| list.as_slice()), out),
        quota: validate_quota(table.quota.as_ref(), out),
        namespace: table.namespace.value(),
        cluster_file: raw.cluster.as_ref().and_then(|cluster| cluster.file.value()),
        isolation: table.isolation.value().unwrap_or_default(),
        allow_egress: validate_allow_egress(table, out),
        node_ports: table.node_ports.value().unwrap_or_default(),
        omits_disruption_budget: table.disruption_budget.value() == Some(false),
        ..Kubernetes::default()
    };
    for (binary, replacement) in table.images.iter().flat_map(|images| &images.value.0) {
        let raw::ReplacementTable { image, program, .. } = &replacement.value.0;
        out.require_non_empty(&[image, program]);
        if let Some(image) = image.value() {
            kubernetes.images.insert(binary.value.clone(), image);
        }
        if let Some(program) = program.value() {
            kubernetes.image_programs.insert(binary.value.clone(), program);
        }
    }
    if let Some(method) = &table.link_faults {
        kubernetes.link_faults = validate_link_faults(method, raw.network.as_deref(), out).unwrap_or_default();
    }
    if let Some(key) = table.dial_by_name.as_ref().filter(|key| key.value)
        && out
            .require_of_backend(need::CLUSTER, "`dial_by_name`", &key.key)
            .is_some()
    {
        if table.link_faults.value() == Some(LinkFaults::Proxies) {
            let message = "nodes that dial by name bypass the link proxies";
            out.report(
                code::KUBERNETES,
                &key.key,
                message,
                "needs packet rules",
                "remove `link_faults`",
            );
        }
        kubernetes.dial_by_name = true;
        kubernetes.link_faults = LinkFaults::Packets;
    }
    kubernetes
}

/// Returns the destinations of `allow_egress`: address ranges in their canonical form, and namespaces.
fn validate_allow_egress(table: &raw::Kubernetes, out: &mut Reporter<'_>) -> Vec<String> {
    let Some(list) = &table.allow_egress else {
        return Vec::new();
    };
    if table.isolation.value() == Some(Isolation::None) {
        let message = "`allow_egress` needs a NetworkPolicy, but `isolation` is \"none\"";
        out.report(
            code::KUBERNETES,
            &list.key,
            message,
            "no effect",
            "remove one of the two keys",
        );
    }
    let mut destinations = Vec::new();
    for entry in &list.value {
        let text = &entry.value;
        if let Ok(range) = text
            .parse::<IpNet>()
            .or_else(|_| text.parse::<IpAddr>().map(IpNet::from))
        {
            destinations.push(range.trunc().to_string());
            continue;
        }
        if text.contains(['.', ':', '/']) {
            let message = format!("\"{text}\" is neither an address range nor the name of a namespace");
            let help = "write a range such as \"10.20.0.0/16\"; a NetworkPolicy cannot match a host name";
            out.report(code::KUBERNETES, &entry.at, message, "invalid destination", help);
        } else {
            check_object_name(entry, 63, out);
        }
        destinations.push(text.clone());
    }
    destinations
}

fn validate_link_faults(
    method: &At<LinkFaults>,
    network: Option<&raw::Network>,
    out: &mut Reporter<'_>,
) -> Option<LinkFaults> {
    let feature = format!("`link_faults = {}`", out.text(&method.at));
    let kind = most_restricted_kind(network?, out);
    match method.value {
        LinkFaults::Packets => out.require_of_backend(need::PACKETS, &feature, &method.at)?,
        LinkFaults::Proxies => out.require_of_kind(kind, &[need::PROXIES], &feature, &method.at)?,
    }
    Some(method.value)
}

/// Rejects a `feature` that adds pods which connect to the nodes, unless the network can have them.
pub(crate) fn require_helper_pods(
    net: &CheckedNetwork,
    feature: &str,
    span: &Span,
    out: &mut Reporter<'_>,
) -> Option<()> {
    out.require_of_kind(net.plan.default_node_kind(), HELPER_POD_NEEDS, feature, span)
}

/// Validates `[observe]`, and returns where the observer runs.
pub(crate) fn validate_observe(net: &CheckedNetwork, raw: &raw::Scenario, out: &mut Reporter<'_>) -> ObserveFrom {
    let Some(from) = raw.observe.as_ref().and_then(|observe| observe.from.as_ref()) else {
        if prefers_cluster_observer(net, out.options.chains) {
            return ObserveFrom::Cluster;
        }
        return ObserveFrom::default();
    };
    if from.value == ObserveFrom::Cluster
        && require_helper_pods(net, "an in-cluster observer", &from.at, out).is_some()
        && let Some(message) = describe_query_needing_host(net)
    {
        out.report(code::QUERY, &from.at, message, "not supported", "use `from = \"host\"`");
    }
    from.value
}

/// Returns whether the network is too large to poll through port-forwards, and can have an in-cluster observer.
fn prefers_cluster_observer(net: &CheckedNetwork, chains: &ChainSet) -> bool {
    let plan = &net.plan;
    // The agent may lack the chains of a test binary.
    !chains.has_own_chains()
        && plan.backend.properties().forwards_ports
        && plan.network.nodes.len() > MAX_OBSERVED_FROM_HOST
        && plan.default_node_kind().check(HELPER_POD_NEEDS).is_ok()
        && plan.kubernetes.contexts.is_empty()
        && describe_query_needing_host(net).is_none()
}

/// Validates pull secrets. They are copied into one namespace, so their names must be unique.
fn validate_pull_secrets(list: &[At<String>], out: &mut Reporter<'_>) -> Vec<PullSecret> {
    let mut secrets: Vec<PullSecret> = Vec::new();
    for text in list {
        let secret = PullSecret::of(text);
        // Leave room for the prefix that is added to the copy's name.
        if !is_object_name(&secret.namespace, 63) || !is_object_name(&secret.name, 240) {
            let message = format!("invalid Secret name \"{text}\"");
            let help = "write \"namespace/name\", or \"name\" for the `default` namespace, using lower-case \
                        letters, digits and dashes";
            out.report(code::KUBERNETES, &text.at, message, "invalid name", help);
        } else if let Some(other) = secrets.iter().find(|other| other.name == secret.name) {
            let message = format!("{secret} and {other} would have the same name in the run's namespace");
            let help = "copy one of the two Secrets to a different name, and list the copy instead";
            out.report(code::KUBERNETES, &text.at, message, "duplicate name", help);
        } else {
            secrets.push(secret);
        }
    }
    secrets
}

fn validate_quota(quota: Option<&At<Named<String>>>, out: &mut Reporter<'_>) -> BTreeMap<String, String> {
    for (name, amount) in quota.into_iter().flat_map(|quota| &quota.0) {
        if name.is_empty() || !name.chars().all(|c| c.is_ascii_alphanumeric() || "-_./".contains(c)) {
            let message = format!("invalid quota resource name \"{name}\"");
            let help = "use a Kubernetes resource name, for example `requests.cpu`, `limits.memory` or `pods`";
            out.report(code::KUBERNETES, &name.at, message, "invalid name", help);
        }
        check_quantity(amount, &format!("`{name}`"), Quantity::ZERO, out);
    }
    Named::to_map(quota)
}

/// Validates a group's resource requests and limits.
pub(super) fn validate_resources(resources: Option<&At<raw::Resources>>, out: &mut Reporter<'_>) -> Resources {
    let Some(resources) = resources else {
        return Resources::default();
    };

    // The minimums are Kubernetes' CPU precision and the least memory in which a container can start.
    for (request, limit, name, least) in [
        (&resources.cpu, &resources.cpu_limit, "cpu", Quantity::millis(1)),
        (
            &resources.memory,
            &resources.memory_limit,
            "memory",
            Quantity::mebibytes(4),
        ),
    ] {
        let requested = check_resource(request.as_ref(), name, least, out);
        let max = check_resource(limit.as_ref(), &format!("{name}_limit"), least, out);
        if let (Some(requested), Some(max), Some(at)) = (requested, max, request)
            && requested > max
        {
            let message = format!("`{name}` is greater than `{name}_limit`");
            let help = "lower the request, or raise the limit";
            out.report(code::KUBERNETES, &at.at, message, "exceeds the limit", help);
        }
    }

    Resources {
        cpu: resources.cpu.as_deref().map(|text| to_kubernetes_unit(text)),
        memory: resources.memory.as_deref().map(|text| to_kubernetes_unit(text)),
        cpu_limit: resources.cpu_limit.as_deref().map(|text| to_kubernetes_unit(text)),
        memory_limit: resources.memory_limit.as_deref().map(|text| to_kubernetes_unit(text)),
    }
}

/// Validates the amount in the key `name` of a group's resources.
fn check_resource(text: Option<&At<String>>, name: &str, least: Quantity, out: &mut Reporter<'_>) -> Option<Quantity> {
    let text = text?;
    check_quantity(&text.with(to_kubernetes_unit(text)), &format!("`{name}`"), least, out)
}

/// Validates `attach`, which selects existing pods.
pub(super) fn validate_attach(attach: &At<raw::Attach>, out: &mut Reporter<'_>) -> Option<Attach> {
    out.require_of_backend(need::CLUSTER, "`attach`", &attach.key)?;
    if let Some(namespace) = &attach.namespace {
        check_object_name(namespace, 63, out);
    }
    if let Some(selector) = &attach.selector {
        check_label_selector(selector, out);
    }
    let rpc_port = match &attach.rpc_port {
        Some(port) => Some(u16::try_from(out.number_in_range(port, "rpc_port", 1, 65_535)?).ok()?),
        None => None,
    };
    let mut ports = std::collections::BTreeMap::new();
    for (name, number) in attach.ports.iter().flat_map(|ports| &ports.0) {
        let number = out.number_in_range(number, name, 1, 65_535)?;
        ports.insert(name.value.clone(), u16::try_from(number).ok()?);
    }
    Some(Attach {
        ports,
        namespace: attach.namespace.value()?,
        selector: attach.selector.value().unwrap_or_default(),
        rpc_port,
        parts: Vec::new(),
    })
}

/// Checks that the chain has the ports that `attach.ports` names.
pub(super) fn check_attached_ports(
    net: &CheckedNetwork,
    attach: Option<&At<raw::Attach>>,
    out: &mut Reporter<'_>,
) -> Option<()> {
    let ports = attach?.ports.as_ref()?;
    let layout = net.chain?.layout(&net.plan.network);
    for (name, _) in &ports.0 {
        find_port(name, &layout, out)?;
    }
    Some(())
}

pub(super) fn check_label_selector(text: &At<String>, out: &mut Reporter<'_>) {
    let message = match labels::parse(text) {
        Ok(_) if !text.trim().is_empty() => return,
        Ok(_) => "the label selector must not be empty".to_owned(),
        Err(error) => error.to_string(),
    };
    let help = "use Kubernetes label selector syntax, for example \"app=node,tier!=seed\"";
    out.report(code::KUBERNETES, &text.at, message, "invalid label selector", help);
}

/// Validates the groups' pod selectors. Either every group has one, or none does and `attach.selector` is set.
pub(super) fn validate_group_selectors(
    net: &CheckedNetwork,
    attach: Option<&At<raw::Attach>>,
    groups: &Named<raw::Group>,
    out: &mut Reporter<'_>,
) -> Vec<AttachGroup> {
    let Some(attach) = attach else {
        let own_pods = groups.0.iter().filter(|(_, group)| !group.present.has("deploy"));
        for text in own_pods.filter_map(|(_, group)| group.selector.as_ref()) {
            let message = "`selector` requires `attach` or `deploy`, because it selects your own pods".to_owned();
            let help = "remove `selector`, or add `attach = { namespace = \"chain\" }`";
            out.report(code::KUBERNETES, &text.key, message, "no effect without `attach`", help);
        }
        return Vec::new();
    };
    let mut parts = Vec::new();
    let mut without = None;
    for (name, group) in &groups.0 {
        match group.selector.clone() {
            Some(text) => {
                check_label_selector(&text, out);
                let members = net.plan.network.nodes.iter().filter(|node| node.group == name.value);
                parts.push(AttachGroup {
                    selector: text.value,
                    nodes: members.map(|node| node.name.clone()).collect(),
                });
            }
            None => without = without.or(Some(name)),
        }
    }
    match without {
        Some(name) if !parts.is_empty() => {
            let message = format!("group `{name}` has no `selector`, but other groups do");
            let help = "set `selector` on every group, or on none to assign the pods by name";
            out.report(code::KUBERNETES, &name.at, message, "missing `selector`", help);
        }
        Some(_) if !attach.present.has("selector") => {
            let message = "`attach` requires a `selector`".to_owned();
            let help = "add `selector = \"app=node\"`, or set one on every group";
            out.report(code::KUBERNETES, &attach.key, message, "missing `selector`", help);
        }
        _ => {}
    }
    parts
}

/// Returns the kubeconfig context of each node whose group has `context`.
pub(super) fn validate_group_contexts(
    net: &CheckedNetwork,
    groups: &Named<raw::Group>,
    out: &mut Reporter<'_>,
) -> BTreeMap<NodeName, String> {
    let mut contexts = BTreeMap::new();
    for (name, group) in &groups.0 {
        let Some(context) = &group.context else { continue };
        require_helper_pods(net, "`context`", &context.key, out);
        out.require_non_empty(&[&group.context]);
        let members = net.plan.network.nodes.iter().filter(|node| node.group == name.value);
        contexts.extend(members.map(|node| (node.name.clone(), context.value.clone())));
    }
    contexts
}

pub(crate) fn check_object_name(name: &At<String>, longest: usize, out: &mut Reporter<'_>) {
    if !is_object_name(name, longest) {
        let message = format!("invalid Kubernetes object name \"{name}\"");
        let help = "use lower-case letters, digits and dashes, starting and ending with a letter or digit";
        out.report(code::KUBERNETES, &name.at, message, "invalid name", help);
    }
}

/// Writes a number of bytes such as "256 MiB", as a bound has it, in the notation of Kubernetes: "256Mi".
fn to_kubernetes_unit(text: &str) -> String {
    match text.strip_suffix('B') {
        Some(without_unit) => without_unit.replace(' ', ""),
        None => text.to_owned(),
    }
}

/// Parses `text`, the value of the key `name`, as a Kubernetes quantity. Rejects a value below the minimum `least`.
pub(crate) fn check_quantity(
    text: &At<String>,
    name: &str,
    least: Quantity,
    out: &mut Reporter<'_>,
) -> Option<Quantity> {
    let (message, help) = match Quantity::parse(text) {
        Some(value) if value >= least => return Some(value),
        Some(_) => (
            format!("{name} must be at least {least}, found {text}"),
            "use a larger value; for memory, `Mi` means mebibytes and `m` means thousandths of a byte",
        ),
        None => (
            format!("invalid quantity \"{text}\""),
            "use a Kubernetes quantity, such as \"50m\" or \"2\" for CPU and \"128Mi\" or \"1Gi\" for memory",
        ),
    };
    out.report(code::KUBERNETES, &text.at, message, "invalid quantity", help);
    None
}

/// Returns whether `name` is a valid object name (RFC 1123): a DNS label if `longest` is at most 63, otherwise a DNS
/// subdomain.
fn is_object_name(name: &str, longest: usize) -> bool {
    name.len() <= longest && (longest > 63 || !name.contains('.')) && name.split('.').all(is_dns_label)
}

/// Returns whether `text` is an RFC 1123 DNS label.
pub(in crate::validate) fn is_dns_label(text: &str) -> bool {
    (1..=63).contains(&text.len())
        && text
            .chars()
            .all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-')
        && text.trim_matches('-') == text
}

#[cfg(test)]
mod tests {
    use crate::validate::tests::load;

    fn is_accepted(resources: &str) -> bool {
        load(&format!(
            "[network]\nchain = 'devnode'\ngroups.validator = {{ count = 4, resources = {{ {resources} }} }}"
        ))
        .is_ok()
    }

    #[test]
    fn a_request_may_equal_its_limit_in_another_spelling() {
        assert!(is_accepted("cpu = '700m', cpu_limit = '0.7'"));
        assert!(!is_accepted("cpu = '701m', cpu_limit = '0.7'"));
    }

    #[test]
    fn a_quantity_that_the_backend_cannot_read_is_rejected() {
        assert!(is_accepted("memory = '1e9'"));
        assert!(!is_accepted("memory = '1e99'"));
    }
}
