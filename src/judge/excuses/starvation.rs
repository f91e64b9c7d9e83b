//! Decides whether a lack of CPU time, for the nodes or for trialnet, explains why a timeout expired.
//!
//! Waiting for a CPU is not enough, because the threads of a node in a livelock wait for each other. A node is starved
//! only if it also received little CPU time for the blocks that it made, compared with earlier in the run.

use std::collections::{BTreeMap, VecDeque};

use rangemap::RangeSet;
use trialnet_model::Ms;
use trialnet_model::codes::Dependency;
use trialnet_model::duration::format_duration;
use trialnet_model::record::{CpuWait, NodeEvent, Record};

use crate::draft::{DraftFinding, Symptom};
use crate::excuses::{Cause, Excuse};
use crate::view::View;
use crate::view::nodes::NodeId;

/// How many late polls, and how many waits of each node, the judge remembers.
const CAPACITY: usize = 1024;
/// A node that uses this many times its earlier CPU time per block is busy with something other than blocks.
const SPIN_FACTOR: u64 = 5;
/// A node that gets at most this share of one CPU cannot be told from an idle one, whatever its blocks have cost.
const IDLE_PERCENT: u64 = 2;
/// The least CPU time that a block is assumed to take.
const MIN_BLOCK_COST: Ms = Ms(5);
/// After this many blocks, a node's start no longer dominates its average CPU time per block.
const WARM_UP_BLOCKS: u64 = 50;

/// The recent signs of an overloaded host.
#[derive(Clone, Debug, Default)]
pub(crate) struct Starvation {
    /// The observer's late polls, as (when it was recorded, how late the poll was).
    poll_delays: VecDeque<(Ms, Ms)>,
    nodes: BTreeMap<NodeId, NodeWaits>,
}

#[derive(Clone, Debug, Default)]
struct NodeWaits {
    /// The quorum height when the node's process started.
    start_height: u64,
    /// The lowest average CPU time per block that each component has had before a wait, since the last start.
    block_costs: BTreeMap<String, Ms>,
    waits: VecDeque<Wait>,
}

/// A period in which a node waited for a CPU.
#[derive(Clone, Copy, Debug)]
struct Wait {
    from: Ms,
    to: Ms,
    /// The CPU time that the node received.
    used: Ms,
    /// The node's height at the end of the period.
    height: u64,
}

impl Starvation {
    pub(super) fn observe(&mut self, view: &View, record: &Record) {
        match record {
            Record::PollDelay { by, .. } => push_bounded(&mut self.poll_delays, (view.run.now(), *by)),
            Record::CpuWait { component, wait, .. } if let Some(node_id) = view.nodes.observed_node(record) => {
                self.add_wait(view, node_id, component, *wait)
            }
            Record::Node {
                event: NodeEvent::Started { .. },
                ..
            } if let Some(node_id) = view.nodes.observed_node(record) => {
                let node = self.nodes.entry(node_id).or_default();
                node.start_height = view.chain.quorum_height().max(view.nodes[node_id].polls().max_height());
                node.block_costs.clear();
            }
            _ => {}
        }
    }

    /// Notes that `node_id` has just waited for a CPU, unless it is a service or a fault is meant to cause that.
    fn add_wait(&mut self, view: &View, node_id: NodeId, component: &str, wait: CpuWait) {
        let from = view.run.now().since(wait.waited);
        let is_stressed = view.faults.iter().any(|tracked| {
            let was_active = tracked.is_declared() || tracked.revert_verified() > Some(from);
            tracked.impact().consumes_cpu() && was_active && tracked.targets().contains(&node_id)
        });
        if view.nodes.is_service(node_id) || is_stressed {
            return;
        }
        let node = self.nodes.entry(node_id).or_default();
        let height = view.nodes[node_id].polls().max_height();
        let blocks = node.blocks_since_start(view, node_id);
        // Before its first block, a node may have used almost no CPU time.
        if let Some(cost) = wait.used_before.0.checked_div(blocks) {
            let cost = Ms(cost).max(MIN_BLOCK_COST);
            let lowest = node.block_costs.entry(component.to_owned()).or_insert(cost);
            *lowest = cost.min(*lowest);
        }
        push_bounded(
            &mut node.waits,
            Wait {
                from,
                to: view.run.now(),
                used: wait.used,
                height,
            },
        );
    }

    /// Returns the longest delay of any poll since the time `since`; `None` if no poll was late.
    pub(crate) fn longest_poll_delay(&self, since: Ms) -> Option<Ms> {
        let late = self.poll_delays.iter().rev().take_while(|(at, _)| *at >= since);
        late.map(|(_, by)| *by).max()
    }

    /// Whether nodes waited for a CPU for more than a tolerable share of the time from `from` to `to`.
    pub(crate) fn has_excessive_waits(&self, from: Ms, to: Ms) -> bool {
        self.sum_waits(&self.nodes.keys().copied().collect::<Vec<_>>(), from, to) > tolerable_delay(to.since(from))
    }

    /// Returns for how long between two times at least one of `nodes` waited.
    fn sum_waits(&self, nodes: &[NodeId], from: Ms, to: Ms) -> Ms {
        let waits = nodes.iter().flat_map(|node| &self.nodes[node].waits);
        let periods = waits.map(|wait| wait.from.max(from).0..wait.to.min(to).0);
        let union: RangeSet<u64> = periods.filter(|period| !period.is_empty()).collect();
        Ms(union.iter().map(|period| period.end - period.start).sum())
    }

    /// Returns the starvation during the deadline that `draft` has just missed, if there was enough to explain that.
    pub(super) fn find(&self, view: &View, draft: &DraftFinding) -> Option<Excuse> {
        let (since, timeout) = match draft.symptom {
            Symptom::MissedDeadline { since, timeout } => (since, timeout),
            Symptom::TooSlow { since } => (since, view.run.now().since(since)),
            Symptom::WrongValue | Symptom::Error => return None,
        };
        // A starved validator slows the chain down, but does not keep another node from responding or following.
        let is_local = match draft.code.dependency() {
            Dependency::Node => true,
            Dependency::Upgrade => draft.node.is_some_and(|node| !view.recovery().follows_quorum(node)),
            Dependency::Nothing
            | Dependency::Network
            | Dependency::Blocks
            | Dependency::Recovery
            | Dependency::Services => false,
        };
        let mut nodes = Vec::new();
        for (&node, waits) in &self.nodes {
            if view.nodes.is_service(node) {
                continue;
            }
            let is_involved = draft.node == Some(node) || (!is_local && view.chain.power(&view.nodes, node) > 0);
            if is_involved && waits.is_starved(view, node, since, draft.symptom) {
                nodes.push(node);
            }
        }
        let period = view.run.now().since(since);
        let waited = self.sum_waits(&nodes, since, view.run.now());
        let description = if waited > tolerable_delay(period) {
            format!(
                "nodes were starved of CPU for {} of {}",
                format_duration(waited),
                format_duration(period)
            )
        } else if let Some(late) = self.longest_poll_delay(since)
            && late > tolerable_delay(timeout)
        {
            // This was measured on the host, so the excuse names no node.
            nodes.clear();
            format!("trialnet's polls were up to {} late", format_duration(late))
        } else {
            return None;
        };
        Some(Excuse {
            cause: Cause::Starvation,
            description,
            nodes,
            from: since,
            until: Some(view.run.now()),
        })
    }
}

impl NodeWaits {
    fn blocks_since_start(&self, view: &View, node: NodeId) -> u64 {
        view.nodes[node]
            .polls()
            .max_height()
            .saturating_sub(self.start_height.max(view.chain.first_quorum_height()))
    }

    /// Whether `node_id` has waited for a CPU after `since`, and has neither spun nor kept the chain's normal pace.
    fn is_starved(&self, view: &View, node_id: NodeId, since: Ms, symptom: Symptom) -> bool {
        let waits: Vec<_> = self.waits.iter().filter(|wait| wait.to > since).collect();
        let Some(first) = waits.first() else { return false };
        let node = &view.nodes[node_id];
        let blocks = node.polls().max_height().saturating_sub(first.height);
        // Under load, a block takes more CPU time than before, and fewer transactions do not slow the blocks down.
        if matches!(symptom, Symptom::TooSlow { .. }) && node.polls().grew() > since {
            return true;
        }
        let used: u64 = waits.iter().map(|wait| wait.used.0).sum();
        let cost = self.block_costs.values().copied().reduce(|sum, cost| sum + cost);
        // A node that does not respond may have worked on the blocks that the chain has made meanwhile.
        let worked_on = match node.polls().rpc_failure() {
            Some(_) => blocks.max(view.chain.quorum_height().saturating_sub(first.height)),
            None => blocks,
        };
        let period = view.run.now().since(since);
        let is_idle = used.saturating_mul(100) <= period.0.saturating_mul(IDLE_PERCENT);
        let is_costly = |cost: Ms| used / worked_on.saturating_add(1) > cost.0.saturating_mul(SPIN_FACTOR);
        let spins = !is_idle && cost.is_some_and(is_costly);
        // Early in a run, the cost per block includes the node's start, and is too high to show a livelock.
        let is_early = self.blocks_since_start(view, node_id) < WARM_UP_BLOCKS;
        let is_busy_without_blocks = is_early && blocks == 0 && Ms(used) > tolerable_delay(period);
        !spins && !is_busy_without_blocks && !keeps_pace(view, node_id, since)
    }
}

/// Whether `node` follows the chain, and the chain has made blocks at nearly its normal pace after `since`.
fn keeps_pace(view: &View, node: NodeId, since: Ms) -> bool {
    let plan = view.run.plan();
    let polls = view.nodes[node].polls();
    let height = view.chain.quorum_height();
    if polls.rpc_failure().is_some() || height.saturating_sub(polls.max_height()) > plan.invariants.max_lag {
        return false;
    }
    // A node may call itself syncing as soon as it is two blocks behind.
    if polls.last().is_some_and(|last| last.catching_up) {
        return false;
    }
    // Slots follow the clock, so starved validators still build blocks while their votes are too late to count.
    if let Some(epoch) = plan.network.epoch()
        && view.run.now().since(view.chain.finalized_grew()) > epoch
    {
        return false;
    }
    let period = view.run.now().since(since);
    let gained = height.saturating_sub(view.chain.quorum_height_at(since));
    let lost = period.since(plan.network.block_time * gained);
    lost <= tolerable_delay(period)
}

/// Returns how much of `timeout` may be lost to an overloaded host before its expiry is not blamed on the chain.
pub(super) const fn tolerable_delay(timeout: Ms) -> Ms {
    Ms(timeout.0 / 5)
}

fn push_bounded<T>(queue: &mut VecDeque<T>, item: T) {
    if queue.len() == CAPACITY {
        queue.pop_front();
    }
    queue.push_back(item);
}
