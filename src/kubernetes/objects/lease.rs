//! Builds a run's lease: a Job without pods that owns the run's objects, and that Kubernetes deletes at its deadline.

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Service;
use serde_json::json;
use trialnet_model::{Ms, containers};

use super::{EXPIRES, LEASE, Manifest, OWNER, Options, labels, meta, pod};

/// How long a run's lease lasts after each renewal, by default.
pub const DEFAULT_EXPIRY: Ms = Ms::secs(120);

/// Builds the Job, which expires after `expiry` unless its deadline is extended.
#[must_use]
pub fn job(options: &Options, expiry: Ms) -> Manifest {
    // No pod is created, but admission policies check the template.
    let container = pod::restricted_container(&options.own_image, None, json!({ "name": containers::AGENT }));
    let mut spec = pod::restricted_pod(options, &[container], &[]);
    spec["restartPolicy"] = "Never".into();
    let mut metadata = meta(LEASE, options);
    metadata["annotations"] = json!({ OWNER: options.owner, EXPIRES: options.expires });
    options.build::<Job>(json!({
        "metadata": metadata,
        "spec": {
            "parallelism": 0,
            "completions": 1,
            "activeDeadlineSeconds": expiry.duration().as_secs(),
            "ttlSecondsAfterFinished": 0,
            "template": { "metadata": { "labels": labels(options) }, "spec": spec },
        },
    }))
}

/// Builds the Service whose cluster-scoped IPAddress object can own the run's namespace. It selects no pod.
#[must_use]
pub fn service(options: &Options) -> Manifest {
    options.build::<Service>(json!({
        "metadata": meta(LEASE, options),
        "spec": {
            "type": "ClusterIP",
            "selector": { "trialnet.dev/lease": options.run },
            "ports": [{ "name": "tcp-discard", "port": 9, "protocol": "TCP" }],
        },
    }))
}
