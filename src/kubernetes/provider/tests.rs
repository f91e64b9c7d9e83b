use std::time::{Duration, SystemTime};

use trialnet_testutil::{reserve_port, step_clock};

use super::created::created_at;
use super::*;

/// Writes a kubeconfig with these contexts and servers; the first is the current one.
fn kubeconfig(dir: &Path, contexts: &[(&str, &str)]) -> PathBuf {
    let clusters: Vec<_> = contexts
        .iter()
        .map(|(name, server)| {
            let extensions = match name.strip_prefix("profile-") {
                Some(_) => serde_json::json!([{ "name": "cluster_info", "extension": { "provider": "minikube.sigs.k8s.io" } }]),
                None => serde_json::json!([]),
            };
            serde_json::json!({ "name": format!("of-{name}"), "cluster": { "server": server, "extensions": extensions } })
        })
        .collect();
    let named: Vec<_> = contexts
        .iter()
        .map(|(name, _)| serde_json::json!({ "name": name, "context": { "cluster": format!("of-{name}"), "user": "me" } }))
        .collect();
    let text = serde_json::json!({
        "apiVersion": "v1", "kind": "Config", "clusters": clusters, "contexts": named, "users": [],
        "current-context": contexts.first().map_or("", |(name, _)| *name),
    });
    let path = dir.join("config");
    std::fs::write(&path, text.to_string()).unwrap();
    path
}

/// Mocks the clusters that run on the host.
fn verify(context: &Context) -> Result<LocalCluster, NotLocal> {
    let (provider, name) = match context.server.authority().unwrap().as_str() {
        "127.0.0.1:40001" => (Provider::Kind, "work"),
        "0.0.0.0:40002" => (Provider::K3d, "edge"),
        "127.0.0.1:40003" => (Provider::DockerDesktop, "docker-desktop"),
        "192.168.49.2:8443" => (Provider::Minikube, "minikube"),
        "192.168.58.2:8443" => (Provider::Minikube, "profile-two"),
        _ => return Err(NotLocal::OtherHost),
    };
    let name = name.to_owned();
    Ok(LocalCluster { provider, name })
}

const ALL: &[(&str, &str)] = &[
    ("kind-work", "https://127.0.0.1:40001"),
    ("minikube", "https://192.168.49.2:8443"),
    ("profile-two", "https://192.168.58.2:8443"),
    ("forwarded", "https://localhost:6443"),
    ("company", "https://10.1.2.3:6443"),
    ("kind-elsewhere", "https://k8s.example.com:6443"),
    ("kind-tunnel", "https://[::1]:6443"),
    ("renamed", "https://127.0.0.1:40001"),
    ("k3d-edge", "https://0.0.0.0:40002"),
    ("docker-desktop", "https://127.0.0.1:40003"),
    ("rancher-desktop", "https://10.1.2.3:6443"),
];

fn chosen(settings: Kubernetes, flags: Flags) -> Result<Cluster, InfraError> {
    let dir = tempfile::tempdir().unwrap();
    let kubeconfig = Some(kubeconfig(dir.path(), ALL));
    choose_with(&settings, &Flags { kubeconfig, ..flags }, verify)
}

fn context(name: &str) -> Flags {
    Flags {
        context: Some(name.into()),
        ..Flags::default()
    }
}

#[test]
fn local_clusters_are_recognised() {
    for (name, provider, cluster) in [
        ("kind-work", Provider::Kind, "work"),
        ("minikube", Provider::Minikube, "minikube"),
        ("profile-two", Provider::Minikube, "profile-two"),
        ("renamed", Provider::Kind, "work"),
        ("k3d-edge", Provider::K3d, "edge"),
        ("docker-desktop", Provider::DockerDesktop, "docker-desktop"),
    ] {
        let chosen_cluster = chosen(Kubernetes::default(), context(name)).unwrap();
        assert_eq!(
            (
                chosen_cluster.provider,
                chosen_cluster.name.as_str(),
                chosen_cluster.created
            ),
            (provider, cluster, false),
            "{name}"
        );
    }
    let current = chosen(Kubernetes::default(), Flags::default()).unwrap();
    assert_eq!(current.context, "kind-work");
    assert_eq!(current.to_string(), "kind cluster work (context kind-work)");
}

#[test]
fn a_remote_cluster_requires_command_line_flags() {
    for name in [
        "company",
        "kind-elsewhere",
        "forwarded",
        "kind-tunnel",
        "rancher-desktop",
    ] {
        let refused = [
            (Kubernetes::default(), context(name)),
            (
                Kubernetes {
                    context: Some(name.into()),
                    ..Kubernetes::default()
                },
                Flags {
                    allow_remote: true,
                    ..Flags::default()
                },
            ),
            // Setting the provider to kind does not make it local.
            (
                Kubernetes::default(),
                Flags {
                    provider: Some(Provider::Kind),
                    ..context(name)
                },
            ),
        ];
        for (settings, flags) in refused {
            let error = chosen(settings, flags).unwrap_err();
            assert_eq!(error.code().as_str(), "infra/cluster-remote");
            assert!(
                error.to_string().contains("--allow-remote") && error.to_string().contains("https://"),
                "{error}"
            );
        }
        let flags = Flags {
            allow_remote: true,
            ..context(name)
        };
        assert_eq!(chosen(Kubernetes::default(), flags).unwrap().context, name);
    }
}

#[test]
fn the_cluster_flag_must_name_the_chosen_cluster() {
    let named = |cluster: &str, flags| {
        let cluster = Some(cluster.to_owned());
        chosen(Kubernetes::default(), Flags { cluster, ..flags })
    };
    assert_eq!(named("work", context("kind-work")).unwrap().name, "work");
    let existing = Flags {
        provider: Some(Provider::Existing),
        ..context("kind-work")
    };
    for error in [named("other", context("kind-work")), named("work", existing)] {
        assert_eq!(error.unwrap_err().code(), InfraCode::ClusterConfig);
    }
}

#[test]
fn the_command_line_overrides_the_scenario() {
    let file = Kubernetes {
        context: Some("minikube".into()),
        provider: Some(Provider::Minikube),
        ..Kubernetes::default()
    };
    assert_eq!(chosen(file.clone(), Flags::default()).unwrap().context, "minikube");
    let flags = Flags {
        provider: Some(Provider::Existing),
        ..context("renamed")
    };
    let chosen_cluster = chosen(file, flags).unwrap();
    assert_eq!(
        (chosen_cluster.context.as_str(), chosen_cluster.provider),
        ("renamed", Provider::Existing)
    );
    let by_cluster = Flags {
        cluster: Some("work".into()),
        ..Flags::default()
    };
    let both = Kubernetes {
        context: Some("minikube".into()),
        ..Kubernetes::default()
    };
    assert_eq!(
        chosen(Kubernetes::default(), by_cluster.clone()).unwrap().context,
        "kind-work"
    );
    assert_eq!(chosen(both, by_cluster).unwrap().context, "kind-work");
    let by_profile = Flags {
        cluster: Some("profile-two".into()),
        ..Flags::default()
    };
    assert_eq!(
        chosen(Kubernetes::default(), by_profile).unwrap().provider,
        Provider::Minikube
    );
}

#[test]
fn a_cluster_name_or_a_desktop_provider_selects_its_context() {
    for (provider, cluster, expected) in [
        (None, Some("edge"), "k3d-edge"),
        (Some(Provider::K3d), Some("edge"), "k3d-edge"),
        (Some(Provider::DockerDesktop), None, "docker-desktop"),
    ] {
        let flags = Flags {
            provider,
            cluster: cluster.map(str::to_owned),
            ..Flags::default()
        };
        assert_eq!(chosen(Kubernetes::default(), flags).unwrap().context, expected);
    }
}

#[test]
fn configuration_errors_include_the_remedy() {
    let error = chosen(Kubernetes::default(), context("gone")).unwrap_err();
    assert_eq!(error.code().as_str(), "infra/cluster-config");
    assert!(error.to_string().contains("kind-work, minikube"), "{error}");
    let dir = tempfile::tempdir().unwrap();
    let of = |kubeconfig: PathBuf| {
        let flags = Flags {
            kubeconfig: Some(kubeconfig),
            ..Flags::default()
        };
        choose(&Kubernetes::default(), &flags).unwrap_err()
    };
    let none = of(dir.path().join("none"));
    assert!(
        none.to_string().contains("--create") && none.to_string().contains("No such file"),
        "{none}"
    );
    let empty = of(kubeconfig(dir.path(), &[]));
    assert!(empty.to_string().contains("--context"), "{empty}");
    let text = dir.path().join("text");
    std::fs::write(&text, "contexts: 7").unwrap();
    assert_eq!(of(text).code().as_str(), "infra/cluster-config");
}

#[test]
fn a_new_cluster_has_a_unique_name_with_its_creation_time() {
    let flags = Flags {
        create: true,
        ..Flags::default()
    };
    let settings = Kubernetes {
        node_image: Some("node:1".into()),
        ..Kubernetes::default()
    };
    let before = SystemTime::now();
    let created = choose(&settings, &flags).unwrap();
    assert!(created.created && created.provider == Provider::Kind && created.node_image.as_deref() == Some("node:1"));
    assert_eq!(created.context, format!("kind-{}", created.name));
    // kind's longest container name must be a valid hostname.
    assert!(
        created.name.len() + "-external-load-balancer".len() <= 63,
        "{}",
        created.name
    );
    // The name has the time in whole seconds.
    let meanwhile = before - Duration::from_secs(1)..=SystemTime::now();
    assert!(
        meanwhile.contains(&created_at(&created.name).unwrap()),
        "{}",
        created.name
    );
    assert_ne!(choose(&settings, &flags).unwrap().name, created.name);
    let in_suite = Flags {
        suite_cluster: Some(created.clone()),
        ..flags.clone()
    };
    assert_eq!(choose(&settings, &in_suite).unwrap(), created);
    let other_image = Kubernetes {
        node_image: Some("node:2".into()),
        ..Kubernetes::default()
    };
    assert_ne!(choose(&other_image, &in_suite).unwrap().name, created.name);
    for flags in [
        context("kind-work"),
        Flags {
            provider: Some(Provider::Minikube),
            ..Flags::default()
        },
    ] {
        let error = choose(&settings, &Flags { create: true, ..flags }).unwrap_err();
        assert_eq!(error.code().as_str(), "infra/cluster-config");
    }
}

#[tokio::test]
async fn foreign_clusters_are_never_deleted() {
    for name in [
        "work",
        "trialnet",
        "trialnet-run-",
        "trialnet-run-mine",
        "trialnet-run-12345678",
        "trialnet-run-zz-00000000",
    ] {
        assert_eq!(created_at(name), None, "{name}");
        assert!(
            delete_created(name)
                .await
                .unwrap_err()
                .to_string()
                .contains("not created"),
            "{name}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_unreachable_api_server_is_reported_within_seconds() {
    step_clock();
    let dir = tempfile::tempdir().unwrap();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let silent = listener.local_addr().unwrap();
    let (_reserved, closed) = reserve_port();
    for (address, limit, message) in [
        (closed, Duration::from_secs(5), "onnection refused"),
        (silent, Duration::from_millis(300), "no response within"),
    ] {
        let path = kubeconfig(dir.path(), &[("here", &format!("http://{address}"))]);
        let client = connect(Some(&path), "here").await.unwrap();
        let error = server_version(&client, limit).await.unwrap_err();
        assert_eq!(error.code().as_str(), "infra/cluster-unreachable");
        assert!(error.to_string().contains(message), "{error}");
    }
    let path = kubeconfig(dir.path(), &[("here", &format!("http://{closed}"))]);
    let client = connect(Some(&path), "here").await.unwrap();
    let gone = wait_until_absent(&client, Duration::from_secs(1)).await;
    assert_eq!(gone.code().as_str(), "infra/cluster-unreachable", "{gone}");
}

#[tokio::test(start_paused = true)]
async fn transient_errors_do_not_mean_an_unreachable_api_server() {
    use crate::mock::{MockResponse, server, status};
    let version = serde_json::json!({ "major": "1", "minor": "34", "gitVersion": "v1.34.4", "gitCommit": "", "gitTreeState": "",
        "buildDate": "", "goVersion": "", "compiler": "", "platform": "" });
    let mut bad = vec![
        status(503, "ServiceUnavailable", "busy"),
        MockResponse::ConnectionError("connection reset"),
    ];
    let (client, _) = server(move |_| bad.pop().unwrap_or_else(|| MockResponse::Json(200, version.clone())));
    assert_eq!(server_version(&client, API_SERVER_TIMEOUT).await.unwrap().minor, "34");
    let (client, requests) = server(|_| status(403, "Forbidden", "no"));
    assert!(server_version(&client, API_SERVER_TIMEOUT).await.is_err());
    assert_eq!(requests.lock().unwrap().len(), 1, "a rejected request is not retried");
    let (client, _) = server(|_| MockResponse::ConnectionError("connection reset"));
    let absent = wait_until_absent(&client, Duration::from_secs(4));
    assert!(tokio::time::timeout(Duration::from_secs(60), absent).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_server_before_1_30_is_refused_except_for_cleanup() {
    use crate::mock::{MockResponse, server};
    for (major, minor, git_version, is_supported) in [
        ("1", "30", "v1.30.0", true),
        ("1", "30+", "v1.30.2-gke.1587003", true),
        ("1", "100", "v1.100.0", true),
        ("2", "0", "v2.0.0", true),
        ("", "", "v1.31.5+k3s1", true),
        ("", "", "v0.0.0-master+$Format:%H$", true),
        ("1", "29+", "v1.29.4-eks-036c24b", false),
        ("", "", "v1.29.4-eks-036c24b", false),
        ("1", "9", "v1.9.11", false),
    ] {
        let version = serde_json::json!({ "major": major, "minor": minor, "gitVersion": git_version });
        let (client, _) = server(move |_| MockResponse::Json(200, version.clone()));
        assert!(server_version(&client, API_SERVER_TIMEOUT).await.is_ok());
        let refusal = supported_version(&client, API_SERVER_TIMEOUT).await.err();
        let expected = format!("the cluster runs Kubernetes {git_version}, but trialnet needs 1.30 or later");
        assert_eq!(
            refusal.as_ref().map(|error| (error.code(), error.message())),
            (!is_supported).then_some((InfraCode::ClusterVersion, expected.as_str()))
        );
    }
}
