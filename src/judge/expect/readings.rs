//! Evaluates `expect.metric` and `expect.rpc`: applies a step's predicate to the values that the engine has polled.
//! A response without the value does not meet the condition, and is no evidence for `never` either.

use std::collections::BTreeMap;

use trialnet_model::reading::{Increase, Reading, ValueSource, text_of};
use trialnet_model::record::RpcFailure;
use trialnet_model::{Condition, Expect, Ms, Window};

use super::NOW_TIMEOUT;
use super::conditions::Check;
use crate::findings::DraftFinding;
use crate::{Judge, MAX_GAP, join_list};

/// The readings of one node in one step.
#[derive(Clone, Debug, Default)]
pub(crate) struct Readings {
    /// The latest reading and its time; for an increase, with the increase as its value.
    last: Option<(Ms, Reading)>,
    /// The result of the predicate for `last`; `None` if it has no value that the predicate can test.
    holds: Option<bool>,
    increase: Increase,
    /// When the node last had a testable value, and when a fault last explained the lack of one.
    tested: Option<Ms>,
    excused: Ms,
    /// The latest reading at the time when the node had first been without either for more than `MAX_GAP`.
    gap: Option<Reading>,
}

impl Readings {
    /// Returns whether the node has lacked a value for too long, in a step that began at `began`.
    fn is_overdue(&self, began: Ms, now: Ms) -> bool {
        now.since(self.tested.unwrap_or(began).max(self.excused)) > MAX_GAP
    }
}

impl Judge {
    /// Stores a reading of node `i` for a step, and tests it.
    pub(crate) fn on_reading(&mut self, step: usize, i: usize, reading: &Reading) -> Option<()> {
        let (expect, now) = (self.expectation(step)?, self.now);
        // The nodes that a `for` step names must respond throughout, even under a fault.
        let is_excused = (expect.nodes.is_none() || expect.window == Window::Never) && self.is_rpc_excused(i);
        let step = &mut self.steps[step];
        let Some(Condition::Value(source, predicate)) = &step.condition else {
            return None;
        };
        let track = step.readings.entry(i).or_default();
        let increase = matches!(source, ValueSource::Increase(_)).then(|| track.increase.advance(reading));
        let reading = increase.unwrap_or_else(|| reading.clone());
        if is_excused {
            track.excused = now;
        } else if track.gap.is_none() && track.is_overdue(step.began?, now) {
            track.gap = Some(track.last.as_ref().map_or(&reading, |(_, last)| last).clone());
        }
        track.holds = reading.value().and_then(|value| predicate.test(value));
        // Nodes return `null` or no text for data that they lack, which is no evidence that they agree.
        let is_empty = reading.value().is_some_and(|value| value.is_null() || *value == "");
        if is_empty && predicate.same && predicate.equals.is_none() {
            track.holds = None;
        }
        track.tested = track.holds.map(|_| now).or(track.tested);
        track.last = Some((now, reading));
        Some(())
    }

    /// Checks the latest reading of node `i`. With `same`, its value must also be that of most nodes.
    pub(super) fn check_reading(&self, expect: &Expect, step: usize, i: usize, same: bool) -> Option<bool> {
        let current = |i: &usize| {
            let (at, reading) = self.steps[step].readings.get(i)?.last.as_ref()?;
            (self.now.since(*at) <= MAX_GAP && !matches!(reading, Reading::Failed(..))).then_some(reading)
        };
        let (own, holds) = (current(&i)?.value(), self.steps[step].readings[&i].holds == Some(true));
        if !holds || !same {
            return Some(holds);
        }
        let values = Vec::from_iter(self.checked_nodes(expect).iter().filter_map(|i| current(i)?.value()));
        (values.len() > 1).then(|| 2 * values.iter().filter(|value| Some(**value) == own).count() > values.len())
    }

    /// Marks an `expect.metric` or `expect.rpc` step as met, failed or inconclusive, based on the values polled so far
    /// and the elapsed time. Does nothing if it is too early to tell.
    pub(super) fn evaluate_readings(&mut self, step: usize, expect: &Expect, began: Ms, same: bool) {
        let (nodes, now) = (self.checked_nodes(expect), self.now);
        let find = |wanted| (nodes.iter().copied()).find(|i| self.check_node(expect, step, *i) == wanted);
        let [holding, failing, unobserved] = [Check::Holds, Check::Fails, Check::Unobserved].map(find);
        let holds = holding.is_some() && failing.or(unobserved).is_none();
        let when = match expect.window {
            Window::Never if holding.is_some() => return self.mark_failed(step, expect, holding, "never occurs"),
            Window::Now if holds => return self.mark_met(step, expect),
            Window::Now if unobserved.is_none() || now > began + NOW_TIMEOUT => "now".to_owned(),
            Window::Within(time) if holds && now <= began + time && self.is_in_scope(step) => {
                return self.mark_met(step, expect);
            }
            Window::Within(_) if self.decide_if_fault_ended(step, expect) => return,
            Window::Within(time) if now > began + time => format!("within {time}"),
            Window::For(time) if failing.is_some() => format!("for {time}"),
            Window::For(time) if now > began + time + MAX_GAP => return self.mark_unread(step, expect, unobserved),
            Window::For(time) if holds && now > began + time => return self.decide_by_coverage(step, expect),
            _ => return,
        };
        match failing {
            // If the nodes disagree and no value has the majority, no single node can be blamed.
            Some(_) => self.mark_failed(step, expect, failing.filter(|_| !same || holding.is_some()), &when),
            None => self.mark_unread(step, expect, unobserved),
        }
    }

    /// Decides a `for` or `never` step that no reading has violated. It is met if every node had a value throughout.
    pub(super) fn decide_by_coverage(&mut self, step: usize, expect: &Expect) {
        let (nodes, began) = (self.checked_nodes(expect), self.began(step));
        let is_covered = |own: &Readings| own.tested.is_some() && own.gap.is_none() && !own.is_overdue(began, self.now);
        match (nodes.iter()).find(|i| !self.steps[step].readings.get(*i).is_some_and(is_covered)) {
            None if !nodes.is_empty() => self.mark_met(step, expect),
            node => self.mark_unread(step, expect, node.copied()),
        }
    }

    /// Marks a step as inconclusive because values of `node` are missing, or reports that trialnet is the cause.
    fn mark_unread(&mut self, step: usize, expect: &Expect, node: Option<usize>) {
        let track = node.and_then(|i| self.steps[step].readings.get(&i));
        let reading = track.and_then(|track| track.gap.clone().or_else(|| Some(track.last.clone()?.1)));
        match node.zip(reading) {
            Some((i, Reading::Failed(RpcFailure::PortForward | RpcFailure::Opening, _))) => {
                self.mark_disconnected(step, expect, i);
            }
            // `InvalidResponse` marks one of trialnet's limits here; a wrong response is `Reading::Missing`.
            Some((i, Reading::Failed(RpcFailure::NotSent | RpcFailure::InvalidResponse, detail))) => {
                let draft = DraftFinding::new("infra/rpc", self.began(step), "trialnet reads the value", detail);
                self.mark_inconclusive(step, draft.on_node(i));
            }
            _ => {
                let name = node.map_or("a node", |i| &self.nodes[i].name);
                self.mark_unobserved(step, expect, &format!("{name} had no testable value for too long"));
            }
        }
    }

    /// Describes the latest readings of a step. Nodes with the same reading are listed together.
    pub(super) fn describe_readings(&self, step: usize, nodes: &[usize]) -> String {
        let mut groups: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for i in nodes {
            let text = match self.steps[step].readings.get(i).and_then(|track| track.last.as_ref()) {
                None => "not polled yet".to_owned(),
                Some((_, Reading::Missing(reason) | Reading::Failed(_, reason))) => reason.clone(),
                Some((_, Reading::Value(value) | Reading::Counter(value) | Reading::Counters { sum: value, .. })) => {
                    format!("{:.200}", text_of(value))
                }
            };
            groups.entry(text).or_default().push(self.nodes[*i].name.clone());
        }
        let describe = |(text, names)| format!("{}: {text}", join_list(names));
        join_list(groups.into_iter().map(describe))
    }
}
