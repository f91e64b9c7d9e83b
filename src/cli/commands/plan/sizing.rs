//! Warns if a scenario's networks do not fit on this host.

use trialnet_model::{Capability, ScenarioPlan};
use trialnet_run::scheduler::{Demand, PODS_PER_KUBE_NODE};

/// The resources of a host.
#[derive(Clone, Copy)]
pub(super) struct Host {
    cpus: usize,
    memory_mb: Option<u64>,
}

impl Host {
    pub(super) fn read() -> Self {
        Self {
            cpus: std::thread::available_parallelism().map_or(1, usize::from),
            memory_mb: trialnet_host::resources::total_memory_mb(),
        }
    }
}

/// Returns a warning for each resource that is likely to run short. A cluster is assumed to run on this host, unless
/// the scenario says otherwise.
pub(super) fn check(plan: &ScenarioPlan, host: Host) -> Vec<String> {
    let in_pods = plan.backend().has(Capability::Pod);
    let Demand {
        nodes,
        idle_cpus: cpus,
        memory_mb: memory,
        ..
    } = Demand::of(plan);
    let mut warnings = Vec::new();
    if cpus > host.cpus as f64 {
        warnings.push(format!(
            "{nodes} nodes need about {cpus:.1} CPUs, but this host has {}; raise `block_time`, or use fewer nodes",
            host.cpus
        ));
    }
    if let Some(total) = host.memory_mb.filter(|total| memory > *total) {
        warnings.push(format!(
            "{nodes} nodes need about {memory} MB of memory, but this host has {total} MB"
        ));
    }
    if in_pods && nodes > PODS_PER_KUBE_NODE {
        let needed = nodes.div_ceil(PODS_PER_KUBE_NODE);
        warnings.push(format!(
            "{nodes} pods need {needed} cluster nodes at the kubelet's default pod limit"
        ));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use trialnet_model::BackendKind;

    use trialnet_model::ObserveFrom;

    use super::*;

    fn plan(full_nodes: usize, backend: BackendKind, more: &str) -> Option<ScenarioPlan> {
        let text = format!(
            "format = 2\nname = \"a\"\n[network]\nchain = \"devnode\"\n\
             groups.validator = {{ role = \"validator\", count = 4 }}\n\
             groups.full = {{ role = \"full\", count = {full_nodes} }}\n[[steps]]\nwait = \"1s\"\n{more}"
        );
        let runs =
            trialnet_scenario::load_all_text("a.toml", &text, &trialnet_run::validation_options(backend, Some(1)));
        Some(runs.ok()?.remove(0).plan)
    }

    #[test]
    fn only_a_network_that_is_too_large_gets_warnings() {
        let host = Host {
            cpus: 2,
            memory_mb: Some(2000),
        };
        let count = |nodes, backend| plan(nodes, backend, "").map(|plan| check(&plan, host).len());
        assert_eq!(count(16, BackendKind::Local), Some(0));
        assert_eq!(count(250, BackendKind::Local), Some(1));
        assert_eq!(count(251, BackendKind::Local), None);
        assert_eq!(count(996, BackendKind::Kubernetes), Some(3));
    }

    #[test]
    fn a_large_network_is_observed_from_the_cluster_by_default() {
        let from = |nodes, more| {
            plan(nodes, BackendKind::Kubernetes, more)
                .unwrap()
                .into_first()
                .kubernetes
                .observe
        };
        assert_eq!(from(16, ""), ObserveFrom::Host);
        assert_eq!(from(17, ""), ObserveFrom::Cluster);
        assert_eq!(from(17, "[observe]\nfrom = \"host\""), ObserveFrom::Host);
    }
}
