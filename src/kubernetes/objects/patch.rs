//! Applies the user's strategic merge patches, without a cluster.
//!
//! The rules are those of `kubectl patch`: maps are merged, null removes a field, the lists in [`MERGE_KEYS`] are
//! merged item by item, and other lists are replaced. In addition, the container name `*` matches every container.

use itertools::Itertools as _;
use serde_json::{Map, Value, json};
use trialnet_model::{ObjectPatch, PatchKind, containers};

/// The lists of a pod's spec that are merged, each with its `patchMergeKey` in `k8s.io/api/core/v1`.
const MERGE_KEYS: [(&str, &str); 12] = [
    ("containers", "name"),
    ("env", "name"),
    ("hostAliases", "ip"),
    ("imagePullSecrets", "name"),
    ("initContainers", "name"),
    ("ports", "containerPort"),
    ("resourceClaims", "name"),
    ("schedulingGates", "name"),
    ("topologySpreadConstraints", "topologyKey"),
    ("volumeDevices", "devicePath"),
    ("volumeMounts", "mountPath"),
    ("volumes", "name"),
];

/// Applies the matching `patches` to an `object` of this `kind`, and to its pod template. `node` is the node or service
/// that the object belongs to.
pub(crate) fn apply(patches: &[ObjectPatch], kind: &str, node: Option<&str>, object: &mut Value) {
    let own_spec = (kind == "Pod" && !patches.is_empty()).then(|| object["spec"].clone());
    for patch in patches {
        let has_kind = patch.kind == PatchKind::Any || patch.kind.as_str() == kind;
        let has_node = patch
            .nodes
            .as_ref()
            .is_none_or(|nodes| nodes.iter().any(|name| Some(name.as_str()) == node));
        if has_kind && has_node {
            merge(object, &patch.fields);
        }
    }
    if let Some(own) = own_spec {
        keep_placement(&own, &mut object["spec"]);
    } else if let Some(template) = object.pointer_mut("/spec/template") {
        apply(patches, "Pod", node, template);
    }
}

/// Returns the fields that `patches` set in the spec of a `node`'s pod or, with `None`, in that of every pod.
pub(crate) fn collect_pod_spec(patches: &[ObjectPatch], node: Option<&str>) -> Value {
    let mut pod = json!({});
    apply(patches, "Pod", node, &mut pod);
    pod["spec"].take()
}

/// Adds the scheduling constraints in trialnet's `own` pod spec back to the `patched` one, so that both must hold.
fn keep_placement(own: &Value, patched: &mut Value) {
    const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
    if let Some(selector) = own.get("nodeSelector") {
        merge(patched, &json!({ "nodeSelector": selector }));
    }
    let Some(affinity) = own.get("affinity") else { return };
    let requested = patched["affinity"].clone();
    merge(patched, &json!({ "affinity": affinity }));
    if let Some(terms) = patched.pointer_mut(&format!("/affinity/podAntiAffinity/{REQUIRED}")) {
        *terms = union([terms, &requested["podAntiAffinity"][REQUIRED]]);
    }
    // The terms are alternatives, so each needs the expressions of trialnet's only term.
    let terms = format!("/nodeAffinity/{REQUIRED}/nodeSelectorTerms");
    if let Some(own_expressions) = affinity.pointer(&format!("{terms}/0/matchExpressions"))
        && let Some(Value::Array(requested)) = requested.pointer(&terms)
    {
        let mut narrowed = requested.clone();
        for term in &mut narrowed {
            let expressions = union([&term["matchExpressions"], own_expressions]);
            merge(term, &json!({ "matchExpressions": expressions }));
        }
        patched["affinity"]["nodeAffinity"][REQUIRED]["nodeSelectorTerms"] = narrowed.into();
    }
}

/// Returns the distinct items of two `lists`. Any other value counts as an empty list.
fn union(lists: [&Value; 2]) -> Value {
    let items = lists.into_iter().filter_map(Value::as_array).flatten();
    items.unique().cloned().collect()
}

/// Merges `patch` into `target`.
pub(crate) fn merge(target: &mut Value, patch: &Value) {
    let Value::Object(changes) = patch else {
        return target.clone_from(patch);
    };
    let mut fields = match target.take() {
        Value::Object(fields) => fields,
        _ => Map::new(),
    };
    for (name, change) in changes {
        let field = fields.entry(name).or_insert(Value::Null);
        match (change, MERGE_KEYS.iter().find(|(list, _)| list == name)) {
            (Value::Array(changes), Some((_, key))) => merge_list(field, name, key, changes),
            _ => merge(field, change),
        }
    }
    fields.retain(|_, field| !field.is_null());
    *target = Value::Object(fields);
}

/// Merges each of `changes` into the item of the list `name` that has the same `key`, or appends it.
fn merge_list(list: &mut Value, name: &str, key: &str, changes: &[Value]) {
    let has_containers = ["containers", "initContainers"].contains(&name);
    let mut items = list.as_array().cloned().unwrap_or_default();
    for change in changes {
        let matches = |item: &Value| item[key] == change[key] || has_containers && change[key] == containers::ANY;
        // A container without an image refers to one that only other pods have.
        if !items.iter().any(matches) && (!has_containers || change["image"].is_string()) {
            items.push(change.clone());
        }
        for item in items.iter_mut().filter(|item| item.is_object() && matches(item)) {
            let own_key = item[key].clone();
            merge(item, change);
            item[key] = own_key;
        }
    }
    *list = if items.is_empty() { Value::Null } else { items.into() };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_patched_affinity_narrows_that_of_trialnet() {
        let pod = |terms: &[&[&str]]| {
            let terms: Value = terms.iter().map(|term| json!({ "matchExpressions": term })).collect();
            let required = json!({ "requiredDuringSchedulingIgnoredDuringExecution": { "nodeSelectorTerms": terms } });
            json!({ "spec": { "affinity": { "nodeAffinity": required } } })
        };
        for (fields, expected) in [
            (pod(&[&["a"], &["b"]]), pod(&[&["a", "own"], &["b", "own"]])),
            (json!({ "spec": { "affinity": null } }), pod(&[&["own"]])),
            (json!({}), pod(&[&["own"]])),
        ] {
            let mut patched = pod(&[&["own"]]);
            apply(
                &[ObjectPatch {
                    kind: PatchKind::Pod,
                    nodes: None,
                    fields,
                }],
                "Pod",
                None,
                &mut patched,
            );
            assert_eq!(patched, expected);
        }
    }

    #[test]
    fn lists_are_merged_by_key_or_replaced() {
        let mut spec = json!({
            "containers": [{ "name": "a", "env": [{ "name": "A", "value": "1" }] }, { "name": "b" }],
            "securityContext": { "runAsUser": 1000, "runAsNonRoot": true },
            "tolerations": [{ "key": "old" }],
        });
        let patch = json!({
            "containers": [
                { "name": "*", "tty": true },
                { "name": "a", "env": [{ "name": "B", "value": "2" }] },
                { "name": "elsewhere", "stdin": true },
                { "name": "sidecar", "image": "proxy" },
            ],
            "initContainers": [{ "name": "*", "tty": true }],
            "securityContext": { "runAsUser": null },
            "tolerations": [{ "key": "new" }],
        });
        merge(&mut spec, &patch);
        let expected = json!({
            "containers": [
                { "name": "a", "tty": true, "env": [{ "name": "A", "value": "1" }, { "name": "B", "value": "2" }] },
                { "name": "b", "tty": true },
                { "name": "sidecar", "image": "proxy" },
            ],
            "securityContext": { "runAsNonRoot": true },
            "tolerations": [{ "key": "new" }],
        });
        assert_eq!(spec, expected);
    }
}
