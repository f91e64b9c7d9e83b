//! Reads and changes objects of any kind, including custom resources, with the help of the API server's discovery.

use kube::api::{GetParams, Patch, PatchParams};
use kube::core::{ApiResource, GroupVersion};
use kube::discovery::{ApiCapabilities, Discovery, Scope};
use serde_json::Value;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::kubernetes::yaml;

use super::failure::{Operation, Verb};
use super::{Api, Manifest, if_found, select};
use crate::objects::{MANAGER, RunScope};
use crate::provider::with_retries;

/// The short names that kubectl accepts for common kinds. The discovery client does not expose them.
const SHORT_NAMES: [(&str, &str); 9] = [
    ("cm", "configmaps"),
    ("deploy", "deployments"),
    ("ds", "daemonsets"),
    ("pdb", "poddisruptionbudgets"),
    ("po", "pods"),
    ("pvc", "persistentvolumeclaims"),
    ("rs", "replicasets"),
    ("sts", "statefulsets"),
    ("svc", "services"),
];

/// The kinds of object that a cluster serves.
pub(crate) struct Kinds(Discovery);

impl Kinds {
    /// Asks the API server for its kinds.
    pub(crate) async fn discover(api: &Api) -> Result<Self, InfraError> {
        let found = with_retries(api.limit(), || Discovery::new(api.client().clone()).run_aggregated()).await;
        let failure = "cannot list the kinds of object that the cluster serves";
        found.map(Self).context(InfraCode::ClusterBusy, failure)
    }

    /// Parses YAML documents as objects in `namespace`.
    ///
    /// # Errors
    /// If the text is invalid, the cluster lacks a kind, or an object would be outside the namespace and so outlive it.
    pub(crate) fn parse(&self, text: &str, namespace: &str) -> Result<Vec<Manifest>, InfraError> {
        let objects =
            yaml::parse_objects(text).context(InfraCode::ObjectInvalid, "a rendered manifest is not valid YAML")?;
        objects
            .into_iter()
            .map(|value| self.to_manifest(value, namespace))
            .collect()
    }

    /// Returns whether the cluster knows the kind of `object`, and such objects belong to no namespace.
    pub(crate) fn is_cluster_scoped(&self, object: &Value) -> bool {
        let found = self.find_kind(object);
        found.is_some_and(|(_, capabilities)| capabilities.scope == Scope::Cluster)
    }

    fn find_kind(&self, object: &Value) -> Option<(ApiResource, ApiCapabilities)> {
        let version: GroupVersion = object["apiVersion"].as_str()?.parse().ok()?;
        self.0.resolve_gvk(&version.with_kind(object["kind"].as_str()?))
    }

    /// Places an object in `namespace`.
    ///
    /// # Errors
    /// As [`Self::parse`].
    pub(crate) fn to_manifest(&self, mut value: Value, namespace: &str) -> Result<Manifest, InfraError> {
        let fields = [&value["apiVersion"], &value["kind"], &value["metadata"]["name"]].map(Value::as_str);
        let [Some(version), Some(kind), Some(name)] = fields else {
            let start = format!("{:.60}", value.to_string());
            let message = format!("a manifest lacks `apiVersion`, `kind` or `metadata.name`: {start}");
            return Err(InfraError::new(InfraCode::ObjectInvalid, message));
        };
        let resource = require_namespaced(self.find_kind(&value), &format!("{kind} in {version}"), name)?;
        if let Some(other) = value["metadata"]["namespace"].as_str()
            && !other.is_empty()
            && other != namespace
        {
            let message = format!("{kind} {name} names the namespace {other}, which trialnet would not remove");
            let error = InfraError::new(InfraCode::ObjectInvalid, message);
            return Err(error.with_help("remove `metadata.namespace`; the objects go into the run's namespace"));
        }
        value["metadata"]["namespace"] = namespace.into();
        Ok(Manifest { resource, value })
    }

    /// Splits `KIND/NAME`, and finds the kind. As for kubectl, it may be plural and may end with `.GROUP`.
    pub(crate) fn resolve<'a>(&self, object: &'a str) -> Result<(ApiResource, &'a str), InfraError> {
        let (kind, name) = object.split_once('/').unwrap_or((object, ""));
        let (short, group) = kind
            .split_once('.')
            .map_or((kind, None), |(short, group)| (short, Some(group)));
        let long = SHORT_NAMES.iter().find(|(known, _)| *known == short);
        let short = long.map_or(short, |(_, plural)| plural);
        let groups = self.0.groups_alphabetical().into_iter();
        let groups = groups.filter(|known| group.is_none_or(|group| known.name() == group));
        let mut resources = groups.flat_map(kube::discovery::ApiGroup::resources_by_stability);
        let found = resources.find(|(known, _)| known.kind.eq_ignore_ascii_case(short) || known.plural == short);
        Ok((require_namespaced(found, kind, name)?, name))
    }
}

/// Returns the resource that discovery has `found` for the object with this `kind` and `name`, if it is namespaced.
fn require_namespaced(
    found: Option<(ApiResource, ApiCapabilities)>,
    kind: &str,
    name: &str,
) -> Result<ApiResource, InfraError> {
    let (code, message, help) = match found {
        Some((resource, capabilities)) if capabilities.scope == Scope::Namespaced => return Ok(resource),
        Some(_) => (
            InfraCode::ObjectRefused,
            format!("{name} ({kind}) is cluster-scoped, so it would not be removed with the run's namespace"),
            "create it before the run and remove it from the scenario, or deploy it with a chart on a local cluster",
        ),
        None => (
            InfraCode::ObjectMissing,
            format!("the cluster has no kind {kind}"),
            "trialnet installs neither CRDs nor operators; install them before the run",
        ),
    };
    Err(InfraError::new(code, message).with_help(help))
}

impl Api {
    /// Gets an object of any kind; `None` if it does not exist.
    pub(crate) async fn get_any(
        &self,
        namespace: &str,
        (resource, name): (ApiResource, &str),
    ) -> Result<Option<Value>, InfraError> {
        let operation = on_resource(Verb::Get, resource, namespace, name);
        let response = self.call(&operation, |path| path.get(name, &GetParams::default()));
        let Some(body) = if_found(response.await)? else {
            return Ok(None);
        };
        Ok(Some(self.decode(&operation, &body)?))
    }

    /// Returns the actual name of the run's object that a scenario calls `name`; `None` if the run has no such object.
    pub(crate) async fn resolve_name(
        &self,
        scope: &RunScope,
        (resource, name): (ApiResource, &str),
    ) -> Result<Option<String>, InfraError> {
        if !scope.is_shared() {
            return Ok(Some(name.to_owned()));
        }
        let operation = on_resource(Verb::List, resource, &scope.namespace, "");
        let body = self
            .call(&operation, |path| path.list(&select(&scope.selector())))
            .await?;
        let list: Value = self.decode(&operation, &body)?;
        for item in list["items"].as_array().into_iter().flatten() {
            // The prefix of a claim follows the name of its volume.
            if let Some(own) = item["metadata"]["name"].as_str()
                && own.replacen(&scope.prefix(), "", 1) == name
            {
                return Ok(Some(own.to_owned()));
            }
        }
        Ok(None)
    }

    /// Merges `fields` into an object. A built-in kind gets a strategic merge patch, which merges lists such as
    /// `containers` by name; a custom resource gets a JSON merge patch, which replaces lists.
    pub(crate) async fn patch_any(
        &self,
        namespace: &str,
        (resource, name): (ApiResource, &str),
        fields: &Value,
    ) -> Result<(), InfraError> {
        let is_built_in = !resource.group.contains('.') || resource.group == "networking.k8s.io";
        let patch = if is_built_in {
            Patch::Strategic(fields)
        } else {
            Patch::Merge(fields)
        };
        let params = PatchParams {
            field_manager: Some(MANAGER.to_owned()),
            // Otherwise a misspelled field is dropped with a warning.
            ..PatchParams::default().validation_strict()
        };
        let operation = on_resource(Verb::Merge, resource, namespace, name);
        self.call(&operation, |path| path.patch(name, &params, &patch)).await?;
        Ok(())
    }
}

fn on_resource<'a>(verb: Verb, resource: ApiResource, namespace: &'a str, name: &'a str) -> Operation<'a> {
    Operation {
        verb,
        resource,
        namespace: Some(namespace),
        name,
        node: None,
    }
}

#[cfg(test)]
pub(crate) mod tests;
