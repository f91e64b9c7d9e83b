use serde_json::json;

use super::*;
use crate::mock::{MockResponse, server};

pub(crate) async fn kinds() -> Kinds {
    let resource = |kind: &str, scope: &str| {
        let plural = format!("{}s", kind.to_lowercase());
        json!({ "resource": plural, "responseKind": { "kind": kind }, "scope": scope, "verbs": ["get"] })
    };
    let list = |group: &str, resources: Value| {
        let versions = json!([{ "version": "v1", "resources": resources, "freshness": "Current" }]);
        json!({ "items": [{ "metadata": { "name": group }, "versions": versions }] })
    };
    let (client, _) = server(move |request| match request.route().as_str() {
        "GET /api" => {
            let resources = json!([resource("Pod", "Namespaced"), resource("Namespace", "Cluster")]);
            MockResponse::Json(200, list("", resources))
        }
        _ => {
            let custom = list("example.org", json!([resource("FullNode", "Namespaced")]));
            let rbac = list("rbac.authorization.k8s.io", json!([resource("ClusterRole", "Cluster")]));
            MockResponse::Json(200, json!({ "items": [custom["items"][0], rbac["items"][0]] }))
        }
    });
    Kinds::discover(&Api::new(client)).await.unwrap()
}

#[tokio::test]
async fn objects_must_have_a_known_kind_and_stay_in_the_namespace() {
    let kinds = kinds().await;
    let object = |version: &str, kind: &str, more: &str| {
        format!("---\napiVersion: {version}\nkind: {kind}\nmetadata: {{ name: a{more} }}\n---\n")
    };
    let text = object("v1", "Pod", "") + &object("example.org/v1", "FullNode", ", namespace: run");
    let parsed = kinds.parse(&text, "run").unwrap();
    let found: Vec<_> = parsed
        .iter()
        .map(|one| (&*one.resource.plural, one.namespace()))
        .collect();
    assert_eq!(found, [("pods", Some("run")), ("fullnodes", Some("run"))]);
    for (text, expected) in [
        (object("other.org/v1", "FullNode", ""), "neither CRDs nor operators"),
        (object("v1", "Namespace", ""), "cluster-scoped"),
        (object("v1", "Pod", ", namespace: default"), "the namespace default"),
        ("kind: Pod".to_owned(), "lacks `apiVersion`"),
        ("a: [".to_owned(), "not valid YAML"),
    ] {
        let error = kinds.parse(&text, "run").unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test]
async fn a_kind_is_named_as_for_kubectl() {
    let kinds = kinds().await;
    for object in ["fullnode/a", "FullNode/a", "fullnodes.example.org/a"] {
        let (resource, name) = kinds.resolve(object).unwrap();
        assert_eq!((resource.kind.as_str(), name), ("FullNode", "a"));
    }
    assert_eq!(kinds.resolve("po/a").unwrap().0.kind, "Pod");
    assert!(kinds.resolve("fullnode.other.org/a").is_err());
}

#[tokio::test]
async fn names_resolve_to_the_prefixed_objects_of_the_run() {
    let items = ["tn-r-full-0", "home-tn-r-full-0-0"].map(|name| json!({ "metadata": { "name": name } }));
    let (client, _) = server(move |_| MockResponse::Json(200, json!({ "items": items })));
    let (api, scope) = (Api::new(client), RunScope::shared("team", "r"));
    for (name, expected) in [
        ("full-0", Some("tn-r-full-0")),
        ("home-full-0-0", Some("home-tn-r-full-0-0")),
        ("foreign", None),
    ] {
        let object = (ApiResource::erase::<k8s_openapi::api::core::v1::Pod>(&()), name);
        assert_eq!(api.resolve_name(&scope, object).await.unwrap().as_deref(), expected);
    }
}
