use base64::Engine as _;
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use trialnet_testutil::{freeze_clock, reserve_port};

use super::*;
use crate::mock::FakeProgram;

#[test]
fn a_container_matches_only_the_addresses_of_its_api_server() {
    let container = |label: &str| {
        Container(json!({
            "Name": "/work-control-plane",
            "Config": { "Labels": { label: "work" } },
            "NetworkSettings": {
                "Ports": {
                    "6443/tcp": [{ "HostIp": "127.0.0.1", "HostPort": "40001" }],
                    "30000/tcp": [{ "HostIp": "0.0.0.0", "HostPort": "8080" }],
                },
                "Networks": { "kind": { "IPAddress": "172.18.0.2" } },
            },
        }))
    };
    for (host, port, matches) in [
        ("127.0.0.1", 40001, true),
        ("localhost", 40001, true),
        ("172.18.0.2", 6443, true),
        ("work-control-plane", 6443, true),
        ("127.0.0.1", 6443, false),
        ("127.0.0.2", 40001, false),
        ("127.0.0.1", 8080, false),
        ("10.1.2.3", 40001, false),
    ] {
        let found = match_container(&container(KIND_LABEL), host, port);
        let found = found.map(|found| (found.provider, found.name));
        assert_eq!(
            found,
            matches.then(|| (Provider::Kind, "work".to_owned())),
            "{host}:{port}"
        );
    }
    let minikube = match_container(&container("name.minikube.sigs.k8s.io"), "172.18.0.2", 8443);
    assert_eq!(minikube.unwrap().provider, Provider::Minikube);
    assert_eq!(match_container(&container("other"), "127.0.0.1", 40001), None);
}

#[test]
fn a_minikube_profile_matches_unless_it_runs_on_another_host() {
    let nodes = json!([{ "IP": "192.168.39.7", "Port": 8443 }]);
    let profile = |driver| json!({ "Name": "vm", "Config": { "Driver": driver, "Nodes": nodes } });
    assert_eq!(
        match_profile(&profile("kvm2"), "192.168.39.7", 8443).unwrap().name,
        "vm"
    );
    assert_eq!(match_profile(&profile("kvm2"), "127.0.0.1", 8443), None);
    assert_eq!(match_profile(&profile("ssh"), "192.168.39.7", 8443), None);
}

/// Returns a context with this `cluster` entry. Its names are those that Docker Desktop uses.
fn context(cluster: &Value) -> Context {
    let name = "docker-desktop";
    let config = json!({
        "contexts": [{ "name": name, "context": { "cluster": name } }],
        "clusters": [{ "name": name, "cluster": cluster }],
    });
    Context::resolve(&serde_json::from_value(config).unwrap(), name).unwrap()
}

/// Returns the type and name of the local cluster that this `cluster` entry leads to, on a host whose programs run
/// `script`.
async fn recognise(script: &str, cluster: Value) -> Option<(Provider, String)> {
    let program = FakeProgram::new(script);
    let found = Box::pin(search(program.as_programs(), &context(&cluster))).await.ok()?;
    Some((found.provider, found.name))
}

#[tokio::test(start_paused = true)]
async fn k3d_is_recognised_by_the_api_port_of_its_load_balancer() {
    let _frozen = freeze_clock();
    let script = r#"case "$*" in
        "ps --filter label=k3d.cluster "*) echo k3d-work-serverlb;;
        "ps "*) ;;
        "container inspect k3d-work-serverlb") echo '[{
            "Config": { "Labels": { "k3d.cluster": "work", "k3d.role": "loadbalancer" } },
            "NetworkSettings": { "Ports": {
                "6443/tcp": [{ "HostIp": "0.0.0.0", "HostPort": "40001" }],
                "80/tcp": [{ "HostIp": "0.0.0.0", "HostPort": "8080" }] } } }]';;
        *) exit 1;;
    esac"#;
    let found = recognise(script, json!({ "server": "https://0.0.0.0:40001" })).await;
    assert_eq!(found, Some((Provider::K3d, "work".to_owned())));
    for server in ["https://0.0.0.0:8080", "https://10.1.2.3:40001"] {
        assert_eq!(recognise(script, json!({ "server": server })).await, None, "{server}");
    }
}

/// Docker Desktop in its kind mode, which lists no system container.
const DOCKER_DESKTOP: &str = r#"case "$*" in
    "ps "*) ;;
    "info "*) echo "Docker Desktop";;
    "container inspect desktop-control-plane") echo '[{ "State": { "Status": "running" },
        "NetworkSettings": { "Ports": { "6443/tcp": [{ "HostIp": "127.0.0.1", "HostPort": "1" }] } } }]';;
    *) exit 1;;
esac"#;

#[tokio::test(start_paused = true)]
async fn docker_desktop_is_recognised_by_its_hidden_container_and_not_by_a_name() {
    let _frozen = freeze_clock();
    let own = json!({ "server": "https://127.0.0.1:1" });
    let found = recognise(DOCKER_DESKTOP, own).await;
    assert_eq!(found, Some((Provider::DockerDesktop, "docker-desktop".to_owned())));
    let (_reserved, closed) = reserve_port();
    for other in [
        json!({ "server": format!("https://{closed}") }),
        json!({ "server": format!("http://{DOCKER_DESKTOP_HOST}:6443") }),
        json!({ "server": format!("https://{DOCKER_DESKTOP_HOST}:6443"), "insecure-skip-tls-verify": true }),
        json!({ "server": "https://10.1.2.3:1" }),
    ] {
        assert_eq!(recognise(DOCKER_DESKTOP, other.clone()).await, None, "{other}");
    }
}

#[tokio::test]
#[ignore = "needs openssl"]
async fn docker_desktop_in_kubeadm_mode_is_recognised_by_its_certificate() {
    let serve = r#"cd "$0" && openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=server -keyout key -out cert \
            -addext "subjectAltName=DNS:$1,IP:127.0.0.1" -addext basicConstraints=CA:FALSE 2>/dev/null &&
        exec openssl s_server -accept 127.0.0.1:0 -key key -cert cert -www"#;
    for (name, system, is_local) in [
        (DOCKER_DESKTOP_HOST, "Docker Desktop", true),
        (DOCKER_DESKTOP_HOST, "Debian", false),
        ("production.example", "Docker Desktop", false),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let mut command = tokio::process::Command::new("sh");
        command.args(["-c", serve]).arg(dir.path()).arg(name);
        command.stdout(std::process::Stdio::piped()).kill_on_drop(true);
        let mut server = command.spawn().unwrap();
        let mut lines = BufReader::new(server.stdout.take().unwrap()).lines();
        let address = loop {
            let line = lines.next_line().await.unwrap().expect("openssl listens");
            if let Some(address) = line.strip_prefix("ACCEPT ") {
                break address.to_owned();
            }
        };
        let cluster =
            json!({ "server": format!("https://{address}"), "certificate-authority": dir.path().join("cert") });
        let found = recognise(&DOCKER_DESKTOP.replace("Docker Desktop", system), cluster).await;
        assert_eq!(found.is_some(), is_local, "{name} with {system}");
    }
}

#[tokio::test(start_paused = true)]
async fn rancher_desktop_is_recognised_by_its_certificate_authority() {
    let _frozen = freeze_clock();
    let [own, other] = ["own", "other"].map(|text| base64::engine::general_purpose::STANDARD.encode(text));
    let script = format!(r#"[ "$1" = shell ] && echo "    certificate-authority-data: {own}""#);
    for (server, authority, is_insecure, is_local) in [
        ("https://127.0.0.1:6443", &own, false, true),
        ("https://127.0.0.1:6443", &other, false, false),
        ("https://127.0.0.1:6443", &own, true, false),
        ("http://127.0.0.1:6443", &own, false, false),
    ] {
        let cluster = json!({
            "server": server,
            "certificate-authority-data": authority,
            "insecure-skip-tls-verify": is_insecure,
        });
        let provider = recognise(&script, cluster.clone()).await.map(|(provider, _)| provider);
        assert_eq!(provider, is_local.then_some(Provider::RancherDesktop), "{cluster}");
    }
}
