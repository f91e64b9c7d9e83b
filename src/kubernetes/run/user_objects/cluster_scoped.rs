//! Confines the cluster-scoped objects of a Helm chart to a run.
//!
//! Each such object gets the run's namespace as a part of its name, so that it meets no object of another run or of the
//! cluster. It also gets that namespace as its owner, so that Kubernetes deletes it however the namespace is deleted.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::objects::RUN;

const RBAC: &str = "rbac.authorization.k8s.io";

/// The API group and kind of the objects that may have any name, and that affect only the objects that refer to them.
const KINDS: [(&str, &str); 6] = [
    (RBAC, "ClusterRole"),
    (RBAC, "ClusterRoleBinding"),
    ("networking.k8s.io", "IngressClass"),
    ("node.k8s.io", "RuntimeClass"),
    ("scheduling.k8s.io", "PriorityClass"),
    ("storage.k8s.io", "StorageClass"),
];

/// The fields, at any depth, whose value is the name of an object of a kind in [`KINDS`]. `roleRef` is the only other.
const REFERENCES: [(&str, &str); 6] = [
    ("ingressClassName", "IngressClass"),
    ("kubernetes.io/ingress.class", "IngressClass"),
    ("priorityClassName", "PriorityClass"),
    ("runtimeClassName", "RuntimeClass"),
    ("storageClassName", "StorageClass"),
    ("volume.beta.kubernetes.io/storage-class", "StorageClass"),
];

/// The run that owns a chart's cluster-scoped objects.
#[derive(Clone, Debug, clap::Args)]
pub struct Owner {
    /// The run ID.
    #[arg(long)]
    pub(super) run: String,
    /// The name of the run's namespace.
    #[arg(long)]
    pub(super) namespace: String,
    /// The UID of that namespace.
    #[arg(long)]
    pub(super) uid: String,
}

/// The kinds and original names of a chart's cluster-scoped objects.
pub(super) struct Names(BTreeSet<(&'static str, String)>);

impl Names {
    /// Collects the names of those `objects` that can be confined.
    pub(super) fn of<'a>(objects: impl IntoIterator<Item = &'a Value>) -> Self {
        let mut names = BTreeSet::new();
        for object in objects {
            if let Some(kind) = kind_of(object)
                && let Some(name) = object["metadata"]["name"].as_str()
            {
                names.insert((kind, name.to_owned()));
            }
        }
        Self(names)
    }
}

impl Owner {
    /// Renames and adopts `object` if it is cluster-scoped, and updates its references to the objects with these
    /// `names`. Idempotent.
    pub(super) fn confine(&self, object: &mut Value, names: &Names) {
        if kind_of(object).is_some()
            && let Some(name) = object["metadata"]["name"].as_str().map(|name| self.rename(name))
        {
            let metadata = &mut object["metadata"];
            metadata["name"] = name.into();
            metadata["ownerReferences"] =
                json!([{ "apiVersion": "v1", "kind": "Namespace", "name": self.namespace, "uid": self.uid }]);
            if !metadata["labels"].is_object() {
                metadata["labels"] = json!({});
            }
            metadata["labels"][RUN] = self.run.as_str().into();
        }
        self.update_references(object, names);
    }

    fn rename(&self, name: &str) -> String {
        if name.contains(&self.namespace) {
            name.to_owned()
        } else {
            format!("{}-{name}", self.namespace)
        }
    }

    fn update_references(&self, value: &mut Value, names: &Names) {
        for item in value.as_array_mut().into_iter().flatten() {
            self.update_references(item, names);
        }
        for (key, field) in value.as_object_mut().into_iter().flatten() {
            if key == "roleRef" && field["kind"] == "ClusterRole" {
                self.update_reference(&mut field["name"], "ClusterRole", names);
            } else if let Some((_, kind)) = REFERENCES.iter().find(|(known, _)| known == key) {
                self.update_reference(field, kind, names);
            } else {
                self.update_references(field, names);
            }
        }
    }

    fn update_reference(&self, reference: &mut Value, kind: &'static str, names: &Names) {
        if let Value::String(name) = reference
            && names.0.contains(&(kind, name.clone()))
        {
            *name = self.rename(name);
        }
    }
}

/// Returns the kind of `object` if it is among [`KINDS`].
fn kind_of(object: &Value) -> Option<&'static str> {
    let (group, _) = object["apiVersion"].as_str()?.split_once('/')?;
    let known = KINDS.iter().find(|known| known.0 == group && object["kind"] == known.1);
    known.map(|(_, kind)| *kind)
}

/// Returns why a cluster-scoped `object` cannot be confined to the run with this `namespace`; `None` if it can. The
/// reason continues a sentence whose subject is the object.
pub(super) fn explain_refusal(object: &Value, namespace: &str) -> Option<&'static str> {
    if kind_of(object).is_none() {
        return Some("is of a kind that cannot be confined to one run");
    }
    let mut annotations = object["metadata"]["annotations"].as_object().into_iter().flatten();
    let is_default = annotations.any(|(key, value)| key.ends_with("/is-default-class") && value == "true");
    if is_default || object["globalDefault"] == true {
        return Some("would become the default of the whole cluster");
    }
    let mut labels = object["metadata"]["labels"].as_object().into_iter().flatten();
    if labels.any(|(key, value)| key.starts_with(&format!("{RBAC}/aggregate-to-")) && value == "true") {
        return Some("would add its permissions to a built-in role");
    }
    let mut subjects = object["subjects"].as_array().into_iter().flatten();
    if subjects.any(|subject| subject["kind"] != "ServiceAccount" || subject["namespace"] != namespace) {
        return Some("would give permissions to an account outside the run");
    }
    None
}

#[cfg(test)]
pub(super) mod tests {
    use trialnet_model::kubernetes::yaml;

    use super::*;

    pub(in super::super) fn owner() -> Owner {
        Owner {
            run: "r".to_owned(),
            namespace: "ns".to_owned(),
            uid: "u".to_owned(),
        }
    }

    const CHART: &str = "
{ apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: { name: read, labels: null } }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: { name: read-in-ns }
roleRef: { kind: ClusterRole, name: read }
subjects: [{ kind: ServiceAccount, name: node, namespace: ns }]
---
{ apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, metadata: { name: high } }
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: high }
spec:
  template: { spec: { priorityClassName: high } }
  volumeClaimTemplates: [{ spec: { storageClassName: high } }]
---
{ kind: RoleBinding, roleRef: { kind: Role, name: read } }
---
{ kind: RoleBinding, roleRef: { kind: ClusterRole, name: view } }
";

    #[test]
    fn objects_and_only_their_references_get_the_name_of_the_run() {
        let before = yaml::parse_objects(CHART).unwrap();
        let names = Names::of(&before);
        let mut expected = before.clone();
        let owners = json!([{ "apiVersion": "v1", "kind": "Namespace", "name": "ns", "uid": "u" }]);
        for (object, name) in expected.iter_mut().zip(["ns-read", "read-in-ns", "ns-high"]) {
            assert_eq!(explain_refusal(object, "ns"), None);
            object["metadata"] = json!({ "name": name, "labels": { RUN: "r" }, "ownerReferences": owners });
        }
        expected[1]["roleRef"]["name"] = "ns-read".into();
        expected[3]["spec"]["template"]["spec"]["priorityClassName"] = "ns-high".into();
        let mut objects = before;
        for _ in 0..2 {
            objects.iter_mut().for_each(|object| owner().confine(object, &names));
            assert_eq!(objects, expected);
        }
    }

    #[test]
    fn objects_that_act_on_other_workloads_are_refused() {
        let role = "apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole";
        for (fields, reason) in [
            ("apiVersion: v1, kind: Namespace", "of a kind"),
            ("apiVersion: example.org/v1, kind: ClusterRole", "of a kind"),
            (
                "apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, globalDefault: true",
                "default",
            ),
            (
                "apiVersion: storage.k8s.io/v1, kind: StorageClass, \
                 metadata: { annotations: { storageclass.kubernetes.io/is-default-class: 'true' } }",
                "default",
            ),
            (
                &format!("{role}, metadata: {{ labels: {{ {RBAC}/aggregate-to-view: 'true' }} }}"),
                "built-in role",
            ),
            (
                &format!("{role}Binding, subjects: [{{ kind: ServiceAccount, namespace: other }}]"),
                "outside the run",
            ),
            (
                &format!("{role}Binding, subjects: [{{ kind: Group, namespace: ns }}]"),
                "outside the run",
            ),
        ] {
            let object = yaml::parse_document(&format!("{{ {fields} }}")).unwrap();
            assert!(explain_refusal(&object, "ns").unwrap().contains(reason), "{fields}");
        }
    }
}
