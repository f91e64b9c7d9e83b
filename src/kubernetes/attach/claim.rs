//! Declares which attached pods a run targets. Two runs must not target the same pod, because a node agent would
//! overwrite one run's faults with the other's.
//!
//! A run lists its targets (its claim) in an annotation of its own namespace, before it registers with the node agents.
//! So the later of two runs always sees the earlier run's claim; runs that start together may each see the other's.

use std::time::Duration;

use itertools::Itertools as _;
use k8s_openapi::api::core::v1::Namespace;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::{Attach, labels};

use crate::api::watch::Pod;
use crate::api::{Api, is_terminating};
use crate::lifecycle::gc;
use crate::lifecycle::node_agents;

/// The namespace annotation that holds a run's [`Claim`] as JSON.
pub(super) const CLAIM_ANNOTATION: &str = "trialnet.dev/targets";

/// The attached pods that a run targets: those in `namespace` that match any of the label `selectors`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Claim {
    namespace: String,
    selectors: Vec<String>,
}

impl Claim {
    /// Returns a claim that covers all pods that the scenario's `attach` table selects.
    pub(super) fn of(attach: &Attach) -> Self {
        let groups = attach.parts.iter().map(|group| group_selector(attach, &group.selector));
        let mut selectors: Vec<String> = groups.collect();
        if selectors.is_empty() {
            selectors.push(attach.selector.clone());
        }
        Self {
            namespace: attach.namespace.clone(),
            selectors,
        }
    }

    /// Returns the name of the first of this run's pods (`own`) that another run's claim (`other`) also covers.
    fn overlapping_pod<'a>(&self, other: &Self, own: &'a [Pod]) -> Option<&'a str> {
        let selectors: Vec<_> = (other.selectors.iter())
            .filter_map(|selector| labels::parse(selector).ok())
            .collect();
        let theirs = |pod: &&Pod| selectors.iter().any(|selector| selector.matches(&pod.labels));
        let first = own.iter().find(theirs)?;
        (self.namespace == other.namespace).then_some(&first.name)
    }
}

/// Combines the label selector of `attach` with a node group's selector (`own`), so that pods must match both.
pub(super) fn group_selector(attach: &Attach, own: &str) -> String {
    let both = [&attach.selector, own].into_iter();
    both.filter(|text| !text.trim().is_empty()).join(",")
}

/// Checks that no other run targets any of this run's attached pods (`own`).
///
/// # Errors
/// `infra/attach-pods`, naming the pod and the other run; or an API error.
pub(super) async fn ensure_exclusive(api: &Api, run: &str, claim: &Claim, own: &[Pod]) -> Result<(), InfraError> {
    let mut others = node_agents::registered_runs(api).await?;
    others.remove(run);
    for (other, namespace) in others {
        // An expired run has no active faults.
        let is_active = |found: &Namespace| !is_terminating(found) && !gc::is_expired(found, Duration::ZERO);
        let found = api.get::<Namespace>(None, &namespace).await?.filter(is_active);
        let theirs = found.and_then(|found| serde_json::from_str(found.annotations().get(CLAIM_ANNOTATION)?).ok());
        if let Some(pod) = theirs.and_then(|theirs| claim.overlapping_pod(&theirs, own)) {
            let message = format!(
                "{pod} is targeted by run {other} (namespace {namespace}), and the two runs' faults would be \
                 indistinguishable"
            );
            let help = "retry when that run has finished, or remove the faults; if that run is dead, `trialnet gc` \
                        removes it after it expires";
            return Err(InfraError::new(InfraCode::AttachPods, message).with_help(help));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use trialnet_model::AttachGroup;

    use super::*;
    use crate::mock::{MockResponse, server, status};

    fn attach(namespace: &str, selector: &str, parts: &[&str]) -> Attach {
        let part = |selector: &&str| AttachGroup {
            selector: (*selector).to_owned(),
            nodes: Vec::new(),
        };
        Attach {
            namespace: namespace.to_owned(),
            selector: selector.to_owned(),
            rpc_port: None,
            ports: [].into(),
            parts: parts.iter().map(part).collect(),
        }
    }

    /// Checks a run's claim while another run with the given claim and expiry is registered.
    async fn check_against(other: &Claim, expires: &str, terminating: bool) -> Result<(), InfraError> {
        let mut theirs: Value = json!({ "metadata": { "name": "trialnet-b", "annotations": { CLAIM_ANNOTATION: json!(other).to_string(),
            "trialnet.dev/expires": expires } } });
        if terminating {
            theirs["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
        }
        let (client, _) = server(move |request| match request.route().as_str() {
            "GET /api/v1/namespaces/trialnet-system" => MockResponse::Json(
                200,
                json!({ "metadata": { "name": "trialnet-system",
                    "labels": { "app.kubernetes.io/managed-by": "trialnet", "trialnet.dev/agents": "true" },
                    "annotations": { "run.trialnet.dev/a": "trialnet-a", "run.trialnet.dev/b": "trialnet-b",
                        "run.trialnet.dev/c": "trialnet-c" } } }),
            ),
            "GET /api/v1/namespaces/trialnet-b" => MockResponse::Json(200, theirs.clone()),
            "GET /api/v1/namespaces/trialnet-c" => status(404, "NotFound", ""),
            other => panic!("unexpected request {other}"),
        });
        let pod = |name: &str, role: &str| {
            let labels = [("app", "tm"), ("role", role)];
            Pod {
                name: name.to_owned(),
                labels: labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
                ..Pod::default()
            }
        };
        let pods = [pod("tm-0", "validator"), pod("watcher-x", "full")];
        let own = Claim::of(&attach("chain", "app=tm", &[]));
        ensure_exclusive(&Api::new(client), "a", &own, &pods).await
    }

    #[tokio::test(start_paused = true)]
    async fn two_runs_never_target_the_same_pod() {
        let later = "2999-01-01T00:00:00Z";
        let full = Claim::of(&attach("chain", "app=tm", &["role=full", "role=seed"]));
        let refused = check_against(&full, later, false).await.unwrap_err();
        assert_eq!(refused.code(), InfraCode::AttachPods);
        assert!(
            refused.to_string().contains("watcher-x is targeted by run b")
                && refused.to_string().contains("trialnet-b"),
            "{refused}"
        );
        // Runs that are expired, terminating, or target other pods do not conflict.
        check_against(&full, "2026-01-01T00:00:00Z", false).await.unwrap();
        check_against(&full, later, true).await.unwrap();
        check_against(&Claim::of(&attach("chain", "app=tm", &["role=seed"])), later, false)
            .await
            .unwrap();
        check_against(&Claim::of(&attach("other", "", &["app=tm"])), later, false)
            .await
            .unwrap();
    }
}
