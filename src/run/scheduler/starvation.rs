//! Decides whether a lack of CPU time, memory or disk space explains why a run has no result.

use std::collections::VecDeque;

use trialnet_model::Ms;
use trialnet_model::codes::{FindingCode, InfraCode};
use trialnet_model::verdict::{Class, Finding};

/// The time before the end of a run in which a wait can have caused a timeout.
const WINDOW: Ms = Ms::secs(10);

/// The times at which the nodes or the polls of a run have waited for a CPU, on the run's clock.
#[derive(Debug, Default)]
pub(super) struct Waits {
    /// The start and the end of each recent wait, in order and without overlaps.
    recent: VecDeque<(Ms, Ms)>,
    /// The time of the latest record before the teardown.
    now: Ms,
}

impl Waits {
    pub(super) fn advance(&mut self, now: Ms) {
        self.now = now;
    }

    /// Adds a wait of this `length`, which has just ended.
    pub(super) fn add(&mut self, length: Ms) {
        let last_end = self.recent.back().map_or(Ms(0), |(_, end)| *end);
        let start = self.now.since(length).max(last_end);
        let oldest = self.now.since(WINDOW);
        while self.recent.pop_front_if(|(_, end)| *end <= oldest).is_some() {}
        self.recent.push_back((start, self.now.max(start)));
    }

    /// Returns whether a shortage that was measured can have caused `finding`.
    pub(super) fn explain(&self, finding: &Finding) -> bool {
        match finding.code {
            // These findings are measurements themselves.
            FindingCode::EvidenceStarved
            | FindingCode::Infra(InfraCode::OutOfMemory | InfraCode::OutOfFileDescriptors | InfraCode::DiskFull) => {
                true
            }
            FindingCode::Infra(
                InfraCode::StartTimeout
                | InfraCode::JobTimeout
                | InfraCode::FaultFailed
                | InfraCode::FaultNoEffect
                | InfraCode::RevertFailed
                | InfraCode::RepeatLate
                | InfraCode::LeaseLost
                | InfraCode::ServiceNotReady
                | InfraCode::AgentTimeout
                | InfraCode::SupervisorTimeout,
            ) => self.fill_end(),
            // Evidence can be missing for any part of the run.
            _ => finding.class == Class::Inconclusive && !self.recent.is_empty(),
        }
    }

    /// Returns whether waits fill a third of the [`WINDOW`]. A node that hangs may also have waited as it started.
    fn fill_end(&self) -> bool {
        let oldest = self.now.since(WINDOW);
        let mut waited = 0;
        for (start, end) in &self.recent {
            waited += end.since(oldest.max(*start)).0;
        }
        waited > 0 && 3 * waited >= self.now.since(oldest).0
    }
}
