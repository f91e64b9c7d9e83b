//! Creates, changes and reads the user's own objects in a run's namespace: manifests, Helm releases and patches.

use std::io::Write as _;
use std::time::Duration;

use serde_json::Value;
use tokio::sync::OnceCell;
use trialnet_engine::backend::{BoxFuture, Objects};
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::files::template_text::TemplateText;
use trialnet_model::kubernetes::objects::Change;

use super::Environment;
use crate::api::Api;
use crate::api::dynamic::Kinds;
use crate::command::Invocation;
use crate::objects::RunScope;
use crate::provider::IN_CLUSTER;

/// The time that `helm` gets beyond its own timeout, so that it reports the cause itself.
const HELM_SLACK: Duration = Duration::from_secs(30);

const FORCE_CONFLICTS: &str = "--force-conflicts";

/// Access to the objects of any kind in a namespace.
pub(crate) struct UserObjects {
    api: Api,
    scope: RunScope,
    kinds: OnceCell<Kinds>,
}

impl UserObjects {
    pub(crate) fn new(api: &Api, scope: RunScope) -> Self {
        Self {
            api: api.clone(),
            scope,
            kinds: OnceCell::new(),
        }
    }

    async fn kinds(&self) -> Result<&Kinds, InfraError> {
        self.kinds
            .get_or_try_init(|| Box::pin(Kinds::discover(&self.api)))
            .await
    }

    /// Checks that the cluster knows the kinds of a change's objects, and that they all belong in the namespace.
    pub(crate) async fn check(&self, env: &Environment, change: &Change) -> Result<(), InfraError> {
        let texts = match change {
            Change::Apply(texts) => read_manifests(texts)?,
            Change::Patch { object, .. } => return self.kinds().await?.resolve(object).map(drop),
            Change::Release { name, chart, values } => {
                let output = run_helm(env, (name, chart), values, &["--dry-run=server", "--output=json"]).await?;
                let release = parse_release(&output)?;
                let parts = release["hooks"].as_array().into_iter().flatten().chain([&release]);
                let texts = parts.filter_map(|part| part["manifest"].as_str());
                texts.map(str::to_owned).collect()
            }
        };
        let kinds = self.kinds().await?;
        (texts.iter()).try_for_each(|text| kinds.parse(text, &self.scope.namespace).map(drop))
    }

    /// Makes a change that has passed [`Self::check`].
    pub(crate) async fn make(&self, env: &Environment, change: &Change) -> Result<(), InfraError> {
        match change {
            Change::Apply(texts) => {
                let kinds = self.kinds().await?;
                let texts = read_manifests(texts)?;
                let parsed = texts.iter().map(|text| kinds.parse(text, &self.scope.namespace));
                let objects = parsed.collect::<Result<Vec<_>, _>>()?.concat();
                if !self.scope.is_shared() {
                    return self.api.apply(&objects).await;
                }
                for mut object in objects {
                    env.lease_options().add_ownership(&mut object);
                    self.api.claim(&object).await?;
                }
                Ok(())
            }
            Change::Patch { object, fields } => {
                let (resource, name) = self.kinds().await?.resolve(object)?;
                let Some(own) = self.api.resolve_name(&self.scope, (resource.clone(), name)).await? else {
                    let message = format!("the run has no {object}, and does not change those of other workloads");
                    return Err(InfraError::new(InfraCode::ObjectMissing, message));
                };
                self.api
                    .patch_any(&self.scope.namespace, (resource, &own), fields)
                    .await
            }
            Change::Release { name, chart, values } => run_helm(env, (name, chart), values, &[]).await.map(drop),
        }
    }
}

/// Read-only access, for a namespace that trialnet does not own.
impl Objects for UserObjects {
    fn read<'a>(&'a self, object: &'a str) -> BoxFuture<'a, Result<Option<Value>, InfraError>> {
        Box::pin(async move {
            let (resource, name) = self.kinds().await?.resolve(object)?;
            let own = self.api.resolve_name(&self.scope, (resource.clone(), name)).await?;
            // An object that an operator has derived from an applied one lacks the run's label.
            self.api
                .get_any(&self.scope.namespace, (resource, own.as_deref().unwrap_or(name)))
                .await
        })
    }
}

/// Installs or upgrades a Helm release in the run's namespace, and returns what `helm` printed.
async fn run_helm(
    env: &Environment,
    (release, chart): (&str, &str),
    values: &Value,
    more: &[&str],
) -> Result<String, InfraError> {
    let (cluster, timeout) = (&env.cluster, env.options.start.duration());
    let kubeconfig = (cluster.kubeconfig.iter()).map(|path| format!("--kubeconfig={}", path.display()));
    let mut flags: Vec<String> = kubeconfig.collect();
    flags.extend((cluster.context != IN_CLUSTER).then(|| format!("--kube-context={}", cluster.context)));
    flags.extend([
        format!("--namespace={}", env.scope.namespace),
        format!("--timeout={}s", timeout.as_secs()),
    ]);
    flags.extend(applies_on_server().await.then(|| FORCE_CONFLICTS.to_owned()));
    // CRDs are cluster-scoped, so they would outlive the run.
    let mut args = vec![
        "upgrade",
        "--install",
        release,
        chart,
        "--reuse-values",
        "--skip-crds",
        "--values=-",
    ];
    args.extend(flags.iter().map(String::as_str).chain(more.iter().copied()));
    let values = values.to_string();
    let helm = Invocation::new("helm", &args, timeout + HELM_SLACK).for_run(&env.options.run_id);
    let helm = helm.with_stdin(move |mut stdin| stdin.write_all(values.as_bytes()));
    helm.output().await.map_err(|error| {
        // The command line is long, and would push the cause out of the finding.
        let cause = match error.stderr.rfind("Error: ") {
            Some(start) => error.stderr[start + "Error: ".len()..].to_owned(),
            None => error.to_string(),
        };
        InfraError::new(
            InfraCode::Helm,
            format!("helm cannot deploy the release {release}: {cause}"),
        )
    })
}

/// Asks `helm` whether it uses server-side apply, as Helm 4 does. It then refuses to change a field that a `patch` step
/// has set, unless it gets [`FORCE_CONFLICTS`].
async fn applies_on_server() -> bool {
    static ANSWER: OnceCell<bool> = OnceCell::const_new();
    let ask = async || {
        let help = Invocation::new("helm", &["upgrade", "--help"], HELM_SLACK)
            .output()
            .await;
        help.map(|text| text.contains(FORCE_CONFLICTS))
    };
    // The command that follows reports a missing `helm`.
    ANSWER.get_or_try_init(ask).await.is_ok_and(|answer| *answer)
}

/// Parses the JSON in the `output` of `helm`. Helm 4 prints the messages of an OCI registry before it.
fn parse_release(output: &str) -> Result<Value, InfraError> {
    let json = output.lines().find(|line| line.starts_with('{')).unwrap_or_default();
    serde_json::from_str(json).context(InfraCode::Helm, "helm printed no JSON")
}

fn read_manifests(texts: &[TemplateText]) -> Result<Vec<String>, InfraError> {
    let read: Result<_, _> = texts.iter().map(|text| text.read().map(str::to_owned)).collect();
    read.context(InfraCode::ObjectInvalid, "cannot read a manifest")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_messages_of_a_registry_precede_the_release() {
        let output = "Pulled: registry.example/node:0.1.0\nDigest: sha256:00\n{\"manifest\":\"a\"}\n";
        assert_eq!(parse_release(output).unwrap()["manifest"], "a");
        assert!(parse_release("Pulled: nothing").is_err());
    }
}
