//! What one cluster lets runs do to the networks in it. It is only looked at: nothing is made there, so what the kernels of its machines can do is
//! for the agents to tell when a run begins.

use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use trialnet_model::error::{Trouble, trouble};
use trialnet_model::{Kubernetes, Persistence, Provider, env};

use super::api::{Api, Failure};
use super::machines::{self, CONTROL_PLANE};
use super::provider::{self, Cluster, Flags};
use super::storage::Pin;
use super::{access, gc};

/// What a cluster offers besides a place for nodes: with what, or why not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offers {
    /// Its context.
    pub context: String,
    /// Whatever the agents on its machines do.
    pub agents: Result<String, String>,
    /// Machines that are drained.
    pub drains: Result<String, String>,
    /// Machines that fail.
    pub outages: Result<String, String>,
    /// An API server that answers nobody.
    pub api_outages: Result<String, String>,
}

/// Looks at the cluster that is named, else at that of the current context if it is local. `None` where none is named and none answers within
/// `limit`.
///
/// # Errors
/// When one is named and there is no such cluster, or it does not answer.
pub async fn look(flags: &Flags, limit: Duration) -> Result<Option<Offers>, Trouble> {
    let Some(api) = Box::pin(gc::reach(flags, limit)).await? else {
        return Ok(None);
    };
    let cluster = provider::choose_async(&Kubernetes::default(), flags).await?;
    Ok(Some(Box::pin(offers(&api, &cluster)).await))
}

async fn offers(api: &Api, cluster: &Cluster) -> Offers {
    let agents = access::require_packets(api.client()).await;
    let nodes = match access::require_machines(api.client()).await {
        Ok(()) => api.list::<Node>(None, "").await.map_err(Failure::trouble),
        Err(trouble) => Err(trouble),
    };
    let names = |wanted: fn(&Node) -> bool| {
        let nodes = nodes.clone()?.into_iter();
        Ok::<_, Trouble>(nodes.filter(wanted).map(|node| node.name_any()).collect::<Vec<_>>())
    };
    let is_plane = |node: &Node| node.labels().contains_key(CONTROL_PLANE);
    // One for the node that is struck, and one for the others.
    let room = match names(machines::takes_pods) {
        Ok(open) => machines::room(api, 1, true).await.map(|_| open),
        Err(trouble) => Err(trouble),
    };
    let workers = names(|node| machines::takes_pods(node) && !node.labels().contains_key(CONTROL_PLANE));
    let (outages, api_outages) = (
        failing(cluster, room.clone().and(workers)).await,
        failing(cluster, names(is_plane)).await,
    );
    let pin = match cluster.provider {
        Provider::Minikube => Pin::find(api, Persistence::Volume, None).await,
        Provider::Kind | Provider::Existing => Ok(None),
    };
    let room = pin.and_then(|pin| pin.map_or(room, |pin| Err(pin.conflict())));
    let words = |trouble: Trouble| trouble.to_string();
    Offers {
        context: cluster.context.clone(),
        agents: (agents.map(|()| {
            "the credentials suffice for the agents; what the kernels can do they try when a run begins".to_owned()
        }))
        .map_err(words),
        drains: room
            .map(|open| format!("{} machines take pods: {}", open.len(), open.join(", ")))
            .map_err(words),
        outages: outages.map_err(words),
        api_outages: api_outages.map_err(words),
    }
}

/// Whether docker, or what else kind has its machines run by, has these.
async fn failing(cluster: &Cluster, names: Result<Vec<String>, Trouble>) -> Result<String, Trouble> {
    machines::can_fail(cluster)?;
    let names = names?;
    if names.is_empty() {
        let expected = "a machine that may fail";
        return Err(trouble("infra/machines-few", expected, "the cluster names none"));
    }
    for name in &names {
        machines::runs(name, &cluster.name).await?;
    }
    Ok(format!("{} has {}", env::kind_provider(), names.join(", ")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::mock::{Answer, server};
    use super::*;

    /// What is said of a cluster of these machines, each a control plane or not, by credentials that may do all but what `denied` names.
    async fn of(machines: &[(&str, bool)], denied: &'static str) -> Offers {
        let node = |&(name, plane): &(&str, bool)| {
            let labels = if plane { json!({ CONTROL_PLANE: "" }) } else { json!({}) };
            json!({ "metadata": { "name": name, "labels": labels }, "spec": {} })
        };
        let items: Vec<_> = machines.iter().map(node).collect();
        let (client, _) = server(move |asked| match asked.line().as_str() {
            "GET /api/v1/nodes" => Answer::Json(200, json!({ "items": items })),
            _ => {
                let resource = &asked.body["spec"]["resourceAttributes"]["resource"];
                let allowed = resource != denied;
                Answer::Json(201, json!({ "spec": {}, "status": { "allowed": allowed } }))
            }
        });
        let cluster = Cluster {
            provider: Provider::Existing,
            context: "far".to_owned(),
            name: "far".to_owned(),
            server: String::new(),
            kubeconfig: None,
            created: false,
            node_image: None,
        };
        offers(&Api::new(client), &cluster).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_cluster_offers_what_its_machines_and_the_credentials_allow() {
        let large = of(&[("plane", true), ("one", false), ("two", false)], "").await;
        assert!(large.agents.is_ok(), "{large:?}");
        assert_eq!(large.drains.unwrap(), "3 machines take pods: plane, one, two");
        for fails in [large.outages, large.api_outages] {
            assert!(fails.unwrap_err().contains("the context far is of another cluster"));
        }
        let small = of(&[("plane", true)], "daemonsets").await;
        assert!(small.agents.unwrap_err().contains("they may not"));
        assert!(small.drains.unwrap_err().contains("1 of 1 do: plane"));
        let blind = of(&[("one", false), ("two", false)], "nodes").await;
        assert!(blind.drains.unwrap_err().contains("rbac --machines"));
    }
}
