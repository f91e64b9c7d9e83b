//! Sends the `init` requests of a chain definition, which set the running nodes up.

use tokio::time::sleep;
use trialnet_model::definition::query::{InitRequest, Request};
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::record::RpcFailure;
use trialnet_model::{Ms, Node, NodeName, Start};
use trialnet_rpc::Rpc;
use trialnet_tasks::join_all;
use trialnet_template::Variables;

use crate::network::{Network, RPC_TIMEOUT};

/// The interval for polling a node that is not ready for a request, and for repeating the request.
const RETRY_INTERVAL: Ms = Ms(250);

/// Sends the requests to each node that starts with the network and has no blocks yet, and returns the height that the
/// last one has afterwards. The caller sets the timeout, and then finds in `last_failure` why a request was repeated.
pub(crate) async fn initialize_nodes(network: &Network, last_failure: &mut Option<String>) -> Result<u64, InfraError> {
    let planned = &network.plan.network;
    let Some(queries) = planned.queries() else {
        return Ok(0);
    };
    let requests = &queries.init;
    // Pods that make their own genesis also set up their own chain.
    if requests.is_empty() || network.plan.has_own_genesis() {
        return Ok(0);
    }
    let started: Vec<&Node> = planned.nodes.iter().filter(|node| node.start == Start::Auto).collect();
    if started.iter().all(|node| planned.data.heights.contains_key(&node.name)) {
        return Ok(0);
    }
    // A request to one node may involve the others, as a key generation does.
    let clients = started.iter().map(|node| status_client(network, &node.name));
    join_all(clients.map(wait_until_listening)).await;
    let mut new_nodes = Vec::new();
    let mut height = 0;
    for &node in &started {
        match read_initial_height(network, &node.name).await {
            Some(initial) => height = initial.max(height),
            None => new_nodes.push(node),
        }
    }
    let is_new_network = new_nodes.len() == started.len();
    for (position, Node { name, .. }) in new_nodes.iter().enumerate() {
        let rpc = status_client(network, name);
        while rpc.status().await.is_ok_and(|status| status.height < height) {
            sleep(RETRY_INTERVAL.duration()).await;
        }
        let variables = rpc
            .connection()
            .node_variables()
            .with("first", &(is_new_network && position == 0).into())
            .with("last", &(is_new_network && position + 1 == new_nodes.len()).into());
        for InitRequest { request, only_if } in requests {
            let condition = variables.render(only_if.as_deref().unwrap_or("true"));
            let failure = format!("cannot render `only_if` of the `init` request `{request}` for {name}");
            if condition.context(InfraCode::Render, failure)?.trim() == "true" {
                Box::pin(send_until_accepted(network, name, request, &variables, last_failure)).await?;
            }
        }
        height = rpc.status().await.map_or(height, |status| status.height);
    }
    Ok(height)
}

/// Returns the height of a node that has started with a chain's data, and `None` for one that needs the requests.
async fn read_initial_height(network: &Network, node: &NodeName) -> Option<u64> {
    let data = &network.plan.network.data;
    if !data.has_data_for(node) {
        return None;
    }
    let height = status_client(network, node)
        .status()
        .await
        .map_or(0, |status| status.height);
    // A directory may hold only keys and configuration.
    (height > 0 || data.heights.contains_key(node)).then_some(height)
}

/// Returns a client that leaves no idle connection open, which would delay the shutdown of a node such as Litecoin's.
fn status_client(network: &Network, node: &NodeName) -> Rpc {
    network.rpc[node].with_fresh_connections(RPC_TIMEOUT)
}

/// Resolves when the node's RPC port accepts connections, even if the node has no height yet.
async fn wait_until_listening(rpc: Rpc) {
    loop {
        let Err(error) = rpc.status().await else { return };
        let (cause, _) = error.to_failure();
        if cause != RpcFailure::Refused && !cause.is_infrastructure() {
            return;
        }
        sleep(RETRY_INTERVAL.duration()).await;
    }
}

/// Sends `request` to `node`, and repeats it while the node has no height, because the node may still be starting.
async fn send_until_accepted(
    network: &Network,
    node: &NodeName,
    request: &Request,
    variables: &Variables,
    last_failure: &mut Option<String>,
) -> Result<(), InfraError> {
    let rpc = status_client(network, node);
    let connection = rpc.with_fresh_connections(network.plan.timeouts.start).connection();
    let failure = format!("the `init` request `{request}` to {node} failed");
    loop {
        let had_height = rpc.status().await.is_ok();
        match Box::pin(connection.send(request, variables)).await {
            Err(error) if !had_height => *last_failure = Some(format!("{failure}: {error}")),
            sent => {
                *last_failure = None;
                return sent.map(drop).context(InfraCode::Rpc, failure);
            }
        }
        sleep(RETRY_INTERVAL.duration()).await;
    }
}
