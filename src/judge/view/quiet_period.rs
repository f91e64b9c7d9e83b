//! The time since anything last acted on the network. The blocks of this time count for the final recovery, so a run
//! whose last steps only watch the chain does not wait for the same evidence again.

use trialnet_model::record::Record;
use trialnet_model::{Action, Condition, Ms, Step, Window};

use crate::view::catch_up::CatchUp;
use crate::view::chain::Chain;
use crate::view::nodes::NodeId;
use crate::view::run::Run;
use crate::view::steps::Steps;

/// How many blocks a node must gain in the period. An action may break the chain only a block or two later.
pub(super) const REQUIRED_BLOCKS: u64 = 3;
/// The longest time between the last step and the final recovery. Clients that trialnet does not see may act in it.
const MAX_PAUSE: Ms = Ms::secs(1);

/// The nodes' progress since the last action.
#[derive(Clone, Debug)]
pub(super) struct QuietPeriod {
    catch_up: CatchUp,
    /// Whether the last step has ended with the chain's newest block.
    ends_with_block: bool,
}

impl QuietPeriod {
    pub(super) const fn begin(run: &Run, chain: &Chain) -> Self {
        Self {
            catch_up: CatchUp::new(chain.max_height(), run.now()),
            ends_with_block: false,
        }
    }

    /// Returns the period as it is after the last step; `None` if it proves nothing about the end of the run.
    pub(super) fn end(mut self, run: &Run, chain: &Chain, steps: &Steps) -> Option<Self> {
        let plan = run.plan();
        let last = plan.steps.len().checked_sub(1)?;
        if run.now().since(steps[last].ended()?) > MAX_PAUSE {
            return None;
        }
        // A newest block that may still be replaced, or that only a request can follow, shows too little.
        let needs_requests = plan
            .network
            .stored_definition()
            .is_some_and(|chain| chain.needs_block_requests());
        self.ends_with_block = awaits_block(&plan.steps[last])
            && run.now().since(chain.max_grew()) < plan.network.block_time
            && chain.max_height() >= self.least_height()
            && !plan.network.records_branches()
            && !needs_requests;
        Some(self)
    }

    pub(super) const fn ends_with_block(&self) -> bool {
        self.ends_with_block
    }

    pub(super) const fn catch_up_mut(&mut self) -> &mut CatchUp {
        &mut self.catch_up
    }

    /// Whether `node`, which is now at `height`, has followed the chain for long enough in this period.
    pub(super) fn has_followed(&self, node: NodeId, height: u64) -> bool {
        self.catch_up.has_caught_up(node) && height >= self.least_height()
    }

    const fn least_height(&self) -> u64 {
        self.catch_up.mark().saturating_add(REQUIRED_BLOCKS)
    }
}

/// Whether `record` shows nothing that could change how the nodes behave.
pub(super) fn is_quiet(run: &Run, record: &Record) -> bool {
    match record {
        Record::Step { step, .. } => run.plan().steps.get(*step).is_some_and(only_watches),
        Record::Sample(_)
        | Record::Headers { .. }
        | Record::Branch { .. }
        | Record::AppState { .. }
        | Record::InvalidResponse { .. }
        | Record::Peers { .. }
        | Record::Validators { .. }
        | Record::Round { .. }
        | Record::Participation { .. }
        | Record::Usage { .. }
        | Record::Metrics { .. }
        | Record::Condition { .. }
        | Record::Reading { .. }
        | Record::Log { .. }
        | Record::LogsRead { .. }
        | Record::PollDelay { .. }
        | Record::CpuWait { .. }
        | Record::BinaryVersion { .. }
        | Record::StepResult { .. }
        | Record::Warning(_)
        | Record::Phase(_)
        | Record::Tick => true,
        _ => false,
    }
}

const fn only_watches(step: &Step) -> bool {
    matches!(step.action, Action::Expect(_) | Action::Wait(_))
}

/// Whether `step` asks for nothing but new blocks.
const fn awaits_block(step: &Step) -> bool {
    let Action::Expect(expect) = &step.action else {
        return false;
    };
    matches!(expect.window, Window::Within(_))
        && matches!(
            expect.condition,
            Condition::Progress { .. } | Condition::Height(_) | Condition::Recovery { .. }
        )
}
