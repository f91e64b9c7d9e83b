//! Short constructors for the faults and conditions in tests.

use trialnet_model::record::reading::Predicate;
use trialnet_model::series::{BuiltinSeries, Series, SeriesCondition, Statistic};
use trialnet_model::{
    Bounds, Condition, Disruption, Fault, FaultDuration, Fill, Impairment, KubeNodeAction, LinkSet, Ms, NodeName,
    Outage, ProcessAction, Removal, Targets, VolumeCondition,
};

/// The primitive of `kill`.
pub const KILL: Disruption = Disruption::Process(ProcessAction::Kill);
/// The primitive of `stop`.
pub const STOP: Disruption = Disruption::Process(ProcessAction::Stop);
/// The primitive of `pause`.
pub const PAUSE: Disruption = Disruption::Process(ProcessAction::Pause);
/// The primitive of `restart`.
pub const RESTART: Disruption = Disruption::Process(ProcessAction::Restart);
/// The primitive of an upgrade batch.
pub const UPGRADE: Disruption = Disruption::Process(ProcessAction::Upgrade);
/// The primitive of `isolate`.
pub const ISOLATE: Disruption = Disruption::Link(LinkSet::OfTargets, Impairment::Cut);
/// The primitive of `drain`.
pub const DRAIN: Disruption = Disruption::KubeNode(KubeNodeAction::Drain);
/// The primitive of `cordon`.
pub const CORDON: Disruption = Disruption::KubeNode(KubeNodeAction::Cordon);
/// The primitive of `disk_read_only`.
pub const READ_ONLY: Disruption = Disruption::Volume(VolumeCondition::ReadOnly);

/// Returns the primitive of a `kill` that removes pods.
#[must_use]
pub const fn remove_pod(removal: Removal) -> Disruption {
    Disruption::Process(ProcessAction::RemovePod(removal))
}

/// Returns the primitive of `node_failure`.
#[must_use]
pub const fn node_failure(outage: Outage) -> Disruption {
    Disruption::KubeNode(KubeNodeAction::Fail(outage))
}

/// Returns the primitive of `disk_fill`.
#[must_use]
pub const fn disk_fill(fill: Fill) -> Disruption {
    Disruption::Volume(VolumeCondition::Fill(fill))
}

/// Returns the primitive of `partition`.
#[must_use]
pub const fn partition(sides: Vec<Vec<NodeName>>) -> Disruption {
    Disruption::Link(LinkSet::Between(sides), Impairment::Cut)
}

/// Returns the primitive of `delay`.
#[must_use]
pub const fn delay(links: Vec<(NodeName, NodeName)>, latency: Ms, jitter: Ms) -> Disruption {
    Disruption::Link(LinkSet::Pairs(links), Impairment::Delay { latency, jitter })
}

/// Returns the primitive of `packet_loss`.
#[must_use]
pub const fn packet_loss(links: Vec<(NodeName, NodeName)>, percent: f64) -> Disruption {
    Disruption::Link(LinkSet::Pairs(links), Impairment::Loss { percent })
}

/// Returns the primitive of `bandwidth`.
#[must_use]
pub const fn bandwidth(links: Vec<(NodeName, NodeName)>, rate: u64) -> Disruption {
    Disruption::Link(LinkSet::Pairs(links), Impairment::Rate(rate))
}

/// Returns a fault that consists of one primitive, under the keyword that a scenario would use.
#[must_use]
pub fn fault(id: &str, disruption: Disruption, targets: Targets, duration: FaultDuration) -> Fault {
    let keyword = match &disruption {
        Disruption::Process(ProcessAction::Kill | ProcessAction::RemovePod(_)) => "kill",
        Disruption::Process(ProcessAction::Stop) => "stop",
        Disruption::Process(ProcessAction::Pause) => "pause",
        Disruption::Process(ProcessAction::Restart) => "restart",
        Disruption::Process(ProcessAction::Upgrade) => "upgrade",
        Disruption::Link(LinkSet::OfTargets, Impairment::Cut) => "isolate",
        Disruption::Link(_, Impairment::Cut | Impairment::OneWayCut) => "partition",
        Disruption::Link(_, Impairment::Delay { .. }) => "delay",
        Disruption::Link(_, Impairment::Loss { .. }) => "packet_loss",
        Disruption::Link(_, Impairment::Rate(_)) => "bandwidth",
        Disruption::Stress { .. } => "stress",
        Disruption::Volume(VolumeCondition::Fill(_)) => "disk_fill",
        Disruption::Volume(VolumeCondition::ReadOnly) => "disk_read_only",
        Disruption::KubeNode(KubeNodeAction::Cordon) => "cordon",
        Disruption::KubeNode(KubeNodeAction::Drain) => "drain",
        Disruption::KubeNode(KubeNodeAction::Fail(_)) => "node_failure",
        Disruption::Misbehave { .. } => "misbehave",
        Disruption::Twin { .. } => "twin",
        Disruption::Link(_, Impairment::Anomaly { .. }) => "packet_reorder",
        Disruption::DiskIo(_) => "disk_errors",
        Disruption::DiscardWrites { .. } => "power_loss",
        Disruption::Clock(_) => "clock_skew",
        Disruption::Dns(_) => "dns",
        Disruption::Port(..) => "isolate",
        Disruption::Halt(_) => "halt",
    };
    let mut fault = Fault::new(id, keyword, vec![disruption], targets, duration);
    if fault.impact().partitions() {
        fault.description = "partition {links}".to_owned();
    }
    fault
}

/// Returns the condition that the current value of `series` is within `bounds`.
#[must_use]
pub fn series_in(series: BuiltinSeries, bounds: Bounds) -> Condition {
    Condition::Series(Box::new(SeriesCondition {
        series: Series::Builtin(series),
        statistic: Statistic::Last,
        test: bounds.into(),
    }))
}

/// Returns the condition that the nodes report this version.
#[must_use]
pub fn version_is(version: &str) -> Condition {
    Condition::Version(Predicate::equal_to(version).into())
}
