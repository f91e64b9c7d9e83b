//! Validates the steps in order: their common keys, references between steps, and the actions that are not faults.

use std::sync::LazyLock;

use trialnet_model::codes::scenario as code;
use trialnet_model::{Action, Ms, Start, StartCondition, Step, Window};

use super::{Checker, RefKind, StepContext};
use crate::diag::{Span, list};
use crate::fault_type::FaultType;
use crate::quorum_analysis::read_allowed_codes;
use crate::raw::{self, At, Named, OptionalKey as _};

/// The TOML keys of all actions that a step can have, sorted.
pub(super) static ACTIONS: LazyLock<Vec<&str>> = LazyLock::new(|| {
    let keys = raw::keys_of::<raw::Step>().into_iter();
    let mut actions: Vec<&str> = keys.filter(|key| !COMMON_KEYS.contains(key)).collect();
    actions.sort_unstable();
    actions
});

/// Actions that can run in the background, besides faults that end within their step, such as `restart`.
const BACKGROUND_ACTIONS: [&str; 7] = ["load", "wait", "upgrade", "apply", "patch", "run", "expect"];

/// The step actions, other than faults, that are allowed on attached pods. Faults are checked separately.
const ATTACH_ACTIONS: [&str; 9] = [
    "run",
    "api_outage",
    "wait",
    "load",
    "tx",
    "validators",
    "join",
    "heal",
    "expect",
];

/// Keys that are valid on every step.
const COMMON_KEYS: [&str; 7] = ["id", "name", "network", "when", "continue", "background", "allow"];

impl Checker<'_> {
    pub(super) fn steps(&mut self, steps: &At<Vec<At<raw::Step>>>) {
        if steps.is_empty() && !self.problems.iter().any(|problem| problem.span.start >= steps.at.start) {
            let message = "the scenario has no steps";
            let help = "add [[steps]] with `expect.progress = { blocks = 5, within = \"30s\" }`";
            self.report(code::NO_STEPS, &steps.at, message, "expected at least one step", help);
        }
        self.collect_ids(steps);
        let mut too_long = false;
        for (index, step) in steps.iter().enumerate() {
            self.current = index;
            let next = steps.get(index + 1).map_or(usize::MAX, |next| next.at.start);
            self.step_has_parse_error = self.parse_errors.iter().any(|at| (step.at.start..next).contains(at));
            self.step(index, step);
            if !too_long && self.timeline.elapsed > self.plan.timeouts.run {
                too_long = true;
                let subject = format!("the steps up to here take at least {}", self.timeline.elapsed);
                let help = "increase `run` under [timeouts], or shorten the steps";
                self.problems.push(self.run_timeout_problem(&step.at, &subject, help));
            }
        }
        self.step_has_parse_error = false;
    }

    /// Reports nodes with `start = "manual"` that no step starts.
    pub(super) fn check_never_started(&mut self, groups: &At<Named<raw::Group>>, steps: &[At<raw::Step>]) {
        let planned = |index: usize| self.plan.steps.iter().any(|step| step.index == index);
        // A rejected step may be the missing `start`, and it has already been reported.
        let may_start =
            |step: &raw::Step| matches!(step.present.among(&ACTIONS)[..], [] | [("start" | "scale", _), ..]);
        let unclear = (0..steps.len()).any(|index| may_start(&steps[index]) && !planned(index));
        let nodes = &self.plan.network.nodes;
        if unclear || !self.nodes_known || nodes.iter().all(|node| node.start == Start::Manual) {
            return;
        }
        for (name, group) in &groups.0 {
            let Some(start) = &group.start else { continue };
            let all = self.nodes_where(|node| node.group == name.value);
            let never = &(&all - &self.timeline.started) - &self.used_before_start;
            let names = self.names(&never);
            let Some(first) = names.first() else { continue };
            let example = if never.len() > 1 && never == all {
                format!("group:{name}")
            } else {
                first.clone()
            };
            let message = format!("no step starts {}", list(&names, 6));
            let help = format!("add a step `start = {{ nodes = [\"{example}\"] }}`, or remove `start = \"manual\"`");
            self.report(code::NEVER_STARTED, &start.at, message, "requires a `start` step", help);
        }
    }

    fn step(&mut self, index: usize, step: &At<raw::Step>) {
        let Some((keyword, key)) = self.action_key(step) else {
            self.rejected_actions.insert("");
            return;
        };
        let id = step.id.value().unwrap_or_else(|| format!("step-{}", index + 1));
        let ctx = StepContext {
            background: step.background.value() == Some(true),
            continue_on_failure: step.r#continue.value() == Some(true),
            ..StepContext::new(id, keyword, key)
        };
        if !self.claim_step(step, &ctx) {
            return;
        }
        self.check_modifiers(&ctx, step);
        let allow = read_allowed_codes(step, &mut self.problems);
        let elapsed_before = self.timeline.elapsed;
        let when = step.when.as_ref().and_then(|when| self.when(when));
        let (action, change) = match keyword {
            "apply" | "patch" => self.change_objects(&ctx, step).unzip(),
            _ => {
                let action = self.action(&ctx, step);
                (
                    action.filter(|action| self.require_own_pods(&ctx, action).is_some()),
                    None,
                )
            }
        };
        if ctx.background {
            // The step's own delay applies to its choice of nodes, but later steps do not wait for it.
            self.timeline.elapsed = elapsed_before;
        }
        let Some(action) = action else {
            self.rejected_actions.insert(keyword);
            return;
        };
        let id = match &action {
            Action::Fault(_) | Action::Load(_) | Action::Tx(_) | Action::Upgrade(_) | Action::Membership(_) => {
                Some(ctx.id)
            }
            _ => step.id.value(),
        };
        self.spans.push(ctx.key);
        self.plan.steps.push(Step {
            index,
            id,
            name: step.name.value(),
            when,
            continue_on_failure: ctx.continue_on_failure,
            background: ctx.background,
            allow,
            line: self.line(&step.at),
            action,
            change,
        });
    }

    /// Returns the key and span of a step's action, and checks that there is exactly one.
    pub(super) fn action_key<'s>(&mut self, step: &'s At<raw::Step>) -> Option<(&'static str, &'s Span)> {
        self.only_key(&step.present, &ACTIONS, &step.at, ("step", "action"))
    }

    /// Returns the one key of `choices` that the table at the span `at` has. Reports a table with none or several.
    /// `table` and `choice` are the nouns for the messages.
    pub(super) fn only_key<'s>(
        &mut self,
        present: &'s raw::PresentKeys,
        choices: &[&'static str],
        at: &Span,
        (table, choice): (&str, &str),
    ) -> Option<(&'static str, &'s Span)> {
        match present.among(choices).as_slice() {
            [one] => return Some(*one),
            // The unknown key is probably a misspelled choice, and has already been reported.
            [] if present.other_than(&COMMON_KEYS).is_some() => {}
            [] => {
                let message = format!("this {table} has no {choice}");
                let help = format!("add one of: {}", choices.join(", "));
                self.report(code::ONE_ACTION, at, message, &format!("missing {choice}"), help);
            }
            [(first, first_at), (second, at), rest @ ..] => {
                let message = format!("each {table} takes exactly one {choice}, found `{first}` and `{second}`");
                let help = "use a separate [[steps]] entry for each; steps run in file order";
                let problem = self.report(code::ONE_ACTION, at, message, &format!("second {choice}"), help);
                problem.add_related(first_at, format!("first {choice}"));
                for (_, at) in rest {
                    problem.add_related(at, format!("another {choice}"));
                }
            }
        }
        None
    }

    /// Checks that `background` and `continue` apply to the step's action.
    fn check_modifiers(&mut self, ctx: &StepContext, step: &At<raw::Step>) {
        let fault = FaultType::find(ctx.action);
        let can_background = BACKGROUND_ACTIONS.contains(&ctx.action) || fault.is_some_and(|fault| fault.transient);
        if let Some(at) = step.background.key_span()
            && ctx.background
            && !can_background
        {
            let help = if fault.is_some() {
                "remove `background`; a fault already stays active during later steps, until its `for` expires or it \
                 is healed"
            } else {
                "remove `background`; it only applies to `load`, `wait`, `restart`, `upgrade`, `apply`, `patch`, \
                 `run` and `expect`"
            };
            let message = format!("`{}` cannot run in the background", ctx.action);
            self.report(code::BACKGROUND, at, message, "not supported for this action", help);
        }
        if let Some(at) = step.r#continue.key_span()
            && ctx.continue_on_failure
            && !["expect", "run", "upgrade", "rollback"].contains(&ctx.action)
        {
            let message = format!(
                "`continue` only applies to `expect`, `run`, `upgrade` and `rollback`, not to `{}`",
                ctx.action
            );
            self.report(code::NO_EFFECT, at, message, "no effect", "remove `continue`");
        }
    }

    fn when(&mut self, when: &At<raw::When>) -> Option<StartCondition> {
        let has = |key: &str| when.present.has(key);
        let on_upgrade = when.present.has_any(&["progress_of", "nodes_done"]);
        let message = match (has("height"), has("within"), has("after")) {
            (false, true, false) if has("progress_of") && has("nodes_done") => return self.when_upgraded(when),
            _ if on_upgrade => "`progress_of`, `nodes_done` and `within` must be used together, without other keys",
            (true, true, false) => {
                let height = self.number_in_range(&when.height, "height", 1, u64::MAX / 2);
                let within = self.check_timeout(&when.within);
                return Some(StartCondition::Height {
                    height: height?,
                    within: within?,
                });
            }
            (false, false, true) => {
                let after = self.positive_duration(&when.after)?;
                self.timeline.elapsed = self.timeline.elapsed + after;
                return Some(StartCondition::After(after));
            }
            (true, false, false) => "`when.height` requires a timeout in `within`",
            (false, true, _) => "`within` requires `height` or `progress_of`",
            (false, false, false) if when.present.0.is_empty() => "this `when` has no condition",
            (false, false, false) => return None,
            (true, _, true) => "`height` and `after` are mutually exclusive",
        };
        let help = "write `when = { height = 40, within = \"1m\" }`, `when = { after = \"10s\" }` or `when = { \
                    progress_of = \"roll\", nodes_done = 2, within = \"2m\" }`";
        self.reject(code::WINDOW, &when.key, message, "in this `when`", help)
    }

    fn when_upgraded(&mut self, when: &raw::When) -> Option<StartCondition> {
        let of = when.progress_of.as_ref()?;
        let within = self.check_timeout(&when.within);
        self.resolve_ref(of, RefKind::BackgroundUpgrade)?;
        let (_, upgrade) = self.plan.upgrades().find(|(_, upgrade)| upgrade.id == of.value)?;
        let most = upgrade.nodes().count() as u64;
        let nodes = self.number_in_range(&when.nodes_done, "nodes_done", 1, most)?;
        Some(StartCondition::Moved {
            of: of.value.clone(),
            nodes: usize::try_from(nodes).ok()?,
            within: within?,
        })
    }

    /// Validates a step's action. Returns `None` if it is invalid or failed to parse.
    pub(super) fn action(&mut self, ctx: &StepContext, step: &raw::Step) -> Option<Action> {
        if FaultType::find(ctx.action).is_some() {
            return self.fault(ctx, step.fault.0.as_ref()?);
        }
        if !ATTACH_ACTIONS.contains(&ctx.action) {
            self.require_supervisor(&format!("`{}`", ctx.action), &ctx.key)?;
        }
        match ctx.action {
            "start" => self.start(step.start.as_ref()?.nodes.as_ref()?),
            "scale" => self.scale(ctx, step.scale.as_ref()?),
            "upgrade" | "rollback" | "validators" => self.reconfigure_nodes(ctx, step),
            "api_outage" => self.api_outage(ctx, step.api_outage.as_ref()?),
            "corrupt_files" => self.corrupt_files(ctx, step.corrupt_files.as_ref()?),
            "snapshot" => self.snapshot(ctx, step.snapshot.as_ref()?),
            "restore" => self.restore(step.restore.as_ref()?),
            "heal" => self.heal(step.heal.as_ref()?),
            "wait" => self.wait(ctx, step.wait.as_ref()?),
            "load" => self.load(ctx, step.load.as_ref()?),
            "tx" => self.tx(ctx, step.tx.as_ref()?),
            "run" => self.run(ctx, step.run.as_ref()?),
            "join" => self.join(step.join.as_ref()?),
            "expect" => self.expect(ctx, step.expect.as_ref()?),
            other => unreachable!("the action `{other}` has no validator"),
        }
    }

    /// Validates an `upgrade`, `rollback` or `validators` step. Rejects it if it would replace a pod on a cordoned
    /// cluster node.
    fn reconfigure_nodes(&mut self, ctx: &StepContext, step: &raw::Step) -> Option<Action> {
        let action = if let Some(upgrade) = &step.upgrade {
            self.upgrade(ctx, upgrade)
        } else if let Some(rollback) = &step.rollback {
            self.rollback(ctx, rollback)
        } else {
            self.membership(ctx, step.validators.as_ref()?)
        }?;
        let Action::Upgrade(upgrade) = &action else {
            return Some(action);
        };
        let moved: Vec<_> = upgrade.nodes().cloned().collect();
        self.require_schedulable(ctx, &moved).map(|()| action)
    }

    fn wait(&mut self, ctx: &StepContext, wait: &At<Ms>) -> Option<Action> {
        let time = self.positive_duration(Some(wait))?;
        self.advance_time(ctx, time);
        Some(Action::Wait(time))
    }

    /// Returns earlier background steps that have not been joined, and so may still be running.
    pub(super) fn unjoined_steps(&self) -> impl Iterator<Item = &Step> {
        let joined = |step: &Step| {
            let joins = |other: &Step| matches!(&other.action, Action::Join { id, .. } if Some(id) == step.id.as_ref());
            self.plan.steps.iter().any(joins)
        };
        let steps = self.plan.steps.iter();
        steps.filter(move |step| step.background && !joined(step))
    }

    /// Adds `time` to the minimum time that the steps have taken so far, unless the step runs in the background.
    pub(super) fn advance_time(&mut self, ctx: &StepContext, time: Ms) {
        if !ctx.background {
            self.timeline.elapsed = self.timeline.elapsed + time;
        }
    }

    pub(super) fn start(&mut self, selectors: &At<raw::Selectors>) -> Option<Action> {
        let nodes = self.with_services(true, |check| check.select(selectors))?;
        let running = &nodes & &self.timeline.running_nodes();
        if !running.is_empty() && self.may_have_rejected(&["kill", "stop"]) {
            return None;
        }
        if !running.is_empty() {
            let names = self.list(&running);
            let message = format!("nodes already running at this step: {names}");
            let help =
                "`start` only applies to nodes with `start = \"manual\"`, or nodes that a `kill` or `stop` keeps down";
            let label = "no earlier step stops these nodes";
            return self.reject(code::ALREADY_STARTED, &selectors.at, message, label, help);
        }
        self.mark_started(&nodes);
        for tracked in &mut self.timeline.faults {
            if tracked.is_ended_by_start() {
                tracked.targets.retain(|node| !nodes.contains(node));
                tracked.impaired.retain(|node| !nodes.contains(node));
                tracked.ended |= tracked.targets.is_empty();
            }
        }
        Some(Action::Start {
            nodes: self.names(&nodes),
        })
    }

    fn heal(&mut self, heal: &At<Vec<At<String>>>) -> Option<Action> {
        if heal.is_empty() {
            let message = "`heal` requires at least one fault ID";
            let help = format!("faults that may be active here: {}", self.list_active_faults());
            return self.reject(code::EMPTY_SELECTION, &heal.at, message, "empty list", help);
        }
        let found: Vec<Option<usize>> = heal.iter().map(|id| self.resolve_ref(id, RefKind::Healable)).collect();
        for tracked in &mut self.timeline.faults {
            tracked.ended |= heal.iter().any(|id| id.value == tracked.fault.id);
        }
        found.iter().all(Option::is_some).then(|| Action::Heal {
            faults: raw::values(Some(heal)),
        })
    }

    fn join(&mut self, join: &At<raw::Join>) -> Option<Action> {
        let within = self.check_timeout(&join.within);
        let id = join.id.as_ref()?;
        let index = self.resolve_ref(id, RefKind::Background)?;
        let is_never = |step: &Step| matches!(&step.action, Action::Expect(expect) if expect.window == Window::Never);
        if self.plan.steps.iter().any(|step| step.index == index && is_never(step)) {
            let message = format!("cannot join `{id}`: it runs until the end of the run");
            let help = "remove the `join`; the expectation is judged when the run ends";
            let label = "refers to a `never` expectation";
            return self.reject(code::BACKGROUND, &id.at, message, label, help);
        }
        Some(Action::Join {
            id: id.value.clone(),
            within: within?,
        })
    }

    /// Rejects `operation` if the network uses attached pods, whose node processes trialnet's supervisor does not
    /// control.
    pub(super) fn require_supervisor(&mut self, operation: &str, at: &Span) -> Option<()> {
        if self.plan.network.attach.is_none() {
            return Some(());
        }
        let message = format!("{operation} requires trialnet's supervisor in the pod, which attached pods do not have");
        let help = "attached pods support `kill` (with `method` or `restart = \"kubelet\"`), `pause`, link faults and \
                    CPU `stress`; for anything else, remove `attach`";
        self.reject(code::UNSUPPORTED, at, message, "not supported with `attach`", help)
    }

    /// Returns the 1-based number of the first `api_outage` step, if there is one.
    pub(super) fn api_outage_step(&self) -> Option<usize> {
        let is_outage = |step: &&Step| matches!(step.action, Action::ApiOutage(_));
        self.plan.steps.iter().find(is_outage).map(|step| step.index + 1)
    }
}
