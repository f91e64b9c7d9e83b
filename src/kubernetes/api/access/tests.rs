use super::roles::{Options, Place, Subject};
use super::*;
use crate::mock::{MockResponse, server};

fn all_features() -> BTreeSet<Feature> {
    Feature::all().collect()
}

fn build(options: &Options<'_>) -> Vec<Manifest> {
    roles::build("trialnet", &Subject::User("me".into()), options)
}

/// Returns what the role with this name and namespace grants, as `verb resource[/name]`.
fn granted(objects: &[Manifest], name: &str, namespace: Option<&str>) -> BTreeSet<String> {
    let is_role = |object: &&Manifest| object.kind().ends_with("Role") && object.name() == name;
    let roles = objects
        .iter()
        .filter(is_role)
        .filter(|role| role.namespace() == namespace);
    let mut rights = BTreeSet::new();
    for rule in roles.flat_map(|role| role.value["rules"].as_array().unwrap()) {
        let target = [&rule["resources"][0], &rule["resourceNames"][0]]
            .into_iter()
            .filter_map(Value::as_str)
            .join("/");
        let verbs = rule["verbs"].as_array().unwrap().iter().filter_map(Value::as_str);
        rights.extend(verbs.map(|verb| format!("{verb} {target}")));
    }
    rights
}

#[test]
fn the_default_role_has_no_cluster_wide_access_to_workloads_or_secrets() {
    let objects = build(&Options::default());
    assert_eq!(objects[0].kind(), "ValidatingAdmissionPolicy");
    assert_eq!(
        granted(&objects, "trialnet", None).into_iter().collect::<Vec<_>>(),
        [
            "bind clusterroles/trialnet-run",
            "create namespaces",
            "create rolebindings",
            "get clusterroles/trialnet-run",
            "get ipaddresses",
            "get namespaces",
            "list namespaces",
            "list nodes",
            "list persistentvolumes",
            "list storageclasses",
        ]
    );
    let bound = objects
        .iter()
        .filter_map(|object| object.value["roleRef"]["name"].as_str());
    assert_eq!(bound.collect_vec(), ["trialnet"], "only a run binds the run role");
}

#[test]
fn cluster_node_faults_need_no_access_to_secrets_outside_the_shared_namespace() {
    let objects = build(&Options {
        place: Place::Shared("team"),
        kube_nodes: true,
        ..Options::default()
    });
    let rights = &granted(&objects, "trialnet", None) | &granted(&objects, "trialnet-run", None);
    assert!(
        rights.contains("patch nodes") && !rights.iter().any(|right| right.contains("secrets")),
        "{rights:?}"
    );
}

#[test]
fn the_node_agent_adds_only_a_key_and_a_port_forward() {
    let objects = build(&Options {
        place: Place::Attached("team"),
        node_agent: true,
        ..Options::default()
    });
    assert!(objects.iter().all(|object| object.namespace().is_some()));
    assert!(granted(&objects, "trialnet", Some("team")).contains("get secrets/trialnet-agent"));
    let mut in_system = granted(&objects, "trialnet", Some(SYSTEM));
    in_system.retain(|right| {
        right.contains("secrets") || !["get", "list", "watch"].iter().any(|verb| right.starts_with(verb))
    });
    assert_eq!(in_system.into_iter().collect::<Vec<_>>(), ["create pods/portforward"]);
}

#[test]
fn features_can_be_left_out_and_pull_secrets_are_granted_by_name() {
    let objects = build(&Options {
        place: Place::Shared("team"),
        without: &[Feature::NetworkPolicy, Feature::DisruptionBudget],
        pull_secrets: &[trialnet_model::PullSecret::of("ci/registry")],
        ..Options::default()
    });
    let rights = granted(&objects, "trialnet", Some("team")).into_iter().join(",");
    assert!(
        !rights.contains("networkpolicies") && !rights.contains("poddisruptionbudgets"),
        "{rights}"
    );
    assert_eq!(
        granted(&objects, "trialnet", Some("ci"))
            .into_iter()
            .collect::<Vec<_>>(),
        ["get secrets/registry"]
    );
}

#[test]
fn reviews_include_subresource_and_namespace() {
    let of = |resource: &str| {
        let all = Activity::Run("").permissions(&all_features());
        let permission = all
            .into_iter()
            .find(|permission| permission.resource == resource)
            .unwrap();
        review(permission, "get", Some("trialnet-a-1")).value["spec"]["resourceAttributes"].take()
    };
    assert_eq!(
        of("pods/log"),
        json!({ "group": "", "resource": "pods", "subresource": "log", "verb": "get", "namespace": "trialnet-a-1" })
    );
    assert!(of("namespaces")["namespace"].is_null());
    assert!(of("persistentvolumes")["namespace"].is_null());
}

/// Returns a cluster that denies the requests for which `is_denied` holds, and that lets the client bind `run_role`.
fn cluster(is_denied: fn(&Value) -> bool, run_role: Value) -> Api {
    let (client, _) = server(move |request| {
        let binding = json!([{ "verbs": ["bind"], "resourceNames": ["trialnet-run"] }]);
        let is_allowed = !is_denied(&request.body["spec"]["resourceAttributes"]);
        match request.method.as_str() {
            "GET" => MockResponse::Json(200, run_role.clone()),
            _ => MockResponse::Json(
                201,
                json!({ "status": { "allowed": is_allowed, "resourceRules": binding } }),
            ),
        }
    });
    Api::new(client)
}

#[tokio::test(start_paused = true)]
async fn missing_permissions_are_listed_by_resource_with_the_namespace() {
    let api = cluster(|_| true, Value::Null);
    let error = require(&api, Activity::Attach("chain"), &all_features())
        .await
        .unwrap_err();
    let expected = "for the namespace chain: get, list, watch, delete pods; get pods/log;";
    assert!(error.to_string().contains(expected), "{error}");
}

#[tokio::test(start_paused = true)]
async fn only_a_scenario_with_a_policy_needs_the_permission_for_it() {
    let api = cluster(|request| request["resource"] == "networkpolicies", Value::Null);
    let activity = Activity::SharedNamespace("team");
    require(&api, activity, &[Feature::Volumes].into()).await.unwrap();
    let error = require(&api, activity, &all_features()).await.unwrap_err();
    assert!(error.to_string().contains("isolation = \"none\""), "{error}");
}

#[tokio::test(start_paused = true)]
async fn the_run_role_counts_before_it_is_bound() {
    let check = async |without| {
        let objects = build(&Options {
            without,
            ..Options::default()
        });
        let role = objects
            .into_iter()
            .find(|object| object.name() == "trialnet-run")
            .unwrap();
        let api = cluster(|request| !request["namespace"].is_null(), role.value);
        require(&api, Activity::Run("trialnet-a-1"), &all_features()).await
    };
    check(&[]).await.unwrap();
    let error = check(&[Feature::Eviction]).await.unwrap_err();
    assert!(
        error.message().ends_with("trialnet-a-1: create pods/eviction"),
        "{error}"
    );
}
