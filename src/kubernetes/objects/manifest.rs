//! A Kubernetes object of any kind, as JSON.
//!
//! JSON reads like the YAML that it becomes. Debug builds check each manifest against its k8s-openapi type, so a
//! misspelled field fails the tests.

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::Resource;
use kube::core::ApiResource;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use trialnet_model::error::{Context as _, InfraCode, InfraError};

use super::{PULL_SECRET_PLACEHOLDER, PULL_SECRET_TYPE, patch, pod_name};

/// A typed Kubernetes object from the `k8s-openapi` crate, such as `Pod`.
pub trait Kind: Resource<DynamicType = ()> + Serialize + DeserializeOwned {}

impl<K: Resource<DynamicType = ()> + Serialize + DeserializeOwned> Kind for K {}

/// A Kubernetes object of any kind, as JSON.
#[derive(Clone, Debug, PartialEq)]
pub struct Manifest {
    /// The object's group, version, kind and plural name, which determine its API path.
    pub resource: ApiResource,
    /// The object itself, with `apiVersion`, `kind` and `metadata`.
    pub value: Value,
}

impl Manifest {
    /// Creates an object of kind `K` from its fields. Omits fields that are null or an empty list, and maps that have
    /// only such fields.
    ///
    /// # Panics
    /// In debug builds, if `K` does not have one of the fields, or gives it another type.
    #[must_use]
    pub fn new<K: Kind>(mut value: Value) -> Self {
        value["apiVersion"] = K::api_version(&()).into();
        value["kind"] = K::kind(&()).into();
        remove_unset(&mut value);
        debug_assert_eq!(
            serde_json::from_str::<K>(&value.to_string())
                .ok()
                .map(|typed| json!(typed))
                .as_ref(),
            Some(&value)
        );
        let resource = ApiResource::erase::<K>(&());
        Self { resource, value }
    }

    /// Returns the object's `kind`, for example `StatefulSet`.
    #[must_use]
    pub fn kind(&self) -> &str {
        &self.resource.kind
    }

    /// Returns the object's name; empty if it has none.
    #[must_use]
    pub fn name(&self) -> &str {
        self.value["metadata"]["name"].as_str().unwrap_or_default()
    }

    /// Returns the object's namespace; `None` if it is cluster-scoped.
    #[must_use]
    pub fn namespace(&self) -> Option<&str> {
        self.value["metadata"]["namespace"].as_str()
    }

    /// Returns whether the object is a pod, or creates pods.
    pub(crate) fn is_workload(&self) -> bool {
        matches!(self.kind(), "StatefulSet" | "Pod" | "Job" | "Deployment" | "DaemonSet")
    }

    /// Returns the value of one of the object's labels.
    pub(crate) fn label(&self, key: &str) -> Option<&str> {
        self.value["metadata"]["labels"][key].as_str()
    }

    /// Returns a pod like those that this workload creates; `None` if the object has no pod template.
    pub(crate) fn to_pod(&self) -> Option<Self> {
        let mut value = self.value.pointer("/spec/template")?.clone();
        // Some policies reject pods without a controller.
        let owner = json!({
            "apiVersion": self.value["apiVersion"],
            "kind": self.kind(),
            "name": self.name(),
            "uid": "dry-run",
            "controller": true,
        });
        let metadata =
            json!({ "name": pod_name(self.name()), "namespace": self.namespace(), "ownerReferences": [owner] });
        patch::merge(
            &mut value,
            &json!({ "apiVersion": "v1", "kind": "Pod", "metadata": metadata }),
        );
        for claim in self.claim_templates() {
            let name = &claim["metadata"]["name"];
            let volume = json!({ "name": name, "persistentVolumeClaim": { "claimName": name } });
            patch::merge(&mut value["spec"], &json!({ "volumes": [volume] }));
        }
        Some(Self {
            resource: ApiResource::erase::<Pod>(&()),
            value,
        })
    }

    /// Returns claims like those that this StatefulSet creates; none for another kind.
    pub(crate) fn to_claims(&self) -> impl Iterator<Item = Self> {
        self.claim_templates().cloned().map(|mut claim| {
            let volume = claim["metadata"]["name"].as_str().unwrap_or_default();
            claim["metadata"]["name"] = format!("{volume}-{}", pod_name(self.name())).into();
            claim["metadata"]["namespace"] = self.namespace().into();
            Self::new::<PersistentVolumeClaim>(claim)
        })
    }

    fn claim_templates(&self) -> impl Iterator<Item = &Value> {
        self.value["spec"]["volumeClaimTemplates"]
            .as_array()
            .into_iter()
            .flatten()
    }

    /// Serializes the object as a YAML document that starts with `---`.
    ///
    /// # Errors
    /// If serialization fails, which is a bug.
    pub fn yaml(&self) -> Result<String, InfraError> {
        Self::to_yaml(&self.value)
    }

    /// Like [`Self::yaml`], for an object whose resource is unknown.
    pub(crate) fn to_yaml(object: &Value) -> Result<String, InfraError> {
        let options = serde_saphyr::ser_options! {
            // Never fold lines: line breaks may be significant in embedded files.
            folded_wrap_chars: 1 << 24,
        };
        let text = serde_saphyr::to_string_with_options(object, options)
            .context(InfraCode::Internal, "cannot serialize an object as YAML")?;
        Ok(format!("---\n{text}"))
    }

    /// Replaces each value of a Secret with `REDACTED`, or, in a pull secret, with a placeholder that the API server
    /// accepts. Other kinds are unchanged.
    #[must_use]
    pub fn redacted(mut self) -> Self {
        let is_pull_secret = self.value["type"] == PULL_SECRET_TYPE;
        let placeholder = if is_pull_secret {
            PULL_SECRET_PLACEHOLDER
        } else {
            b"REDACTED"
        };
        if self.kind() == "Secret"
            && let Some(Value::Object(data)) = self.value.get_mut("data")
        {
            for value in data.values_mut() {
                *value = json!(ByteString(placeholder.to_vec()));
            }
        }
        self
    }
}

/// Recursively removes nulls, empty lists, and maps that become empty as a result. Returns whether the caller should
/// remove `value` itself for the same reason.
pub(super) fn remove_unset(value: &mut Value) -> bool {
    match value {
        Value::Null => true,
        Value::Array(items) => {
            items.retain_mut(|item| !remove_unset(item));
            items.is_empty()
        }
        // A map that is written as empty is a value, as in `emptyDir: {}`.
        Value::Object(fields) if !fields.is_empty() => {
            fields.retain(|_, field| !remove_unset(field));
            fields.is_empty()
        }
        _ => false,
    }
}

/// Returns the map `base` with the fields of the map `more` added or replaced.
pub(super) fn with(mut base: Value, more: Value) -> Value {
    if let (Some(base), Value::Object(more)) = (base.as_object_mut(), more) {
        base.extend(more);
    }
    base
}
