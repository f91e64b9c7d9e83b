//! Records the CPU usage, the memory and the data size of the nodes throughout a run.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::time::{Instant, sleep_until};
use trialnet_model::record::Record;
use trialnet_model::series::{BuiltinSeries, MEASUREMENT_INTERVAL};
use trialnet_model::{Ms, NodeName};

use crate::network::Network;

/// Listing the nodes' files may take one part in this many of the time, unless an expectation needs their size.
const DATA_TIME_FACTOR: u32 = 200;
/// The longest interval between two measurements of the data.
const MAX_DATA_INTERVAL: Ms = Ms::secs(30);

/// Starts measuring the nodes, until the network is removed.
pub(crate) fn start_measuring(network: &Arc<Network>) {
    network.spawn(measure_processes_periodically(Arc::clone(network)));
    network.spawn(measure_data_periodically(Arc::clone(network)));
}

async fn measure_processes_periodically(network: Arc<Network>) {
    loop {
        let begun = Instant::now();
        let nodes = network.ops.nodes.measure_processes().await;
        let cpu = nodes
            .iter()
            .filter_map(|(node, usage)| Some((node.clone(), usage.millicores? as f64 / 1000.0)));
        record(&network, BuiltinSeries::Cpu, begun, cpu.collect());
        let memory = nodes.into_iter().map(|(node, usage)| (node, usage.memory as f64));
        record(&network, BuiltinSeries::Memory, begun, memory.collect());
        sleep_until(begun + MEASUREMENT_INTERVAL.duration()).await;
    }
}

async fn measure_data_periodically(network: Arc<Network>) {
    loop {
        let begun = Instant::now();
        measure_data(&network).await;
        let due = begun + (begun.elapsed() * DATA_TIME_FACTOR).min(MAX_DATA_INTERVAL.duration());
        sleep_until(begun + MEASUREMENT_INTERVAL.duration()).await;
        let is_tested = network
            .engine
            .wait_for_condition(|judge| judge.tests(BuiltinSeries::DataSize));
        drop(tokio::time::timeout_at(due, is_tested).await);
    }
}

/// Records the data size of each node once.
pub(crate) async fn measure_data(network: &Network) {
    let begun = Instant::now();
    let sizes = network.ops.nodes.measure_data().await.into_iter();
    let sizes = sizes.map(|(node, bytes)| (node, bytes as f64));
    record(network, BuiltinSeries::DataSize, begun, sizes.collect());
}

fn record(network: &Network, series: BuiltinSeries, begun: Instant, values: BTreeMap<NodeName, f64>) {
    if !values.is_empty() {
        let took = begun.elapsed().into();
        network.engine.record(Record::Usage { series, took, values });
    }
}
