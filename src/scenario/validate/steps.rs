//! Validates the steps in order: their common keys, references between steps, and the actions that are not faults.

use std::collections::BTreeMap;
use std::ops::Range;

use trialnet_model::codes::scenario as code;
use trialnet_model::{Action, Load, Ms, Start, StartCondition, Step, Tx, TxBody};

use super::{Checker, NamedStep, RefKind, StepContext};
use crate::diag::{Problem, did_you_mean, list};
use crate::raw;
use crate::raw::{At, Named, Selectors};
use crate::select::Nodes;

/// All action keys.
pub(super) const ACTIONS: [&str; 31] = [
    "kill",
    "pause",
    "stop",
    "start",
    "scale",
    "restart",
    "upgrade",
    "rollback",
    "validators",
    "partition",
    "isolate",
    "delay",
    "packet_loss",
    "bandwidth",
    "stress",
    "disk_fill",
    "disk_read_only",
    "drain",
    "cordon",
    "node_failure",
    "api_outage",
    "corrupt_files",
    "snapshot",
    "restore",
    "heal",
    "wait",
    "load",
    "tx",
    "misbehave",
    "join",
    "expect",
];

/// Actions that are faults.
const FAULTS: [&str; 16] = [
    "kill",
    "pause",
    "stop",
    "restart",
    "partition",
    "isolate",
    "delay",
    "packet_loss",
    "bandwidth",
    "stress",
    "disk_fill",
    "disk_read_only",
    "drain",
    "cordon",
    "node_failure",
    "misbehave",
];

/// Actions that can run in the background.
const BACKGROUND_ACTIONS: [&str; 5] = ["load", "wait", "restart", "upgrade", "expect"];

/// Keys that are valid on every step.
const COMMON_KEYS: [&str; 5] = ["id", "name", "when", "continue", "background"];

impl Checker<'_> {
    pub(super) fn steps(&mut self, steps: &At<Vec<At<raw::Step>>>) {
        if steps.is_empty() && !self.problems.iter().any(|problem| problem.span.start >= steps.at.start) {
            let problem = Problem::new(code::NO_STEPS, &steps.at, "the scenario has no steps")
                .label("expected at least one step")
                .help("add [[steps]] with `expect.progress = { blocks = 5, within = \"30s\" }`");
            self.problems.push(problem);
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
                self.report_run_limit(step);
            }
        }
        self.step_has_parse_error = false;
    }

    /// Reports nodes with `start = "manual"` that no step starts.
    pub(super) fn check_never_started(&mut self, groups: &At<Named<raw::Group>>, steps: &[At<raw::Step>]) {
        let planned = |index: usize| self.plan.steps.iter().any(|step| step.index == index);
        // A rejected step may be the missing `start`, and it has already been reported.
        let unclear = steps.iter().enumerate().any(|(index, step)| {
            let keyword = step.table.iter().find(|(key, _)| ACTIONS.contains(&key.as_str()));
            keyword.is_none_or(|(keyword, _)| ["start", "scale"].contains(&keyword.as_str())) && !planned(index)
        });
        let nodes = &self.plan.network.nodes;
        if unclear || !self.nodes_known || nodes.iter().all(|node| node.start == Start::Manual) {
            return;
        }
        for (name, group) in &groups.0 {
            let Some(start) = &group.start else { continue };
            let of_group = |index: &usize| self.plan.network.nodes[*index].group == name.value;
            let all: Nodes = (0..self.plan.network.nodes.len()).filter(of_group).collect();
            let never: Nodes = all
                .iter()
                .copied()
                .filter(|node| !self.timeline.started.contains(node) && !self.used_before_start.contains(node))
                .collect();
            let names = self.names(&never);
            let Some(first) = names.first() else { continue };
            let example = if never.len() > 1 && never == all {
                format!("group:{}", name.value)
            } else {
                first.clone()
            };
            let problem = Problem::new(
                code::NEVER_STARTED,
                &start.at,
                format!("no step starts {}", list(&names, 6)),
            )
            .label("requires a `start` step")
            .help(format!(
                "add a step `start = {{ nodes = [\"{example}\"] }}`, or remove `start = \"manual\"`"
            ));
            self.problems.push(problem);
        }
    }

    /// Collects all step IDs up front, to distinguish forward references from unknown IDs.
    fn collect_ids(&mut self, steps: &[At<raw::Step>]) {
        for (index, step) in steps.iter().enumerate() {
            let Some((keyword, key)) = step.table.iter().find(|(key, _)| ACTIONS.contains(&key.as_str())) else {
                continue;
            };
            let never = step
                .expect
                .as_ref()
                .is_some_and(|expect| super::expect::is_never(expect));
            let referable = FAULTS.contains(&keyword.as_str())
                || ["load", "tx", "upgrade", "rollback", "validators", "snapshot", "scale"].contains(&keyword.as_str());
            let (id, at) = match &step.id {
                Some(id) => {
                    self.check_name("ID", id, 40);
                    (id.value.clone(), id.at.clone())
                }
                None if referable => (format!("step-{}", index + 1), key.clone()),
                None => continue,
            };
            let background = step.background.as_ref().is_some_and(|background| background.value);
            if let Some(first) = self.ids.iter().find(|other| other.id == id) {
                let problem = Problem::new(code::DUPLICATE_ID, &at, format!("duplicate step ID `{id}`"))
                    .label("redefined here")
                    .related(&first.at, "first defined here")
                    .help("give one of them a different `id`");
                self.problems.push(problem);
            }
            self.ids.push(NamedStep {
                id,
                at,
                index,
                action: keyword.clone(),
                background,
                never,
            });
        }
    }

    fn step(&mut self, index: usize, step: &At<raw::Step>) {
        let Some((keyword, key)) = self.action_key(step) else {
            self.rejected_actions.insert("");
            return;
        };
        let background = step.background.as_ref().is_some_and(|background| background.value);
        let continue_on_failure = step
            .r#continue
            .as_ref()
            .is_some_and(|continue_on_failure| continue_on_failure.value);
        let here = StepContext {
            id: step
                .id
                .as_ref()
                .map_or_else(|| format!("step-{}", index + 1), |id| id.value.clone()),
            action: keyword,
            key,
            background,
            continue_on_failure,
            no_repeat_reason: None,
        };
        self.check_modifiers(&here, step);
        let when = step.when.as_ref().and_then(|when| self.when(when));
        if !self.check_attach_support(&here) {
            return;
        }
        let Some(action) = self.action(&here, step) else {
            self.rejected_actions.insert(keyword);
            return;
        };
        let id = match &action {
            Action::Fault(fault) => Some(fault.id.clone()),
            Action::Load(load) => Some(load.id.clone()),
            Action::Tx(tx) => Some(tx.id.clone()),
            Action::Upgrade(upgrade) => Some(upgrade.id.clone()),
            Action::Membership(membership) => Some(membership.id.clone()),
            _ => step.id.as_ref().map(|id| id.value.clone()),
        };
        self.spans.push(here.key.clone());
        self.plan.steps.push(Step {
            index,
            id,
            name: step.name.as_ref().map(|name| name.value.clone()),
            when,
            continue_on_failure,
            background,
            line: self.line(&step.at),
            action,
        });
    }

    /// Returns the key and span of a step's action, and checks that there is exactly one.
    pub(super) fn action_key(&mut self, step: &At<raw::Step>) -> Option<(&'static str, Range<usize>)> {
        let found: Vec<(&'static str, Range<usize>)> = step
            .table
            .iter()
            .filter_map(|(key, at)| {
                let keyword = ACTIONS.into_iter().find(|keyword| keyword == key)?;
                Some((keyword, at.clone()))
            })
            .collect();
        let unknown = step
            .table
            .iter()
            .any(|(key, _)| !ACTIONS.contains(&key.as_str()) && !COMMON_KEYS.contains(&key.as_str()));
        match found.as_slice() {
            [one] => return Some(one.clone()),
            // The unknown key is probably a misspelled action, and has already been reported.
            [] if unknown => {}
            [] => {
                let problem = Problem::new(code::ONE_ACTION, &step.at, "this step has no action")
                    .label("missing action")
                    .help(format!("add one of: {}", ACTIONS.join(", ")));
                self.problems.push(problem);
            }
            [(first, _), (second, at), rest @ ..] => {
                let mut problem = Problem::new(
                    code::ONE_ACTION,
                    at,
                    format!("a step takes exactly one action, found `{first}` and `{second}`"),
                )
                .label("second action")
                .related(&found[0].1, "first action")
                .help("use a separate [[steps]] entry for each; steps run in file order");
                for (_, at) in rest {
                    problem = problem.related(at, "another action");
                }
                self.problems.push(problem);
            }
        }
        None
    }

    /// Checks that `background` and `continue` apply to the step's action.
    fn check_modifiers(&mut self, here: &StepContext, step: &At<raw::Step>) {
        let at = |field: &Option<At<bool>>| field.as_ref().map_or(0..0, |value| value.key.clone());
        if here.background && !BACKGROUND_ACTIONS.contains(&here.action) {
            let help = if FAULTS.contains(&here.action) {
                "remove `background`; a fault already stays active during later steps, until its `for` expires or it \
                 is healed"
            } else {
                "remove `background`; it only applies to `load`, `wait`, `restart`, `upgrade` and `expect`"
            };
            let problem = Problem::new(
                code::BACKGROUND,
                &at(&step.background),
                format!("`{}` cannot run in the background", here.action),
            )
            .label("not supported for this action")
            .help(help);
            self.problems.push(problem);
        }
        if here.continue_on_failure && !["expect", "upgrade", "rollback"].contains(&here.action) {
            let problem = Problem::new(
                code::NO_EFFECT,
                &at(&step.r#continue),
                format!(
                    "`continue` only applies to `expect` and `upgrade`, not to `{}`",
                    here.action
                ),
            )
            .label("no effect")
            .help("remove `continue`");
            self.problems.push(problem);
        }
    }

    fn when(&mut self, when: &At<raw::When>) -> Option<StartCondition> {
        let raw::When {
            height,
            within,
            after,
            progress_of,
            nodes_done,
            table: keys,
        } = &when.value;
        let has = |key: &str| keys.iter().any(|(present, _)| present == key);
        let wrong = |message: &str| {
            Problem::new(code::WINDOW, &when.key, message)
                .label("in this `when`")
                .help(
                    "write `when = { height = 40, within = \"1m\" }`, `when = { after = \"10s\" }` or `when = { \
                     progress_of = \"roll\", nodes_done = 2, within = \"2m\" }`",
                )
        };
        if has("progress_of") || has("nodes_done") {
            let whole = ["progress_of", "nodes_done", "within"].iter().all(|key| has(key));
            if !whole || has("height") || has("after") {
                let problem =
                    wrong("`progress_of`, `nodes_done` and `within` must be used together, without other keys");
                self.problems.push(problem);
                return None;
            }
            return self.when_upgraded(progress_of.as_ref()?, nodes_done.as_ref(), within.as_ref());
        }
        let problem = match (has("height"), has("within"), has("after")) {
            (true, true, false) => {
                let height = self.number_in_range(height.as_ref(), "height", 1, u64::MAX / 2);
                let within = self.check_timeout(within.as_ref());
                return Some(StartCondition::Height {
                    height: height?,
                    within: within?,
                });
            }
            (false, false, true) => {
                let after = self.positive_duration(after.as_ref())?;
                self.timeline.elapsed = self.timeline.elapsed + after;
                return Some(StartCondition::After(after));
            }
            (true, false, false) => wrong("`when.height` requires a timeout in `within`"),
            (false, true, _) => wrong("`within` requires `height` or `progress_of`"),
            (false, false, false) if keys.is_empty() => wrong("this `when` has no condition"),
            (false, false, false) => return None,
            (true, _, true) => wrong("`height` and `after` are mutually exclusive"),
        };
        self.problems.push(problem);
        None
    }

    fn when_upgraded(
        &mut self,
        of: &At<String>,
        nodes: Option<&At<u64>>,
        within: Option<&At<raw::Time>>,
    ) -> Option<StartCondition> {
        let within = self.check_timeout(within);
        self.resolve_ref(of, RefKind::BackgroundUpgrade)?;
        let (_, upgrade) = self.plan.upgrades().find(|(_, upgrade)| upgrade.id == of.value)?;
        let most = upgrade.nodes().count() as u64;
        let nodes = self.number_in_range(nodes, "nodes_done", 1, most)?;
        Some(StartCondition::Moved {
            of: of.value.clone(),
            nodes: usize::try_from(nodes).ok()?,
            within: within?,
        })
    }

    pub(super) fn action(&mut self, here: &StepContext, step: &raw::Step) -> Option<Action> {
        let raw::Step {
            id: _,
            name: _,
            when: _,
            r#continue: _,
            background: _,
            kill,
            pause,
            drain,
            cordon,
            node_failure,
            api_outage,
            stop,
            start,
            scale,
            restart,
            upgrade,
            rollback,
            validators,
            partition,
            isolate,
            delay,
            packet_loss,
            bandwidth,
            stress,
            disk_fill,
            disk_read_only,
            corrupt_files,
            snapshot,
            restore,
            heal,
            wait,
            load,
            tx,
            misbehave,
            join,
            expect,
            table: _,
        } = step;
        // Exactly one action is set, or none if it failed to parse.
        if let Some(kill) = kill {
            self.kill(here, kill)
        } else if let Some(pause) = pause {
            self.pause(here, pause)
        } else if drain.is_some() || cordon.is_some() || node_failure.is_some() {
            self.kube_node_fault(here, step)
        } else if let Some(stop) = stop {
            self.stop(here, stop)
        } else if let Some(restart) = restart {
            self.restart(here, restart)
        } else if upgrade.is_some() || rollback.is_some() || validators.is_some() {
            self.reconfigure_nodes(here, step)
        } else if let Some(partition) = partition {
            self.partition(here, partition)
        } else if let Some(isolate) = isolate {
            self.isolate(here, isolate)
        } else if let Some(delay) = delay {
            self.delay(here, delay)
        } else if let Some(misbehave) = misbehave {
            self.misbehave(here, misbehave)
        } else if let Some(packet_loss) = packet_loss {
            self.packet_loss(here, packet_loss)
        } else if let Some(bandwidth) = bandwidth {
            self.bandwidth(here, bandwidth)
        } else if let Some(stress) = stress {
            self.stress(here, stress)
        } else if let Some(disk_read_only) = disk_read_only {
            self.disk_read_only(here, disk_read_only)
        } else if let Some(disk_fill) = disk_fill {
            self.disk_fill(here, disk_fill)
        } else if let Some(time) = api_outage {
            self.api_outage(here, time)
        } else if let Some(corrupt_files) = corrupt_files {
            self.corrupt_files(here, corrupt_files)
        } else if let Some(snapshot) = snapshot {
            self.snapshot(here, snapshot)
        } else if let Some(restore) = restore {
            self.restore(restore)
        } else if let Some(start) = start {
            self.start(start)
        } else if let Some(scale) = scale {
            self.scale(here, scale)
        } else if let Some(heal) = heal {
            self.heal(heal)
        } else if let Some(wait) = wait {
            self.wait(here, wait)
        } else if let Some(load) = load {
            self.load(here, load)
        } else if let Some(tx) = tx {
            self.tx(here, tx)
        } else if let Some(join) = join {
            self.join(join)
        } else {
            self.expect(here, expect.as_ref()?)
        }
    }

    /// Validates an `upgrade`, `rollback` or `validators` step, and checks that any replacement pods can be scheduled.
    fn reconfigure_nodes(&mut self, here: &StepContext, step: &raw::Step) -> Option<Action> {
        let action = if let Some(upgrade) = &step.upgrade {
            self.upgrade(here, upgrade)
        } else if let Some(rollback) = &step.rollback {
            self.rollback(here, rollback)
        } else {
            self.membership(here, step.validators.as_ref()?)
        }?;
        let Action::Upgrade(upgrade) = &action else {
            return Some(action);
        };
        let moved: Vec<_> = upgrade.nodes().cloned().collect();
        self.require_schedulable(here, &moved).then_some(action)
    }

    fn wait(&mut self, here: &StepContext, wait: &At<raw::Time>) -> Option<Action> {
        let time = self.positive_duration(Some(wait))?;
        self.advance_time(here, time);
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

    /// Advances the timeline by `time`, unless the step runs in the background.
    pub(super) fn advance_time(&mut self, here: &StepContext, time: Ms) {
        if !here.background {
            self.timeline.elapsed = self.timeline.elapsed + time;
        }
    }

    fn report_run_limit(&mut self, step: &At<raw::Step>) {
        let mut problem = Problem::new(
            code::RUN_TIMEOUT,
            &step.at,
            format!(
                "the steps up to here take at least {}, but `timeouts.run` is {}",
                self.timeline.elapsed, self.plan.timeouts.run
            ),
        )
        .label("exceeds the run timeout")
        .help("increase `run` under [timeouts], or shorten the steps");
        if let Some(limit) = &self.run_limit {
            problem = problem.related(limit, "run timeout set here");
        }
        self.problems.push(problem);
    }

    pub(super) fn start(&mut self, start: &At<raw::StartNodes>) -> Option<Action> {
        let selectors = start.nodes.as_ref()?;
        let nodes = self.select(selectors)?;
        let stopped: Nodes = self
            .timeline
            .active_faults()
            .filter(|tracked| tracked.is_ended_by_start())
            .flat_map(|tracked| tracked.targets.iter().copied())
            .collect();
        let running: Nodes = nodes
            .iter()
            .copied()
            .filter(|node| self.timeline.started.contains(node) && !stopped.contains(node))
            .collect();
        if !running.is_empty() && self.may_have_rejected(&["kill", "stop"]) {
            return None;
        }
        if !running.is_empty() {
            let names = list(&self.names(&running), 6);
            let problem = Problem::new(
                code::ALREADY_STARTED,
                &selectors.at,
                format!("nodes already running at this step: {names}"),
            )
            .label("no earlier step stops these nodes")
            .help(
                "`start` only applies to nodes with `start = \"manual\"`, or nodes that a `kill` or `stop` keeps down",
            );
            self.problems.push(problem);
            return None;
        }
        self.timeline.started.extend(&nodes);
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
            let on: Vec<&str> = self
                .timeline
                .active_faults()
                .map(|tracked| tracked.fault.id.as_str())
                .collect();
            let problem = Problem::new(code::EMPTY_SELECTION, &heal.at, "`heal` requires at least one fault ID")
                .label("empty list")
                .help(format!(
                    "faults that may be active here: {}",
                    if on.is_empty() { "none".into() } else { list(&on, 12) }
                ));
            self.problems.push(problem);
            return None;
        }
        let found: Vec<Option<usize>> = heal.iter().map(|id| self.resolve_ref(id, RefKind::Healable)).collect();
        for tracked in &mut self.timeline.faults {
            tracked.ended |= heal.iter().any(|id| id.value == tracked.fault.id);
        }
        found.iter().all(Option::is_some).then(|| Action::Heal {
            faults: heal.iter().map(|id| id.value.clone()).collect(),
        })
    }

    fn load(&mut self, here: &StepContext, load: &At<raw::Load>) -> Option<Action> {
        let raw::Load {
            rate,
            r#for: duration,
            size,
            nodes,
            call,
            input,
            table: keys,
        } = &load.value;
        self.require_transactions(&here.key)?;
        let duration = self.positive_duration(duration.as_ref());
        if let Some(duration) = duration {
            self.advance_time(here, duration);
        }
        self.check_call_input(input.as_ref(), keys)?;
        if let (Some(call), Some(size)) = (call, size) {
            let message = "`size` cannot be combined with `call`: the size of a call is that of its `input`";
            let help = "remove `size`";
            let problem = Problem::new(code::TX, &size.key, message).label("no effect").help(help);
            self.problems.push(problem.related(&call.key, "call set here"));
            return None;
        }
        let call = match call {
            Some(call) => Some(self.contract_call(call, input.as_ref())?),
            None => None,
        };
        let load = self.common_load(&here.id, rate.as_ref(), size.as_ref(), nodes.as_ref(), &here.key)?;
        Some(Action::Load(Load {
            duration: Some(duration?),
            size: call.as_ref().map_or(load.size, |call| call.input.len() / 2),
            call,
            ..load
        }))
    }

    /// Validates the top-level `[load]`, against the network's initial state.
    pub(super) fn steady_load(&mut self, load: &At<raw::SteadyLoad>) -> Option<Load> {
        let raw::SteadyLoad {
            rate,
            size,
            nodes,
            table: _,
        } = &load.value;
        self.require_transactions(&load.key)?;
        self.common_load(
            Load::WHOLE_RUN_ID,
            rate.as_ref(),
            size.as_ref(),
            nodes.as_ref(),
            &load.key,
        )
    }

    /// Adds the top-level load as a background step. It goes last, so that the other steps keep their numbers from the
    /// file.
    pub(super) fn add_steady_load(&mut self, at: &At<raw::SteadyLoad>, load: Load) {
        let out = |step: &&Step| matches!(step.action, Action::ApiOutage(_));
        if let Some(step) = self.plan.steps.iter().find(out) {
            let message = format!(
                "`[load]` needs the API server to reach the nodes, but step {} causes an API outage",
                step.index + 1
            );
            let problem = Problem::new(code::API_OUTAGE, &at.key, message)
                .label("needs the API server")
                .help("use `load` steps that finish before the outage");
            self.problems.push(problem);
            return;
        }
        self.spans.push(at.key.clone());
        self.plan.steps.push(Step {
            index: self.plan.steps.len(),
            id: Some(load.id.clone()),
            name: None,
            when: None,
            continue_on_failure: false,
            background: true,
            line: self.line(&at.key),
            action: Action::Load(load),
        });
    }

    /// Validates the keys that `[load]` and `load` steps share.
    fn common_load(
        &mut self,
        id: &str,
        rate: Option<&At<f64>>,
        size: Option<&At<u64>>,
        nodes: Option<&At<Selectors>>,
        key: &Range<usize>,
    ) -> Option<Load> {
        let rate = rate.and_then(|rate| {
            if rate.value > 0.0 && rate.value <= 10_000.0 {
                return Some(rate.value);
            }
            let message = format!(
                "`rate` must be greater than 0 and at most 10000 transactions per second, found {}",
                rate.value
            );
            self.problems
                .push(Problem::new(code::OUT_OF_RANGE, &rate.at, message).label("out of range"));
            None
        });
        let size = match size {
            Some(_) => self.number_in_range(size, "size", 32, 65_536),
            None => Some(64),
        };
        let nodes = self.recipients(nodes, key)?;
        Some(Load {
            id: id.to_owned(),
            rate: rate?,
            duration: None,
            size: usize::try_from(size?).expect("a size within its range fits"),
            call: None,
            nodes: self.names(&nodes),
        })
    }

    /// Resolves the nodes that receive transactions: those selected, or all started nodes without an active fault.
    pub(super) fn recipients(&mut self, nodes: Option<&At<Selectors>>, key: &Range<usize>) -> Option<Nodes> {
        let Some(selectors) = nodes else {
            if !self.nodes_known {
                return None;
            }
            let free = self.timeline.healthy_nodes();
            if free.is_empty() {
                let problem = Problem::new(
                    code::EMPTY_SELECTION,
                    key,
                    "no node can receive the transaction: every started node may have an active fault",
                )
                .label("no eligible nodes")
                .help("list the nodes explicitly, or heal a fault first");
                self.problems.push(problem);
                return None;
            }
            return Some(free);
        };
        let nodes = self.select(selectors)?;
        if !self.require_started(&nodes, selectors) {
            return None;
        }
        self.require_up(&nodes, selectors, true)?;
        Some(nodes)
    }

    fn tx(&mut self, here: &StepContext, tx: &At<raw::Tx>) -> Option<Action> {
        let raw::Tx {
            value,
            power,
            code: contract,
            call,
            input,
            node,
            table: keys,
        } = &tx.value;
        self.require_transactions(&here.key)?;
        let has = |key: &&str| keys.iter().any(|(present, _)| present == key);
        let given: Vec<&str> = ["value", "power", "code", "call"].into_iter().filter(has).collect();
        self.check_call_input(input.as_ref(), keys)?;
        let body = match given.as_slice() {
            ["value"] => value.as_ref().and_then(|value| self.tx_value(value)),
            ["power"] => power.as_ref().and_then(|power| self.tx_power(power)),
            ["code"] => contract.as_ref().and_then(|contract| self.tx_code(contract)),
            ["call"] => call
                .as_ref()
                .and_then(|call| self.contract_call(call, input.as_ref()))
                .map(TxBody::Call),
            several => {
                let message = if several.is_empty() {
                    "`tx` requires one of `value`, `power`, `code` or `call`"
                } else {
                    "`value`, `power`, `code` and `call` are mutually exclusive"
                };
                let problem = Problem::new(code::TX, &here.key, message).label("in this `tx`").help(
                    "write `tx = { value = \"key=value\" }` or `tx = { power = { validator = \"validator-0\", to \
                         = 20 } }`",
                );
                self.problems.push(problem);
                None
            }
        };
        let node = match node {
            Some(name) => {
                let index = self.resolve_node(name)?;
                let one = At {
                    key: name.key.clone(),
                    at: name.at.clone(),
                    value: vec![name.clone()],
                };
                *self.recipients(Some(&one), &here.key)?.get(&index)?
            }
            None => *self.recipients(None, &here.key)?.first()?,
        };
        Some(Action::Tx(Tx {
            id: here.id.clone(),
            body: body?,
            node: self.plan.network.nodes[node].name.clone(),
        }))
    }

    fn tx_value(&mut self, value: &At<String>) -> Option<TxBody> {
        let fits = value.split_once('=').is_some_and(|(key, rest)| {
            let plain = |text: &str| !text.is_empty() && text.len() <= 1000 && !text.contains(['=', ':', '"', '\\']);
            plain(key) && plain(rest) && key != "val" && value.chars().all(|letter| letter.is_ascii_graphic())
        });
        if fits {
            return Some(TxBody::Raw(value.value.clone()));
        }
        let problem = Problem::new(code::TX, &value.at, format!("invalid transaction \"{}\"", value.value))
            .label("expected `key=value`")
            .help(
                "use printable ASCII with exactly one `=` and no spaces, `:` or quotes; to change a validator, use \
                 `power`",
            );
        self.problems.push(problem);
        None
    }

    fn tx_power(&mut self, power: &At<raw::TxPower>) -> Option<TxBody> {
        let help = "remove this step";
        if self.reject_if_attached(
            &power.key,
            "cannot change voting power: the keys of attached pods are unknown",
            help,
        ) {
            return None;
        }
        self.require_known_keys(&power.key)?;
        let raw::TxPower {
            validator,
            to,
            table: _,
        } = &power.value;
        if self.plan.network.consensus.has_equal_votes() {
            let message = "a transaction cannot change this chain's validators: sealers are voted in and out";
            let problem = Problem::new(code::UNSUPPORTED, &power.key, message)
                .label("not supported on this chain")
                .help("use a `validators` step: `validators = { add = [\"full-0\"] }`");
            self.problems.push(problem);
            return None;
        }
        let index = self.resolve_node(validator.as_ref()?)?;
        let at = &to.as_ref()?.at;
        self.require_not_jailed(index, at)?;
        let to = self.number_in_range(to.as_ref(), "to", 0, 1_000_000_000_000)?;
        let name = self.plan.network.nodes[index].name.clone();
        let others: u64 = self.powers.iter().sum::<u64>() - self.powers[index];
        let wrong = if to == 0 && self.powers[index] == 0 {
            Some((
                format!("`{name}` is not a validator at this step, and removing an unknown validator halts every node"),
                "give it voting power first, or remove a different node",
            ))
        } else if to == 0 && others == 0 {
            Some((
                format!("cannot remove `{name}`: it is the last validator"),
                "give another node voting power first",
            ))
        } else if to == self.powers[index] {
            Some((
                format!(
                    "`{name}` already has this voting power: the change could not be confirmed, and two updates of \
                     one key in a block halt every node"
                ),
                "set a different power, or remove this step",
            ))
        } else {
            None
        };
        if let Some((message, help)) = wrong {
            self.problems.push(
                Problem::new(code::TX, at, message)
                    .label("would break the chain")
                    .help(help),
            );
            return None;
        }
        self.powers[index] = to;
        Some(TxBody::Power {
            validator: name,
            power: to,
        })
    }

    fn join(&mut self, join: &At<raw::Join>) -> Option<Action> {
        let raw::Join { id, within, table: _ } = &join.value;
        let within = self.check_timeout(within.as_ref());
        let id = id.as_ref()?;
        let index = self.resolve_ref(id, RefKind::Background)?;
        if self.ids.iter().any(|known| known.index == index && known.never) {
            let problem = Problem::new(
                code::BACKGROUND,
                &id.at,
                format!("cannot join `{}`: it runs until the end of the run", id.value),
            )
            .label("refers to a `never` expectation")
            .help("remove the `join`; the expectation is judged when the run ends");
            self.problems.push(problem);
            return None;
        }
        Some(Action::Join {
            id: id.value.clone(),
            within: within?,
        })
    }

    /// Resolves an ID to the index of an earlier step of the required kind.
    pub(crate) fn resolve_ref(&mut self, id: &At<String>, expected: RefKind) -> Option<usize> {
        let current = self.current;
        let what = match expected {
            RefKind::Fault => "a fault",
            RefKind::HaltCause => "a fault, a voting power change or an upgrade plan without `to`",
            RefKind::Healable => "a fault that can be healed",
            RefKind::Tx => "a `tx` step",
            RefKind::Background => "a step with `background = true`",
            RefKind::BackgroundUpgrade => "an `upgrade` with `background = true`",
            RefKind::AnyUpgrade => "an `upgrade`",
            RefKind::Snapshot => "a `snapshot`",
        };
        let is_fault = |id: &str| self.plan.faults().any(|(_, fault)| fault.id == id);
        let fits = |known: &NamedStep| match expected {
            // `scale` is a fault only if it stops nodes.
            RefKind::Fault | RefKind::Healable if known.action == "scale" => is_fault(&known.id),
            RefKind::Fault => FAULTS.contains(&known.action.as_str()),
            // Moving a key does not change voting power.
            RefKind::HaltCause if self.plan.upgrades().any(|(_, upgrade)| upgrade.id == known.id) => false,
            RefKind::HaltCause => {
                FAULTS.contains(&known.action.as_str()) || known.action == "validators" || is_fault(&known.id)
            }
            RefKind::Healable => FAULTS.contains(&known.action.as_str()) && known.action != "restart",
            RefKind::Tx => known.action == "tx",
            RefKind::Background => known.background,
            RefKind::BackgroundUpgrade => known.background && known.action == "upgrade",
            RefKind::AnyUpgrade => known.action == "upgrade",
            RefKind::Snapshot => known.action == "snapshot",
        };
        let earlier: BTreeMap<usize, &str> = self
            .ids
            .iter()
            .filter(|known| fits(known) && known.index < current)
            .map(|known| (known.index, known.id.as_str()))
            .collect();
        let help = if earlier.is_empty() {
            format!("no earlier step is {what}")
        } else {
            did_you_mean(&id.value, earlier.values().copied())
        };
        let problem = match self.ids.iter().find(|known| known.id == id.value) {
            None => Problem::new(
                code::UNKNOWN_ID,
                &id.at,
                format!("unknown step ID `{}`: expected {what}", id.value),
            )
            .label("not found")
            .help(help),
            Some(known) if known.index >= current => Problem::new(
                code::LATE_REFERENCE,
                &id.at,
                format!("step `{}` does not run before this step", id.value),
            )
            .label("refers to a later step")
            .related(&known.at, "defined here")
            .help("reorder the steps; they run in file order"),
            Some(known) if !fits(known) => Problem::new(
                code::WRONG_KIND,
                &id.at,
                format!(
                    "step `{}` is {} `{}`, but {what} is required",
                    id.value,
                    article(&known.action),
                    known.action
                ),
            )
            .label(if expected == RefKind::Healable && known.action == "restart" {
                "a restart ends on its own"
            } else {
                "wrong kind of step"
            })
            .related(&known.at, format!("`{}`", known.id))
            .help(help),
            Some(known) => return Some(known.index),
        };
        self.problems.push(problem);
        None
    }

    /// Returns whether the action is supported on this network. Attached pods have no supervisor, so this reports
    /// actions that need one and that the node agent cannot perform.
    pub(super) fn check_attach_support(&mut self, here: &StepContext) -> bool {
        let by_agents = [
            "pause",
            "partition",
            "isolate",
            "delay",
            "packet_loss",
            "bandwidth",
            "stress",
        ]
        .contains(&here.action);
        let needs_none = [
            "kill",
            "api_outage",
            "wait",
            "load",
            "tx",
            "validators",
            "join",
            "heal",
            "expect",
        ]
        .contains(&here.action);
        if by_agents || needs_none || self.plan.network.attach.is_none() {
            return true;
        }
        if ["drain", "cordon", "node_failure"].contains(&here.action) {
            self.reject_if_attached(
                &here.key,
                "cannot target the cluster nodes of attached pods: they may host other workloads",
                "evict the pods (`kill` with `method = \"evict\"`), or let trialnet create the nodes",
            );
            return false;
        }
        self.report_needs_supervisor(&format!("`{}`", here.action), &here.key);
        false
    }

    /// Reports that `what` needs a supervisor, which attached pods do not have.
    pub(super) fn report_needs_supervisor(&mut self, what: &str, at: &Range<usize>) {
        let problem = Problem::new(
            code::UNSUPPORTED,
            at,
            format!("{what} requires trialnet's supervisor in the pod, which attached pods do not have"),
        )
        .label("not supported with `attach`")
        .help(
            "attached pods support `kill` (with `method` or `restart = \"kubelet\"`), `pause`, link faults and CPU \
             `stress`; for anything else, let trialnet create the nodes",
        );
        self.problems.push(problem);
    }

    /// Reports a problem and returns `None` if the backend lacks a capability.
    pub(super) fn require_capability(&mut self, capability: &str, at: &Range<usize>) -> Option<()> {
        if self.options.capabilities.unsupported.contains_key(capability) {
            self.report_unsupported(capability, at);
            return None;
        }
        Some(())
    }

    /// Reports that the backend lacks a capability, with the backend's reason. Always returns `false`.
    pub(super) fn report_unsupported(&mut self, capability: &str, at: &Range<usize>) -> bool {
        let shown = match capability {
            "one-way" => "direction = \"one-way\"",
            "read-only" => "disk_read_only",
            "fill" => "disk_fill",
            "loss" => "packet_loss",
            other => other,
        };
        self.report_unsupported_as(capability, shown, at)
    }

    /// Reports a missing capability under the name `shown`, as it is written in the scenario. Always returns `false`.
    pub(super) fn report_unsupported_as(&mut self, capability: &str, shown: &str, at: &Range<usize>) -> bool {
        let capabilities = self.options.capabilities;
        let (code, reason) = match capabilities.unsupported.get(capability) {
            Some(reason) => (code::UNSUPPORTED, *reason),
            None => (code::NOT_IMPLEMENTED, "no backend implements this yet"),
        };
        let message = format!("the {} backend does not support `{shown}`", capabilities.backend);
        self.problems
            .push(Problem::new(code, at, message).label("not supported").help(reason));
        false
    }
}

/// Returns the indefinite article for a word.
fn article(keyword: &str) -> &'static str {
    if keyword.starts_with(['a', 'e', 'i', 'o', 'u']) {
        "an"
    } else {
        "a"
    }
}
