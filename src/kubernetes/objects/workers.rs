//! Builds an Indexed Job whose pods each run a trialnet command.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::ConfigMap;
use serde_json::{Value, json};
use trialnet_model::definition::spec::Program;

use super::{Image, Manifest, Options, labels, meta, pod};

/// The base name of the Job, its ConfigMap and its container.
pub(crate) const NAME: &str = "worker";
/// How often the pod of one index is replaced.
const MAX_REPLACEMENTS: u32 = 10;

/// What the pods of a worker Job run.
#[derive(Clone, Debug)]
pub struct WorkerSpec {
    /// The number of pods.
    pub count: usize,
    /// The arguments of `trialnet`.
    pub args: Vec<String>,
    /// The text files that each pod gets, by absolute path.
    pub files: BTreeMap<PathBuf, String>,
    /// The other programs that the command needs.
    pub programs: Vec<Program>,
    /// An image that has `trialnet` and `programs`; `None` to build one from those of this host.
    pub image: Option<String>,
}

/// Builds the ConfigMap with the files, and the Job, which fails after `timeout`.
pub(crate) fn build(spec: &WorkerSpec, image: &Image, timeout: Duration, options: &Options) -> [Manifest; 2] {
    let files = || {
        spec.files
            .iter()
            .enumerate()
            .map(|(index, (path, text))| (format!("file-{index}"), path, text))
    };
    let data: Value = files().map(|(key, _, text)| (key, text.as_str())).collect();
    let mounts: Value = files()
        .map(|(key, path, _)| json!({ "name": "files", "mountPath": path, "subPath": key }))
        .collect();
    let fields = json!({
        "name": NAME, "command": ["trialnet"], "args": spec.args, "workingDir": "/tmp", "volumeMounts": mounts,
        "env": [{ "name": "HOME", "value": "/tmp" }],
    });
    let volume = json!({ "name": "files", "configMap": { "name": options.scope.name(NAME) } });
    let mut pod = pod::restricted_pod(options, &[pod::restricted_container(image, None, fields)], &[volume]);
    pod["restartPolicy"] = "Never".into();
    // The command reads its secret parameters from the same variables as on the host.
    if let Some(prefix) = pod.pointer_mut("/containers/0/envFrom/0/prefix") {
        prefix.take();
    }
    let job = json!({
        "metadata": meta(NAME, options),
        "spec": {
            "completionMode": "Indexed",
            "completions": spec.count,
            "parallelism": spec.count,
            "backoffLimitPerIndex": MAX_REPLACEMENTS,
            "activeDeadlineSeconds": timeout.as_secs(),
            "template": { "metadata": { "labels": labels(options) }, "spec": pod },
        },
    });
    [
        options.build::<ConfigMap>(json!({ "metadata": meta(NAME, options), "data": data })),
        options.build::<Job>(job),
    ]
}
