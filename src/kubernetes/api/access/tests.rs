use std::collections::BTreeSet;

use super::*;

#[test]
fn resources_are_unique_and_verbs_are_valid() {
    let known = [
        "get",
        "list",
        "watch",
        "create",
        "patch",
        "update",
        "delete",
        "deletecollection",
    ];
    let mut visited = BTreeSet::new();
    for permission in RUN_PERMISSIONS {
        assert!(
            visited.insert((permission.resource, permission.name, permission.verbs)),
            "{} is listed twice",
            permission.resource
        );
        let verbs: BTreeSet<_> = permission.verbs.iter().collect();
        assert!(
            !verbs.is_empty() && verbs.len() == permission.verbs.len(),
            "{permission:?}"
        );
        assert!(
            permission.verbs.iter().all(|verb| known.contains(verb)),
            "{permission:?}"
        );
    }
}

#[test]
fn the_role_grants_the_table_and_nothing_else() {
    let subject = RoleSubject::ServiceAccount("ci".into(), "trialnet".into());
    let objects = role("trialnet", &subject, RoleOptions::default());
    let [role, binding] = objects.as_slice() else {
        panic!("{objects:#?}")
    };
    let granted: BTreeSet<String> = role["rules"]
        .as_array()
        .unwrap()
        .iter()
        .flat_map(|rule| {
            assert_eq!(rule["apiGroups"].as_array().unwrap().len(), 1);
            let of = format!(
                "{}/{}/{}",
                rule["apiGroups"][0].as_str().unwrap(),
                rule["resources"][0].as_str().unwrap(),
                rule["resourceNames"][0].as_str().unwrap_or_default()
            );
            let verbs: Vec<_> = rule["verbs"].as_array().unwrap().clone();
            verbs
                .into_iter()
                .map(move |verb| format!("{of} {}", verb.as_str().unwrap()))
        })
        .collect();
    let needed = RUN_PERMISSIONS.iter().flat_map(|permission| {
        permission.verbs.iter().map(move |verb| {
            format!(
                "{}/{}/{} {verb}",
                permission.resource_and_group().1,
                permission.resource_and_group().0,
                permission.name.unwrap_or_default()
            )
        })
    });
    assert_eq!(granted, needed.collect());
    assert!(!granted.iter().any(|right| right.contains('*')), "{granted:?}");
    assert!(
        !granted.contains("/secrets/ get"),
        "the role must not read other namespaces' Secrets: {granted:?}"
    );
    assert_eq!(binding["subjects"][0]["kind"], "ServiceAccount");
    assert_eq!(binding["subjects"][0]["namespace"], "ci");
    assert!(binding["subjects"][0].get("apiGroup").is_none());
}

#[test]
fn pull_secrets_are_granted_by_name() {
    let secrets = ["registry", "ci/one", "ci/two"].map(PullSecret::of);
    let objects = role(
        "trialnet",
        &RoleSubject::User("me".into()),
        RoleOptions {
            pull_secrets: &secrets,
            ..RoleOptions::default()
        },
    );
    assert_eq!(objects.len(), 6);
    let (ci, objects) = (&objects[2], [&objects[..2], &objects[4..]].concat());
    assert_eq!(ci["metadata"]["namespace"], "ci");
    assert_eq!(ci["rules"][0]["resourceNames"], json!(["one", "two"]));
    assert_eq!(objects[2]["kind"], "Role");
    assert_eq!(objects[2]["metadata"]["namespace"], "default");
    assert_eq!(objects[2]["rules"][0]["resourceNames"], json!(["registry"]));
    assert_eq!(objects[3]["subjects"][0]["apiGroup"], GROUP);
}

#[test]
fn node_agent_access_is_granted_by_name() {
    let subject = RoleSubject::User("me".into());
    let rules = |more: &[&[Permission]]| {
        role(
            "trialnet",
            &subject,
            RoleOptions {
                extra: more,
                ..RoleOptions::default()
            },
        )[0]["rules"]
            .as_array()
            .unwrap()
            .clone()
    };
    let more = &rules(&[NODE_AGENTS])[rules(&[]).len()..];
    let actual: Vec<_> = (more.iter())
        .map(|rule| {
            (
                rule["resources"][0].as_str().unwrap(),
                &rule["verbs"],
                &rule["resourceNames"],
            )
        })
        .collect();
    let named = json!(["trialnet-agent"]);
    let expected = [
        ("secrets", &json!(["get"]), &named),
        ("daemonsets", &json!(["get", "patch"]), &named),
        ("daemonsets", &json!(["create"]), &Value::Null),
    ];
    assert_eq!(actual, expected);
    let with_kube_nodes = rules(&[NODE_AGENTS, KUBE_NODES]);
    let last = &with_kube_nodes[with_kube_nodes.len() - 1];
    assert_eq!(last["resources"], json!(["nodes"]));
    assert_eq!(last["verbs"], json!(["get", "list", "patch"]));
}

#[test]
fn missing_permission_names_verb_and_resource() {
    let permission = *RUN_PERMISSIONS
        .iter()
        .find(|permission| permission.resource == "statefulsets.apps")
        .unwrap();
    let missing = MissingPermission {
        permission,
        verb: "patch",
        reason: String::new(),
    };
    assert_eq!(missing.to_string(), "patch statefulsets.apps (one per node)");
    let permission = *NODE_AGENTS.iter().find(|permission| permission.name.is_some()).unwrap();
    let of = &review(permission, "get", None).value["spec"]["resourceAttributes"];
    assert_eq!(of["name"], node_agents::NAME);
    let missing = MissingPermission {
        permission,
        verb: "get",
        reason: String::new(),
    };
    let message = missing.to_string();
    assert!(
        message.starts_with(&format!("get secrets {} (", node_agents::NAME)),
        "{message}"
    );
}

#[test]
fn reviews_include_subresource_and_namespace() {
    let of = |resource: &str| {
        let permission = *RUN_PERMISSIONS
            .iter()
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

#[tokio::test]
async fn missing_permissions_are_listed_by_resource_with_the_namespace() {
    let denied = json!({ "spec": {}, "status": { "allowed": false } });
    let (client, _) = crate::mock::server(move |_| crate::mock::MockResponse::Json(201, denied.clone()));
    let error = require(&client, Need::Attach("chain")).await.unwrap_err().to_string();
    assert!(
        error.contains("for the namespace chain: get, list, watch, delete pods; get pods/log;"),
        "{error}"
    );
}
