//! Checks and installs the run's Helm releases.
//!
//! Only a release with cluster-scoped objects goes through the post-renderer: with one, Helm 4 parses and rewrites all
//! YAML of a chart, which is more than the chart's users ask of it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use k8s_openapi::api::core::v1::Namespace;
use kube::ResourceExt as _;
use serde_json::Value;
use trialnet_model::Provider;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::kubernetes::objects::Release;
use trialnet_model::kubernetes::yaml;
use trialnet_model::sync::lock;

use super::cluster_scoped::{Names, Owner, explain_refusal};
use super::helm::Helm;
use super::post_renderer::split_documents;
use crate::api::dynamic::Kinds;
use crate::run::Environment;

/// The state of the run's releases.
#[derive(Default)]
pub(super) struct Releases {
    /// The owner of a release's cluster-scoped objects, by the name of each release in which a check has found any.
    owners: Mutex<BTreeMap<String, Owner>>,
    /// The archive of each local chart, which Helm gets in its place, by the chart's path.
    archives: Mutex<BTreeMap<String, PathBuf>>,
}

/// An object that a chart has rendered.
struct Rendered {
    object: Value,
    /// The path of its template in the chart.
    template: Option<String>,
}

impl Releases {
    /// Archives the release's chart if it is local. Later steps deploy that archive, even if the chart has been edited.
    pub(super) async fn pin_chart(&self, env: &Environment, release: &Release) -> Result<(), InfraError> {
        if Path::new(&release.chart.reference).is_absolute() {
            let owner = None;
            let archive = Helm { env, release, owner }.archive_chart().await?;
            lock(&self.archives).insert(release.chart.reference.clone(), archive);
        }
        Ok(())
    }

    fn with_pinned_chart(&self, release: &Release) -> Release {
        let mut release = release.clone();
        if let Some(archive) = lock(&self.archives).get(&release.chart.reference) {
            release.chart.reference = archive.display().to_string();
        }
        release
    }

    /// Installs or upgrades a release that has passed [`Self::check`].
    pub(super) async fn upgrade(&self, env: &Environment, release: &Release) -> Result<(), InfraError> {
        let release = &self.with_pinned_chart(release);
        let owner = lock(&self.owners).get(&release.name).cloned();
        let owner = owner.as_ref();
        Helm { env, release, owner }.upgrade().await
    }

    /// Checks that the cluster knows the kinds of the release's objects, and that all of them will be removed with the
    /// run.
    pub(super) async fn check(&self, env: &Environment, kinds: &Kinds, release: &Release) -> Result<(), InfraError> {
        let namespace = &env.scope.namespace;
        let release = &self.with_pinned_chart(release);
        let mut helm = Helm {
            env,
            release,
            owner: None,
        };
        let (text, failure) = match helm.dry_run().await {
            Ok(text) => (text, None),
            // Helm also fails if a cluster-scoped object exists under its original name, or may not be read.
            Err(failure) => (helm.template().await.unwrap_or_default(), Some(failure)),
        };
        let is_local = env.cluster.provider != Provider::Existing;
        let objects = parse(&text)?;
        let mut cluster_scoped = find_cluster_scoped(&objects, kinds, namespace, is_local)?;
        if cluster_scoped.is_empty() {
            return match failure {
                Some(failure) => Err(failure),
                None => check_namespaced(&objects, kinds, namespace),
            };
        }
        let owner = read_owner(env).await?;
        helm.owner = Some(&owner);
        let confined = parse(&helm.dry_run().await?)?;
        cluster_scoped.extend(find_cluster_scoped(&confined, kinds, namespace, is_local)?);
        check_confined(&confined, &owner, &Names::of(cluster_scoped))?;
        check_namespaced(&confined, kinds, namespace)?;
        lock(&self.owners).insert(release.name.clone(), owner);
        Ok(())
    }
}

impl Rendered {
    /// Names the object and its template, such as `ClusterRole read (node/templates/rbac.yaml)`.
    fn describe(&self) -> String {
        let [kind, name] = [&self.object["kind"], &self.object["metadata"]["name"]].map(Value::as_str);
        let template = self.template.as_ref().map_or_default(|path| format!(" ({path})"));
        format!("{} {}{template}", kind.unwrap_or_default(), name.unwrap_or_default())
    }
}

/// Parses the YAML that Helm prints, in which a comment names the template of each document.
fn parse(text: &str) -> Result<Vec<Rendered>, InfraError> {
    let mut rendered = Vec::new();
    for document in split_documents(text) {
        let template = document.lines().find_map(|line| line.strip_prefix("# Source: "));
        let objects = yaml::parse_objects(&document).context(InfraCode::ObjectInvalid, "helm printed invalid YAML")?;
        // The messages of an OCI registry parse as a document without a kind.
        for object in objects.into_iter().filter(|object| !object["kind"].is_null()) {
            let template = template.map(str::to_owned);
            rendered.push(Rendered { object, template });
        }
    }
    Ok(rendered)
}

/// Returns the cluster-scoped objects among `objects`.
///
/// # Errors
/// `infra/object-refused`, with the name of each that the run with this `namespace` may not create.
fn find_cluster_scoped<'a>(
    objects: &'a [Rendered],
    kinds: &Kinds,
    namespace: &str,
    is_local: bool,
) -> Result<Vec<&'a Value>, InfraError> {
    let mut found = Vec::new();
    let mut refusals = Vec::new();
    for rendered in objects.iter().filter(|one| kinds.is_cluster_scoped(&one.object)) {
        if !is_local {
            refusals.push(rendered.describe());
        } else if let Some(reason) = explain_refusal(&rendered.object, namespace) {
            refusals.push(format!("{} {reason}", rendered.describe()));
        }
        found.push(&rendered.object);
    }
    if refusals.is_empty() {
        return Ok(found);
    }
    let rule = if is_local {
        "would affect the cluster outside the run"
    } else {
        "trialnet creates only on a local cluster"
    };
    let message = format!(
        "the chart has cluster-scoped objects that {rule}: {}",
        refusals.join("; ")
    );
    Err(InfraError::new(InfraCode::ObjectRefused, message).with_help("turn these objects off in `values`"))
}

/// Checks that the post-renderer has left nothing to do in `objects`. Helm 3 does not pass hooks to it.
fn check_confined(objects: &[Rendered], owner: &Owner, names: &Names) -> Result<(), InfraError> {
    let mut missed = Vec::new();
    for rendered in objects {
        let mut confined = rendered.object.clone();
        owner.confine(&mut confined, names);
        if confined != rendered.object {
            missed.push(rendered.describe());
        }
    }
    if missed.is_empty() {
        return Ok(());
    }
    let message = format!(
        "helm does not let trialnet rename these cluster-scoped objects, or their references to one: {}",
        missed.join(", ")
    );
    let help = "if one is a hook, use Helm 4; or turn them off in `values`";
    Err(InfraError::new(InfraCode::ObjectRefused, message).with_help(help))
}

/// Checks that the `objects` that are not cluster-scoped have a known kind, and belong in `namespace`.
fn check_namespaced(objects: &[Rendered], kinds: &Kinds, namespace: &str) -> Result<(), InfraError> {
    for Rendered { object, template } in objects {
        if !kinds.is_cluster_scoped(object) {
            let manifest = kinds.to_manifest(object.clone(), namespace);
            manifest.map_err(|error| error.prefixed(template.as_deref().unwrap_or("the chart")))?;
        }
    }
    Ok(())
}

async fn read_owner(env: &Environment) -> Result<Owner, InfraError> {
    let namespace = env.scope.namespace.clone();
    let found = env.api.get::<Namespace>(None, &namespace).await?;
    let Some(uid) = found.and_then(|found| found.uid()) else {
        let message = format!("the namespace {namespace} is gone");
        return Err(InfraError::new(InfraCode::ObjectMissing, message));
    };
    Ok(Owner {
        uid,
        run: env.options.run_id.clone(),
        namespace,
    })
}

#[cfg(test)]
mod tests {
    use super::super::cluster_scoped::tests::owner;
    use super::*;
    use crate::api::dynamic::tests::kinds;

    const CHART: &str = "Pulled: registry.example/node:0.1.0
---
# Source: node/templates/pod.yaml
{ apiVersion: v1, kind: Pod, metadata: { name: node } }
---
# Source: node/templates/rbac.yaml
{ apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: { name: read } }
";

    #[tokio::test]
    async fn cluster_scoped_objects_are_refused_by_name_unless_the_cluster_is_local() {
        let (kinds, objects) = (kinds().await, parse(CHART).unwrap());
        let found = find_cluster_scoped(&objects, &kinds, "ns", true).unwrap();
        assert_eq!(found, [&objects[1].object]);
        check_namespaced(&objects, &kinds, "ns").unwrap();
        let error = find_cluster_scoped(&objects, &kinds, "ns", false).unwrap_err();
        let expected = "only on a local cluster: ClusterRole read (node/templates/rbac.yaml)";
        assert!(error.message().ends_with(expected), "{error}");

        let objects = parse("{ apiVersion: v1, kind: Namespace, metadata: { name: other } }").unwrap();
        let error = find_cluster_scoped(&objects, &kinds, "ns", true).unwrap_err();
        assert!(error.message().contains("Namespace other is of a kind"), "{error}");
    }

    #[test]
    fn an_object_that_has_bypassed_the_post_renderer_is_refused() {
        let mut objects = parse(CHART).unwrap();
        let names = Names::of(objects.iter().map(|rendered| &rendered.object));
        let error = check_confined(&objects, &owner(), &names).unwrap_err();
        assert!(error.message().contains(": ClusterRole read "), "{error}");
        owner().confine(&mut objects[1].object, &names);
        check_confined(&objects, &owner(), &names).unwrap();
    }
}
