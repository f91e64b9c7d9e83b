//! Builds an Indexed Job whose pods each run a trialnet command.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use k8s_openapi::ByteString;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Secret;
use serde_json::json;
use trialnet_model::definition::spec::Program;

use super::{Image, Manifest, Options, labels, meta, parameters, pod};

/// The base name of the Job, its Secret and its container.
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

/// Builds the Secret with the files and the secret parameters, and the Job, which fails after `timeout`.
pub(crate) fn build(spec: &WorkerSpec, image: &Image, timeout: Duration, options: &Options) -> [Manifest; 2] {
    // The files have the values of the other parameters, and may be the user's key files.
    let variables = &options.settings.secret_variables;
    let mut data = parameters::values_of(variables, options);
    let mut mounts = Vec::new();
    for (index, (path, text)) in spec.files.iter().enumerate() {
        let key = format!("file-{index}");
        mounts.push(json!({ "name": "files", "mountPath": path, "subPath": key }));
        data.insert(key, ByteString(text.clone().into()));
    }
    // The command reads its secret parameters from the same variables as on the host.
    let mut env = parameters::refer_to(variables, NAME, "", options);
    env.push(json!({ "name": "HOME", "value": "/tmp" }));
    let fields = json!({
        "name": NAME, "command": ["trialnet"], "args": spec.args, "workingDir": "/tmp", "volumeMounts": mounts,
        "env": env,
    });
    let volume = json!({ "name": "files", "secret": { "secretName": options.scope.name(NAME) } });
    let mut pod = pod::restricted_pod(options, &[pod::restricted_container(image, None, fields)], &[volume]);
    pod["restartPolicy"] = "Never".into();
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
        options.build::<Secret>(json!({ "metadata": meta(NAME, options), "data": data })),
        options.build::<Job>(job),
    ]
}
