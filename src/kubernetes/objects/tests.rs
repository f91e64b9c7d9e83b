use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use k8s_openapi::api::core::v1::ConfigMap;
use trialnet_agent::supervise::protocol::Spec;
use trialnet_model::definition::spec::{File, Port, WritePolicy};
use trialnet_model::{ObjectPatch, PatchKind, Resources};

use super::*;

/// Returns a component that runs trialnet itself.
pub(super) fn component(name: &str) -> Component {
    Component {
        name: name.into(),
        program: Program::Trialnet,
        version: "1".into(),
        args: Vec::new(),
        env: BTreeMap::new(),
        has_secret: false,
        ports: Vec::new(),
        files: Vec::new(),
        user: None,
        resources: Resources::default(),
    }
}

/// Returns a node with one volume.
pub(super) fn node(name: &str, components: Vec<Component>) -> NodeSpec {
    NodeSpec {
        name: name.into(),
        components,
        volumes: vec!["home".into()],
        started: true,
    }
}

fn file(path: &str, content: &[u8], secret: bool, write: WritePolicy) -> File {
    File {
        volume: "home".into(),
        path: path.into(),
        content: content.into(),
        secret,
        write,
    }
}

/// Returns a node with two components: the chain's binary, which has the ports, and trialnet itself.
fn two_component_node(name: &str) -> NodeSpec {
    let core = Component {
        program: Program::Chain {
            binary: Some("chaind".into()),
            download: None,
            program: "chaind".into(),
            guesses: None,
            image: Some("chain/chaind:1".into()),
            hint: String::new(),
            table: "`[versions.\"1\"]`".into(),
            unset_env: vec!["CHAIN_".into()],
        },
        args: vec!["start".into(), "--home".into(), "/trialnet/data/home".into()],
        env: BTreeMap::from([("LEVEL".into(), "yes".into())]),
        ports: vec!["p2p".into(), "rpc".into()],
        files: vec![
            file(
                "config/config.toml",
                b"a = 1\n\nb = \"yes\"  \n",
                false,
                WritePolicy::Always,
            ),
            file(
                "config/key.json",
                b"{\"private_key\":\"the key\"}",
                true,
                WritePolicy::Always,
            ),
            file("data/state", &[0xff, 0], false, WritePolicy::Once),
        ],
        ..component("core")
    };
    let app = Component {
        args: vec!["devnode".into()],
        user: Some(2000),
        resources: Resources {
            cpu: Some("0.5".into()),
            memory: None,
            cpu_limit: None,
            memory_limit: Some("32Mi".into()),
        },
        ..component("app")
    };
    node(name, vec![core, app])
}

/// Returns `count` nodes that have the same genesis of 100 bytes per node, and their addresses.
pub(crate) fn large_network(count: usize) -> (Vec<NodeSpec>, Addresses) {
    let genesis = file("genesis.json", &vec![b'x'; 100 * count], false, WritePolicy::Always);
    let core = Component {
        files: vec![genesis],
        ports: vec!["rpc".into()],
        ..component("core")
    };
    let specs: Vec<_> = (0..count)
        .map(|index| node(&format!("full-{index}"), vec![core.clone()]))
        .collect();
    let addresses = addresses(&node_requests(&specs), &[], &RunScope::default()).unwrap();
    (specs, addresses)
}

fn node_requests(specs: &[NodeSpec]) -> Vec<NodeRequest> {
    let port = |name, number| Port::new(name, number);
    let of = |spec: &NodeSpec| NodeRequest {
        node: spec.name.clone(),
        ports: vec![port("p2p", 26656), port("rpc", 26657)],
        volumes: spec.volumes.clone(),
    };
    specs.iter().map(of).collect()
}

fn link(from: &str, to: &str) -> LinkId {
    LinkId {
        from: from.into(),
        to: to.into(),
        port: "p2p".into(),
    }
}

pub(crate) fn options(specs: &[NodeSpec]) -> Options {
    let image = |name: &str, program: Option<&str>| Image {
        search: None,
        name: name.into(),
        program: program.map(str::to_owned),
        pull: PullPolicy::Never,
        has_agent: program.is_none(),
    };
    let core = |spec: &NodeSpec| {
        let image = image("trialnet.local/chaind:0123456789abcdef", Some("/usr/local/bin/chaind"));
        ((spec.name.clone(), "core".to_owned()), image)
    };
    Options {
        run: "0badcafe".into(),
        scenario: "kill-one".into(),
        owner: Some("user@host 7".into()),
        related_runs: Vec::new(),
        scope: RunScope::whole(&namespace_name("kill-one", "0badcafe")),
        lease_uid: None,
        settings: Kubernetes {
            storage_class: Some("fast".into()),
            pull_secrets: vec![PullSecret::of("registry"), PullSecret::of("ci/other")],
            quota: BTreeMap::from([("requests.cpu".into(), "8".into()), ("services".into(), "9".into())]),
            ..Kubernetes::default()
        },
        persistence: Persistence::Volume,
        fault_lease: Ms::secs(10),
        own_image: image("trialnet.local/trialnet:fedcba9876543210", None),
        images: specs.iter().map(core).collect(),
        credentials: BTreeMap::from([(
            PullSecret::of("ci/other"),
            ByteString(b"{\"auths\":{\"x\":{}}}".to_vec()),
        )]),
        voting: vec!["validator-0".into()],
        min_available: Some(1),
        dedicated: BTreeSet::new(),
        fuse_nodes: BTreeSet::new(),
        reveals_secrets: false,
        reserved_kube_nodes: ReservedKubeNodes::default(),
        relay_pods: 0,
        pinned_to: None,
        arch: None,
        shapes: Vec::new(),
        token_digest: "d1".repeat(32),
        expires: Some("2026-11-22T10:00:00Z".into()),
    }
}

/// Builds a network of two nodes that dial each other.
fn network_of(specs: &[NodeSpec], options: &Options) -> Result<Vec<Manifest>, InfraError> {
    let links = [link("validator-0", "full-0"), link("full-0", "validator-0")];
    let addresses = addresses(&node_requests(specs), &links, &options.scope)?;
    Ok([setup::preview(options), network(specs, &addresses, &links, options)?].concat())
}

fn specs() -> Vec<NodeSpec> {
    vec![
        two_component_node("validator-0"),
        NodeSpec {
            started: false,
            ..two_component_node("full-0")
        },
    ]
}

/// Returns the error from building the network after `change` modifies its first node.
fn error_after(change: impl FnOnce(&mut NodeSpec)) -> InfraError {
    let mut specs = specs();
    let options = options(&specs);
    change(&mut specs[0]);
    let addresses = addresses(&node_requests(&specs), &[], &RunScope::default()).unwrap();
    network(&specs, &addresses, &[], &options).unwrap_err()
}

fn find<'a>(objects: &'a [Manifest], kind: &str, name: &str) -> &'a Manifest {
    let found = objects
        .iter()
        .find(|object| object.kind() == kind && object.name() == name);
    found.unwrap_or_else(|| panic!("no {kind} {name}"))
}

fn pod_of(objects: &[Manifest], name: &str) -> Value {
    find(objects, "StatefulSet", name).value["spec"]["template"]["spec"].clone()
}

#[test]
fn a_whole_network() {
    let specs = specs();
    let objects = network_of(&specs, &options(&specs)).unwrap();
    let again = network_of(&specs, &options(&specs)).unwrap();
    assert_eq!(objects, again, "the output is deterministic");
    let stream: String = objects
        .into_iter()
        .map(|object| object.redacted().yaml().unwrap())
        .collect();
    insta::assert_snapshot!(stream);
}

#[test]
fn a_node_of_six_services_is_one_pod() {
    // A CITA-Cloud node: each service is a separate binary with a gRPC port.
    let services = ["network", "consensus", "executor", "storage", "controller", "crypto"];
    let six = |name: &str| {
        let service = |service: &&str| Component {
            ports: vec![(*service).to_owned()],
            ..component(service)
        };
        node(name, services.iter().map(service).collect())
    };
    let specs = [six("node-0"), six("node-1")];
    let requests = specs.each_ref().map(|spec| NodeRequest {
        node: spec.name.clone(),
        ports: (50_000..)
            .zip(services)
            .map(|(number, name)| Port::new(name, number))
            .collect(),
        volumes: spec.volumes.clone(),
    });
    let objects = network(
        &specs,
        &addresses(&requests, &[], &RunScope::default()).unwrap(),
        &[],
        &options(&specs),
    )
    .unwrap();
    let pod = pod_of(&objects, "node-1");
    let containers = pod["containers"].as_array().unwrap();
    let ports = |container: &Value| container["ports"][0]["containerPort"].as_u64();
    let observed: Vec<_> = containers
        .iter()
        .map(|container| (container["name"].as_str().unwrap(), ports(container).unwrap()))
        .collect();
    assert_eq!(observed, services.into_iter().zip(50_000..).collect::<Vec<_>>());
    let reserved =
        json!([{ "name": "net.ipv4.ip_local_reserved_ports", "value": "50000,50001,50002,50003,50004,50005" }]);
    assert_eq!(pod["securityContext"]["sysctls"], reserved);
    let service = find(&objects, "Service", "node-1").value.clone();
    let exposed = service["spec"]["ports"]
        .as_array()
        .unwrap()
        .iter()
        .map(|port| port["port"].as_u64().unwrap());
    assert_eq!(exposed.collect::<BTreeSet<_>>(), (50_000..50_006).collect());
}

#[test]
fn yaml_matches_the_json_sent_to_the_api() {
    let specs = specs();
    for object in network_of(&specs, &options(&specs)).unwrap() {
        let read: Vec<Value> = serde_saphyr::from_multiple(&object.yaml().unwrap()).unwrap();
        assert_eq!(read, std::slice::from_ref(&object.value));
        assert_eq!(object.value["kind"], object.kind());
        assert_eq!(object.value["apiVersion"], object.resource.api_version);
    }
}

#[test]
fn arbitrary_strings_round_trip_through_yaml() {
    let texts = [
        "yes",
        "012",
        "1e3",
        "~",
        "",
        " ",
        "# no",
        "a: b",
        "- a",
        "\ttab\n",
        "two\nlines",
        "two\nlines\n\n\n",
        "\n first",
        "  in\nout",
        "trailing  \nblanks \n",
        "\r\nwindows\r\n",
        "a \u{85} b\u{2028}c",
        "---\n",
        "'\"\\",
        "\u{7}",
        "2025-01-01",
    ];
    for text in texts
        .iter()
        .map(|text| (*text).to_owned())
        .chain([format!("{} b", "long ".repeat(60))])
    {
        let object = Manifest::new::<ConfigMap>(json!({ "metadata": {}, "data": { "f0": text } }));
        let yaml = object.yaml().unwrap();
        let read: Vec<Value> = serde_saphyr::from_multiple(&yaml).unwrap();
        assert_eq!(read[0]["data"]["f0"], text.as_str(), "{yaml}");
    }
}

#[test]
fn links_use_loopback_addresses_in_the_dialing_pod() {
    let nodes: Vec<NodeSpec> = (0..252).map(|index| node(&format!("n-{index}"), Vec::new())).collect();
    let links = [
        link("n-0", "n-1"),
        link("n-1", "n-249"),
        link("n-1", "n-250"),
        link("n-1", "n-251"),
    ];
    let reserved = addresses(&node_requests(&nodes), &links, &RunScope::default()).unwrap();
    let at = |link: &LinkId| reserved.links[link].to_string();
    assert_eq!(
        links.each_ref().map(at),
        [
            "127.77.0.2:36656",
            "127.77.0.250:36656",
            "127.77.1.1:36656",
            "127.77.1.2:36656"
        ]
    );
    let own = &reserved.nodes["n-7"];
    assert!(own.ip.is_unspecified());
    assert_eq!(own.ports["rpc"], 26657);
    assert_eq!(own.volumes["home"], PathBuf::from("/trialnet/data/home"));
}

#[test]
fn conflicting_ports_are_rejected() {
    let with = |ports: &[(&'static str, u16)]| {
        let mut requests = node_requests(&[node("a-0", Vec::new()), node("b-0", Vec::new())]);
        for node in &mut requests {
            let ports = ports.iter();
            node.ports = ports.map(|&(name, number)| Port::new(name, number)).collect();
        }
        addresses(&requests, &[link("a-0", "b-0")], &RunScope::default()).map_err(|error| error.to_string())
    };
    assert!(with(&[("p2p", 26656)]).is_ok());
    assert!(with(&[("p2p", 60_000)]).unwrap_err().contains("60000"));
    assert!(with(&[("p2p", 26656), ("grpc", 36656)]).unwrap_err().contains("`grpc`"));
    assert!(with(&[("rpc", 26657)]).unwrap_err().contains("a-0 -> b-0 (p2p)"));
}

#[test]
fn credentials_are_copied_and_never_shown() {
    let specs = specs();
    let objects = network_of(&specs, &options(&specs)).unwrap();
    let docker_config = |object: &Manifest| {
        let value = object.value.clone();
        assert_eq!(value["type"], "kubernetes.io/dockerconfigjson");
        value["data"][".dockerconfigjson"].clone()
    };
    let text = |bytes: &[u8]| serde_json::to_value(ByteString(bytes.to_vec())).unwrap();
    let read = find(&objects, "Secret", "pull.other");
    assert_eq!(docker_config(read), text(b"{\"auths\":{\"x\":{}}}"));
    assert_eq!(docker_config(&read.clone().redacted()), text(b"{\"auths\":{}}"));
    assert_eq!(
        docker_config(find(&objects, "Secret", "pull.registry")),
        text(b"{\"auths\":{}}")
    );
    assert_eq!(
        pod_of(&objects, "validator-0")["imagePullSecrets"],
        json!([{ "name": "pull.registry" }, { "name": "pull.other" }])
    );
}

#[test]
fn each_supervisor_gets_its_own_spec() {
    let specs = specs();
    let objects = network_of(&specs, &options(&specs)).unwrap();
    let data = find(&objects, "ConfigMap", "full-0").value["data"].clone();
    let parse_spec = |name: &str| serde_json::from_str::<Spec>(data[name].as_str().unwrap()).unwrap();
    let (core, app) = (parse_spec("core.json"), parse_spec("app.json"));
    assert_eq!((core.control, app.control), (20_000, 20_001));
    assert_ne!(core.state, app.state);
    assert_eq!(
        (core.program, app.program),
        (Some("/usr/local/bin/chaind".into()), None)
    );
    assert!(!core.started);
    assert_eq!(core.links.len(), 1, "the component with the port has the links");
    assert_eq!(
        (core.links[0].host.as_str(), core.links[0].port),
        ("validator-0", 26656)
    );
    assert!(app.links.is_empty());
    assert_eq!(core.env["LEVEL"], "yes");
    let from: Vec<_> = core.files.iter().map(|file| file.from.to_str().unwrap()).collect();
    assert_eq!(
        from,
        ["/trialnet/files/f0", "/trialnet/secrets/f1", "/trialnet/files/f2"]
    );
    assert_eq!(core.files[1].to, PathBuf::from("/trialnet/data/home/config/key.json"));
}

#[test]
fn trialnet_is_installed_into_images_without_it() {
    let mut specs = specs();
    let mut options = options(&specs);
    let pod = pod_of(&network_of(&specs, &options).unwrap(), "validator-0");
    assert_eq!(pod["initContainers"][0]["command"][1], "supervise-install");
    let mounts = |index: usize| {
        let mounts = pod["containers"][index]["volumeMounts"].as_array().unwrap();
        mounts.iter().any(|mount| mount["mountPath"] == "/trialnet/bin")
    };
    assert!(mounts(0), "the chain's image has no trialnet");
    assert!(!mounts(1), "trialnet's own image already contains it");
    for spec in &mut specs {
        spec.components.remove(0);
        spec.components[0].ports = vec!["p2p".into()];
    }
    options.persistence = Persistence::Ephemeral;
    let objects = network_of(&specs, &options).unwrap();
    let pod = pod_of(&objects, "validator-0");
    assert_eq!(pod["initContainers"], Value::Null);
    let volumes = pod["volumes"].as_array().unwrap();
    assert!(
        volumes.contains(&json!({ "name": "home", "emptyDir": {} })),
        "{volumes:?}"
    );
    assert!(!volumes.iter().any(|volume| volume["name"] == "trialnet-bin"));
    let set = find(&objects, "StatefulSet", "validator-0").value.clone();
    assert_eq!(set["spec"]["volumeClaimTemplates"], Value::Null);
    assert!(
        !(objects.iter()).any(|object| object.kind() == "Secret" && !object.name().starts_with("pull.")),
        "no keys, no Secret"
    );
}

#[test]
fn an_image_with_the_agent_needs_no_init_container_unless_it_can_be_replaced_in_its_pod() {
    let mut specs = specs();
    let mut options = options(&specs);
    options.images.values_mut().for_each(|image| image.has_agent = true);
    let pod = pod_of(&network_of(&specs, &options).unwrap(), "validator-0");
    assert_eq!(pod["initContainers"][0]["name"], "install");
    specs.iter_mut().for_each(|spec| spec.components.truncate(1));
    let pod = pod_of(&network_of(&specs, &options).unwrap(), "validator-0");
    assert_eq!(pod["initContainers"], Value::Null);
    let text = pod.to_string();
    assert!(
        !text.contains("trialnet-bin") && text.contains("trialnet-tmp"),
        "{text}"
    );
}

#[test]
fn pods_are_pinned_to_the_cluster_node_that_has_their_volumes() {
    let specs = specs();
    let mut options = options(&specs);
    options.pinned_to = Some("primary".into());
    let pod = pod_of(&network_of(&specs, &options).unwrap(), "validator-0");
    assert_eq!(pod["nodeSelector"], json!({ "kubernetes.io/hostname": "primary" }));
}

#[test]
fn the_quota_leaves_room_for_objects_that_are_charged_several_times() {
    let specs = specs();
    let mut options = options(&specs);
    let hard = |options: &Options| quota(&specs, options).unwrap().value["spec"]["hard"].clone();
    assert_eq!(
        hard(&options),
        json!({
            // Four times two nodes and a spare pod.
            "pods": "12",
            "persistentvolumeclaims": "8",
            "requests.storage": "8192Mi",
            // From the scenario's settings.
            "requests.cpu": "8",
            "services": "9",
        })
    );
    options.settings.quota.clear();
    options.settings.storage = Some("10Gi".into());
    assert_eq!(hard(&options)["requests.cpu"], Value::Null);
    assert_eq!(hard(&options)["requests.storage"], "81920Mi");
    options.settings.storage = Some("much".into());
    assert!(quota(&specs, &options).unwrap_err().to_string().contains("much"));
}

#[test]
fn requests_stay_below_limits() {
    let specs = specs();
    let pod = pod_of(&network_of(&specs, &options(&specs)).unwrap(), "validator-0");
    let resources = |index: usize| pod["containers"][index]["resources"].clone();
    assert_eq!(resources(0), json!({ "requests": { "cpu": "20m", "memory": "64Mi" } }));
    assert_eq!(
        resources(1),
        json!({ "requests": { "cpu": "0.5", "memory": "32Mi" }, "limits": { "memory": "32Mi" } })
    );
    let error = error_after(|spec| spec.components[0].resources.cpu = Some("lots".into()));
    assert_eq!(error.node(), Some("validator-0"));
    assert!(error.to_string().contains("lots"), "{error}");
}

#[test]
fn files_that_do_not_fit_into_an_object_are_uploaded() {
    for secret in [false, true] {
        let mut specs = specs();
        let large = |path, byte| file(path, &vec![byte; 600 << 10], secret, WritePolicy::Always);
        specs[0].components[0]
            .files
            .extend([large("one", b'1'), large("two", b'2')]);
        let uploads = select_uploads(&specs[0]);
        assert_eq!(
            uploads
                .iter()
                .map(|file| file.path.to_str().unwrap())
                .collect::<Vec<_>>(),
            ["two"]
        );
        let pod = pod_of(&network_of(&specs, &options(&specs)).unwrap(), "validator-0");
        let receive = pod["initContainers"].as_array().unwrap().last().unwrap();
        assert_eq!(receive["command"][2], "/trialnet/data/home/.trialnet-files");
        assert!(receive["command"][3].as_str().unwrap().ends_with("=614400"));
    }
}

#[test]
fn uploads_must_fit_into_the_volume() {
    let error = error_after(|spec| {
        spec.components[0].files[0].content = trialnet_model::definition::spec::Content::Path {
            path: "/genesis.json".into(),
            size: 1 << 40,
        };
    });
    assert_eq!(error.code(), InfraCode::VolumeTooSmall);
    assert_eq!(error.node(), Some("validator-0"));
}

#[test]
fn invalid_node_specs_are_rejected() {
    for (change, part) in [
        ((|spec| spec.name = "Not-0".into()) as fn(&mut NodeSpec), "name"),
        (|spec| spec.name = format!("n{}", "x".repeat(60)).into(), "name"),
        (|spec| spec.components.clear(), "component"),
        (|spec| spec.components[1].name = "core".into(), "core"),
        (|spec| spec.components[1].name = "install".into(), "install"),
        (|spec| spec.components[1].user = Some(0), "root"),
        (|spec| spec.components[1].ports.push("grpc".into()), "grpc"),
        (|spec| spec.volumes.push("trialnet-bin".into()), "trialnet-bin"),
        (
            |spec| spec.components[0].files[0].path = "../../etc/passwd".into(),
            "outside the node's volumes",
        ),
        (
            |spec| spec.components[0].files[0].volume = "other".into(),
            "outside the node's volumes",
        ),
        (|spec| spec.components[0].name = "other".into(), "an image"),
    ] {
        let error = error_after(change);
        assert!(error.to_string().contains(part), "{part}: {error}");
    }
}

#[test]
fn names_and_labels_are_valid_for_every_scenario() {
    assert_eq!(namespace_name("kill-one", "0badcafe"), "trialnet-kill-one-0badcafe");
    let longest = "a".repeat(40);
    for (scenario, run) in [
        (longest.as_str(), "0badcafe"),
        ("Ä b_c.", "r-1_2"),
        ("", ""),
        (&"-x".repeat(90), &"f".repeat(90)),
    ] {
        let name = namespace_name(scenario, run);
        assert!(is_dns_label(&name, 63), "{name}");
        for value in [label_value(scenario), label_value(run)] {
            let end = |char: Option<char>| char.is_none_or(|char| char.is_ascii_alphanumeric());
            assert!(
                value.len() <= 63 && end(value.chars().next()) && end(value.chars().last()),
                "{value}"
            );
        }
    }
    assert!(
        namespace_name(&longest, "0badcafe").ends_with("-0badcafe"),
        "different runs get different names"
    );
    assert_eq!(label_value("kill-one"), "kill-one");
    assert_eq!(port_name("a_very.long-port-name"), "a-very-long-por");
    assert_eq!(pod_name("validator-0"), "validator-0-0");
}

#[test]
fn keys_appear_only_in_unredacted_secrets() {
    let specs = specs();
    let objects = network_of(&specs, &options(&specs)).unwrap();
    let secret = find(&objects, "Secret", "validator-0");
    let ByteString(kept) = serde_json::from_value(secret.value["data"]["f1"].clone()).unwrap();
    assert_eq!(kept, b"{\"private_key\":\"the key\"}");
    let shown = secret.clone().redacted().value.clone();
    // The word REDACTED in base64.
    assert_eq!(shown["data"], json!({ "f1": "UkVEQUNURUQ=" }));
    for object in objects.into_iter().filter(|object| object.kind() != "Secret") {
        assert!(!object.yaml().unwrap().contains("the key"), "{object:?}");
    }
}

#[test]
fn objects_in_a_shared_namespace_belong_to_the_lease_and_select_only_the_run() {
    let specs = specs();
    let options = Options {
        scope: RunScope::shared("team", "0badcafe"),
        lease_uid: Some("lease".into()),
        ..options(&specs)
    };
    let objects = network_of(&specs, &options).unwrap();
    let claims = objects.iter().flat_map(Manifest::to_claims).collect_vec();
    for object in objects.iter().chain(&claims).filter(|object| object.kind() != "Job") {
        let Manifest { value, .. } = object;
        assert!(
            options.scope.contains(object.namespace().unwrap(), object.name()),
            "{value}"
        );
        assert_eq!(value["metadata"]["ownerReferences"][0]["uid"], "lease", "{value}");
        assert!(!["LimitRange", "ResourceQuota"].contains(&object.kind()));
        for selector in ["selector", "podSelector"]
            .iter()
            .filter_map(|key| value["spec"].get(key))
        {
            assert_eq!(selector.get("matchLabels").unwrap_or(selector)[RUN], "0badcafe");
        }
    }
}

#[test]
fn patches_reach_the_selected_pods_and_keep_declared_resources() {
    let specs = specs();
    let mut options = options(&specs);
    let limited = json!([{ "name": "*", "resources": { "limits": { "memory": "1Gi" } } }]);
    let for_pods = |nodes, spec| ObjectPatch {
        kind: PatchKind::Pod,
        nodes,
        fields: json!({ "spec": spec }),
    };
    options.settings.patches = vec![
        for_pods(
            None,
            json!({ "containers": limited, "initContainers": limited, "serviceAccountName": "own" }),
        ),
        for_pods(Some(vec!["full-0".into()]), json!({ "priorityClassName": "low" })),
        ObjectPatch {
            kind: PatchKind::Any,
            nodes: None,
            fields: json!({ "metadata": { "labels": { "team": "chain" } } }),
        },
    ];
    let mut objects = network_of(&specs, &options).unwrap();
    objects.extend(node_agents::for_run(&options, "agents", ("team", "key")));
    objects.extend(objects.iter().filter_map(Manifest::to_pod).collect_vec());
    objects.extend(objects.iter().flat_map(Manifest::to_claims).collect_vec());
    assert!(objects.iter().all(|object| object.label("team") == Some("chain")));
    let (validator, full) = (pod_of(&objects, "validator-0"), pod_of(&objects, "full-0"));
    assert!(validator["priorityClassName"].is_null() && full["priorityClassName"] == "low");
    let agent = &find(&objects, "Pod", &format!("trialnet-agent-{}-0", options.run)).value["spec"];
    assert!(agent["serviceAccountName"].is_null());
    for (container, limit) in [
        (&full["initContainers"][0], "1Gi"),
        (&full["containers"][0], "1Gi"),
        (&full["containers"][1], "32Mi"),
        (&agent["containers"][0], "1Gi"),
    ] {
        assert_eq!(container["resources"]["limits"]["memory"], limit);
    }
}

#[test]
fn a_port_name_has_no_consecutive_dashes() {
    assert_eq!(["a--b", "a_-b", "p2p"].map(port_name), ["a-b", "a-b", "p2p"]);
}

#[test]
fn a_command_line_with_a_secret_is_mounted_from_the_secret() {
    let mut specs = specs();
    specs[0].components[0].args.push("--key=generated".into());
    specs[0].components[0].has_secret = true;
    let objects = network_of(&specs, &options(&specs)).unwrap();
    assert!(objects.iter().all(|object| !object.value.to_string().contains("--key")));
    let volumes = &find(&objects, "StatefulSet", "validator-0").value["spec"]["template"]["spec"]["volumes"];
    assert_eq!(volumes[0]["secret"]["secretName"], "validator-0");
    let spec = find_supervisor_spec(&objects, "core").unwrap();
    assert_eq!(spec.args, specs[0].components[0].args);
}
