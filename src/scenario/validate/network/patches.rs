//! Validates the patches for the Kubernetes objects that trialnet creates.
//!
//! The API server checks the names and types of the fields. This module rejects the changes that Kubernetes would
//! accept, but that would disable the supervisor, a fault or the cleanup.

use std::collections::BTreeSet;

use serde_json::Value;
use trialnet_model::codes::scenario as code;
use trialnet_model::plan::service::Service;
use trialnet_model::{Capability, NodeName, ObjectPatch, PatchKind, Plan, ScenarioPlan, containers};

use crate::diag::{Problem, Span, did_you_mean};
use crate::raw::{self, At, OptionalKey as _};
use crate::validate::reporter::Reporter;

const NEEDS_SUPERVISOR: &str = "trialnet's supervisor must be PID 1 of each container";
const RESTARTS_NODES: &str = "only the scenario's steps may stop or restart a node";
const NEEDS_FILES: &str = "it holds the files of the node or of its supervisor";

/// The fields of a pod's spec that a patch can set only to `false`, each with the reason.
const PROTECTED_POD_FIELDS: [(&str, &str); 6] = [
    ("shareProcessNamespace", NEEDS_SUPERVISOR),
    ("hostPID", NEEDS_SUPERVISOR),
    (
        "hostNetwork",
        "the supervisor and the link faults need the pod's own network namespace",
    ),
    ("restartPolicy", RESTARTS_NODES),
    ("activeDeadlineSeconds", RESTARTS_NODES),
    (
        "terminationGracePeriodSeconds",
        "it would delay the cleanup and change the faults that delete pods",
    ),
];

/// The fields of trialnet's containers that a patch cannot set, each with the reason.
const PROTECTED_CONTAINER_FIELDS: [(&str, &str); 6] = [
    ("command", NEEDS_SUPERVISOR),
    (
        "args",
        "these are the supervisor's arguments; set `args` in the group instead",
    ),
    (
        "image",
        "the run must test the scenario's versions; set a version's `image`, `images` or `agent_image` instead",
    ),
    ("livenessProbe", RESTARTS_NODES),
    ("startupProbe", RESTARTS_NODES),
    ("restartPolicy", RESTARTS_NODES),
];

/// Validates a patch, and adds it to each network.
pub(super) fn add_patch(raw: &raw::ObjectPatch, plan: &mut ScenarioPlan, out: &mut Reporter<'_>) -> Option<()> {
    let patch = raw.patch.as_ref()?;
    let fields = parse_fields(patch, out)?;
    let kind = raw.kind.value().unwrap_or_default();
    PatchCheck { patch, plan, out }.check_object(kind, &fields);
    if let Some(groups) = &raw.groups {
        check_groups(groups, kind, plan, out);
    }
    for network in plan.networks_mut() {
        let nodes = raw.groups.as_ref().map(|groups| {
            let members = list_members(network).filter(|(own, _)| groups.iter().any(|group| group.value == *own));
            members.map(|(_, node)| node.clone()).collect()
        });
        network.kubernetes.patches.push(ObjectPatch {
            kind,
            nodes,
            fields: fields.clone(),
        });
    }
    Some(())
}

fn parse_fields(patch: &At<raw::PatchFields>, out: &mut Reporter<'_>) -> Option<Value> {
    let parsed = match &patch.written {
        Value::String(text) => trialnet_model::kubernetes::yaml::parse_document(text),
        table => Ok(table.clone()),
    };
    let message = match parsed {
        Ok(fields @ Value::Object(_)) => return Some(fields),
        Ok(_) => "a patch must be a table, or the YAML text of a map".to_owned(),
        Err(error) => format!("the patch is not valid YAML: {error}"),
    };
    let help = "write a strategic merge patch, such as `patch.metadata.labels.team = \"chain\"`";
    out.reject(code::OBJECT_PATCH, &patch.at, message, "invalid patch", help)
}

/// Returns the nodes and services whose pods trialnet creates, each after its name in `groups`.
fn list_members(network: &Plan) -> impl Iterator<Item = (&str, &NodeName)> {
    let nodes = network
        .network
        .nodes
        .iter()
        .map(|node| (node.group.as_str(), &node.name));
    let own = nodes.filter(|(_, node)| network.node_has(node, Capability::KnownSpec));
    own.chain(
        network
            .services
            .iter()
            .map(|service| (service.name.as_str(), &service.name)),
    )
}

fn check_groups(groups: &At<Vec<At<String>>>, kind: PatchKind, plan: &ScenarioPlan, out: &mut Reporter<'_>) {
    if groups.is_empty() || matches!(kind, PatchKind::Namespace | PatchKind::Job) {
        let message = format!("`groups` selects no object of the kind \"{}\"", kind.as_str());
        out.report(
            code::OBJECT_PATCH,
            &groups.key,
            message,
            "selects nothing",
            "remove `groups`",
        );
    }
    let members = plan.networks().iter().flat_map(list_members);
    let known: BTreeSet<&str> = members.map(|(group, _)| group).collect();
    for group in groups.iter().filter(|group| !known.contains(group.as_str())) {
        let message = format!("trialnet creates no pods for a group or service `{group}`");
        report_unmatched(&group.at, message, did_you_mean(group, known.iter().copied()), out);
    }
}

/// Reports a name that matches nothing. In a cluster file this is a warning, because other scenarios may have the name.
fn report_unmatched(span: &Span, message: String, help: String, out: &mut Reporter<'_>) {
    let problem = Problem::new(code::OBJECT_PATCH, span, message)
        .label("matches nothing")
        .help(help);
    if out.source.file_at(span).is_scenario {
        out.push(problem);
    } else {
        out.warn(problem);
    }
}

/// Checks the fields of a patch.
struct PatchCheck<'a, 'r> {
    patch: &'a At<raw::PatchFields>,
    plan: &'a ScenarioPlan,
    out: &'a mut Reporter<'r>,
}

impl PatchCheck<'_, '_> {
    /// Returns the span of the key that sets the field at `path`, or else that of the whole patch.
    fn locate(&self, path: &str) -> Span {
        for key in &self.patch.keys {
            if path.starts_with(key.as_str()) || key.starts_with(path) {
                return key.at.clone();
            }
        }
        self.patch.at.clone()
    }

    fn reject(&mut self, path: &str, reason: &str) {
        let message = format!("a patch cannot set `{path}`");
        self.out
            .report(code::OBJECT_PATCH, &self.locate(path), message, "set here", reason);
    }

    fn reject_type(&mut self, path: &str, expected: &str) {
        let message = format!("`{path}` must be {expected}");
        self.out.report(
            code::OBJECT_PATCH,
            &self.locate(path),
            message,
            "set here",
            "write the field as in a manifest",
        );
    }

    /// Returns the entries of a map. Any other value would replace trialnet's map, and is rejected.
    fn require_map<'v>(&mut self, path: &str, value: &'v Value) -> Vec<(&'v str, &'v Value)> {
        let Some(map) = value.as_object() else {
            self.reject_type(path, "a map");
            return Vec::new();
        };
        map.iter().map(|(key, value)| (key.as_str(), value)).collect()
    }

    /// Returns the items of a list, each after its merge `key`. Rejects any other value.
    fn require_list<'v>(&mut self, path: &str, key: &str, value: &'v Value) -> Vec<(&'v str, &'v Value)> {
        if let Some(items) = value.as_array()
            && let Some(keyed) = items.iter().map(|item| Some((item[key].as_str()?, item))).collect()
        {
            return keyed;
        }
        self.reject_type(path, &format!("a list whose items have a `{key}`"));
        Vec::new()
    }

    fn check_object(&mut self, kind: PatchKind, fields: &Value) {
        if let Some(directive) = find_directive(fields) {
            self.reject(
                directive,
                "a directive could remove trialnet's own fields; to remove one field, set it to null",
            );
        }
        for (key, value) in self.require_map("patch", fields) {
            match key {
                "metadata" => self.check_metadata(value),
                "spec" if kind == PatchKind::Pod => self.check_pod(value),
                _ => self.reject(key, "a patch has only `metadata` and, with `kind = \"Pod\"`, `spec`"),
            }
        }
    }

    fn check_metadata(&mut self, metadata: &Value) {
        for (field, map) in self.require_map("metadata", metadata) {
            let path = format!("metadata.{field}");
            if !["labels", "annotations"].contains(&field) {
                self.reject(
                    &path,
                    "the cleanup depends on an object's metadata; set only `labels` and `annotations`",
                );
                continue;
            }
            for (key, value) in self.require_map(&path, map) {
                if key.contains("trialnet.dev/") || key == "app.kubernetes.io/managed-by" {
                    self.reject(
                        &format!("{path}.{key}"),
                        "trialnet finds and removes the run's objects by this key",
                    );
                } else if !value.is_string() && !value.is_null() {
                    self.reject_type(&format!("{path}.{key}"), "a quoted string");
                }
            }
        }
    }

    fn check_protected(&mut self, path: &str, fields: &Value, protected: &[(&str, &str)]) {
        for (field, reason) in protected {
            if fields.get(field).is_some_and(|value| value != false) {
                self.reject(&format!("{path}.{field}"), reason);
            }
        }
    }

    fn check_pod(&mut self, spec: &Value) {
        self.check_protected("spec", spec, &PROTECTED_POD_FIELDS);
        let mut layouts = Vec::new();
        for Plan { network, .. } in self.plan.networks() {
            layouts.push(self.out.options.chains.by_name(&network.chain).layout(network));
        }
        for (field, value) in self.require_map("spec", spec) {
            let path = format!("spec.{field}");
            match field {
                "initContainers" => self.check_containers(&path, value, &[containers::INSTALL, containers::RECEIVE]),
                "containers" => {
                    let components = layouts.iter().flat_map(|layout| &layout.components);
                    let mut own: Vec<&str> = components.map(AsRef::as_ref).collect();
                    own.extend([
                        Service::COMPONENT,
                        containers::JOB,
                        containers::OBSERVER,
                        containers::AGENT,
                    ]);
                    self.check_containers(&path, value, &own);
                }
                "volumes" => {
                    for (name, _) in self.require_list(&path, "name", value) {
                        let is_data = layouts
                            .iter()
                            .flat_map(|layout| &layout.volumes)
                            .any(|own| *own == name);
                        if is_data || name.starts_with("trialnet") {
                            self.reject(&format!("{path}[{name}]"), NEEDS_FILES);
                        }
                    }
                }
                _ => {}
            }
        }
    }

    /// Checks a list of containers, in which trialnet's have the names `own`.
    fn check_containers(&mut self, path: &str, list: &Value, own: &[&str]) {
        for (name, container) in self.require_list(path, "name", list) {
            if name == containers::ANY || own.contains(&name) {
                self.check_own_container(&format!("{path}[{name}]"), container);
            } else if container["image"].is_null() {
                let message = format!("`{path}` has no container `{name}`, and a new one needs an `image`");
                let help = did_you_mean(name, own.iter().copied().chain([containers::ANY]));
                report_unmatched(&self.locate(path), message, help, self.out);
            }
        }
    }

    fn check_own_container(&mut self, path: &str, container: &Value) {
        self.check_protected(path, container, &PROTECTED_CONTAINER_FIELDS);
        for (field, key, prefix, reason) in [
            ("volumeMounts", "mountPath", "trialnet", NEEDS_FILES),
            (
                "env",
                "name",
                "TRIALNET_",
                "the supervisor uses the variables with this prefix",
            ),
        ] {
            let Some(list) = container.get(field) else { continue };
            for (name, _) in self.require_list(&format!("{path}.{field}"), key, list) {
                if name.trim_start_matches('/').starts_with(prefix) {
                    self.reject(&format!("{path}.{field}[{name}]"), reason);
                }
            }
        }
    }
}

/// Returns the first key that is a directive of strategic merge patches, such as `$patch`.
fn find_directive(value: &Value) -> Option<&str> {
    match value {
        Value::Array(items) => items.iter().find_map(find_directive),
        Value::Object(map) => {
            let own = map.keys().map(String::as_str).find(|key| key.starts_with('$'));
            own.or_else(|| map.values().find_map(find_directive))
        }
        _ => None,
    }
}
