//! Saves a namespace's objects in the run directory, as `objects/<kind>.<name>.yaml`.

use std::io;
use std::path::Path;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, PersistentVolumeClaim, Pod, ResourceQuota, Secret, Service};
use kube::ResourceExt as _;
use serde_json::{Value, json};
use trialnet_model::error::BoxError;
use trialnet_secrets::{self as secrets, is_credential};

use crate::api::{Api, Kind};
use crate::objects::RunScope;

/// The text in place of a value that is not saved.
const REDACTED: &str = "not shown";

/// Saves the run's objects in a namespace, without credentials and the values of Secrets. Returns an error for each
/// kind of object that could not be saved.
pub async fn dump(api: &Api, scope: &RunScope, dir: &Path) -> Vec<BoxError> {
    let namespace = &scope.namespace;
    let own = async {
        if let Some(found) = api.get::<Namespace>(None, namespace).await? {
            write(&found, namespace, dir)?;
        }
        Ok(())
    };
    let results: [_; 8] = tokio::join!(
        own,
        dump_kind::<Pod>(api, scope, dir),
        dump_kind::<StatefulSet>(api, scope, dir),
        dump_kind::<PersistentVolumeClaim>(api, scope, dir),
        dump_kind::<Service>(api, scope, dir),
        dump_kind::<ConfigMap>(api, scope, dir),
        dump_kind::<Secret>(api, scope, dir),
        dump_kind::<ResourceQuota>(api, scope, dir),
    )
    .into();
    results.into_iter().filter_map(Result::err).collect()
}

async fn dump_kind<K: Kind>(api: &Api, scope: &RunScope, dir: &Path) -> Result<(), BoxError> {
    for object in api.list::<K>(Some(&scope.namespace), &scope.selector()).await? {
        write(&object, &object.name_any(), dir)?;
    }
    Ok(())
}

/// Saves the last known state of a deleted pod, which the API server no longer has.
pub(super) fn dump_deleted_pod(pod: &Pod, dir: &Path) -> io::Result<()> {
    let uid = pod.uid().unwrap_or_default();
    let short_uid = uid.split('-').next().unwrap_or_default();
    write(pod, &format!("{}.{short_uid}", pod.name_any()), dir)
}

fn write<K: Kind>(object: &K, name: &str, dir: &Path) -> io::Result<()> {
    let kind = K::kind(&()).to_lowercase();
    let mut value = json!(object);
    for (parent, key) in [
        ("/metadata", "managedFields"),
        // kubectl copies the whole object into this annotation, including secret data.
        (
            "/metadata/annotations",
            "kubectl.kubernetes.io/last-applied-configuration",
        ),
    ] {
        if let Some(Value::Object(fields)) = value.pointer_mut(parent) {
            fields.remove(key);
        }
    }
    // The API server returns `stringData` as part of `data`.
    if kind == "secret"
        && let Some(Value::Object(data)) = value.get_mut("data")
    {
        for secret in data.values_mut() {
            *secret = json!(REDACTED);
        }
    }
    redact_credentials(&mut value);
    let value = secrets::current().mask_value(value);
    let dir = dir.join("objects");
    fs_err::create_dir_all(&dir)?;
    let text = serde_saphyr::to_string(&value).map_err(io::Error::other)?;
    fs_err::write(dir.join(format!("{kind}.{name}.yaml")), text)
}

/// Redacts the environment variables of containers, and the entries of a ConfigMap, that are named like credentials.
fn redact_credentials(object: &mut Value) {
    if let Some(Value::Object(data)) = object.get_mut("data") {
        for (name, value) in data {
            redact_if_credential(name, value);
        }
    }
    for pod in ["/spec", "/spec/template/spec"] {
        for kind in ["containers", "initContainers"] {
            let containers = object.pointer_mut(&format!("{pod}/{kind}"));
            for container in containers.and_then(Value::as_array_mut).into_iter().flatten() {
                let Some(Value::Array(variables)) = container.get_mut("env") else {
                    continue;
                };
                for variable in variables {
                    let name = variable["name"].as_str().unwrap_or_default().to_owned();
                    if let Some(value) = variable.get_mut("value") {
                        redact_if_credential(&name, value);
                    }
                }
            }
        }
    }
}

fn redact_if_credential(name: &str, value: &mut Value) {
    if value.as_str().is_some_and(|text| is_credential(name, text)) {
        *value = json!(REDACTED);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_outside_secrets_are_redacted() {
        let env = json!([{ "name": "DB_PASSWORD", "value": "hunter22" }, { "name": "MONIKER", "value": "validator" }]);
        let mut pod = json!({ "spec": { "containers": [{ "env": env }] } });
        redact_credentials(&mut pod);
        let env = &pod["spec"]["containers"][0]["env"];
        assert_eq!([&env[0]["value"], &env[1]["value"]], [REDACTED, "validator"]);

        let mut config = json!({ "data": { "priv_validator_key.json": "{\"a\": 1}", "config.toml": "moniker = 1" } });
        redact_credentials(&mut config);
        assert_eq!(
            config["data"],
            json!({ "priv_validator_key.json": REDACTED, "config.toml": "moniker = 1" })
        );
    }

    #[test]
    fn secret_values_are_redacted() {
        let secret: Secret = serde_json::from_value(json!({
            "metadata": { "name": "keys", "managedFields": [{}], "annotations": {
                "kubectl.kubernetes.io/last-applied-configuration": "c2VjcmV0", "other": "kept" } },
            "data": { "f0": "c2VjcmV0" },
        }))
        .unwrap();
        let dir = tempfile::tempdir().unwrap();
        write(&secret, "keys", dir.path()).unwrap();
        let text = std::fs::read_to_string(dir.path().join("objects/secret.keys.yaml")).unwrap();
        assert!(!text.contains("c2VjcmV0") && !text.contains("managedFields"), "{text}");
        assert!(
            text.contains("kind: Secret") && text.contains("f0: not shown") && text.contains("other: kept"),
            "{text}"
        );
    }
}
