//! Image pull credentials for a run's pods, copied at startup from Secrets in other namespaces.
//!
//! A pod can only reference Secrets in its own namespace, which is new for each run. The copies are deleted with it.

use std::collections::BTreeMap;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use trialnet_model::PullSecret;
use trialnet_model::error::{InfraCode, InfraError};

use crate::api::{Api, Cause};
use crate::objects::{PULL_SECRET_KEY as KEY, PULL_SECRET_TYPE as TYPE};

/// Container registry credentials (`.dockerconfigjson` contents), by the Secret that they were read from.
pub type Credentials = BTreeMap<PullSecret, ByteString>;

/// Reads the credentials from the given Secrets.
///
/// # Errors
/// `infra/pull-secret` if a Secret does not exist or holds no registry credentials; see [`Api::get`] if it cannot be
/// read.
pub async fn read(api: &Api, requested: &[PullSecret]) -> Result<Credentials, InfraError> {
    let mut credentials = Credentials::new();
    for secret in requested {
        credentials.insert(secret.clone(), read_one(api, secret).await?);
    }
    Ok(credentials)
}

async fn read_one(api: &Api, requested: &PullSecret) -> Result<ByteString, InfraError> {
    let PullSecret { namespace, name } = requested;
    let found = match api.get::<Secret>(Some(namespace), name).await {
        Err(failure) if failure.cause == Cause::Forbidden => {
            let help = format!("`trialnet rbac --pull-secret {requested}` prints a sufficient role");
            return Err(InfraError::new(failure.cause.code(), failure.to_string()).with_help(help));
        }
        found => found?,
    };
    let Some(found) = found else {
        let create =
            format!("create secret docker-registry {name} --docker-server=… --docker-username=… --docker-password=…");
        let create = api.kubectl(Some(namespace), &create);
        let help = format!("create it with `{create}`, or write \"namespace/name\" for a Secret in another namespace");
        return Err(unusable(requested, "does not exist").with_help(help));
    };
    let kind = found.type_.unwrap_or_default();
    if kind != TYPE {
        return Err(unusable(requested, &format!("has type {kind}, not {TYPE}")));
    }
    let value = found.data.and_then(|mut data| data.remove(KEY));
    value.ok_or_else(|| unusable(requested, &format!("has no key {KEY}")))
}

fn unusable(secret: &PullSecret, reason: &str) -> InfraError {
    let message = format!("the Secret {secret} in `pull_secrets` {reason}");
    InfraError::new(InfraCode::PullSecret, message)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::mock::{MockResponse, server, status};
    use super::*;

    fn wanted(text: &str) -> PullSecret {
        PullSecret::of(text)
    }

    async fn read_from(
        respond: impl FnMut(&super::super::mock::MockRequest) -> MockResponse + Send + 'static,
    ) -> Result<Credentials, InfraError> {
        let (client, _) = server(respond);
        read(&Api::new(client), &[wanted("ci/registry")]).await
    }

    fn secret(kind: &str, key: &str) -> Value {
        json!({ "metadata": { "name": "registry" }, "type": kind, "data": { key: ByteString(b"{}".to_vec()) } })
    }

    #[tokio::test(start_paused = true)]
    async fn credentials_are_read_from_their_namespace() {
        let credentials = read_from(|request| {
            assert_eq!(request.route(), "GET /api/v1/namespaces/ci/secrets/registry");
            MockResponse::Json(200, secret(TYPE, KEY))
        });
        let credentials = credentials.await.unwrap();
        assert_eq!(credentials[&wanted("ci/registry")], ByteString(b"{}".to_vec()));
    }

    #[tokio::test(start_paused = true)]
    async fn errors_explain_how_to_fix_the_secret() {
        let none = read_from(|_| status(404, "NotFound", "")).await.unwrap_err();
        assert_eq!(none.code(), InfraCode::PullSecret);
        assert!(
            none.to_string().contains("ci/registry")
                && none
                    .to_string()
                    .contains("-n ci create secret docker-registry registry"),
            "{none}"
        );
        let other = read_from(|_| MockResponse::Json(200, secret("Opaque", KEY)))
            .await
            .unwrap_err();
        assert!(other.to_string().contains("type Opaque"), "{other}");
        let empty = read_from(|_| MockResponse::Json(200, secret(TYPE, "else")))
            .await
            .unwrap_err();
        assert!(empty.to_string().contains(KEY), "{empty}");
        let message =
            "secrets \"registry\" is forbidden: User \"me\" cannot get resource \"secrets\" in the namespace \"ci\"";
        let hidden = read_from(move |_| status(403, "Forbidden", message)).await.unwrap_err();
        assert_eq!(hidden.code(), InfraCode::ClusterForbidden);
        assert!(
            hidden.to_string().contains("rbac --pull-secret ci/registry"),
            "{hidden}"
        );
    }
}
