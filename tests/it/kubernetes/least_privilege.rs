//! Runs with few permissions and under other policies. The cluster must enforce NetworkPolicy.

use std::time::SystemTime;

use kube::config::{KubeConfigOptions, Kubeconfig};
use serde_json::json;
use trialnet_agent::node_agent::token::Claims;
use trialnet_host::binary::AGENT_PATH;
use trialnet_kubernetes::api::Api;
use trialnet_kubernetes::node_agents::{NAME, SYSTEM};
use trialnet_model::verdict::Verdict;

use super::cluster::wait_until;
use super::harness::{RUN_TIMEOUT, Run};
use super::node_agent::{agent_pods, send_to_agent, wait_for_agent_removal};
use super::opt_in::cluster;
use super::team::{Applied, Bystander, InstalledAgents, Team, doctor, kubectl, try_kubectl};
use crate::support::{assert_verdict, require_binary, with_hang_guards};

const PACKET_LOSS: &str = "[[steps]]\nid = 'loss'\npacket_loss = { percent = 20 }\n[[steps]]\nheal = ['loss']\n";

/// Returns a scenario with two devnodes. `rest` starts with keys of `[backend.kubernetes]`.
fn devnodes(rest: &str) -> String {
    let network = "[network]\nchain = 'devnode'\nblock_time = '500ms'\nvalidators = 2";
    format!("name = 'NAME'\n{network}\n[backend.kubernetes]\n{rest}")
}

/// Waits for a run that must end with `verdict` and leave nothing behind. Returns its findings as text.
async fn finish(mut run: Run, verdict: Verdict) -> String {
    run.wait_for_exit(RUN_TIMEOUT).await;
    assert_verdict(&run.verdict(), verdict, run.output());
    run.assert_cleaned_up().await;
    run.verdict()["findings"].to_string()
}

#[tokio::test]
#[ignore = "needs a cluster and chain binaries"]
async fn a_team_with_the_role_of_one_namespace_reaches_and_disrupts_only_its_own_pods() {
    let api = cluster().await;
    require_binary("cometbft-0.38.17");
    let mut team = Team::create();
    let namespace = team.namespace.clone();
    team.grant(&format!("--namespace {namespace}"));
    let _agents = InstalledAgents::install(&[&namespace]).await;
    let listen = ["--listen", "0.0.0.0:8080"];
    let (other, allowed) = (Bystander::start(&listen).await, Bystander::start(&listen).await);
    let scenario = format!(
        r#"name = "NAME"
[network]
chain = "cometbft"
version = "0.38.17"
block_time = "500ms"
validators = 4
[backend.kubernetes]
namespace = "{namespace}"
allow_egress = ["{}"]
[[steps]]
run = {{ node = "validator-0", command = "{AGENT_PATH} testnode --connect {}:8080" }}
[[steps]]
run = {{ node = "validator-0", command = "{AGENT_PATH} testnode --connect {}:8080", exit_code = 1 }}
[[steps]]
id = "deleted"
kill = {{ nodes = "validator-1", method = "delete" }}
[[steps]]
expect.recovery = {{ of = "deleted", within = "2m" }}
[[steps]]
id = "split"
partition = {{ sides = [["validator-0", "validator-1"], ["validator-2", "validator-3"]] }}
[[steps]]
expect.halt = {{ of = "split", for = "2s" }}
[[steps]]
heal = ["split"]
[[steps]]
expect.recovery = {{ of = "split", within = "2m" }}
{PACKET_LOSS}"#,
        allowed.namespace, allowed.ip, other.ip
    );
    finish(team.start(&api, &scenario), Verdict::Passed).await;

    // With the team's key, claim the other pod in both ways: as one of the team's, and under its own namespace.
    let config = Kubeconfig::read_from(&team.kubeconfig).unwrap();
    let mut config = kube::Config::from_custom_kubeconfig(config, &KubeConfigOptions::default())
        .await
        .unwrap();
    config.proxy_url = None;
    let as_team = Api::new(config.try_into().unwrap());
    let read_key = format!("-n {namespace} get secret {NAME} -o go-template={{{{.data.key|base64decode}}}}");
    let key = team.kubectl(&read_key, "").unwrap();
    team.kubectl(&format!("-n {SYSTEM} get secrets"), "").unwrap_err();
    let host = kubectl(
        &[
            "-n",
            &other.namespace,
            "get",
            "pod/web",
            "-o",
            "jsonpath={.spec.nodeName}",
        ],
        "",
    );
    let mut agents = agent_pods(&api).await;
    agents.retain(|pod| pod.spec.iter().any(|spec| spec.node_name.as_ref() == Some(&host)));
    for (claimed, refusal) in [(&namespace, "does not allow pod"), (&other.namespace, "is not signed")] {
        let token = Claims::new("cafe", claimed, [other.uid.clone()].into(), SystemTime::now()).sign(key.as_bytes());
        let rules = trialnet_agent::node_agent::protocol::Rules::default();
        let apply = json!({ "Apply": { "lease": 1000, "pods": [{ "pod": other.uid, "rules": rules }] } });
        let result = send_to_agent(&as_team, &agents[0], &[json!({ "Hello": { "token": token } }), apply]).await;
        assert!(result["Err"].to_string().contains(refusal), "{result}");
    }
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn the_cluster_wide_role_runs_a_network_and_reaches_nothing_else() {
    let api = cluster().await;
    let mut team = Team::create();
    team.grant("");
    let own = &team.namespace.clone();
    let bind =
        format!("-n {own} create rolebinding all --clusterrole {own}-run --serviceaccount {own}:ci --dry-run=server");
    wait_until("the admission policy is in effect", async || {
        team.kubectl(&bind, "")
            .is_err_and(|error| error.contains("ValidatingAdmissionPolicy"))
    })
    .await;
    finish(team.start(&api, &devnodes("")), Verdict::Passed).await;

    let namespace = |name: &str, level: &str| {
        let labels = json!({ "trialnet.dev/run": "a", "pod-security.kubernetes.io/enforce": level });
        json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": name, "labels": labels } }).to_string()
    };
    let create = "create --dry-run=server -f -";
    team.kubectl(create, &namespace("trialnet-a", "baseline")).unwrap();
    // Through another subject or an external IP address, the role could leave its namespaces.
    let entered = &format!("trialnet-{own}");
    let _entered = Applied::new(&namespace(entered, "baseline"));
    let bind = format!("-n {entered} create rolebinding own --clusterrole {own}-run");
    team.kubectl(&format!("{bind} --user system:serviceaccount:{own}:ci"), "")
        .unwrap();
    let spec = json!({ "ports": [{ "port": 53 }], "externalIPs": ["192.0.2.1"] });
    let service = json!({ "apiVersion": "v1", "kind": "Service", "metadata": { "name": "a" }, "spec": spec });
    let is_refused = |args: &str, input: &str| {
        team.kubectl(args, input)
            .is_err_and(|error| error.contains("denied request"))
    };
    assert!(is_refused(&format!("{bind} --serviceaccount {entered}:default"), ""));
    let create_service = format!("-n {entered} {create}");
    wait_until("the binding is in effect", async || {
        is_refused(&create_service, &service.to_string())
    })
    .await;
    for (args, input) in [
        (create, namespace("trialnet-a", "privileged")),
        (create, namespace(SYSTEM, "baseline")),
        (create, namespace("other", "baseline")),
        (&format!("delete namespace {own} --dry-run=server"), String::new()),
        ("-n kube-system create job a --image a --dry-run=server", String::new()),
        ("-n kube-system get configmaps", String::new()),
        ("-n kube-system patch secret a -p {}", String::new()),
    ] {
        let error = team.kubectl(args, &input).unwrap_err();
        assert!(error.contains("is forbidden"), "{args} {input}: {error}");
    }
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn the_cluster_wide_role_uses_the_installed_agents_and_cannot_deploy_its_own() {
    let api = cluster().await;
    let mut team = Team::create();
    team.grant("");
    let findings = finish(team.start(&api, &devnodes(PACKET_LOSS)), Verdict::Infrastructure).await;
    assert!(findings.contains("trialnet render --agents"), "{findings}");
    let _agents = InstalledAgents::install(&[]).await;
    team.grant("--node-agent");
    let (code, output) = team.doctor(&devnodes(PACKET_LOSS).replace("NAME", "doctor"));
    assert!(code == Some(0) && output.contains("node agent installed"), "{output}");
    finish(team.start(&api, &devnodes(PACKET_LOSS)), Verdict::Passed).await;
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn under_default_deny_the_pods_reach_each_other_or_the_error_names_the_policy() {
    let api = cluster().await;
    let mut team = Team::create();
    let namespace = team.namespace.clone();
    let scenario = |keys: &str| devnodes(&format!("namespace = '{namespace}'\n{keys}"));
    team.grant(&format!("--namespace {namespace}"));
    finish(team.start(&api, &scenario("isolation = 'ingress'")), Verdict::Passed).await;

    team.grant(&format!(
        "--namespace {namespace} --without network-policy,disruption-budget"
    ));
    let findings = finish(team.start(&api, &scenario("")), Verdict::Infrastructure).await;
    assert!(
        findings.contains("infra/cluster-forbidden") && findings.contains("disruption_budget = false"),
        "{findings}"
    );

    let without_policies = scenario("isolation = 'none'\ndisruption_budget = false");
    let findings = finish(team.start(&api, &without_policies), Verdict::Infrastructure).await;
    let expected = "cannot connect to validator-0, probably because of a NetworkPolicy";
    assert!(
        findings.contains("infra/pods-unreachable") && findings.contains(expected),
        "{findings}"
    );

    kubectl(&["-n", &namespace, "delete", "networkpolicy", "default-deny"], "");
    finish(team.start(&api, &without_policies), Verdict::Passed).await;
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_run_deploys_its_agents_in_the_administrators_namespace_and_leaves_it() {
    let api = cluster().await;
    let labels = json!({ "pod-security.kubernetes.io/enforce": "privileged" });
    let system = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": SYSTEM, "labels": labels } });
    let _system = Applied::new(&system.to_string());
    finish(
        Run::start(&api, &with_hang_guards(&devnodes(PACKET_LOSS))),
        Verdict::Passed,
    )
    .await;
    wait_for_agent_removal(&api).await;
    let list = |kinds| kubectl(&["-n", SYSTEM, "get", kinds, "-o", "name"], "");
    assert!(!list("events").is_empty(), "the agents ran elsewhere");
    wait_until("the agents' objects are gone", async || {
        list("daemonsets,secrets").is_empty()
    })
    .await;
    kubectl(&["delete", "namespace", SYSTEM], "");
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn doctor_quotes_the_policy_that_rejects_the_node_agent() {
    let (api, dir) = (cluster().await, tempfile::tempdir().unwrap());
    let _policy = Applied::new(include_str!("../../../fixtures/shared-cluster/no-privileged-pods.yaml"));
    let create = ["run", "a", "--image=a", "--privileged", "--dry-run=server"];
    wait_until("the policy is in effect", async || try_kubectl(&create, "").is_err()).await;
    let (code, output) = doctor(dir.path(), &devnodes(PACKET_LOSS).replace("NAME", "doctor"), None);
    assert!(
        code == Some(96) && output.contains("privileged containers are not allowed"),
        "{output}"
    );
    wait_for_agent_removal(&api).await;
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn run_and_doctor_give_the_same_advice_about_a_missing_storage_class() {
    let (api, dir) = (cluster().await, tempfile::tempdir().unwrap());
    let scenario = devnodes("storage_class = 'missing'");
    let findings = finish(Run::start(&api, &scenario), Verdict::Infrastructure).await;
    let (_, output) = doctor(dir.path(), &scenario.replace("NAME", "doctor"), None);
    for text in [findings, output] {
        assert!(
            text.contains("the storage class missing does not exist; available: "),
            "{text}"
        );
    }
}
