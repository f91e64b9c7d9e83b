//! Sends generated inputs: those of the chain's generator, and the operations of its definition.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::{join, join3, pending};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep, timeout};
use tokio_util::sync::CancellationToken;
use trialnet_chain::InputTarget;
use trialnet_judge::Judge;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::plan::inputs::{Difference, Generation, Operation, OperationKind};
use trialnet_model::random::SeededRng;
use trialnet_model::record::Record;
use trialnet_model::record::input::InputEvent;
use trialnet_model::{Load, Ms, NodeName};
use trialnet_rpc::{Rpc, RpcError};
use trialnet_tasks::join_all;
use trialnet_template::Variables;

use crate::network::Network;
use crate::steps::wait_for_load_end;

/// The number of connections that send a definition's reads.
const READ_CONNECTIONS: u64 = 4;
/// How many of a definition's reads a generated load sends for each transaction.
const READS_PER_TRANSACTION: f64 = 4.0;
/// For how many block times a read keeps its arguments.
const FOCUS_BLOCKS: u64 = 10;
/// How long to wait after a node has failed to answer a read.
const RETRY_DELAY: Ms = Ms(200);

/// Sends a generated load, until its duration is over or `steps_done` is cancelled.
pub(crate) async fn send_generated_load(network: &Network, load: &Load, steps_done: &CancellationToken) {
    let planned_end = load.duration.map(|duration| Instant::now() + duration.duration());
    let has_evidence = CancellationToken::new();
    let record = |record: Record| {
        match &record {
            Record::Input {
                event: InputEvent::Result { error: None, .. },
                ..
            } if load.generation == Some(Generation::Random) => has_evidence.cancel(),
            Record::Input {
                event: InputEvent::Replayed(_),
                ..
            } => has_evidence.cancel(),
            _ => {}
        }
        network.engine.record(record);
    };
    let nodes = clients_of(network, &load.nodes);
    let target = InputTarget {
        plan: &network.plan,
        nodes: &nodes,
        record: &record,
    };
    let from_generator = async {
        if let Some(generator) = network.chain.capabilities().inputs {
            let Err(error) = generator.send_transactions(target, load).await;
            network.engine.record(cannot_generate(error));
        }
    };
    let end = async {
        wait_for_load_end(planned_end, steps_done).await;
        // The generator may need longer than a few short steps.
        let _late = timeout(network.plan.timeouts.settle.duration(), has_evidence.cancelled()).await;
    };
    let send = async {
        let reads = join_all(load.nodes.iter().map(|node| send_paced_reads(network, node, load)));
        join3(from_generator, send_operations(network, target, load), reads).await;
        pending::<()>().await;
    };
    tokio::select! {
        () = end => {}
        () = send => {}
    }
}

/// Sends the definition's transactions at the load's rate, one at a time, to the nodes in turn.
async fn send_operations(network: &Network, target: InputTarget<'_>, load: &Load) {
    let definition = network.chain.definition(&network.plan.network);
    let operations: Vec<_> = definition.operations_of(OperationKind::Transaction).collect();
    if operations.is_empty() || load.generation != Some(Generation::Random) {
        return;
    }
    let kinds = operations.iter().map(|(name, _)| (*name).clone()).collect();
    (target.record)(Record::Input {
        node: target.nodes[0].0.clone(),
        event: InputEvent::Kinds(kinds),
    });
    let senders = target.nodes.iter().map(async |(node, rpc)| {
        let mut rng = SeededRng::new(network.plan.seed, &format!("{} to {node}", load.id));
        let variables = operation_variables(network, node, &format!("arguments of {} to {node}", load.id));
        let mut ticks = ticks_of_node(load, 1.0);
        while let Some((name, operation)) = rng.choose(&operations) {
            ticks.tick().await;
            let variables = variables.clone().with("height", &network.quorum_height().await.into());
            let sent = rpc.connection().send_operation(operation, &variables).await;
            let event = InputEvent::Result {
                kind: (*name).clone(),
                error: sent.err().map(|error| error.to_string()),
            };
            let node = node.clone();
            (target.record)(Record::Input { node, event });
        }
    });
    join_all(senders).await;
}

/// Sends `node` its share of a generated load's reads. Their results do not matter.
async fn send_paced_reads(network: &Network, node: &NodeName, load: &Load) {
    let definition = network.chain.definition(&network.plan.network);
    let operations: Vec<_> = definition.operations_of(OperationKind::Read).collect();
    let mut rng = SeededRng::new(network.plan.seed, &format!("reads of {} to {node}", load.id));
    let variables = operation_variables(network, node, &format!("arguments of reads to {node}"));
    let mut ticks = ticks_of_node(load, READS_PER_TRANSACTION);
    while let Some((_, operation)) = rng.choose(&operations) {
        ticks.tick().await;
        let variables = variables.clone().with("height", &network.quorum_height().await.into());
        let connection = network.rpc[node].connection();
        drop(connection.send_operation(operation, &variables).await);
    }
}

/// Returns the times at which one node of `load` gets a request, for `factor` times the load's rate.
fn ticks_of_node(load: &Load, factor: f64) -> Interval {
    let mut ticks = interval(Duration::from_secs_f64(load.nodes.len() as f64 / (load.rate * factor)));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

/// Records the settings of the nodes that differ by them, and sends reads to those that differ by reads. Never returns.
pub(crate) async fn make_nodes_differ(network: &Network) -> ! {
    for (node, settings) in network.prepared.inputs.iter().flat_map(|inputs| &inputs.settings) {
        let event = InputEvent::Settings(settings.iter().map(|(key, value)| format!("{key} = {value}")).collect());
        network.engine.record(Record::Input {
            node: node.clone(),
            event,
        });
    }
    let readers = network.plan.network.differing_nodes(Difference::Reads);
    join_all(readers.map(|node| send_all_reads(network, &node.name))).await;
    pending().await
}

/// Sends the reads of both the chain's generator and its definition to a node.
async fn send_all_reads(network: &Network, node: &NodeName) {
    let nodes = clients_of(network, std::slice::from_ref(node));
    let target = InputTarget {
        plan: &network.plan,
        nodes: &nodes,
        record: &|record| network.engine.record(record),
    };
    let from_generator = async {
        if let Some(generator) = network.chain.capabilities().inputs {
            let Err(error) = generator.send_reads(target).await;
            network.engine.record(cannot_generate(error));
        }
    };
    join(from_generator, send_reads(network, node)).await;
}

/// Repeats the definition's reads without pause. All connections use the same operation and arguments for a while.
async fn send_reads(network: &Network, node: &NodeName) {
    let definition = network.chain.definition(&network.plan.network);
    let operations: Vec<_> = definition.operations_of(OperationKind::Read).collect();
    let mut rng = SeededRng::new(network.plan.seed, &format!("reads of {node}"));
    let base = node_variables(network, node);
    let program = program_of(network, node);
    let block_time = network.plan.network.block_time;
    while let Some((name, operation)) = rng.choose(&operations) {
        let seed = rng.below(u64::MAX);
        let height = network.quorum_height().await;
        let responses = AtomicU64::new(0);
        let repeat = async |_| loop {
            let variables = base.clone().for_operation(SeededRng::new(seed, ""), &program, height);
            match network.rpc[node]
                .connection()
                .send_operation(operation, &variables)
                .await
            {
                Ok(()) => drop(responses.fetch_add(1, Ordering::Relaxed)),
                Err(_) => sleep(RETRY_DELAY.duration()).await,
            }
        };
        let record = async {
            for _ in 0..FOCUS_BLOCKS {
                sleep(block_time.duration()).await;
                let event = InputEvent::Reads {
                    count: responses.swap(0, Ordering::Relaxed),
                    subjects: vec![(*name).clone()],
                };
                let node = node.clone();
                network.engine.record(Record::Input { node, event });
            }
        };
        tokio::select! {
            () = record => {}
            _ = join_all((0..READ_CONNECTIONS).map(repeat)) => {}
        }
    }
}

/// Runs an operation once, for the step with the index `step`, and records the result.
pub(crate) async fn run_operation(
    network: &Network,
    node: &NodeName,
    (name, operation): (&str, &Operation),
    step: usize,
    limit: Ms,
) -> Result<(), RpcError> {
    let variables = operation_variables(network, node, &format!("arguments of step {step}"));
    let variables = variables.with("height", &network.quorum_height().await.into());
    let connection = network.rpc[node].with_fresh_connections(limit).connection();
    let result = connection.send_operation(operation, &variables).await;
    let (kind, error) = (name.to_owned(), result.as_ref().err().map(RpcError::to_string));
    let (node, event) = (node.clone(), InputEvent::Result { kind, error });
    network.engine.record(Record::Input { node, event });
    result
}

/// If the nodes' states have diverged, records the transactions of the block after which they did.
pub(crate) async fn record_disputed_block(network: &Network) {
    let Some(height) = network.engine.query(Judge::first_disputed_state).await else {
        return;
    };
    let reads = network.permanent_clients().map(async |(node, rpc)| {
        let block = rpc.block_txs(height).await.ok()?;
        Some((node.clone(), block.txs))
    });
    if let Some((node, txs)) = join_all(reads).await.into_iter().flatten().next() {
        let event = InputEvent::DisputedBlock { height, txs };
        network.engine.record(Record::Input { node, event });
    }
}

fn clients_of(network: &Network, nodes: &[NodeName]) -> Vec<(NodeName, Rpc)> {
    nodes
        .iter()
        .map(|node| (node.clone(), network.rpc[node].clone()))
        .collect()
}

fn cannot_generate(error: RpcError) -> InfraError {
    InfraError::new(InfraCode::Unsupported, "cannot generate inputs for this chain").caused_by(error)
}

/// Returns the variables of an operation on `node`, whose random numbers are those of the generator `name`.
fn operation_variables(network: &Network, node: &NodeName, name: &str) -> Variables {
    let rng = SeededRng::new(network.plan.seed, name);
    node_variables(network, node).for_operation(rng, &program_of(network, node), 0)
}

fn node_variables(network: &Network, node: &NodeName) -> Variables {
    network.variables_at(&network.addresses(), network.plan.node_index(node))
}

/// Returns the name that stands for the binary of the first component of `node` in a command.
fn program_of(network: &Network, node: &NodeName) -> String {
    let spec = network.prepared.rendered.nodes.iter().find(|spec| spec.name == *node);
    let aliases = spec
        .and_then(|spec| spec.components.first())
        .map(|component| component.program.aliases());
    aliases.into_iter().flatten().next().unwrap_or_default()
}
