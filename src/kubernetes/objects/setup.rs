//! Builds the objects that a run creates before its pods.

use k8s_openapi::api::core::v1::LimitRange;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use serde_json::json;

use super::{DEFAULT_REQUESTS, Manifest, Options, VOTING, lease, meta, namespace, network_policy, pull_secrets};

/// Builds the objects that must exist before any pod of the run: LimitRange, NetworkPolicy, PDB and Secrets.
#[must_use]
pub fn prerequisites(options: &Options) -> Vec<Manifest> {
    let mut objects = Vec::new();
    // A LimitRange applies to all workloads of its namespace.
    if !options.scope.is_shared() {
        // Default requests, so that the quota does not reject pods that declare none. There are no default limits,
        // since they could be lower than a node's requests.
        let requests = json!({ "cpu": DEFAULT_REQUESTS.0, "memory": DEFAULT_REQUESTS.1 });
        objects.push(options.build::<LimitRange>(json!({
            "metadata": meta("defaults", options),
            "spec": { "limits": [{ "type": "Container", "defaultRequest": requests }] },
        })));
    }
    objects.extend(network_policy::isolate(options));
    if let Some(min) = options.min_available {
        let voting = options.select_pods(json!({ VOTING: "true" }));
        objects.push(options.build::<PodDisruptionBudget>(json!({
            "metadata": meta("voting", options),
            "spec": { "minAvailable": min, "selector": { "matchLabels": voting } },
        })));
    }
    objects.extend(pull_secrets(options));
    objects
}

/// Builds the run's namespace, lease and [`prerequisites`], to show or check them.
#[must_use]
pub fn preview(options: &Options) -> Vec<Manifest> {
    let lease = lease::job(options, lease::DEFAULT_EXPIRY);
    let mut objects = if options.scope.is_shared() {
        vec![lease]
    } else {
        vec![namespace(options), lease, lease::service(options)]
    };
    objects.extend(prerequisites(options));
    objects
}
