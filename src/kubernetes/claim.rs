//! Which pods of somebody else a run strikes, as it tells other runs: an agent does to a pod what one run says, and the next one's word would replace that.
//!
//! It stands in an annotation of the run's own namespace, which is there before the run enters itself with the agents. So of two runs at least the one that
//! enters later sees the other; both may, where they begin at the same moment.

use std::time::{Duration, SystemTime};

use k8s_openapi::api::core::v1::Namespace;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};
use trialnet_model::error::{Trouble, trouble};
use trialnet_model::{Attach, labels};

use super::api::{Api, Failure};
use super::gc::{self, over};
use super::packets;
use super::watch::Pod;

/// The annotation of a run's namespace with its [`Claim`], as JSON.
pub const STRIKES: &str = "trialnet.dev/strikes";

/// The pods of a namespace that one of these selectors selects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    namespace: String,
    selectors: Vec<String>,
}

impl Claim {
    /// All pods that are nodes.
    #[must_use]
    pub fn of(attach: &Attach) -> Self {
        let whole = attach.selector.as_str();
        let part = |own: &str| {
            let both = [whole, own].into_iter().filter(|text| !text.trim().is_empty());
            both.collect::<Vec<_>>().join(",")
        };
        let selectors = if attach.parts.is_empty() {
            vec![whole.to_owned()]
        } else {
            attach.parts.iter().map(|one| part(&one.selector)).collect()
        };
        Self {
            namespace: attach.namespace.clone(),
            selectors,
        }
    }

    /// As the annotation has it.
    ///
    /// # Panics
    /// Never: it is made of texts.
    #[must_use]
    pub fn text(&self) -> String {
        serde_json::to_string(self).expect("texts are JSON")
    }

    /// One of these pods, which are its own, that another one selects too: its name.
    fn shared<'a>(&self, other: &Self, own: &'a [Pod]) -> Option<&'a str> {
        let selectors: Vec<_> = (other.selectors.iter())
            .filter_map(|selector| labels::parse(selector).ok())
            .collect();
        let theirs = |pod: &&Pod| selectors.iter().any(|selector| selector.matches(&pod.labels));
        let first = own.iter().find(theirs)?;
        (self.namespace == other.namespace).then_some(&first.name)
    }
}

/// Sees that no other run that is entered with the agents strikes any of these pods, which the claim is of.
///
/// # Errors
/// `infra/found-pods` with the pod and the other run; what the API server refuses.
pub async fn alone(api: &Api, run: &str, claim: &Claim, own: &[Pod]) -> Result<(), Trouble> {
    for (other, namespace) in packets::runs(api).await.map_err(Failure::trouble)? {
        if other == run {
            continue;
        }
        let there = api.get::<Namespace>(None, &namespace).await.map_err(Failure::trouble)?;
        let Some(there) = there.filter(|there| there.metadata.deletion_timestamp.is_none()) else {
            continue;
        };
        // One that nobody renews any more strikes nobody.
        let lost = gc::expiry(&there).is_some_and(|expires| over(expires, SystemTime::now(), Duration::ZERO));
        let theirs = there.annotations().get(STRIKES).filter(|_| !lost);
        let theirs = theirs.and_then(|text| serde_json::from_str::<Claim>(text).ok());
        if let Some(pod) = theirs.and_then(|theirs| claim.shared(&theirs, own)) {
            return Err(trouble(
                "infra/found-pods",
                format!("pods in {} that no other run strikes", claim.namespace),
                format!(
                    "{pod} is struck by run {other} (its own namespace is {namespace}), and neither could tell its faults from the other's; start again when \
                     that is over, or leave the faults out; if nothing of it runs any more, `trialnet gc` removes it once it has expired"
                ),
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use trialnet_model::Part;

    use super::super::mock::{Answer, server, status};
    use super::*;

    fn attach(namespace: &str, selector: &str, parts: &[&str]) -> Attach {
        let part = |selector: &&str| Part {
            selector: (*selector).to_owned(),
            nodes: Vec::new(),
        };
        Attach {
            namespace: namespace.to_owned(),
            selector: selector.to_owned(),
            rpc_port: None,
            parts: parts.iter().map(part).collect(),
        }
    }

    /// What a run is told while another one, with this claim and this expiry, is entered as well.
    async fn told(other: &Claim, expires: &str, ending: bool) -> Result<(), Trouble> {
        let mut theirs: Value = json!({ "metadata": { "name": "trialnet-b", "annotations": { STRIKES: other.text(),
            "trialnet.dev/expires": expires } } });
        if ending {
            theirs["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
        }
        let (client, _) = server(move |asked| match asked.line().as_str() {
            "GET /api/v1/namespaces/trialnet-system" => Answer::Json(
                200,
                json!({ "metadata": { "name": "trialnet-system",
                    "labels": { "app.kubernetes.io/managed-by": "trialnet", "trialnet.dev/agents": "true" },
                    "annotations": { "run.trialnet.dev/a": "trialnet-a", "run.trialnet.dev/b": "trialnet-b",
                        "run.trialnet.dev/c": "trialnet-c" } } }),
            ),
            "GET /api/v1/namespaces/trialnet-b" => Answer::Json(200, theirs.clone()),
            "GET /api/v1/namespaces/trialnet-c" => status(404, "NotFound", ""),
            other => panic!("asked for {other}"),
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
        alone(&Api::new(client), "a", &own, &pods).await
    }

    #[tokio::test(start_paused = true)]
    async fn two_runs_never_strike_the_same_pod() {
        let later = "2999-01-01T00:00:00Z";
        let full = Claim::of(&attach("chain", "app=tm", &["role=full", "role=seed"]));
        let refused = told(&full, later, false).await.unwrap_err();
        assert_eq!(refused.code, "infra/found-pods");
        assert!(
            refused.seen.contains("watcher-x is struck by run b") && refused.seen.contains("trialnet-b"),
            "{refused}"
        );
        // A run that is lost or over is in nobody's way, nor is one of other pods.
        told(&full, "2026-01-01T00:00:00Z", false).await.unwrap();
        told(&full, later, true).await.unwrap();
        told(&Claim::of(&attach("chain", "app=tm", &["role=seed"])), later, false)
            .await
            .unwrap();
        told(&Claim::of(&attach("other", "", &["app=tm"])), later, false)
            .await
            .unwrap();
    }
}
