//! Connects each [`BackendKind`] to its crate.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use tokio::sync::mpsc::UnboundedSender;
use trialnet_backend::Deployer;
use trialnet_engine::Keep;
use trialnet_host::env;
use trialnet_kubernetes::access::Feature;
use trialnet_kubernetes::kube_nodes::KubeNodeDemand;
use trialnet_kubernetes::{CreatedCluster, KubernetesOptions};
use trialnet_local::{Local, LocalOptions};
use trialnet_model::Ms;
use trialnet_model::fault::Mechanism;
use trialnet_model::quorum::ConsensusModel;
use trialnet_model::quorum::effects::nets_of;
use trialnet_model::record::Record;
use trialnet_model::{
    Action, BackendKind, Capability, Disruption, Isolation, KubeNodeAction, NodeName, Persistence, Plan, ProcessAction,
    Removal, ScenarioPlan, Start, quorum,
};
use trialnet_state::StateDir;

use crate::options::RunOptions;

/// The default lease: a fault in a cluster is reverted if trialnet does not renew it for this long, as after a crash.
const LEASE: Ms = Ms::secs(10);

fn lease() -> Ms {
    let configured = env::lease().unwrap_or_else(|error| {
        tracing::warn!("{error}; using the default of {LEASE}");
        None
    });
    configured.unwrap_or(LEASE)
}

/// Creates the backend for the network of `scenario` at `position`, without starting anything. `run_ids` has the ID of
/// each network. The backend sends its records to `records`.
pub(crate) fn create_deployer(
    scenario: &ScenarioPlan,
    position: usize,
    run_ids: &[String],
    run_dir: &Path,
    options: &RunOptions,
    created_cluster: &CreatedCluster,
    records: UnboundedSender<Record>,
) -> Arc<dyn Deployer> {
    let plan = &scenario.networks()[position];
    let run_id = &run_ids[position];
    match plan.backend {
        // The simulated backend is not part of the product. Its tests pass it to the engine themselves.
        BackendKind::Local | BackendKind::Memory => {
            let mut local = LocalOptions::new(options.exe.clone(), run_dir.into(), run_id.into());
            local.scenario = plan.title();
            local.fuse_nodes = plan.fuse_nodes();
            local.port_fault_nodes = plan.port_fault_nodes();
            local.unconfined_components = trialnet_chains::unconfined_components(&plan.network);
            local.keeps_homes = options.keep == Keep::Always;
            if local.keeps_homes || plan.network.data.state_dir.is_some() {
                local.orphan_limits = plan.timeouts.stop_limits();
            }
            if let Some(state_dir) = &plan.network.data.state_dir {
                let homes = StateDir::homes(state_dir);
                local.lasting_homes = plan
                    .lasting_names()
                    .map(|name| (name.clone(), homes.join(name)))
                    .collect();
                local.kill_list = Some(StateDir::kill_list(state_dir));
                local.address_seed = Some(plan.seed.wrapping_add(position as u64));
            }
            Arc::new(Local::new(local, records))
        }
        BackendKind::Kubernetes => {
            let options = KubernetesOptions {
                related_runs: run_ids.to_vec(),
                created_cluster: created_cluster.clone(),
                ..kubernetes_options(plan, run_id, run_dir, options)
            };
            trialnet_kubernetes::create_deployer(scenario, plan, options, records)
        }
    }
}

/// Returns how a backend implements `mechanism`; `None` if it does not.
pub const fn describe_mechanism(backend: BackendKind, mechanism: Mechanism) -> Option<&'static str> {
    match backend {
        BackendKind::Local | BackendKind::Memory => trialnet_local::describe_mechanism(mechanism),
        BackendKind::Kubernetes => Some(trialnet_kubernetes::capabilities::describe_mechanism(mechanism)),
    }
}

/// Returns the settings of the Kubernetes backend for a run with one network.
pub fn kubernetes_options(plan: &Plan, run_id: &str, run_dir: &Path, options: &RunOptions) -> KubernetesOptions {
    let (voting, min_available) = min_available(plan).unzip();
    KubernetesOptions {
        has_own_chains: trialnet_chains::Registry::current().has_own_chains(),
        exe: options.exe.clone(),
        run_dir: run_dir.to_owned(),
        run_id: run_id.to_owned(),
        related_runs: Vec::new(),
        scenario: plan.title(),
        settings: plan.kubernetes.clone(),
        flags: options.cluster.clone(),
        created_cluster: CreatedCluster::default(),
        persistence: plan.network.persistence,
        needs_claims: needs_claims(plan),
        fault_lease: lease(),
        start: plan.timeouts.start,
        voting: voting.unwrap_or_default(),
        min_available,
        features: used_features(plan),
        agent_requirements: plan.agent_requirements(),
        dedicated: plan.dedicated_nodes(),
        kube_node_demand: KubeNodeDemand::default(),
        fuse_nodes: plan.fuse_nodes(),
        outages: plan.has_cluster_outage(),
    }
}

fn needs_claims(plan: &Plan) -> bool {
    let chain = trialnet_chains::chain_by_name(&plan.network.chain);
    trialnet_kubernetes::needs_claims(plan, &chain.definition(&plan.network))
}

/// Returns the features with permissions of their own that a plan uses. A step that is sent later may need others.
pub fn used_features(plan: &Plan) -> BTreeSet<Feature> {
    let mut used = BTreeSet::new();
    for fault in plan.every_fault() {
        for disruption in fault.disruptions().iter() {
            let feature = match disruption {
                Disruption::Process(ProcessAction::RemovePod(Removal::Evict))
                | Disruption::KubeNode(KubeNodeAction::Drain) => Feature::Eviction,
                Disruption::Process(ProcessAction::RemovePod(_)) => Feature::PodDeletion,
                _ => continue,
            };
            used.insert(feature);
        }
    }
    let evicts = plan
        .steps
        .iter()
        .any(|step| matches!(step.action, Action::Evict { .. }));
    let has_own_pods = plan
        .target_names()
        .any(|node| plan.node_has(node, Capability::KnownSpec));
    if evicts {
        used.insert(Feature::Eviction);
    }
    if plan.kubernetes.isolation != Isolation::None {
        used.insert(Feature::NetworkPolicy);
    }
    if min_available(plan).is_some() {
        used.insert(Feature::DisruptionBudget);
    }
    if has_own_pods && plan.network.persistence == Persistence::Volume {
        used.insert(Feature::Volumes);
    }
    used
}

/// Returns the validators that the PodDisruptionBudget covers, and its `minAvailable`; `None` if the scenario
/// turns it off, there are no validators, the consensus model is unknown, or one budget cannot cover all validators.
///
/// `minAvailable` preserves a quorum even if the validators with the most voting power are evicted, in every validator
/// set that the steps produce. A validator that only a later step starts counts as unavailable.
pub fn min_available(plan: &Plan) -> Option<(Vec<NodeName>, u32)> {
    let nodes = &plan.network.nodes;
    if plan.kubernetes.omits_disruption_budget || plan.network.consensus == ConsensusModel::Unknown {
        return None;
    }
    let voting: Vec<usize> = (0..nodes.len())
        .filter(|index| plan.ever_validates(&nodes[*index]) && nodes[*index].start == Start::Auto)
        .collect();
    // The user's objects may have a budget of their own, and Kubernetes refuses to evict a pod that has two.
    let is_any_deployed = voting
        .iter()
        .any(|index| plan.kubernetes.is_deployed(&nodes[*index].name));
    if voting.is_empty() || is_any_deployed || plan.has_validators_in_several_clusters() {
        return None;
    }
    let nets = nets_of(plan, plan.network.consensus);
    let spare = nets
        .iter()
        .map(|net| quorum::fault_tolerance(net, &voting).unwrap_or(0))
        .min();
    let required = voting.len() - spare.unwrap_or(0);
    let names = voting.iter().map(|index| nodes[*index].name.clone()).collect();
    Some((names, u32::try_from(required).unwrap_or(u32::MAX)))
}

#[cfg(test)]
mod tests {
    use trialnet_samples::plan;

    use super::*;

    fn budget(powers: &[u64], manual: &[usize]) -> (usize, u32) {
        let mut plan = plan("devnode", powers.len(), 2);
        for (node, power) in plan.network.nodes.iter_mut().zip(powers) {
            node.power = *power;
        }
        for index in manual {
            plan.network.nodes[*index].start = Start::Manual;
        }
        let (voting, available) = min_available(&plan).unwrap();
        (voting.len(), available)
    }

    #[test]
    fn disruption_budget_always_preserves_quorum() {
        assert_eq!(budget(&[10; 1], &[]), (1, 1));
        assert_eq!(budget(&[10; 3], &[]), (3, 3), "20 of 30 is not more than two thirds");
        assert_eq!(budget(&[10; 4], &[]), (4, 3), "never two of four");
        assert_eq!(budget(&[10; 7], &[]), (7, 5));
        assert_eq!(
            budget(&[10, 10, 10, 30], &[]),
            (4, 4),
            "without the heavy one, 30 of 60"
        );
        assert_eq!(
            budget(&[1, 1, 1, 1, 10, 10, 10, 10], &[]),
            (8, 7),
            "two low-power validators could be evicted, but not two high-power ones"
        );
        assert_eq!(
            budget(&[10; 4], &[3]),
            (3, 3),
            "a validator that starts later counts as unavailable"
        );
        assert_eq!(
            budget(&[10; 4], &[2, 3]),
            (2, 2),
            "without an initial quorum, no eviction is allowed"
        );
    }

    #[test]
    fn a_plan_needs_only_the_permissions_of_the_features_that_it_uses() {
        let features = |rest: &str| {
            let options = crate::load::validation_options(BackendKind::Kubernetes, Some(1));
            let text = format!("[network]\nchain = 'devnode'\nvalidators = 4\n{rest}");
            let runs = trialnet_scenario::load_all_text("test.toml", &text, &options).unwrap();
            used_features(runs[0].plan.first()).into_iter().collect::<Vec<_>>()
        };
        let default = [Feature::NetworkPolicy, Feature::DisruptionBudget, Feature::Volumes];
        assert_eq!(features(""), default);
        let none = "persistence = 'ephemeral'\n[backend.kubernetes]\nisolation = 'none'\ndisruption_budget = false";
        assert_eq!(features(none), []);
        assert!(features("[[steps]]\nkill = { nodes = 'validator-0', method = 'evict' }").contains(&Feature::Eviction));
    }

    #[test]
    fn only_data_that_may_outlast_a_pod_needs_claims() {
        for (rest, expected) in [
            ("", false),
            ("[[steps]]\nkill = { nodes = 'validator-0', for = '1s' }", false),
            ("[[steps]]\nisolate = { nodes = 'validator-0', for = '1s' }", false),
            ("[[steps]]\nkill = { nodes = 'validator-0', method = 'delete' }", true),
            ("[[steps]]\nupgrade = { to = '0.38.26' }", true),
            ("[[steps]]\npower_loss = { nodes = 'validator-0', for = '1s' }", true),
            ("[[steps]]\nrun = { command = 'true' }", true),
            ("keys = 'in-place'", true),
            ("[prepare]", true),
            ("[backend.kubernetes]\nstorage = '2Gi'", true),
        ] {
            let options = crate::load::validation_options(BackendKind::Kubernetes, Some(1));
            let text = format!("[network]\nchain = 'cometbft'\nvalidators = 4\n{rest}");
            let runs = trialnet_scenario::load_all_text("test.toml", &text, &options).unwrap();
            assert_eq!(needs_claims(runs[0].plan.first()), expected, "{rest}");
        }
    }

    #[test]
    fn without_voters_there_is_no_budget() {
        assert_eq!(min_available(&plan("devnode", 0, 2)), None);
    }
}
