//! Builds the pod of a setup job, such as key generation, and the PersistentVolumeClaims that it fills for a node.

use std::path::Path;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Pod, Secret};
use serde_json::json;
use trialnet_agent::runner::{self, JobSpec, Task};
use trialnet_host::binary::AGENT_PATH;
use trialnet_model::definition::spec::{Job, NodeSpec};
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_secrets::POD_PREFIX;

use super::files::MAX_OBJECT_BYTES;
use super::{Image, Manifest, Options, label_value, meta, node_meta, parameters, pod};

/// The key of the [`JobSpec`] in a job's Secret.
const SPEC_FILE: &str = "job.json";
/// The volume that is the working directory of a job without a node.
const SCRATCH: &str = "trialnet-scratch";

/// The label with a job's name. Job pods have no node label.
pub const JOB: &str = "trialnet.dev/job";

/// The name of the container in a job's pod.
pub const CONTAINER: &str = trialnet_model::containers::JOB;

/// The port on which a job's pod serves its result, on its 127.0.0.1.
pub const PORT: u16 = super::CONTROL_PORT_BASE;

/// Returns the base name of a job's pod, which is also the value of the pod's [`JOB`] label.
#[must_use]
pub fn pod_name(job: &str) -> String {
    let plain = label_value(&format!("job-{}", job.to_ascii_lowercase()));
    plain.replace(['.', '_'], "-")
}

/// Wraps a job in a node spec with one component, so that its image can be chosen like that of a node.
#[must_use]
pub fn spec(job: &Job) -> NodeSpec {
    NodeSpec {
        name: job.node.clone().unwrap_or_else(|| CONTAINER.into()),
        components: vec![trialnet_model::definition::spec::Component {
            name: CONTAINER.to_owned(),
            program: job.program.clone(),
            version: String::new(),
            args: Vec::new(),
            env: job.env.clone(),
            has_secret: false,
            ports: Vec::new(),
            files: Vec::new(),
            user: None,
            resources: trialnet_model::Resources::default(),
        }],
        volumes: job.volumes.clone(),
        started: true,
    }
}

/// Builds the PersistentVolumeClaims that a job writes to, named so that the node's StatefulSet later reuses them.
#[must_use]
pub fn claims(job: &Job, options: &Options) -> Vec<Manifest> {
    let Some(node) = &job.node else { return Vec::new() };
    let mut claims = Vec::new();
    for volume in &job.volumes {
        let mut metadata = node_meta(node, options);
        metadata["name"] = claim_name(volume, node, options).into();
        claims.push(pod::claim(&metadata, node, options));
    }
    claims
}

/// Builds the Secret that holds the job's commands and files, as a [`JobSpec`], and its secret parameters.
///
/// # Errors
/// If they do not fit into a Secret.
pub fn secret(job: &Job, image: &Image, options: &Options) -> Result<Manifest, InfraError> {
    let home = pod::volume_path(job.volumes.first().map_or(SCRATCH, String::as_str));
    let task = Task {
        env: pod::environment(&home, &job.env),
        ..Task::from_job(job, Path::new(image.program.as_deref().unwrap_or(AGENT_PATH)), &home)
    };
    let spec = JobSpec {
        task,
        search: image.search.clone(),
        port: PORT,
        token_digest: options.token_digest.clone(),
    };
    let json = serde_json::to_vec(&spec).expect("a task has only string keys");
    if json.len() > MAX_OBJECT_BYTES {
        let name = &job.name;
        let size = json.len();
        let message =
            format!("job {name} and its files take {size} bytes, but a Secret holds at most {MAX_OBJECT_BYTES}");
        let help = "give the job fewer `inputs`, or include the files in its image";
        return Err(InfraError::new(InfraCode::ObjectTooLarge, message).with_help(help));
    }
    let mut data = parameters::values_of(&parameters::used_by(&job.env, options), options);
    data.insert(SPEC_FILE.to_owned(), ByteString(json));
    let secret = json!({ "metadata": meta(&pod_name(&job.name), options), "data": data });
    Ok(options.build::<Secret>(secret))
}

/// Builds a pod that runs the task in the job's [`secret`] and serves its result; see [`trialnet_agent::runner`].
#[must_use]
pub fn pod(job: &Job, image: &Image, options: &Options) -> Manifest {
    let name = pod_name(&job.name);
    let node = job.node.as_deref().unwrap_or_default();
    let mut volumes = Vec::new();
    let mut mounts = Vec::new();
    for volume in &job.volumes {
        let claim = claim_name(volume, node, options);
        volumes.push(json!({ "name": volume, "persistentVolumeClaim": { "claimName": claim } }));
        mounts.push(pod::data_mount(volume));
    }
    if job.volumes.is_empty() {
        volumes.push(json!({ "name": SCRATCH, "emptyDir": {} }));
        mounts.push(pod::data_mount(SCRATCH));
    }
    volumes.push(json!({ "name": "trialnet-spec", "secret": { "secretName": options.scope.name(&name) } }));
    mounts.push(pod::read_only_mount("trialnet-spec", pod::SPEC));
    mounts.extend(pod::image_mounts(image, false, options));
    let command = pod::agent_command(&[runner::SUBCOMMAND, "--job", &format!("{}/{SPEC_FILE}", pod::SPEC)]);
    let env = parameters::refer_to(&parameters::used_by(&job.env, options), &name, POD_PREFIX, options);
    let fields = json!({ "name": CONTAINER, "command": command, "env": env, "volumeMounts": mounts });
    let containers = [pod::restricted_container(image, job.user, fields)];
    volumes.extend(pod::image_volumes(&containers));
    let mut object = json!({
        "metadata": meta(&name, options),
        "spec": pod::restricted_pod(options, &containers, &volumes),
    });
    object["metadata"]["labels"][JOB] = name.into();
    object["spec"]["restartPolicy"] = "Never".into();
    object["metadata"]["annotations"] = pod::no_eviction_annotations();
    options.build_for::<Pod>(job.node.as_deref(), object)
}

/// Returns the name of the PersistentVolumeClaim for a node's `volume`, as the node's StatefulSet would name it.
fn claim_name(volume: &str, node: &str, options: &Options) -> String {
    format!("{volume}-{}", options.scope.pod_name(node))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use trialnet_model::definition::spec::Program;
    use trialnet_model::{Ms, PullPolicy};

    use super::super::tests::options;
    use super::*;
    use crate::objects::NODE;

    #[test]
    fn a_job_is_a_restricted_pod_that_mounts_the_nodes_claims() {
        let job = Job {
            name: "init/validator-0".into(),
            program: Program::Chain {
                binary: Some("chaind".into()),
                download: None,
                image: None,
                program: "chaind".into(),
                guesses: None,
                hint: String::new(),
                table: "`[versions.\"1\"]`".into(),
                unset_env: vec!["CHAIN_".into()],
            },
            commands: vec![vec!["chaind".into(), "init".into()]],
            files: Vec::new(),
            outputs: Vec::new(),
            env: BTreeMap::new(),
            user: None,
            timeout: Ms::secs(5),
            node: Some("validator-0".into()),
            volumes: vec!["home".into()],
        };
        let image = Image {
            name: "trialnet.local/chaind:0".into(),
            program: Some("/bin/chaind".into()),
            search: None,
            pull: PullPolicy::Never,
            has_agent: false,
        };
        let options = options(&[]);
        let pod = pod(&job, &image, &options).value;
        assert_eq!(pod["metadata"]["name"], "job-init-validator-0");
        assert!(
            pod["metadata"]["labels"][NODE].is_null(),
            "the pod would be mistaken for the node"
        );
        let spec = &pod["spec"];
        assert_eq!(spec["restartPolicy"], "Never");
        assert_eq!(spec["securityContext"]["runAsNonRoot"], true);
        let container = &spec["containers"][0];
        let secret = secret(&job, &image, &options).unwrap();
        assert_eq!(spec["volumes"][1]["secret"]["secretName"], secret.name());
        let ByteString(json) = serde_json::from_value(secret.value["data"][SPEC_FILE].clone()).unwrap();
        let JobSpec {
            task,
            port,
            token_digest,
            ..
        } = serde_json::from_slice(&json).unwrap();
        assert_eq!(port, PORT);
        assert_eq!(token_digest, options.token_digest);
        assert_eq!(
            container["command"],
            json!([AGENT_PATH, "run-task", "--job", "/trialnet/spec/job.json"])
        );
        assert_eq!(task.unset_env, ["CHAIN_"]);
        assert_eq!(task.binary, Path::new("/bin/chaind"));
        assert_eq!(task.directory, Path::new("/trialnet/data/home"));
        assert_eq!(container["volumeMounts"][3]["mountPath"], "/tmp");
        assert_eq!(container["volumeMounts"][0]["mountPath"], "/trialnet/data/home");
        assert_eq!(container["securityContext"]["allowPrivilegeEscalation"], false);
        let claims = claims(&job, &options);
        assert_eq!(claims[0].name(), "home-validator-0-0");
        assert_eq!(
            spec["volumes"][0]["persistentVolumeClaim"]["claimName"],
            "home-validator-0-0"
        );
    }
}
