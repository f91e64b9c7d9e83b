//! Decides whether a lack of CPU time, for the nodes or for trialnet, explains why a timeout expired.

use std::collections::VecDeque;

use trialnet_model::Ms;
use trialnet_model::verdict::Class;

use crate::faults::FaultTrack;
use crate::findings::DraftFinding;
use crate::nodes::Reported;
use crate::{Judge, format_duration};

/// How many late polls, and how many waits for a CPU, the judge remembers.
const CAPACITY: usize = 4096;

/// The recent signs of an overloaded host.
#[derive(Clone, Debug, Default)]
pub(crate) struct Starvation {
    /// The observer's late polls, as (when it was recorded, how late the poll was).
    poll_delays: VecDeque<(Ms, Ms)>,
    /// The periods in which some node waited for a CPU, as (start, end). They are in order and do not overlap.
    cpu_waits: VecDeque<(Ms, Ms)>,
}

impl Starvation {
    pub(crate) fn add_poll_delay(&mut self, at: Ms, by: Ms) {
        push_bounded(&mut self.poll_delays, (at, by));
    }

    fn add_cpu_wait(&mut self, end: Ms, waited: Ms) {
        let mut start = end.since(waited);
        while let Some(&(earlier, _)) = self.cpu_waits.back().filter(|(_, until)| *until >= start) {
            start = start.min(earlier);
            self.cpu_waits.pop_back();
        }
        push_bounded(&mut self.cpu_waits, (start, end));
    }

    /// Returns the longest delay of any poll since the time `since`; `None` if no poll was late.
    pub(crate) fn longest_poll_delay(&self, since: Ms) -> Option<Ms> {
        let late = self.poll_delays.iter().rev().take_while(|(at, _)| *at >= since);
        late.map(|(_, by)| *by).max()
    }

    /// Returns for how long between two times some node waited for a CPU; `None` if that is a tolerable share.
    pub(crate) fn excessive_cpu_wait(&self, from: Ms, to: Ms) -> Option<Ms> {
        let waits = self.cpu_waits.iter().rev().take_while(|(_, end)| *end > from);
        let waited = Ms(waits.map(|(start, end)| to.min(*end).since(from.max(*start)).0).sum());
        (waited > tolerable_delay(to.since(from))).then_some(waited)
    }
}

impl Judge {
    /// Notes that node `i` has just waited for a CPU, unless a fault is meant to cause that.
    pub(crate) fn on_cpu_wait(&mut self, i: usize, waited: Ms) {
        let start = self.now.since(waited);
        let stresses = |tracked: &FaultTrack| {
            let was_active = tracked.is_declared() || tracked.revert_verified > Some(start);
            tracked.impact.consumes_cpu && was_active && tracked.targets.contains(&i)
        };
        if !self.faults.iter().any(stresses) {
            self.starvation.add_cpu_wait(self.now, waited);
        }
    }

    /// Describes how the host was overloaded after the time `since`, so that an expired `timeout` proves nothing about
    /// the chain; `None` if it was not.
    pub(crate) fn describe_starvation(&self, since: Ms, timeout: Ms) -> Option<String> {
        if let Some(waited) = self.starvation.excessive_cpu_wait(since, self.now) {
            let (waited, period) = (format_duration(waited), format_duration(self.now.since(since)));
            return Some(format!("nodes were starved of CPU for {waited} of {period}"));
        }
        let late = self
            .starvation
            .longest_poll_delay(since)
            .filter(|by| *by > tolerable_delay(timeout))?;
        Some(format!("trialnet's polls were up to {} late", format_duration(late)))
    }

    /// Returns the time from which `timeout` is counted for an ongoing failure, normally `from`. If an overloaded host
    /// has made the failure inconclusive, the count restarts after the last sign of that.
    pub(crate) fn timer_start(&self, reported: Reported, from: Ms, timeout: Ms) -> Ms {
        if reported != Reported::Inconclusive {
            return from;
        }
        let Starvation { poll_delays, cpu_waits } = &self.starvation;
        let late_poll = poll_delays.iter().rfind(|(_, by)| *by > tolerable_delay(timeout));
        let last = late_poll.map(|(at, _)| *at).max(cpu_waits.back().map(|(_, end)| *end));
        last.map_or(from, |at| from.max(at + Ms(1)))
    }

    /// Adds a finding, or `evidence/starved` instead of a liveness failure if the host was overloaded after `since`.
    pub(crate) fn report_unless_starved(&mut self, draft: DraftFinding, since: Ms, timeout: Ms) -> Reported {
        let is_liveness = draft.class == Class::LivenessFailed;
        let Some(cause) = self.describe_starvation(since, timeout).filter(|_| is_liveness) else {
            self.add_finding(draft);
            return Reported::Yes;
        };
        let expected = format!("enough CPU time to check liveness ({})", draft.expected);
        let starved = DraftFinding::new(
            "evidence/starved",
            draft.since,
            expected,
            format!("{cause}; {}", draft.observed),
        );
        self.add_finding(starved.on_node(draft.node).at_height(draft.height).in_step(draft.step));
        Reported::Inconclusive
    }
}

/// Returns how much of `timeout` may be lost to an overloaded host before its expiry is not blamed on the chain.
const fn tolerable_delay(timeout: Ms) -> Ms {
    Ms(timeout.0 / 5)
}

fn push_bounded(queue: &mut VecDeque<(Ms, Ms)>, item: (Ms, Ms)) {
    if queue.len() == CAPACITY {
        queue.pop_front();
    }
    queue.push_back(item);
}
