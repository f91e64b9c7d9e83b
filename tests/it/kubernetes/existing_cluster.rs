//! The `existing` provider, which cannot load images: they are referenced by name, and pull secrets are copied. The
//! tests use the shared kind cluster, and preload images with kind in place of a registry.

use std::path::Path;
use std::process::{Output, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;
use trialnet_model::Provider;

use super::opt_in::{self, test_cluster, tool};

/// The time within which a configuration error must be reported.
const FAIL_FAST_TIMEOUT: Duration = Duration::from_secs(60);

fn trialnet(dir: &Path, arguments: &[&str]) -> Output {
    opt_in::trialnet(dir)
        .args(arguments)
        .env("NO_COLOR", "1")
        .stdin(Stdio::null())
        .output()
        .unwrap()
}

fn output_text(output: &Output) -> String {
    format!(
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    )
}

#[track_caller]
fn run_ok(dir: &Path, arguments: &[&str]) -> String {
    let output = trialnet(dir, arguments);
    assert_eq!(output.status.code(), Some(0), "{arguments:?}: {}", output_text(&output));
    output_text(&output)
}

/// A namespace and an image that the test creates outside the run. Both are deleted on drop.
struct Fixtures {
    namespace: String,
    image: String,
    kube_nodes: Vec<String>,
}

impl Fixtures {
    /// Creates the namespace, and loads the agent's image into the cluster. Their names end in `random`.
    fn create(dir: &Path, random: &str) -> Self {
        let cluster = test_cluster();
        assert_eq!(cluster.provider, Provider::Kind, "this test needs a kind cluster");
        let cluster = cluster.name.as_str();
        let image = format!("registry.test/trialnet:{random}");
        run_ok(dir, &["image", "--name", &image, "--output", "trialnet.tar"]);
        run_tool(
            "kind",
            &[
                "load",
                "image-archive",
                dir.join("trialnet.tar").to_str().unwrap(),
                "--name",
                cluster,
            ],
        );
        let kube_nodes = run_tool("kind", &["get", "nodes", "--name", cluster]);
        let fixtures = Self {
            namespace: format!("it-existing-{random}"),
            image,
            kube_nodes: kube_nodes.lines().map(str::to_owned).collect(),
        };
        run_tool("kubectl", &["create", "namespace", &fixtures.namespace]);
        fixtures
    }
}

impl Drop for Fixtures {
    fn drop(&mut self) {
        run_tool(
            "kubectl",
            &[
                "delete",
                "namespace",
                &self.namespace,
                "--ignore-not-found",
                "--wait=false",
            ],
        );
        for kube_node in &self.kube_nodes {
            run_tool(
                "docker",
                &["exec", kube_node, "ctr", "-n", "k8s.io", "images", "rm", &self.image],
            );
        }
    }
}

fn run_tool(binary: &str, arguments: &[&str]) -> String {
    let output = tool(binary).args(arguments).stdin(Stdio::null()).output().unwrap();
    assert!(
        output.status.success() || std::thread::panicking(),
        "{binary} {arguments:?}: {output:?}"
    );
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Writes the quickstart scenario with this name and these cluster settings, and returns its path.
fn scenario(dir: &Path, name: &str, settings: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios/quickstart.toml");
    let text = std::fs::read_to_string(path).unwrap();
    let file = dir.join(format!("{name}.toml"));
    std::fs::write(
        &file,
        format!("{text}\n[backend.kubernetes]\nprovider = \"existing\"\n{settings}\n"),
    )
    .unwrap();
    file.to_str().unwrap().to_owned()
}

#[test]
#[ignore = "needs a cluster"]
fn an_existing_cluster_uses_named_images_and_copied_pull_secrets() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let random = format!("{:08x}", rand::random::<u32>());
    let fixtures = Fixtures::create(dir, &random);
    let Fixtures { namespace, image, .. } = &fixtures;
    let login = [
        "--docker-server=registry.test",
        "--docker-username=me",
        "--docker-password=hush",
    ];
    let create = ["create", "secret", "docker-registry", "registry", "-n", namespace];
    run_tool("kubectl", &[&create[..], &login[..]].concat());

    // Run the quickstart scenario, changing only the cluster settings.
    let settings = format!("agent_image = \"{image}\"\npull_secrets = [\"{namespace}/registry\"]");
    let file = scenario(dir, &format!("it-named-{random}"), &settings);
    run_ok(dir, &["run", "--wait", &file, "--backend", "kubernetes"]);

    // Start it as a session to inspect its objects.
    let up = format!("it-stays-{random}");
    let file = scenario(dir, &up, &settings);
    run_ok(dir, &["up", &file, "--backend", "kubernetes", "--for", "5m"]);
    let names = run_tool("kubectl", &["get", "namespaces", "-o", "name"]);
    let space = names.lines().find(|name| name.contains(&up)).unwrap();
    let space = space.strip_prefix("namespace/").unwrap();
    let secret = |namespace: &str, name: &str| -> Value {
        let text = run_tool("kubectl", &["get", "secret", name, "-n", namespace, "-o", "json"]);
        serde_json::from_str::<Value>(&text).unwrap()["data"].take()
    };
    let pod = run_tool("kubectl", &["get", "pod", "validator-0-0", "-n", space, "-o", "json"]);
    let pod: Value = serde_json::from_str(&pod).unwrap();
    let copied = (secret(space, "pull.registry"), secret(namespace, "registry"));
    run_ok(dir, &["down", &up]);
    assert!(copied.0 == copied.1 && copied.0[".dockerconfigjson"].is_string());
    assert_eq!(
        pod["spec"]["imagePullSecrets"],
        serde_json::json!([{ "name": "pull.registry" }])
    );
    assert_eq!(pod["spec"]["containers"][0]["image"], image.as_str());
    assert_eq!(pod["spec"]["containers"][0]["imagePullPolicy"], "IfNotPresent");
}

#[test]
#[ignore = "needs a cluster"]
fn a_run_that_would_not_be_isolated_is_refused_unless_isolation_is_off() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let random = format!("{:08x}", rand::random::<u32>());
    let fixtures = Fixtures::create(dir, &random);
    let Fixtures { namespace, image, .. } = &fixtures;
    // Policies add up, so this has the effect of a network plugin that ignores them.
    let allow_all = serde_json::json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": { "name": "allow-all" },
        "spec": { "podSelector": {}, "policyTypes": ["Ingress", "Egress"], "ingress": [{}], "egress": [{}] },
    });
    let policy = dir.join("policy.json");
    std::fs::write(&policy, allow_all.to_string()).unwrap();
    run_tool("kubectl", &["apply", "-n", namespace, "-f", policy.to_str().unwrap()]);

    let settings = format!("agent_image = \"{image}\"\nnamespace = \"{namespace}\"");
    let file = scenario(dir, &format!("it-open-{random}"), &settings);
    let output = trialnet(dir, &["run", "--wait", &file, "--backend", "kubernetes"]);
    let printed = output_text(&output);
    assert_eq!(output.status.code(), Some(96), "{printed}");
    assert!(printed.contains("infra/not-isolated"), "{printed}");
    let events = run_tool("kubectl", &["get", "events", "-n", namespace]);
    assert!(!events.contains("validator"), "a node was started:\n{events}");
    assert_eq!(run_tool("kubectl", &["get", "pods", "-n", namespace, "-o", "name"]), "");

    let file = scenario(
        dir,
        &format!("it-allowed-{random}"),
        &(settings + "\nisolation = \"none\""),
    );
    run_ok(dir, &["run", "--wait", &file, "--backend", "kubernetes"]);
}

#[test]
#[ignore = "needs a cluster"]
fn missing_image_names_and_pull_secrets_fail_before_deployment() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let random = format!("{:08x}", rand::random::<u32>());
    let assert_rejected = |name: &str, settings: &str, change: (&str, &str), fragments: &[&str]| {
        let name = format!("it-{name}-{random}");
        let file = scenario(dir, &name, settings);
        let text = std::fs::read_to_string(&file).unwrap();
        // Long enough to detect a halt with slower blocks too.
        let text = text.replace("for = \"1s\"", "for = \"3s\"");
        std::fs::write(&file, text.replace(change.0, change.1)).unwrap();
        let started = Instant::now();
        let output = trialnet(dir, &["run", "--verbose", "--wait", &file, "--backend", "kubernetes"]);
        let took = started.elapsed();
        let printed = output_text(&output);
        assert_eq!(output.status.code(), Some(96), "{printed}");
        assert!(
            fragments.iter().all(|fragment| printed.contains(fragment)),
            "{fragments:?} in\n{printed}"
        );
        assert!(took < FAIL_FAST_TIMEOUT, "{took:?}");
        let spaces = run_tool("kubectl", &["get", "namespaces", "-o", "name"]);
        assert!(!spaces.contains(&name), "{spaces}");
    };
    let unchanged = ("", "");
    assert_rejected(
        "nameless",
        "",
        unchanged,
        &["infra/image-name", "agent_image", "trialnet image --name"],
    );
    assert_rejected(
        "no-secret",
        "agent_image = \"registry.test/x:1\"\npull_secrets = [\"missing-registry\"]",
        unchanged,
        &[
            "infra/pull-secret",
            "default/missing-registry",
            "create secret docker-registry",
        ],
    );
    assert_rejected(
        "version",
        "agent_image = \"registry.test/x:1\"\n[versions.old]\nbinary = \"trialnet-no-such\"\n",
        ("chain = \"devnode\"", "chain = \"cometbft\"\nversion = \"old\""),
        &["infra/image-name", "trialnet image trialnet-no-such --as cometbft"],
    );
}
