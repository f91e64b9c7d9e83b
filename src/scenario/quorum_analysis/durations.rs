//! The minimum and maximum duration of each step, in milliseconds.

use trialnet_model::upgrade::Upgrade;
use trialnet_model::{
    Action, BLOCKED_DRAIN_TIME, Condition, Fault, LEADER_TIMEOUT, Ms, Plan, REMOVAL_TIMEOUT, STOP_GRACE,
    StartCondition, Step, Targets, Window,
};

use super::timeline::{FOREVER, millis};
use super::{SHORT_STEP, ms};

/// Returns the minimum and maximum milliseconds from network readiness to each point of the step sequence. Point 0 is
/// readiness itself; step `n` starts at point `2n + 1` and ends at point `2n + 2`.
pub(super) fn points(plan: &Plan) -> Vec<(i64, i64)> {
    let mut now = (0, 0);
    let mut points = vec![now];
    for step in &plan.steps {
        // A background step delays only itself.
        let spans = if step.background {
            [(0, 0); 2]
        } else {
            [delay(step), duration(plan, step)]
        };
        for (least, greatest) in spans {
            now = (FOREVER.min(now.0 + least), FOREVER.min(now.1 + greatest));
            points.push(now);
        }
    }
    points
}

/// Returns the minimum and maximum time by which each step delays the next one.
pub(crate) fn step_durations(plan: &Plan) -> Vec<(Ms, Ms)> {
    let ends: Vec<_> = points(plan).into_iter().step_by(2).collect();
    let between = |pair: &[(i64, i64)]| (ms(pair[1].0 - pair[0].0), ms(pair[1].1 - pair[0].1));
    ends.windows(2).map(between).collect()
}

/// Returns the minimum and maximum time that a step waits for its `when` condition, in milliseconds.
pub(super) fn delay(step: &Step) -> (i64, i64) {
    match &step.when {
        None => (0, 0),
        Some(StartCondition::Height { within, .. } | StartCondition::Moved { within, .. }) => (0, millis(*within)),
        Some(StartCondition::After(delay)) => (millis(*delay), millis(*delay)),
    }
}

/// Returns the minimum and maximum duration of a step, in milliseconds.
fn duration(plan: &Plan, step: &Step) -> (i64, i64) {
    let exactly = |duration: Ms| (millis(duration), millis(duration));
    let starts_nodes =
        |id: &String| auto_restarts(plan, id) || plan.fault(id).is_some_and(|fault| fault.impact().on_kube_nodes);
    let at_most = |limit: Ms| (0, millis(limit));
    match &step.action {
        _ if let Some(change) = &step.change => at_most(SHORT_STEP + change.within),
        Action::Resource(check) => match check.window {
            Window::Now | Window::Never => at_most(SHORT_STEP),
            Window::Within(limit) => at_most(limit),
            Window::For(duration) => (millis(duration), millis(duration + SHORT_STEP)),
        },
        Action::Fault(fault) => at_most(max_injection_time(plan, fault)),
        // If Kubernetes restarts the targets, `heal` waits for that. After a cluster node fault, it starts the nodes
        // that were waiting.
        Action::Heal { faults } if faults.iter().any(starts_nodes) => at_most(SHORT_STEP + plan.timeouts.start),
        Action::Evict { nodes, drain: true } => at_most(SHORT_STEP + BLOCKED_DRAIN_TIME * nodes.len() as u64),
        Action::Start { .. } | Action::Heal { .. } | Action::Tx(_) | Action::Evict { .. } | Action::CorruptFiles(_) => {
            at_most(SHORT_STEP)
        }
        Action::Remote(remote) => (millis(remote.duration.0), millis(remote.duration.1)),
        Action::Snapshot(_) => at_most(plan.timeouts.start),
        Action::Wait(duration) | Action::ApiOutage(duration) => exactly(*duration),
        Action::Upgrade(upgrade) => (
            millis(upgrade.pause * upgrade.batches.len().saturating_sub(1) as u64),
            millis(max_upgrade_time(plan, upgrade)),
        ),
        Action::Membership(membership) => at_most(SHORT_STEP + membership.within),
        Action::Load(load) => load.duration.map_or((0, 0), exactly),
        Action::Run(run) => match run.window {
            Window::Now | Window::Never => at_most(run.timeout),
            Window::Within(limit) => at_most(limit),
            Window::For(duration) => (millis(duration), millis(duration + run.timeout + SHORT_STEP)),
        },
        Action::Join { within, .. } => at_most(*within),
        Action::Expect(expect) => match (expect.window, &expect.condition) {
            (Window::Now, _) => at_most(SHORT_STEP),
            (Window::Within(limit), Condition::Recovery { of }) if auto_restarts(plan, of) => {
                at_most(limit + plan.timeouts.start)
            }
            (Window::Within(limit), _) => at_most(limit),
            // A block may be in flight when the fault is injected.
            (Window::For(duration), Condition::Halt { .. }) => {
                (millis(duration), millis(duration + plan.network.block_time))
            }
            (Window::For(duration), _) => exactly(duration),
            // Judged concurrently with the following steps.
            (Window::Never, _) => (0, 0),
        },
    }
}

/// Returns whether Kubernetes ends the fault with this ID by restarting its targets.
fn auto_restarts(plan: &Plan, id: &str) -> bool {
    plan.fault(id).is_some_and(|fault| plan.auto_restarts(fault))
}

/// Returns the maximum duration of a successful upgrade.
pub(super) fn max_upgrade_time(plan: &Plan, upgrade: &Upgrade) -> Ms {
    let batch = SHORT_STEP + STOP_GRACE + REMOVAL_TIMEOUT + plan.timeouts.start + upgrade.gate.within + upgrade.pause;
    // The time to reach a height is unknown, so assume the run timeout.
    let halt = upgrade.halt_height(0).map_or(Ms(0), |_| plan.timeouts.run);
    batch * upgrade.batches.len() as u64 + halt
}

/// Returns the maximum time to inject and verify a fault.
pub(crate) fn max_injection_time(plan: &Plan, fault: &Fault) -> Ms {
    let impact = fault.impact();
    let waits = [
        (matches!(fault.targets, Targets::Leader { .. }), LEADER_TIMEOUT),
        // The restart of a container is visible only after the kubelet reports it.
        (impact.keeps_dead && plan.auto_restarts(fault), REMOVAL_TIMEOUT),
        (impact.waits_for_height, plan.timeouts.run),
    ];
    let waits = waits.into_iter().filter(|(applies, _)| *applies);
    waits.fold(SHORT_STEP + impact.injection_time, |sum, (_, time)| sum + time)
}
