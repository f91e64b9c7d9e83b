//! `trialnet render`: checks the manifests of every shipped scenario against a security policy and a real API server.

use std::io::Write as _;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};
use trialnet_scenario::outline;

use super::opt_in::{test_cluster, tool};
use crate::support;

/// Keys that must not appear anywhere in a run's objects.
const FORBIDDEN_KEYS: [&str; 9] = [
    "hostPath",
    "hostNetwork",
    "hostPID",
    "hostIPC",
    "hostPort",
    "nodePort",
    "externalIPs",
    "privileged",
    "livenessProbe",
];
/// The kinds of object that a run may create.
const ALLOWED_KINDS: &[&str] = &[
    "Job",
    "Pod",
    "NetworkPolicy",
    "Namespace",
    "LimitRange",
    "PodDisruptionBudget",
    "ResourceQuota",
    "ConfigMap",
    "Secret",
    "Service",
    "StatefulSet",
];

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Returns each run of the shipped scenarios as its file and the arguments that select it.
fn scenarios() -> Vec<(PathBuf, Vec<String>)> {
    let mut files = Vec::new();
    let mut dirs = vec![root().join("scenarios")];
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            match path.extension() {
                None if path.is_dir() && !path.ends_with("scenarios/chains") => dirs.push(path),
                Some(extension) if extension == "toml" && !has_deployed_group(&path) => files.push(path),
                _ => {}
            }
        }
    }
    files.sort();
    let mut runs = Vec::new();
    for path in files {
        for run in outline(&path, &std::fs::read_to_string(&path).unwrap(), &[].into(), None).unwrap() {
            let only = if run.name == run.scenario {
                Vec::new()
            } else {
                vec!["--only".to_owned(), run.name]
            };
            runs.push((path.clone(), only));
        }
    }
    assert!(runs.len() >= 20, "{runs:?}");
    runs
}

/// Returns whether some pods of a scenario come from a chart or an operator, and not from trialnet.
fn has_deployed_group(file: &Path) -> bool {
    let scenario: toml::Value = toml::from_str(&std::fs::read_to_string(file).unwrap()).unwrap();
    let groups = scenario
        .get("network")
        .and_then(|network| network.get("groups")?.as_table());
    groups.is_some_and(|groups| groups.values().any(|group| group.get("deploy").is_some()))
}

/// Renders without the host's `PATH`, so that the result does not depend on what is installed. A chain comes from its
/// published image. If it has none, `/bin/true` stands in for its binary, which rendering only hashes.
fn render(file: &Path, arguments: &[&str]) -> String {
    let (dir, binaries) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    // Otherwise trialnet hashes its own binary for the image tag, which takes 95 % of the time.
    let cluster_file = dir.path().join("cluster.toml");
    std::fs::write(&cluster_file, "agent_image = \"registry.example/trialnet:1\"").unwrap();
    loop {
        let mut command = support::trialnet(dir.path());
        command.current_dir(root()).env("PATH", binaries.path());
        command.env("TRIALNET_CLUSTER_FILE", &cluster_file);
        let output = command.arg("render").arg(file).args(arguments).output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        let missing = stderr.split_once("found neither the binary ");
        let Some((name, _)) = missing.and_then(|(_, rest)| rest.split_once(' ')) else {
            assert!(output.status.success(), "{}: {stderr}", file.display());
            return String::from_utf8(output.stdout).unwrap();
        };
        symlink("/bin/true", binaries.path().join(name)).unwrap_or_else(|error| panic!("{error}: {stderr}"));
    }
}

fn documents(stream: &str) -> Vec<Value> {
    serde_saphyr::from_multiple(stream).unwrap()
}

/// Returns the policy violations in a network's objects.
fn policy_violations(objects: &[Value]) -> Vec<String> {
    let mut violations = Vec::new();
    for object in objects {
        let name = format!("{} {}", object["kind"].as_str().unwrap(), object["metadata"]["name"]);
        let mut ensure = |holds: bool, violation: &str| {
            if !holds {
                violations.push(format!("{name}: {violation}"));
            }
        };
        let labels = &object["metadata"]["labels"];
        ensure(
            ALLOWED_KINDS.iter().any(|kind| object["kind"] == **kind),
            "unexpected kind",
        );
        ensure(
            labels["app.kubernetes.io/managed-by"] == "trialnet",
            "missing managed-by label",
        );
        ensure(labels["trialnet.dev/run"].is_string(), "missing run ID label");
        for key in FORBIDDEN_KEYS {
            ensure(!has_key(object, key), key);
        }
        match object["kind"].as_str().unwrap() {
            "Namespace" => ensure(
                labels["pod-security.kubernetes.io/enforce"] == "restricted",
                "namespace is not restricted",
            ),
            "Service" => ensure(object["spec"]["type"] == "ClusterIP", "Service is not ClusterIP"),
            "Pod" => check_pod_spec(&object["spec"], &mut ensure),
            "StatefulSet" | "Job" => check_pod_spec(&object["spec"]["template"]["spec"], &mut ensure),
            _ => {}
        }
    }
    violations.extend(find_key_leaks(objects));
    violations
}

/// Checks a pod spec against Pod Security `restricted` and trialnet's additional rules.
fn check_pod_spec(pod: &Value, ensure: &mut impl FnMut(bool, &str)) {
    let user = |context: &Value| context["runAsUser"].as_i64();
    let context = &pod["securityContext"];
    ensure(context["runAsNonRoot"] == true && user(context) > Some(0), "root");
    ensure(
        context["seccompProfile"]["type"] == "RuntimeDefault",
        "missing seccomp profile",
    );
    ensure(
        pod["automountServiceAccountToken"] == false,
        "mounts a service account token",
    );
    for volume in pod["volumes"].as_array().into_iter().flatten() {
        let kinds = ["configMap", "secret", "projected", "emptyDir", "persistentVolumeClaim"];
        ensure(
            !has_key(volume, "serviceAccountToken"),
            "mounts a service account token",
        );
        ensure(
            kinds.iter().any(|kind| !volume[kind].is_null()),
            "unexpected volume type",
        );
    }
    let containers = [&pod["containers"], &pod["initContainers"]];
    let containers = containers.into_iter().filter_map(Value::as_array).flatten();
    let mut count = 0;
    for container in containers {
        count += 1;
        let context = &container["securityContext"];
        ensure(context["allowPrivilegeEscalation"] == false, "privilege escalation");
        ensure(context["capabilities"] == json!({ "drop": ["ALL"] }), "capabilities");
        ensure(user(context).is_none_or(|user| user > 0), "a root container");
        ensure(context["runAsNonRoot"] != false, "a container that may be root");
        ensure(
            container["resources"]["requests"]["cpu"].is_string(),
            "missing CPU request",
        );
    }
    ensure(count > 0, "no container");
}

fn has_key(value: &Value, key: &str) -> bool {
    match value {
        Value::Object(map) => map.iter().any(|(name, inner)| name == key || has_key(inner, key)),
        Value::Array(list) => list.iter().any(|inner| has_key(inner, key)),
        _ => false,
    }
}

/// Collects private keys from JSON in the formats that the chain adapters write.
fn collect_json_keys(value: &Value, keys: &mut Vec<String>) {
    match value {
        Value::Object(map) => {
            for (name, inner) in map {
                match (name.as_str(), inner) {
                    ("private_key" | "ciphertext", Value::String(key)) => keys.push(key.clone()),
                    ("priv_key", inner) => keys.extend(inner["value"].as_str().map(str::to_owned)),
                    _ => collect_json_keys(inner, keys),
                }
            }
        }
        Value::Array(list) => list.iter().for_each(|inner| collect_json_keys(inner, keys)),
        _ => {}
    }
}

/// Collects the private keys in a file, which is JSON, PEM, or 32 bytes in hex.
fn collect_file_keys(content: &[u8], keys: &mut Vec<String>) {
    match (serde_json::from_slice(content), str::from_utf8(content)) {
        (Ok(value), _) => collect_json_keys(&value, keys),
        // The start of a PEM file is the same for all keys.
        (_, Ok(text)) if text.starts_with("-----BEGIN PRIVATE KEY") => {
            keys.extend(text.lines().nth(1).map(|line| line[24..].to_owned()))
        }
        (_, Ok(text)) if text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit()) => {
            keys.push(text.to_owned());
        }
        _ => {}
    }
}

/// Returns a violation for each private key that appears outside a Secret.
fn find_key_leaks(objects: &[Value]) -> Vec<String> {
    let (secrets, others): (Vec<_>, Vec<_>) = objects.iter().partition(|object| object["kind"] == "Secret");
    let mut keys = Vec::new();
    for value in secrets
        .iter()
        .filter_map(|secret| secret["data"].as_object())
        .flat_map(serde_json::Map::values)
    {
        let content = BASE64.decode(value.as_str().unwrap()).unwrap();
        collect_file_keys(&content, &mut keys);
    }
    let text = serde_json::to_string(&others).unwrap();
    let mut violations = Vec::new();
    for key in keys {
        // A 64-byte key ends with the public key, which is not secret.
        let private = &key[..40];
        let encoded = BASE64.encode(private);
        if text.contains(private) || text.contains(&encoded[..40]) || text.contains("priv_key") {
            violations.push(format!("a key outside a Secret: {private}…"));
        }
    }
    violations
}

/// mintnet's PodDisruptionBudget kept only 2 of 4 validators, which lets a drain halt the chain.
#[test]
fn the_disruption_budget_keeps_three_of_four_validators() {
    let stream = render(&root().join("scenarios/mintnet/kubernetes-evictions.toml"), &[]);
    let objects = documents(&stream);
    let budget = objects
        .iter()
        .find(|object| object["kind"] == "PodDisruptionBudget")
        .unwrap();
    assert_eq!(budget["spec"]["minAvailable"], 3);
}

/// Checks the objects of one run of a scenario against the policy, that a second rendering is identical, and that
/// secrets are redacted by default.
fn check_policy(file: &Path, arguments: &[&str]) {
    let stream = render(file, &[arguments, &["--show-secrets"]].concat());
    let objects = documents(&stream);
    assert_eq!(policy_violations(&objects), [""; 0], "{}", file.display());
    assert_eq!(objects[0]["kind"], "Namespace", "the Namespace must come first");
    let mut keys = Vec::new();
    secret_values(&objects)
        .iter()
        .for_each(|content| collect_file_keys(content, &mut keys));
    let node = |object: &&Value| {
        object["kind"] == "StatefulSet" && object["metadata"]["labels"]["trialnet.dev/node"].is_string()
    };
    let nodes = objects.iter().filter(node).count();
    // The key format of a defined chain is unknown, and a miner has no key.
    let scenario: toml::Value = toml::from_str(&std::fs::read_to_string(file).unwrap()).unwrap();
    let chain = scenario.get("network").and_then(|network| network["chain"].as_str());
    let known = chain.is_some_and(|chain| !chain.contains('/') && !chain.starts_with("litecoin"));
    assert!(
        !known || keys.len() >= nodes,
        "each node must have a key in a Secret: {keys:?}"
    );
    let again = render(file, &[arguments, &["--show-secrets"]].concat());
    assert_eq!(stream, again, "rendering must be deterministic");
    for content in secret_values(&documents(&render(file, arguments))) {
        assert_eq!(content, b"REDACTED");
    }
}

/// Returns the decoded values of all Secrets.
fn secret_values(objects: &[Value]) -> Vec<Vec<u8>> {
    let secrets = objects.iter().filter(|object| object["kind"] == "Secret");
    let values = secrets.flat_map(|secret| secret["data"].as_object().unwrap().values());
    values
        .map(|value| BASE64.decode(value.as_str().unwrap()).unwrap())
        .collect()
}

#[test]
fn the_quickstart_complies_with_the_policy() {
    check_policy(&root().join("scenarios/quickstart.toml"), &[]);
}

#[test]
#[ignore = "slow"]
fn every_shipped_scenario_complies_with_the_policy() {
    for (file, run) in scenarios() {
        let arguments: Vec<&str> = run.iter().map(String::as_str).collect();
        check_policy(&file, &arguments);
    }
}

#[test]
fn the_in_cluster_observer_complies_with_the_policy() {
    let file = root().join("scenarios/cluster/kubernetes-observer.toml");
    let objects = documents(&render(&file, &["--seed", "1"]));
    let named = |kind: &str| {
        let is = |object: &&Value| object["kind"] == kind && object["metadata"]["name"] == "trialnet-observer";
        objects.iter().find(is).unwrap_or_else(|| panic!("no {kind}"))
    };
    let config: Value = serde_json::from_str(named("ConfigMap")["data"]["observer.json"].as_str().unwrap()).unwrap();
    assert_eq!(config["targets"]["validator-0"], "validator-0:26657", "{config}");
    let mut broken = objects.clone();
    let at = objects
        .iter()
        .position(|object| object == named("StatefulSet"))
        .unwrap();
    broken[at]["spec"]["template"]["spec"]["automountServiceAccountToken"] = json!(true);
    assert_eq!(policy_violations(&objects), [""; 0]);
    assert!(
        policy_violations(&broken)
            .join("; ")
            .contains("mounts a service account token"),
        "the policy must cover the observer"
    );
    let quota = objects.iter().find(|object| object["kind"] == "ResourceQuota").unwrap();
    let sets = objects.iter().filter(|object| object["kind"] == "StatefulSet").count();
    assert_eq!(
        quota["spec"]["hard"]["pods"],
        (4 * sets).to_string(),
        "the quota must allow four times for the observer and each node"
    );
}

#[test]
fn the_node_agents_are_rendered_with_one_key_for_each_namespace() {
    let flags = ["--agents", "--image", "agent:1", "--namespace", "a", "--namespace", "b"];
    let objects = documents(&render(&root().join("scenarios/quickstart.toml"), &flags));
    let of_kind = |kind: &'static str| objects.iter().filter(move |object| object["kind"] == kind);
    let keys: std::collections::BTreeMap<_, _> = of_kind("Secret")
        .filter_map(|secret| {
            Some((
                secret["stringData"]["key"].as_str()?,
                secret["metadata"]["namespace"].as_str()?,
            ))
        })
        .collect();
    let namespaces = std::collections::BTreeSet::from_iter(keys.into_values());
    assert_eq!(
        namespaces.into_iter().collect::<Vec<_>>(),
        ["a", "b", "trialnet-system"]
    );
    let pod = &of_kind("DaemonSet").next().unwrap()["spec"]["template"]["spec"];
    assert_eq!(pod["containers"][0]["image"], "agent:1");
    assert!(pod["affinity"].is_null() && pod["automountServiceAccountToken"] == false);
    assert_eq!(of_kind("ClusterRole").count(), 0);
}

#[test]
fn the_policy_check_detects_violations() {
    let file = root().join("scenarios/cometbft/quickstart.toml");
    let good = documents(&render(&file, &["--seed", "1", "--show-secrets"]));
    let at = |kind: &str| good.iter().position(|object| object["kind"] == kind).unwrap();
    let violations_after = |kind: &str, change: &dyn Fn(&mut Value)| {
        let mut objects = good.clone();
        change(&mut objects[at(kind)]);
        policy_violations(&objects).join("; ")
    };
    let pod =
        |change: fn(&mut Value)| violations_after("StatefulSet", &|set| change(&mut set["spec"]["template"]["spec"]));
    assert!(violations_after("Service", &|it| it["spec"]["type"] = json!("NodePort")).contains("not ClusterIP"));
    assert!(violations_after("Service", &|it| it["spec"]["ports"][0]["nodePort"] = json!(30_000)).contains("nodePort"));
    assert!(pod(|pod| pod["volumes"][0] = json!({ "name": "a", "hostPath": { "path": "/" } })).contains("hostPath"));
    assert!(pod(|pod| pod["securityContext"]["runAsUser"] = json!(0)).contains("root"));
    assert!(pod(|pod| pod["containers"][0]["securityContext"]["runAsUser"] = json!(0)).contains("root container"));
    assert!(
        pod(|pod| pod["initContainers"][0]["securityContext"]["allowPrivilegeEscalation"] = json!(true))
            .contains("escalation")
    );
    let secret = &good[at("Secret")]["data"];
    let key = secret.as_object().unwrap().values().next().unwrap();
    let key = String::from_utf8(BASE64.decode(key.as_str().unwrap()).unwrap()).unwrap();
    assert!(violations_after("ConfigMap", &|it| it["data"]["f0"] = json!(key)).contains("outside a Secret"));
}

/// Renders a one-node CometBFT network with the given keys in its version table.
fn render_version(keys: &str) -> Output {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("one.toml");
    let text = format!(
        "format = 2\nname = \"one\"\n[network]\nchain = \"cometbft\"\nversion = \"0.38.26\"\n\
         [network.groups.validator]\nrole = \"validator\"\n[versions.\"0.38.26\"]\n{keys}\n\
         [[steps]]\nexpect.height = {{ at_least = 2, within = \"30s\" }}\n"
    );
    std::fs::write(&file, text).unwrap();
    support::trialnet(dir.path())
        .env("PATH", "")
        .arg("render")
        .arg(&file)
        .output()
        .unwrap()
}

#[test]
fn a_version_uses_the_binary_or_image_set_in_the_scenario() {
    let output = render_version("image = \"mine/comet:1\"");
    assert!(output.status.success(), "{output:?}");
    let objects = documents(&String::from_utf8(output.stdout).unwrap());
    let set = objects.iter().find(|object| object["kind"] == "StatefulSet").unwrap();
    let container = &set["spec"]["template"]["spec"]["containers"][0];
    assert_eq!(
        (&container["image"], &container["imagePullPolicy"]),
        (&json!("mine/comet:1"), &json!("IfNotPresent"))
    );
    // The version's default image contains a different binary, so it is not a fallback.
    let output = render_version("binary = \"no-such-program\"");
    assert_eq!(output.status.code(), Some(96), "{output:?}");
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(
        stderr.contains("no-such-program") && stderr.contains("neither"),
        "{stderr}"
    );
}

/// A namespace that is deleted on drop, even if the test fails.
struct TestNamespace(String);

impl TestNamespace {
    fn new() -> Self {
        // Fail before constructing the namespace, whose `drop` would panic again.
        test_cluster();
        let namespace = Self(format!("render-{:08x}", rand::random::<u32>()));
        let manifest = json!({
            "apiVersion": "v1",
            "kind": "Namespace",
            "metadata": { "name": namespace.0, "labels": {
                "pod-security.kubernetes.io/enforce": "restricted",
                // For a StatefulSet, the API server only warns.
                "pod-security.kubernetes.io/warn": "restricted",
            } },
        });
        let output = kubectl(&["apply", "-f", "-"], &manifest.to_string());
        assert!(output.status.success(), "{output:?}");
        namespace
    }

    /// Applies manifests as a server-side dry run. Returns whether they were accepted, and the warnings and errors.
    fn dry_run(&self, stream: &str) -> (bool, String) {
        let output = kubectl(&["apply", "--dry-run=server", "-n", &self.0, "-f", "-"], stream);
        (output.status.success(), String::from_utf8(output.stderr).unwrap())
    }
}

impl Drop for TestNamespace {
    fn drop(&mut self) {
        kubectl(&["delete", "namespace", &self.0, "--wait=false"], "");
    }
}

fn kubectl(arguments: &[&str], input: &str) -> Output {
    let mut child = tool("kubectl")
        .arg("--request-timeout=20s")
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stdin = child.stdin.take().unwrap();
    let input = input.to_owned();
    // Write on another thread, so that full pipes cannot deadlock.
    let writer = std::thread::spawn(move || stdin.write_all(input.as_bytes()));
    let output = child.wait_with_output().unwrap();
    drop(writer.join().unwrap());
    output
}

#[test]
#[ignore = "needs a cluster"]
fn a_real_api_server_accepts_every_shipped_scenario() {
    let (files, namespace) = (scenarios(), &TestNamespace::new());
    // Apply in batches, because each kubectl process first downloads the server's schemas.
    for batch in files.chunks(16) {
        let streams = batch.iter().map(|(file, run)| {
            let run = run.iter().map(String::as_str);
            render(file, &run.chain(["--namespace", &namespace.0]).collect::<Vec<_>>())
        });
        let (accepted, stderr) = namespace.dry_run(&streams.collect::<Vec<_>>().join("---\n"));
        assert!(accepted && !stderr.contains("Warning"), "{batch:?}: {stderr}");
    }
    // Negative control: the server does report invalid manifests.
    let stream = render(&files[0].0, &["--namespace", &namespace.0]);
    let (_, stderr) = namespace.dry_run(&stream.replace("runAsNonRoot: true", "runAsNonRoot: false"));
    assert!(stderr.contains("would violate PodSecurity"), "{stderr}");
    let (accepted, stderr) =
        namespace.dry_run(&stream.replace("podManagementPolicy: Parallel", "podManagementPolicy: None"));
    assert!(!accepted, "{stderr}");
}
