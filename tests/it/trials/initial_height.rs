//! Trials on a chain that does not start at height 1. The initial height must not affect the verdict, so the expected
//! result stays the same, with all heights shifted.

use trialnet_model::{Action, Condition, Expect, Plan, StartCondition};

use super::SeededRng;

/// Draws the chain's initial height from the plan's seed, and shifts the heights of the plan to match.
///
/// A third of the trials start above 1. Half of those hide that from the plan, like a custom chain or an attached
/// network.
pub(super) fn draw(plan: &mut Plan) -> u64 {
    let mut rng = SeededRng::new(!plan.seed);
    if plan.scenario != "trial" || rng.range(0, 2) > 0 {
        return 1;
    }
    let first = rng.one_of(&[2, 17, 1000, 5_200_791, 1 << 40]).unwrap();
    plan.network.initial_height = (rng.range(0, 1) == 0).then_some(first);
    for step in &mut plan.steps {
        let mut heights = Vec::new();
        if let Some(StartCondition::Height { height, .. }) = &mut step.when {
            heights.push(height);
        }
        match &mut step.action {
            Action::Expect(Expect {
                condition: Condition::Height(bounds),
                ..
            }) => heights.extend(bounds.at_least.iter_mut().chain(&mut bounds.at_most)),
            Action::Upgrade(upgrade) => heights.extend(&mut upgrade.halt),
            _ => {}
        }
        for height in heights {
            *height += first - 1;
        }
    }
    // An at-height upgrade also sets the halt height in the nodes' configuration.
    for node in &mut plan.network.nodes {
        if let Some(height) = node.config.get_mut("halt_height") {
            *height = (height.as_u64().unwrap() + first - 1).into();
        }
    }
    first
}
