//! Finds out which faults this host or a cluster cannot inject, by trying their mechanisms.
//!
//! The kernel of a cluster node can be tried only from a pod. So a small devnode network with the faults in question is
//! started, and removed as soon as it is ready: a run tests its mechanisms before its first step.

use std::path::Path;

use trialnet_kubernetes::capabilities;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::record::{Event, Record};
use trialnet_model::{Capability, Disruption, KubeNodeAction, Kubernetes, Plan};

use crate::load::validation_options;
use crate::options::RunOptions;

/// A feature of a host or a cluster that some faults need.
#[derive(Clone, Copy, Debug)]
pub struct Prerequisite {
    /// The faults that need it, such as `disk faults`.
    pub name: &'static str,
    /// Returns whether a plan has such a fault.
    pub is_needed_by: fn(&Plan) -> bool,
    /// The start of a step with such a fault, up to its targets; empty if no pod is needed to test the feature.
    step: &'static str,
}

/// The FUSE file system.
pub const DISK_FAULTS: Prerequisite = Prerequisite {
    name: "disk faults",
    is_needed_by: |plan| !plan.fuse_nodes().is_empty(),
    step: "disk_delay = { latency = '10ms',",
};
const CLOCK_SKEW: Prerequisite = Prerequisite {
    name: "clock skew",
    is_needed_by: |plan| {
        !plan
            .targets_of(|fault| matches!(fault, Disruption::Clock(_)))
            .is_empty()
    },
    step: "clock_skew = { offset = '10s',",
};
const DRAINS: Prerequisite = Prerequisite {
    name: "drain and cordon",
    is_needed_by: |plan| !plan.dedicated_nodes().is_empty(),
    step: "",
};
const NODE_FAILURES: Prerequisite = Prerequisite {
    name: "node failures",
    is_needed_by: |plan| {
        let targets = plan.targets_of(|fault| matches!(fault, Disruption::KubeNode(KubeNodeAction::Fail(_))));
        !targets.is_empty()
    },
    step: "",
};
/// The features that the node agent provides.
const OF_NODE_AGENT: [Prerequisite; 6] = [
    DISK_FAULTS,
    Prerequisite {
        name: "packet loss",
        is_needed_by: |plan| plan.agent_requirements().packets,
        step: "packet_loss = { percent = 10,",
    },
    Prerequisite {
        name: "packet queue",
        is_needed_by: |plan| plan.agent_requirements().delays,
        step: "packet_reorder = { percent = 10,",
    },
    Prerequisite {
        name: "packet duplication",
        is_needed_by: |plan| plan.agent_requirements().duplicates,
        step: "packet_duplicate = { percent = 10,",
    },
    Prerequisite {
        name: "bandwidth limits",
        is_needed_by: |plan| plan.agent_requirements().rates,
        step: "bandwidth = { rate = '1mbit',",
    },
    Prerequisite {
        name: "read-only volumes",
        is_needed_by: |plan| plan.agent_requirements().locks,
        step: "disk_read_only = {",
    },
];

/// A prerequisite that has been tried. The error says why it is missing, and how to get it.
pub type Trial = (Prerequisite, Result<(), InfraError>);

/// Tries the prerequisites of the local backend for which `is_wanted` holds. `exe` is trialnet's executable.
pub async fn try_on_host(exe: &Path, is_wanted: &(dyn Fn(&Prerequisite) -> bool + Sync)) -> Vec<Trial> {
    let mut trials = Vec::new();
    if is_wanted(&DISK_FAULTS) {
        trials.push((DISK_FAULTS, trialnet_local::try_disk_faults(exe).await));
    }
    if is_wanted(&CLOCK_SKEW) {
        trials.push((CLOCK_SKEW, trialnet_local::try_clock_skew(exe).await));
    }
    trials
}

/// Tries the prerequisites for which `is_wanted` holds, on the backend and in the cluster of `plan`.
///
/// # Errors
/// If the cluster cannot be used, or a trial fails for another reason than its mechanism.
pub async fn try_for(
    plan: &Plan,
    options: &RunOptions,
    is_wanted: &(dyn Fn(&Prerequisite) -> bool + Sync),
) -> Result<Vec<Trial>, InfraError> {
    if !plan.backend.has(Capability::Pod) {
        return Ok(try_on_host(&options.exe, is_wanted).await);
    }
    if ![CLOCK_SKEW, DRAINS, NODE_FAILURES]
        .iter()
        .chain(&OF_NODE_AGENT)
        .any(is_wanted)
    {
        return Ok(Vec::new());
    }
    let cluster = Box::pin(capabilities::detect_for(&plan.kubernetes, &options.cluster)).await?;
    let mut trials = vec![
        (DRAINS, cluster.drains.map(drop)),
        (NODE_FAILURES, cluster.outages.map(drop)),
    ];
    let mut in_pods = vec![CLOCK_SKEW];
    match cluster.agents {
        Ok(_) => in_pods.extend(OF_NODE_AGENT),
        Err(error) => trials.extend(OF_NODE_AGENT.map(|prerequisite| (prerequisite, Err(error.clone())))),
    }
    trials.retain(|(prerequisite, _)| is_wanted(prerequisite));
    in_pods.retain(is_wanted);

    // Usually nothing is missing, which one network shows. Otherwise each half gets its own.
    let mut pending = vec![&in_pods[..]];
    while let Some(group) = pending.pop().filter(|group| !group.is_empty()) {
        match Box::pin(start_network(plan, group, options)).await {
            Err(error) if !is_about_mechanism(&error) => return Err(error),
            Err(_) if group.len() > 1 => pending.extend(group.chunks(group.len().div_ceil(2))),
            result => trials.extend(group.iter().map(|prerequisite| (*prerequisite, result.clone()))),
        }
    }
    Ok(trials)
}

fn is_about_mechanism(error: &InfraError) -> bool {
    use InfraCode::{AgentFailed, AgentRefused, AgentUnsupported, ClusterForbidden, Unsupported};
    matches!(
        error.code(),
        AgentFailed | AgentRefused | AgentUnsupported | ClusterForbidden | Unsupported
    )
}

/// Returns the scenario that tries the prerequisites of `group`.
fn to_scenario(group: &[Prerequisite]) -> String {
    let mut text = "name = 'fault-mechanisms'\n[network]\nchain = 'devnode'\n\
                    groups.validator = { count = 2, power = [10, 1] }\n[[steps]]\nwait = '1m'\n"
        .to_owned();
    for Prerequisite { step, .. } in group {
        text.extend([
            "[[steps]]\n",
            step,
            " nodes = 'validator-1' }\n[[steps]]\nheal = 'all'\n",
        ]);
    }
    text
}

/// Starts a network that needs all of `group` in the cluster of `base`, and removes it before its first fault.
async fn start_network(base: &Plan, group: &[Prerequisite], options: &RunOptions) -> Result<(), InfraError> {
    let failure = "cannot try the mechanisms of faults";
    let validation = validation_options(base.backend, None);
    let loaded = trialnet_scenario::load_all_text("fault-mechanisms", &to_scenario(group), &validation);
    let loaded = loaded.map_err(|diagnostics| diagnostics.summary());
    let mut loaded = loaded.context(InfraCode::Internal, failure)?.swap_remove(0);
    for plan in loaded.plan.networks_mut() {
        plan.timeouts.start = plan.timeouts.start.max(base.timeouts.start);
        plan.kubernetes = cluster_settings(&base.kubernetes);
    }
    let dir = tempfile::tempdir().context(InfraCode::RunDirectory, failure)?;
    let cancel = options.cancel.child();
    let mut options = RunOptions {
        run_dir: Some(dir.path().to_owned()),
        cancel: cancel.clone(),
        ..options.clone()
    };
    options.cluster.background_deletion = true;
    let mut result = None;
    let watch = |_: &Path, event: &Event| {
        let Event::Record(timed) = event else { return };
        match &timed.record {
            Record::Ready => result.get_or_insert(Ok(())),
            Record::InfraError(error) => result.get_or_insert(Err(error.clone())),
            _ => return,
        };
        cancel.stop("the end of the trial");
    };
    let outcome = Box::pin(crate::run(loaded, options, watch)).await;
    let outcome = outcome.context(InfraCode::RunDirectory, failure)?;
    for leftover in outcome.leftovers {
        tracing::warn!("not removed: {leftover}");
    }
    let verdict = outcome.report.verdict.as_str();
    let unready = || {
        InfraError::new(
            InfraCode::StartFailed,
            format!("{failure}: the trial has ended as {verdict}"),
        )
    };
    result.unwrap_or_else(|| Err(unready()))
}

/// Returns the `settings` that concern the cluster, without those of their scenario's nodes.
fn cluster_settings(settings: &Kubernetes) -> Kubernetes {
    let mut settings = Kubernetes {
        observe: trialnet_model::ObserveFrom::Host,
        link_faults: trialnet_model::LinkFaults::default(),
        dial_by_name: false,
        ..settings.clone()
    };
    settings.deployed.clear();
    settings.contexts.clear();
    settings.quota.clear();
    settings.secret_variables.clear();
    settings.patches.retain(|patch| patch.nodes.is_none());
    settings
}

#[cfg(test)]
mod tests {
    use trialnet_model::BackendKind;

    use super::*;

    #[test]
    fn each_trial_needs_its_prerequisite() {
        let all: Vec<_> = OF_NODE_AGENT.into_iter().chain([CLOCK_SKEW]).collect();
        let options = validation_options(BackendKind::Kubernetes, Some(1));
        for group in all.chunks(1).chain([&all[..]]) {
            let loaded = trialnet_scenario::load_all_text("trial", &to_scenario(group), &options).unwrap();
            let needed = all.iter().filter(|other| (other.is_needed_by)(loaded[0].plan.first()));
            let needed: Vec<_> = needed.map(|other| other.name).collect();
            let mut expected: Vec<_> = group.iter().map(|own| own.name).collect();
            // These act on the packets that a packet rule selects.
            if let ["packet queue" | "packet duplication" | "bandwidth limits"] = expected[..] {
                expected.insert(0, "packet loss");
            }
            assert_eq!(needed, expected);
        }
    }
}
