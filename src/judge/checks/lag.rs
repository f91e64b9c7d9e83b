//! `max-lag`: no node stays more than `max_lag` blocks behind the quorum, unless a fault can cause that.

use std::collections::BTreeMap;

use trialnet_model::codes::FindingCode;
use trialnet_model::record::{Record, Sample};
use trialnet_model::{Invariant, Ms, count};

use crate::check::{Check, CheckId};
use crate::checks::responses::each_polled_node;
use crate::draft::{DraftFinding, Symptom};
use crate::effects::block_time_under_delay;
use crate::ledger::{Evaluation, Ledger};
use crate::obligations::Obligations;
use crate::view::View;
use crate::view::exemptions::Exemption;
use crate::view::nodes::NodeId;

const MAX_LAG: CheckId = CheckId::Invariant(Invariant::MaxLag);
/// A node is reported as lagging once it exceeds `max_lag` in this many consecutive polls.
const LAG_SAMPLES: u32 = 3;
/// The sequential messages with which a node fetches one block. If they fit in a block time, a delayed node catches up.
const MESSAGES_PER_SYNCED_BLOCK: u64 = 4;
/// By how many blocks a delayed node may fall short of the pace that the delay allows, because blocks arrive in bursts.
const PACE_TOLERANCE: u64 = 2;

#[derive(Clone, Debug, Default)]
pub(super) struct Lag(BTreeMap<NodeId, NodeLag>);

#[derive(Clone, Debug, Default)]
struct NodeLag {
    /// In how many consecutive polls the node has exceeded the limit, and when the first of them was sent.
    streak: Option<(u32, Ms)>,
    /// If the node is far behind the highest one: when it last responded, and the assumed quorum height then.
    assumed_height: Option<(Ms, u64)>,
    /// The time and the height of the last poll in which the node was within `max_lag`, or exempt from any limit.
    last_in_range: (Ms, u64),
}

impl Check for Lag {
    fn observe(&mut self, view: &View, record: &Record, ledger: &mut Ledger) {
        ledger.evaluate_poll(view, MAX_LAG, record, |node, sample, ledger| {
            self.0.entry(node).or_default().evaluate(view, node, sample, ledger)
        });
    }

    fn obligations(&self, view: &View) -> Vec<Obligations> {
        let extent = format!("limit {}", count(view.run.plan().invariants.max_lag, "block"));
        vec![Obligations::continuous(MAX_LAG, each_polled_node(view)).with_extent(extent)]
    }
}

impl NodeLag {
    fn evaluate(&mut self, view: &View, node: NodeId, sample: &Sample, ledger: &Ledger) -> Evaluation {
        let max = view.run.plan().invariants.max_lag;
        let behind = self.measure(view, sample);
        // Every early return below ends the streak.
        let streak = self.streak.take();
        let mut exemption = view.exemptions().of_lag(node);
        let is_starting = view.run.ready().is_none_or(|ready| sample.sent < ready);
        if exemption.is_none() && behind > max && is_starting {
            exemption = Some(Exemption::LateStart);
        }
        if behind <= max || exemption.is_some() {
            self.last_in_range = (sample.sent, sample.height);
            return exemption.map_or(Evaluation::Fine, Evaluation::Exempt);
        }
        if let Some((exemption, delay)) = view.exemptions().find_delay(node)
            && self.may_follow_from_delay(view, sample, behind - max, delay)
        {
            return Evaluation::Exempt(exemption);
        }

        let (polls, since) = match streak {
            // A gap in the polls ends the streak too.
            Some((polls, since)) if view.nodes[node].polls().gap() <= Some(since) => (polls + 1, since),
            _ => (1, sample.sent),
        };
        self.streak = Some((polls, since));
        if polls < LAG_SAMPLES {
            return Evaluation::Fine;
        }
        if polls > LAG_SAMPLES {
            // The lag may outlast an excuse.
            if ledger.timeout_start(MAX_LAG, Some(node), since).is_some() {
                self.streak = Some((1, sample.sent));
            }
            return Evaluation::StillViolated;
        }
        let expected = format!("at most {max} blocks behind the quorum");
        let observed = format!(
            "{behind} blocks behind in {LAG_SAMPLES} consecutive polls; {}",
            view.nodes.describe_heights()
        );
        // The node began to fall behind before that was observed.
        let timeout = view.run.plan().invariants.max_stall;
        let symptom = Symptom::MissedDeadline {
            since: since.since(timeout),
            timeout,
        };
        let draft = DraftFinding::new(FindingCode::LivenessLag, since, expected, observed).with_symptom(symptom);
        draft.on_node(node).at_height(sample.height).into()
    }

    /// Returns how many blocks the node is behind. Blocks that were committed after the request do not count, so that a
    /// slow response is not lag.
    fn measure(&mut self, view: &View, sample: &Sample) -> u64 {
        // The height from the previous poll counts only if this request was sent after it was known.
        let behind_assumed = match self.assumed_height.take() {
            Some((at, height)) if at <= sample.sent => view.chain.blocks_behind(&view.run, height, sample.height),
            _ => 0,
        };
        let behind_highest = view
            .chain
            .blocks_behind(&view.run, view.chain.max_height(), sample.height);
        if behind_highest > view.run.plan().invariants.max_lag {
            let height = view.chain.assumed_quorum_height(&view.nodes, &view.quorum);
            self.assumed_height = Some((view.run.now(), height));
        }
        view.chain.lag(&view.run, sample).max(behind_assumed)
    }

    /// Whether a `delay` on its links can make a node exceed `max_lag` by `excess` blocks. A delay holds each block
    /// back for a limited time, and may limit the node's pace. It cannot stop the node.
    fn may_follow_from_delay(&self, view: &View, sample: &Sample, excess: u64, delay: Ms) -> bool {
        let time_per_block = block_time_under_delay(delay).0;
        let held_back = time_per_block.div_ceil(view.run.plan().network.block_time.0.max(1));
        let (since, height) = self.last_in_range;
        let due = height.saturating_add(sample.sent.since(since).0 / time_per_block);
        let limits_pace = delay * MESSAGES_PER_SYNCED_BLOCK > view.run.plan().network.block_time;
        let keeps_pace = sample.height.saturating_add(PACE_TOLERANCE) >= due;
        excess <= held_back || (limits_pace && keeps_pace)
    }
}
