//! Creates, changes and reads the user's own objects in a run's namespace: manifests, Helm releases and patches.

mod cluster_scoped;
mod helm;
mod post_renderer;
mod releases;

use serde_json::Value;
use tokio::sync::OnceCell;
use trialnet_backend::{BoxFuture, Objects};
use trialnet_files::template_text;
use trialnet_model::definition::template_text::TemplateText;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::kubernetes::objects::Change;

pub use self::cluster_scoped::Owner;
pub use self::post_renderer::post_render;
use self::releases::Releases;
use super::Environment;
use crate::api::Api;
use crate::api::dynamic::Kinds;
use crate::objects::RunScope;

/// Access to the objects of any kind in a namespace.
pub(crate) struct UserObjects {
    api: Api,
    scope: RunScope,
    kinds: OnceCell<Kinds>,
    releases: Releases,
}

impl UserObjects {
    pub(crate) fn new(api: &Api, scope: RunScope) -> Self {
        Self {
            api: api.clone(),
            scope,
            kinds: OnceCell::new(),
            releases: Releases::default(),
        }
    }

    async fn kinds(&self) -> Result<&Kinds, InfraError> {
        self.kinds
            .get_or_try_init(|| Box::pin(Kinds::discover(&self.api)))
            .await
    }

    /// Pins the chart of a change that a later step makes, so that the step deploys no edit from the meantime.
    pub(crate) async fn pin(&self, env: &Environment, change: &Change) -> Result<(), InfraError> {
        match change {
            Change::Release(release) => Box::pin(self.releases.pin_chart(env, release)).await,
            Change::Apply(_) | Change::Patch { .. } => Ok(()),
        }
    }

    /// Checks that the cluster knows the kinds of a change's objects, and that they are removed with the run.
    pub(crate) async fn check(&self, env: &Environment, change: &Change) -> Result<(), InfraError> {
        let texts = match change {
            Change::Apply(texts) => read_manifests(texts)?,
            Change::Patch { object, .. } => return self.kinds().await?.resolve(object).map(drop),
            Change::Release(release) => {
                let _wait = self
                    .api
                    .waits()
                    .begin(format!("waiting for helm to render the chart {}", release.chart));
                return Box::pin(self.releases.check(env, self.kinds().await?, release)).await;
            }
        };
        let kinds = self.kinds().await?;
        for text in &texts {
            kinds.parse(text, &self.scope.namespace)?;
        }
        Ok(())
    }

    /// Makes a change that has passed [`Self::check`].
    pub(crate) async fn make(&self, env: &Environment, change: &Change) -> Result<(), InfraError> {
        match change {
            Change::Apply(texts) => {
                let kinds = self.kinds().await?;
                let mut objects = Vec::new();
                for text in read_manifests(texts)? {
                    objects.extend(kinds.parse(&text, &self.scope.namespace)?);
                }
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
            Change::Release(release) => {
                let wait = format!(
                    "waiting for helm to install the release {} and run its hooks",
                    release.name
                );
                let _wait = self.api.waits().begin(wait);
                Box::pin(self.releases.upgrade(env, release)).await
            }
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

fn read_manifests(texts: &[TemplateText]) -> Result<Vec<String>, InfraError> {
    let read: Result<_, _> = texts
        .iter()
        .map(|text| template_text::read(text).map(str::to_owned))
        .collect();
    read.context(InfraCode::ObjectInvalid, "cannot read a manifest")
}
