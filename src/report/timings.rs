//! The table of `trialnet run --verbose`: where the time of a run went.

use std::collections::BTreeSet;

use trialnet_model::record::{Milestone, Phase, Record, TimedRecord};
use trialnet_model::{Ms, NodeName, Plan, Start};

use crate::table::table_with_header;

/// Divides a run into consecutive stages, given its records.
#[derive(Clone, Debug)]
pub(crate) struct Timings {
    /// The name and the end of each finished stage, in order.
    stages: Vec<(&'static str, Ms)>,
    /// The name of the stage that the start of the next phase ends.
    phase: &'static str,
    /// The nodes that have not responded yet.
    silent: BTreeSet<NodeName>,
    /// The nodes that have not reported a block yet.
    without_block: BTreeSet<NodeName>,
}

impl Timings {
    pub(crate) fn new(plan: &Plan) -> Self {
        let started = plan.network.nodes.iter().filter(|node| node.start == Start::Auto);
        let silent: BTreeSet<_> = started.map(|node| node.name.clone()).collect();
        Self {
            stages: Vec::new(),
            phase: "setup jobs and files",
            without_block: silent.clone(),
            silent,
        }
    }

    pub(crate) fn apply(&mut self, TimedRecord { at, record }: &TimedRecord) {
        let next_phase = match record {
            Record::Milestone(milestone) => return self.end_stage(stage_before(*milestone), *at),
            Record::Sample(sample) => {
                if self.silent.remove(&sample.node) && self.silent.is_empty() {
                    self.end_stage("first RPC response", *at);
                }
                if sample.height > 0 && self.without_block.remove(&sample.node) && self.without_block.is_empty() {
                    self.end_stage("first block", *at);
                }
                return;
            }
            Record::Phase(Phase::Starting) => "readiness",
            Record::Phase(Phase::Running) => "steps",
            Record::Phase(Phase::Settling) => "settle",
            Record::Phase(Phase::Auditing) => "audit",
            Record::Phase(Phase::TearingDown) => "teardown",
            Record::End => "",
            _ => return,
        };
        self.end_stage(self.phase, *at);
        self.phase = next_phase;
    }

    fn end_stage(&mut self, name: &'static str, at: Ms) {
        // With several clusters, the slowest one counts.
        self.stages.retain(|(other, _)| *other != name);
        self.stages.push((name, at));
    }

    /// Returns the table as text, without a trailing newline.
    pub(crate) fn table(&self) -> String {
        let seconds = |time: Ms| format!("{:>7.2}s", time.duration().as_secs_f64());
        let starts = std::iter::once(Ms(0)).chain(self.stages.iter().map(|(_, end)| *end));
        let rows = self.stages.iter().zip(starts);
        let rows = rows.map(|((name, end), start)| [(*name).to_owned(), seconds(end.since(start)), seconds(*end)]);
        table_with_header("  ", ["stage", "duration", " elapsed"], rows)
    }
}

const fn stage_before(milestone: Milestone) -> &'static str {
    match milestone {
        Milestone::ClusterConnected => "cluster connection",
        Milestone::ImagesLoaded => "image load",
        Milestone::JobFinished => "setup jobs",
        Milestone::ObjectsApplied => "API requests",
        Milestone::PodsCreated => "pod creation",
        Milestone::VolumesBound => "volumes",
        Milestone::PodsScheduled => "scheduling",
        Milestone::ContainersStarted => "container start",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_that_never_became_ready_shows_where_it_waited() {
        let mut timings = Timings::new(&Plan::default());
        for (at, record) in [
            (100, Record::Phase(Phase::Starting)),
            (300, Record::Milestone(Milestone::ImagesLoaded)),
            (2100, Record::Milestone(Milestone::ImagesLoaded)),
            (9000, Record::Phase(Phase::TearingDown)),
            (9500, Record::End),
        ] {
            timings.apply(&TimedRecord { at: Ms(at), record });
        }
        let table = timings.table();
        let rows = table
            .lines()
            .skip(1)
            .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
        assert_eq!(
            rows.into_iter().collect::<Vec<_>>(),
            [
                "setup jobs and files 0.10s 0.10s",
                "image load 2.00s 2.10s",
                "readiness 6.90s 9.00s",
                "teardown 0.50s 9.50s"
            ]
        );
    }
}
