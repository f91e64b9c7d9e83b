//! Validates faults: their targets, the links that they affect, and their duration.

use std::collections::BTreeSet;

use trialnet_model::codes::scenario as code;
use trialnet_model::{
    Action, Fault, FaultDuration, FaultKind, Keys, Ms, NodeName, OnRestart, Outage, Persistence, Removal, Targets,
};

use super::{Checker, StepContext};
use crate::diag::{Problem, did_you_mean, list};
use crate::raw::{At, Down, KillMethod, Latency, Selectors, Time};
use crate::select::{Nodes, TrackedFault};
use crate::{misbehave, raw};

/// The options of a step that determine data loss.
struct WipeOptions<'a> {
    wipe: Option<&'a At<bool>>,
    unsafe_double_sign: Option<&'a At<bool>>,
    /// Whether the fault targets a single component.
    component: bool,
}

/// Builds a fault that targets whole nodes and keeps their data.
pub(super) fn basic_fault(here: &StepContext, kind: FaultKind, targets: Targets, duration: FaultDuration) -> Fault {
    Fault {
        id: here.id.clone(),
        kind,
        targets,
        duration,
        component: None,
        wipe: false,
        on_restart: OnRestart::Reapply,
    }
}

impl Checker<'_> {
    pub(super) fn kill(&mut self, here: &StepContext, kill: &At<raw::Kill>) -> Option<Action> {
        if kill.method.is_none() && kill.table.iter().any(|(key, _)| key == "method") {
            return None;
        }
        match kill.method.as_ref().map_or(KillMethod::Process, |method| method.0) {
            KillMethod::Process => self.kill_process(here, kill),
            pod => self.kill_pod(here, kill, pod),
        }
    }

    fn kill_process(&mut self, here: &StepContext, kill: &At<raw::Kill>) -> Option<Action> {
        let raw::Kill {
            nodes,
            pick,
            down,
            restart,
            method: _,
            grace,
            component,
            wipe,
            expect_blocked,
            unsafe_double_sign,
            every,
            times,
            table: _,
        } = &kill.value;
        if self.plan.network.attach.is_some() && restart.is_none() {
            self.report_needs_supervisor("keeping a killed process down", &here.key);
            return None;
        }
        let mut valid = true;
        if let (Some(down), Some(_)) = (down, restart) {
            let message = "`down` and `restart` exclude each other: the kubelet decides when the node restarts";
            valid = self.reject_kill(&down.key, message, "remove one of them");
        }
        if let Some(grace) = grace {
            let help = "remove `grace`, or use `stop` or `method = \"delete\"`";
            valid = self.reject_kill(
                &grace.key,
                "`grace` does not apply to a process kill, which is immediate",
                help,
            );
        }
        if let Some(expect_blocked) = expect_blocked {
            let help = "remove `expect_blocked`, or set `method = \"evict\"`";
            valid = self.reject_kill(&expect_blocked.key, "`expect_blocked` only applies to evictions", help);
        }
        let duration = match down.as_ref().map(|down| (down.value, down)) {
            None => Some(restart.as_ref().map_or(FaultDuration::UntilHealed, |restart| restart.0)),
            Some((Down::UntilStart, _)) => Some(FaultDuration::UntilHealed),
            Some((Down::For(time), at)) => {
                let at = At {
                    key: at.key.clone(),
                    at: at.at.clone(),
                    value: Time(time),
                };
                self.positive_duration(Some(&at)).map(FaultDuration::For)
            }
        };
        let targets = self.resolve_targets(here, nodes.as_ref(), pick.as_ref());
        let component = match component {
            Some(name) => self.component(name)?,
            None => None,
        };
        let wipe_options = WipeOptions {
            wipe: wipe.as_ref(),
            unsafe_double_sign: unsafe_double_sign.as_ref(),
            component: component.is_some(),
        };
        let (targets, duration) = (targets?, duration?);
        let wipe = self.check_data_loss(here, &FaultKind::Kill, duration, &targets, &wipe_options)?;
        let fault = Fault {
            component,
            wipe,
            ..basic_fault(here, FaultKind::Kill, targets, duration)
        };
        let again = self.check_repetition(here, (every.as_ref(), times.as_ref()), &fault)?;
        valid.then(|| self.plan_with_repeats(fault, again))
    }

    /// Validates a `kill` that deletes or evicts pods, which Kubernetes then recreates.
    fn kill_pod(&mut self, here: &StepContext, kill: &At<raw::Kill>, method: KillMethod) -> Option<Action> {
        let raw::Kill {
            nodes,
            pick,
            down,
            restart: _,
            method: method_key,
            grace,
            component,
            wipe,
            expect_blocked,
            unsafe_double_sign,
            every,
            times,
            table: _,
        } = &kill.value;
        let method_key = method_key.as_ref()?;
        if self.options.capabilities.unsupported.contains_key("pods") {
            let keyword = self.source.get(method_key.at.clone()).unwrap_or_default();
            let shown = format!("method = {keyword}");
            self.report_unsupported_as("pods", &shown, &method_key.at);
            return None;
        }
        let mut valid = true;
        if let Some(down) = down {
            let help = "remove `down`; to keep a node down, kill its process (`method = \"process\"`)";
            valid = self.reject_kill(
                &down.key,
                "a removed pod cannot be kept down: Kubernetes recreates it immediately",
                help,
            );
        }
        if let Some(component) = component {
            let help = "remove `component`, or kill the process (`method = \"process\"`)";
            valid = self.reject_kill(&component.key, "removing a pod terminates all of its components", help);
        }
        let removal = match method {
            KillMethod::Delete => self.pod_grace(grace.as_ref()).map(|grace| Removal::Delete { grace }),
            KillMethod::ForceDelete => Some(Removal::Force),
            _ => Some(Removal::Evict),
        };
        if let Some(grace) = grace
            && method != KillMethod::Delete
        {
            let help = "remove `grace`, or set `method = \"delete\"`";
            valid = self.reject_kill(&grace.key, "`grace` only applies to pod deletion", help);
        }
        let blocked = expect_blocked
            .as_ref()
            .is_some_and(|expect_blocked| expect_blocked.value);
        if let Some(expect_blocked) = expect_blocked
            && method != KillMethod::Evict
        {
            let help = "remove `expect_blocked`, or set `method = \"evict\"`";
            valid = self.reject_kill(&expect_blocked.key, "`expect_blocked` only applies to evictions", help);
        }
        let targets = self.resolve_targets(here, nodes.as_ref(), pick.as_ref())?;
        if blocked {
            let Targets::Nodes(nodes) = targets else {
                let at = pick.as_ref().map_or(&here.key, |pick| &pick.at);
                self.reject_kill(
                    at,
                    "`expect_blocked` cannot be combined with `pick = \"leader\"`",
                    "list the nodes in `nodes`",
                );
                return None;
            };
            if let Some(wipe) = wipe {
                valid = self.reject_kill(&wipe.key, "`wipe` has no effect on a blocked eviction", "remove `wipe`");
            }
            if let Some(key) = every.as_ref().map(|at| &at.key).or(times.as_ref().map(|at| &at.key)) {
                valid = self.reject_kill(
                    key,
                    "a blocked eviction cannot be repeated",
                    "remove `every` and `times`",
                );
            }
            return valid.then_some(Action::Evict { nodes, drain: false });
        }
        valid &= self.require_schedulable(here, targets.nodes());
        let kind = FaultKind::Remove(removal?);
        let wipe_options = WipeOptions {
            wipe: wipe.as_ref(),
            unsafe_double_sign: unsafe_double_sign.as_ref(),
            component: false,
        };
        let wipe = self.check_data_loss(here, &kind, FaultDuration::UntilKubeletRestart, &targets, &wipe_options)?;
        let fault = Fault {
            wipe,
            ..basic_fault(here, kind, targets, FaultDuration::UntilKubeletRestart)
        };
        let again = self.check_repetition(here, (every.as_ref(), times.as_ref()), &fault)?;
        valid.then(|| self.plan_with_repeats(fault, again))
    }

    /// Checks that replacement pods for these nodes can be scheduled. A volume may bind a pod to a cordoned cluster
    /// node.
    pub(super) fn require_schedulable(&mut self, here: &StepContext, nodes: &[NodeName]) -> bool {
        let Some(id) = self.active_fault_on(nodes, |kind| *kind == FaultKind::Cordon) else {
            return true;
        };
        let message = format!("the replacement pod may be unschedulable: `{id}` has cordoned its cluster node");
        self.reject_kube_node_fault(&here.key, &message, "heal that fault first")
    }

    /// Returns the ID of an active fault that targets one of these nodes and whose kind matches the predicate.
    fn active_fault_on(&self, nodes: &[NodeName], matches_kind: impl Fn(&FaultKind) -> bool) -> Option<String> {
        let applies = |tracked: &&TrackedFault| {
            let target_nodes = tracked.fault.targets.nodes();
            matches_kind(&tracked.fault.kind) && nodes.iter().any(|node| target_nodes.contains(node))
        };
        self.timeline
            .active_faults()
            .find(applies)
            .map(|tracked| tracked.fault.id.clone())
    }

    /// Validates a deletion's grace period: whole seconds, at least one. Returns `None` if a problem was reported.
    #[expect(
        clippy::option_option,
        reason = "outer: whether a problem was reported; inner: the optional value in the plan"
    )]
    fn pod_grace(&mut self, grace: Option<&At<Time>>) -> Option<Option<Ms>> {
        let Some(grace) = grace else { return Some(None) };
        let Ms(millis) = grace.value.0;
        if millis == 0 {
            let help = "use `method = \"force-delete\"` if that is intended; it can run two instances of a validator";
            self.reject_kill(&grace.at, "a grace period of zero is a force deletion", help);
            return None;
        }
        if !millis.is_multiple_of(1000) {
            self.reject_kill(
                &grace.at,
                "`grace` must be a whole number of seconds",
                "for example \"1s\"",
            );
            return None;
        }
        self.duration_in_range(Some(grace), Ms::secs(1), Ms::secs(300))
            .map(Some)
    }

    /// Reports conflicting options of a `kill`. Always returns `false`.
    fn reject_kill(&mut self, at: &std::ops::Range<usize>, message: &str, help: &str) -> bool {
        let _: Option<()> = self.reject(code::KILL, at, message, "invalid for this `kill`", help);
        false
    }

    /// Validates a component name. `Some(None)` means that it is the only component, and so the whole node.
    #[expect(
        clippy::option_option,
        reason = "outer: whether a problem was reported; inner: the optional value in the plan"
    )]
    fn component(&mut self, name: &At<String>) -> Option<Option<String>> {
        if self.plan.network.attach.is_some() {
            // The container names of attached pods are only known at run time.
            self.check_object_name(name, 63);
            return Some(Some(name.value.clone()));
        }
        let known = self.adapter?.layout(&self.plan.network).components;
        if known.contains(&name.value.as_str()) {
            return Some((known.len() > 1).then(|| name.value.clone()));
        }
        let problem = Problem::new(
            code::KILL,
            &name.at,
            format!("the nodes have no component `{}`", name.value),
        )
        .label("unknown component")
        .help(did_you_mean(name, known));
        self.problems.push(problem);
        None
    }

    /// Returns whether the targets lose their data, and checks that the step acknowledges the loss. Returns `None` if a
    /// problem was reported.
    fn check_data_loss(
        &mut self,
        here: &StepContext,
        kind: &FaultKind,
        duration: FaultDuration,
        targets: &Targets,
        wipe_options: &WipeOptions<'_>,
    ) -> Option<bool> {
        let network = &self.plan.network;
        let wipe = wipe_options.wipe.filter(|wipe| wipe.value);
        let validators: Vec<&str> = targets
            .nodes()
            .iter()
            .filter(|name| self.plan.node_index(name).is_some_and(|node| self.powers[node] > 0))
            .map(String::as_str)
            .collect();
        let voting = list(&validators, 6);
        let allowed = wipe_options.unsafe_double_sign.is_some_and(|allowed| allowed.value);
        let kubelet_restarts = *kind == FaultKind::Kill && duration == FaultDuration::UntilKubeletRestart;
        let removed = matches!(kind, FaultKind::Remove(_) | FaultKind::Drain);
        let kept = network.persistence;
        let ephemeral = kept.is_lost(removed);
        let at = wipe.map_or(&here.key, |wipe| &wipe.key);
        let (message, help) = match wipe {
            _ if kubelet_restarts && (ephemeral || wipe.is_some()) => (
                "cannot wipe data with `restart = \"kubelet\"`: trialnet does not control the restart".to_owned(),
                "keep the node down (`down = \"5s\"`), delete the pod (`method = \"delete\"`), or use `persistence = \
                 \"volume\"` without `wipe`",
            ),
            _ if wipe_options.component && (ephemeral || wipe.is_some()) => (
                "cannot wipe data when killing one component: the node's other components still use it".to_owned(),
                "kill the whole node, or use `persistence = \"volume\"` without `wipe`",
            ),
            None if ephemeral => (
                format!(
                    "`{}` deletes the nodes' data with `persistence = \"{}\"`, but `wipe` is not set",
                    here.action,
                    kept.as_str()
                ),
                "add `wipe = true`, or use `persistence = \"volume\"`",
            ),
            Some(_) if removed && !ephemeral => (
                "removing a pod cannot wipe its data, because the volume outlives the pod".to_owned(),
                "remove `wipe`, kill the process with `wipe = true`, or use `persistence = \"ephemeral\"`",
            ),
            Some(_) if network.keys == Keys::InPlace && !validators.is_empty() => (
                format!("`wipe` would delete the only copy of a validator key: {voting}"),
                "exclude validators, or use `keys = \"seed\"`",
            ),
            Some(_) if !validators.is_empty() && !allowed => (
                format!("a wiped validator loses its signing state and may double-sign: {voting}"),
                "target only non-validators, or add `unsafe_double_sign = true` to test this deliberately",
            ),
            None if allowed => (
                "`unsafe_double_sign` has no effect without `wipe`".to_owned(),
                "remove `unsafe_double_sign`, or add `wipe = true`",
            ),
            _ => return Some(wipe.is_some()),
        };
        if self.step_has_parse_error {
            return None;
        }
        let problem = Problem::new(code::WIPE, at, message)
            .label("affects the nodes' data")
            .help(help);
        self.problems.push(problem);
        None
    }

    pub(super) fn pause(&mut self, here: &StepContext, fault: &At<raw::TimedFault>) -> Option<Action> {
        let raw::TimedFault {
            nodes,
            pick,
            r#for: duration,
            every,
            times,
            on_restart,
            table: _,
        } = &fault.value;
        let duration = self.fault_duration(duration.as_ref());
        let targets = self.resolve_targets(here, nodes.as_ref(), pick.as_ref());
        if let Some(setting) = on_restart.as_ref().filter(|setting| setting.0 == OnRestart::Reapply) {
            let message = "`pause` cannot be reapplied to a replacement container";
            let help = "remove `on_restart`, or set it to \"drop\"; to keep a node down, use `kill`";
            return self.reject(
                code::ON_RESTART,
                &setting.at,
                message,
                "not supported for `pause`",
                help,
            );
        }
        let on_restart = self.check_on_restart(on_restart.as_ref());
        let fault = Fault {
            on_restart: on_restart?,
            ..basic_fault(here, FaultKind::Pause, targets?, duration?)
        };
        self.plan_repeatable(here, (every.as_ref(), times.as_ref()), fault)
    }

    /// Validates a `drain`, `cordon` or `node_failure` step.
    pub(super) fn kube_node_fault(&mut self, here: &StepContext, step: &raw::Step) -> Option<Action> {
        if let Some(drain) = &step.drain {
            return self.drain(here, drain);
        }
        if let Some(cordon) = &step.cordon {
            return self.cordon(here, cordon);
        }
        self.node_failure(here, step.node_failure.as_ref()?)
    }

    fn drain(&mut self, here: &StepContext, drain: &At<raw::Drain>) -> Option<Action> {
        let raw::Drain {
            nodes,
            pick,
            r#for: duration,
            expect_blocked,
            wipe,
            unsafe_double_sign,
            table: _,
        } = &drain.value;
        let (targets, mut valid) = self.kube_node_targets(here, nodes.as_ref(), pick.as_ref())?;
        let ends = self.fault_duration(duration.as_ref());
        if expect_blocked
            .as_ref()
            .is_some_and(|expect_blocked| expect_blocked.value)
        {
            for at in [duration.as_ref().map(|at| &at.key), wipe.as_ref().map(|at| &at.key)]
                .into_iter()
                .flatten()
            {
                valid = self.reject_kube_node_fault(
                    at,
                    "this key has no effect on a blocked drain",
                    "remove either this key or `expect_blocked`",
                );
            }
            let nodes = targets.nodes().to_vec();
            return valid.then_some(Action::Evict { nodes, drain: true });
        }
        let wipe_options = WipeOptions {
            wipe: wipe.as_ref(),
            unsafe_double_sign: unsafe_double_sign.as_ref(),
            component: false,
        };
        let fault = self.fault_with_wipe(here, FaultKind::Drain, targets, ends?, &wipe_options)?;
        valid.then(|| self.track_fault(fault))
    }

    fn cordon(&mut self, here: &StepContext, cordon: &At<raw::Cordon>) -> Option<Action> {
        let raw::Cordon {
            nodes,
            pick,
            r#for: duration,
            table: _,
        } = &cordon.value;
        let (targets, valid) = self.kube_node_targets(here, nodes.as_ref(), pick.as_ref())?;
        let fault = basic_fault(
            here,
            FaultKind::Cordon,
            targets,
            self.fault_duration(duration.as_ref())?,
        );
        valid.then(|| self.track_fault(fault))
    }

    fn node_failure(&mut self, here: &StepContext, failure: &At<raw::NodeFailure>) -> Option<Action> {
        let raw::NodeFailure {
            method,
            nodes,
            pick,
            r#for: duration,
            table: _,
        } = &failure.value;
        let (targets, valid) = self.kube_node_targets(here, nodes.as_ref(), pick.as_ref())?;
        let ends = self.fault_duration(duration.as_ref());
        let outage = method.as_ref()?.0;
        if outage == Outage::Stop && self.plan.network.persistence == Persistence::Memory {
            let message = "stopping a cluster node erases memory-backed volumes, including a validator's signing state";
            self.reject_kube_node_fault(
                &here.key,
                message,
                "use `persistence = \"volume\"`, or `method = \"pause\"`",
            );
            return None;
        }
        let fault = basic_fault(here, FaultKind::NodeFailure(outage), targets, ends?);
        valid.then(|| self.track_fault(fault))
    }

    /// Resolves the nodes whose cluster nodes are targeted, which must be known for placement before the run. Also
    /// returns whether the other checks passed.
    fn kube_node_targets(
        &mut self,
        here: &StepContext,
        nodes: Option<&At<Selectors>>,
        pick: Option<&At<String>>,
    ) -> Option<(Targets, bool)> {
        if self.options.capabilities.unsupported.contains_key("kube-nodes") {
            self.report_unsupported_as("kube-nodes", here.action, &here.key);
            return None;
        }
        let mut valid = true;
        if self.plan.network.keys == Keys::InPlace {
            let help = "use `keys = \"seed\"`, or target the pods instead (`kill` with `method`)";
            let message =
                "with `keys = \"in-place\"`, volumes are bound before the pods can get dedicated cluster nodes";
            valid = self.reject_kube_node_fault(&here.key, message, help);
        }
        let targets = self.resolve_targets(here, nodes, pick)?;
        if matches!(targets, Targets::Leader { .. }) {
            let at = pick.map_or(&here.key, |pick| &pick.at);
            let message = "cannot target the leader: dedicated cluster nodes are assigned before the run";
            self.reject_kube_node_fault(at, message, "pick a number of nodes, or list them in `nodes`");
            return None;
        }
        // Reverting one fault on a cluster node would also revert the others.
        if let Some(id) = self.active_fault_on(targets.nodes(), FaultKind::is_kube_node_fault) {
            let message = format!("fault `{id}` is already active on the target's cluster node");
            valid = self.reject_kube_node_fault(&here.key, &message, "heal that fault first, or target other nodes");
        }
        Some((targets, valid))
    }

    /// Reports a problem with a cluster node fault. Always returns `false`.
    fn reject_kube_node_fault(&mut self, at: &std::ops::Range<usize>, message: &str, help: &str) -> bool {
        let _: Option<()> = self.reject(code::KUBE_NODES, at, message, "cluster node conflict", help);
        false
    }

    pub(super) fn stop(&mut self, here: &StepContext, fault: &At<raw::Stop>) -> Option<Action> {
        let raw::Stop {
            nodes,
            pick,
            r#for: duration,
            wipe,
            unsafe_double_sign,
            every,
            times,
            table: _,
        } = &fault.value;
        let duration = self.fault_duration(duration.as_ref());
        let targets = self.resolve_targets(here, nodes.as_ref(), pick.as_ref());
        let wipe_options = WipeOptions {
            wipe: wipe.as_ref(),
            unsafe_double_sign: unsafe_double_sign.as_ref(),
            component: false,
        };
        let fault = self.fault_with_wipe(here, FaultKind::Stop, targets?, duration?, &wipe_options)?;
        self.plan_repeatable(here, (every.as_ref(), times.as_ref()), fault)
    }

    pub(super) fn restart(&mut self, here: &StepContext, restart: &At<raw::Restart>) -> Option<Action> {
        let raw::Restart {
            nodes,
            pick,
            wipe,
            unsafe_double_sign,
            table: _,
        } = &restart.value;
        let targets = self.resolve_targets(here, nodes.as_ref(), pick.as_ref())?;
        let wipe_options = WipeOptions {
            wipe: wipe.as_ref(),
            unsafe_double_sign: unsafe_double_sign.as_ref(),
            component: false,
        };
        let fault = self.fault_with_wipe(
            here,
            FaultKind::Restart,
            targets,
            FaultDuration::Immediate,
            &wipe_options,
        )?;
        Some(self.track_fault(fault))
    }

    /// Builds a fault that targets whole nodes and may wipe their data.
    fn fault_with_wipe(
        &mut self,
        here: &StepContext,
        kind: FaultKind,
        targets: Targets,
        duration: FaultDuration,
        wipe_options: &WipeOptions<'_>,
    ) -> Option<Fault> {
        let wipe = self.check_data_loss(here, &kind, duration, &targets, wipe_options)?;
        Some(Fault {
            wipe,
            ..basic_fault(here, kind, targets, duration)
        })
    }

    pub(super) fn isolate(&mut self, here: &StepContext, isolate: &At<raw::Isolate>) -> Option<Action> {
        let raw::Isolate {
            nodes,
            pick,
            r#for: duration,
            every,
            times,
            on_restart,
            table: _,
        } = &isolate.value;
        let duration = self.fault_duration(duration.as_ref());
        let targets = self.resolve_targets(here, nodes.as_ref(), pick.as_ref());
        let on_restart = self.check_on_restart(on_restart.as_ref());
        if self.nodes_known && self.adapter.is_some() && self.plan.network.links.is_empty() {
            return self.reject(
                code::EMPTY_SELECTION,
                &here.key,
                "there are no links to cut",
                "no matching links",
                "these nodes have no peers; use `pause` or `kill` instead",
            );
        }
        let fault = Fault {
            on_restart: on_restart?,
            ..basic_fault(here, FaultKind::Isolate, targets?, duration?)
        };
        self.plan_repeatable(here, (every.as_ref(), times.as_ref()), fault)
    }

    pub(super) fn misbehave(&mut self, here: &StepContext, misbehave: &At<raw::Misbehave>) -> Option<Action> {
        let raw::Misbehave {
            behavior,
            nodes,
            pick,
            r#for: duration,
            table: _,
        } = &misbehave.value;
        let duration = self.fault_duration(duration.as_ref());
        if self.adapter.is_some_and(|adapter| !adapter.info().can_misbehave) {
            let problem = Problem::new(
                code::UNSUPPORTED,
                &here.key,
                "`misbehave` is only supported on devnodes",
            )
            .label("not supported on this chain")
            .help("use `chain = \"devnode\"`, or an external fault such as `isolate`");
            self.problems.push(problem);
            return None;
        }
        if let Some(late) = behavior
            .as_ref()
            .filter(|behavior| misbehave::applies_at_start(behavior))
        {
            let problem = Problem::new(
                code::MISBEHAVE,
                &late.at,
                "this behavior cannot be enabled on a running devnode",
            )
            .label("only applies at startup")
            .help(format!(
                "set it in the configuration: `config = {{ misbehave = \"{}\" }}`",
                late.value
            ));
            self.problems.push(problem);
            return None;
        }
        let names = self.plan.network.nodes.iter().map(|node| node.name.as_str());
        let behavior = behavior
            .as_ref()
            .and_then(|behavior| match misbehave::is_byzantine(behavior, names) {
                Ok(byzantine) => Some(FaultKind::Misbehave {
                    behavior: behavior.value.clone(),
                    byzantine,
                }),
                Err((message, help)) => {
                    self.problems.push(
                        Problem::new(code::MISBEHAVE, &behavior.at, message)
                            .label("unknown behavior")
                            .help(help),
                    );
                    None
                }
            });
        let targets = self.resolve_targets(here, nodes.as_ref(), pick.as_ref());
        let fault = basic_fault(here, behavior?, targets?, duration?);
        Some(self.track_fault(fault))
    }

    pub(super) fn partition(&mut self, here: &StepContext, partition: &At<raw::Partition>) -> Option<Action> {
        let raw::Partition {
            sides,
            others,
            r#for: duration,
            direction,
            every,
            times,
            on_restart,
            table: _,
        } = &partition.value;
        let duration = self.fault_duration(duration.as_ref());
        let one_way = direction.as_ref().filter(|direction| direction.0);
        let unsupported = self.options.capabilities.unsupported.contains_key("one-way");
        let supported = match one_way {
            Some(direction) if unsupported => self.report_unsupported("one-way", &direction.at),
            _ => true,
        };
        let place = sides.as_ref()?;
        let sides = self.sides(place, others.as_ref().map(|others| others.0))?;
        if one_way.is_some() && supported && sides.len() != 2 {
            let message = format!("a one-way partition requires exactly two sides, found {}", sides.len());
            let problem = Problem::new(code::PARTITION, &place.at, message)
                .label("expected two sides")
                .help("list two sides that cover all nodes, for example with `others = \"with-first\"`");
            self.problems.push(problem);
            return None;
        }
        let side_of = |node: usize| sides.iter().position(|side| side.contains(&node));
        let target_nodes: Nodes = self
            .plan
            .network
            .links
            .iter()
            .filter(|(a, b)| side_of(*a) != side_of(*b))
            .flat_map(|&(a, b)| [a, b])
            .collect();
        if target_nodes.is_empty() && self.adapter.is_some() {
            let problem = Problem::new(code::PARTITION, &partition.key, "this partition does not cut any links")
                .label("no effect")
                .help("put nodes that are peers on different sides");
            self.problems.push(problem);
            return None;
        }
        let kind = FaultKind::Partition {
            sides: sides.iter().map(|side| self.names(side)).collect(),
            one_way: one_way.is_some(),
        };
        let targets = Targets::Nodes(self.names(&target_nodes));
        let on_restart = self.check_on_restart(on_restart.as_ref());
        let fault = Fault {
            on_restart: on_restart?,
            ..basic_fault(here, kind, targets, duration.filter(|_| supported)?)
        };
        self.plan_repeatable(here, (every.as_ref(), times.as_ref()), fault)
    }

    /// Resolves a partition's sides, which must be disjoint and cover every node.
    fn sides(&mut self, sides: &At<Vec<At<Selectors>>>, others: Option<bool>) -> Option<Vec<Nodes>> {
        let found: Vec<Option<Nodes>> = sides.iter().map(|side| self.select(side)).collect();
        let mut found: Vec<Nodes> = found.into_iter().collect::<Option<_>>()?;
        if found.is_empty() {
            if self.nodes_known {
                let problem = Problem::new(code::PARTITION, &sides.at, "a partition requires at least one side")
                    .label("no sides")
                    .help("write `sides = [[\"validator-0\"], [\"validator-1\", \"validator-2\"]]`");
                self.problems.push(problem);
            }
            return None;
        }
        let mut valid = true;
        for (later, place) in sides.iter().enumerate() {
            for earlier in 0..later {
                let twice: Nodes = found[earlier].intersection(&found[later]).copied().collect();
                if twice.is_empty() {
                    continue;
                }
                valid = false;
                let names = list(&self.names(&twice), 6);
                let problem = Problem::new(
                    code::PARTITION,
                    &place.at,
                    format!("nodes on more than one side: {names}"),
                )
                .label("listed again here")
                .related(&sides[earlier].at, "first listed here")
                .help("put each node on exactly one side");
                self.problems.push(problem);
            }
        }
        let named: Nodes = found.iter().flatten().copied().collect();
        let rest: Nodes = (0..self.plan.network.nodes.len())
            .filter(|node| !named.contains(node))
            .collect();
        match others {
            _ if rest.is_empty() => {}
            Some(false) => found.extend(rest.into_iter().map(|node| Nodes::from([node]))),
            Some(true) => found[0].extend(rest),
            None if self.step_has_parse_error => return None,
            None => {
                let names = list(&self.names(&rest), 6);
                let problem = Problem::new(code::PARTITION, &sides.at, format!("nodes not on any side: {names}"))
                    .label("does not cover every node")
                    .help(
                        "add them to a side, or set `others = \"alone\"` (each on its own side) or `others = \
                         \"with-first\"`",
                    );
                self.problems.push(problem);
                return None;
            }
        }
        valid.then_some(found)
    }

    pub(super) fn delay(&mut self, here: &StepContext, delay: &At<raw::Delay>) -> Option<Action> {
        let raw::Delay {
            latency,
            nodes,
            pick,
            between,
            regions,
            jitter,
            r#for: duration,
            every,
            times,
            on_restart,
            table: _,
        } = &delay.value;
        let duration = self.fault_duration(duration.as_ref());
        let (kind, targets) = match (latency.as_ref()?, regions) {
            (
                At {
                    value: Latency::ByRegion(table),
                    key,
                    ..
                },
                Some(regions),
            ) => {
                let others = [
                    nodes.as_ref().map(|at| &at.key),
                    pick.as_ref().map(|at| &at.key),
                    between.as_ref().map(|at| &at.key),
                ];
                if let Some(at) = others.into_iter().flatten().next() {
                    return self.reject_regions(
                        at,
                        "`regions` cannot be combined with `nodes`, `pick` or `between`",
                        "remove this key; `regions` already selects the nodes",
                    );
                }
                self.region_delay(regions, (key, table), jitter.as_ref())?
            }
            (
                At {
                    value: Latency::Uniform(one),
                    key,
                    at,
                },
                None,
            ) => {
                let one = At {
                    key: key.clone(),
                    at: at.clone(),
                    value: *one,
                };
                let slow = self.duration_in_range(Some(&one), Ms(1), Ms::secs(60));
                let jitter = match (jitter, slow) {
                    (Some(_), Some(slow)) => self.duration_in_range(jitter.as_ref(), Ms(0), slow),
                    (Some(_), None) => None,
                    (None, _) => Some(Ms(0)),
                };
                let (links, targets) = self.affected_links(here, nodes.as_ref(), pick.as_ref(), between.as_ref())?;
                let kind = FaultKind::Delay {
                    links,
                    latency: slow?,
                    jitter: jitter?,
                    each: Vec::new(),
                };
                (kind, targets)
            }
            _ if self.step_has_parse_error => return None,
            (At { at, .. }, Some(_)) => {
                return self.reject_regions(
                    at,
                    "`latency` must be a table when `regions` is set",
                    "for example `latency = { eu-us = \"40ms\" }`",
                );
            }
            (At { at, .. }, None) => {
                return self.reject_regions(
                    at,
                    "a `latency` table requires `regions`",
                    "define the regions: `regions = { eu = [\"validator-0\"], us = [\"validator-1\"] }`",
                );
            }
        };
        let on_restart = self.check_on_restart(on_restart.as_ref());
        let fault = Fault {
            on_restart: on_restart?,
            ..basic_fault(here, kind, targets, duration?)
        };
        self.plan_repeatable(here, (every.as_ref(), times.as_ref()), fault)
    }

    pub(super) fn packet_loss(&mut self, here: &StepContext, loss: &At<raw::PacketLoss>) -> Option<Action> {
        let raw::PacketLoss {
            percent,
            nodes,
            pick,
            between,
            r#for: duration,
            every,
            times,
            on_restart,
            table: _,
        } = &loss.value;
        self.require_capability("loss", &here.key)?;
        let duration = self.fault_duration(duration.as_ref());
        let percent = percent.as_ref().and_then(|percent| {
            if (1.0..=90.0).contains(&percent.value) {
                return Some(percent.value);
            }
            let message = format!("`percent` must be between 1 and 90, found {}", percent.value);
            let problem = Problem::new(code::OUT_OF_RANGE, &percent.at, message)
                .label("out of range")
                .help("to drop all packets, use `partition` or `isolate`");
            self.problems.push(problem);
            None
        });
        let (links, targets) = self.affected_links(here, nodes.as_ref(), pick.as_ref(), between.as_ref())?;
        let kind = FaultKind::PacketLoss {
            links,
            percent: percent?,
        };
        let on_restart = self.check_on_restart(on_restart.as_ref());
        let fault = Fault {
            on_restart: on_restart?,
            ..basic_fault(here, kind, targets, duration?)
        };
        self.plan_repeatable(here, (every.as_ref(), times.as_ref()), fault)
    }

    pub(super) fn bandwidth(&mut self, here: &StepContext, bandwidth: &At<raw::Bandwidth>) -> Option<Action> {
        let raw::Bandwidth {
            rate,
            nodes,
            pick,
            between,
            r#for: duration,
            every,
            times,
            on_restart,
            table: _,
        } = &bandwidth.value;
        self.require_capability("bandwidth", &here.key)?;
        let duration = self.fault_duration(duration.as_ref());
        let (links, targets) = self.affected_links(here, nodes.as_ref(), pick.as_ref(), between.as_ref())?;
        let raw::Rate(rate) = rate.as_ref()?.value;
        let on_restart = self.check_on_restart(on_restart.as_ref());
        let fault = Fault {
            on_restart: on_restart?,
            ..basic_fault(here, FaultKind::Bandwidth { links, rate }, targets, duration?)
        };
        self.plan_repeatable(here, (every.as_ref(), times.as_ref()), fault)
    }

    /// Resolves the links and targets of a link fault: all links of some nodes, or the links between two sets of nodes.
    fn affected_links(
        &mut self,
        here: &StepContext,
        nodes: Option<&At<Selectors>>,
        pick: Option<&At<String>>,
        between: Option<&At<Vec<At<Selectors>>>>,
    ) -> Option<(Vec<(NodeName, NodeName)>, Targets)> {
        let (links, target_nodes) = match between {
            Some(between) => {
                if nodes.is_some() || pick.is_some() {
                    let problem = Problem::new(
                        code::WINDOW,
                        &between.key,
                        "`between` cannot be combined with `nodes` or `pick`",
                    )
                    .label("conflicting key")
                    .help("remove either `between`, or `nodes` and `pick`");
                    self.problems.push(problem);
                    return None;
                }
                self.links_between(between)?
            }
            None => self.links_of(here, nodes, pick)?,
        };
        if links.is_empty() && self.adapter.is_some() {
            let at = between.map_or(&here.key, |between| &between.at);
            let message = match here.action {
                "packet_loss" => "there are no links to drop packets on",
                "bandwidth" => "there are no links to throttle",
                _ => "there are no links to delay",
            };
            let problem = Problem::new(code::EMPTY_SELECTION, at, message)
                .label("no matching links")
                .help("select nodes that are peers; `trialnet plan` lists the links");
            self.problems.push(problem);
            return None;
        }
        let name = |node: usize| self.plan.network.nodes[node].name.clone();
        let links = links.iter().map(|&(a, b)| (name(a), name(b))).collect();
        Some((links, Targets::Nodes(self.names(&target_nodes))))
    }

    /// Returns all links of the selected nodes, and those nodes.
    fn links_of(
        &mut self,
        here: &StepContext,
        nodes: Option<&At<Selectors>>,
        pick: Option<&At<String>>,
    ) -> Option<(BTreeSet<(usize, usize)>, Nodes)> {
        let names = match self.resolve_targets(here, nodes, pick)? {
            Targets::Nodes(names) => names,
            Targets::Leader { .. } => {
                let at = pick.map_or(&here.key, |pick| &pick.at);
                let problem = Problem::new(
                    code::PICK,
                    at,
                    "cannot target the leader: the affected links must be known before the run",
                )
                .label(format!("not supported for `{}`", here.action))
                .help("pick a number of nodes, or list them in `nodes`");
                self.problems.push(problem);
                return None;
            }
        };
        let chosen: Nodes = names.iter().filter_map(|name| self.plan.node_index(name)).collect();
        let links = self
            .links()
            .filter(|(a, b)| chosen.contains(a) || chosen.contains(b))
            .collect();
        Some((links, chosen))
    }

    /// Returns the links between two sets of nodes, and their endpoints.
    fn links_between(&mut self, between: &At<Vec<At<Selectors>>>) -> Option<(BTreeSet<(usize, usize)>, Nodes)> {
        let [first, second] = between.as_slice() else {
            let problem = Problem::new(
                code::WRONG_TYPE,
                &between.at,
                format!("expected two lists of nodes in `between`, found {}", between.len()),
            )
            .label("expected two lists")
            .help("write `between = [[\"validator-0\"], [\"validator-1\", \"validator-2\"]]`");
            self.problems.push(problem);
            return None;
        };
        let (a, b) = (self.select(first), self.select(second));
        let (from, to) = (a?, b?);
        let links: BTreeSet<_> = self
            .links()
            .filter(|(a, b)| (from.contains(a) && to.contains(b)) || (from.contains(b) && to.contains(a)))
            .collect();
        let target_nodes = links.iter().flat_map(|&(a, b)| [a, b]).collect();
        Some((links, target_nodes))
    }

    /// Returns each pair of peers once, lower index first.
    pub(super) fn links(&self) -> impl Iterator<Item = (usize, usize)> {
        let links = self.plan.fault_links().into_iter();
        links.map(|(a, b)| (a.min(b), a.max(b)))
    }

    /// Validates `on_restart`. Returns `None` if a problem was reported.
    pub(super) fn check_on_restart(&mut self, setting: Option<&At<raw::OnRestart>>) -> Option<OnRestart> {
        let Some(setting) = setting else {
            return Some(OnRestart::Reapply);
        };
        if setting.0 == OnRestart::Drop {
            let shown = "on_restart = \"drop\"";
            if self.options.capabilities.unsupported.contains_key("on-restart") {
                self.report_unsupported_as("on-restart", shown, &setting.at);
                return None;
            }
        }
        Some(setting.0)
    }

    /// Converts an optional `for` to a fault duration. Returns `None` if a problem was reported.
    pub(super) fn fault_duration(&mut self, time: Option<&At<Time>>) -> Option<FaultDuration> {
        match time {
            Some(_) => self.positive_duration(time).map(FaultDuration::For),
            None => Some(FaultDuration::UntilHealed),
        }
    }

    /// Adds a fault to the timeline and returns its action.
    pub(super) fn track_fault(&mut self, fault: Fault) -> Action {
        let names = match &fault.targets {
            Targets::Nodes(names) => names,
            Targets::Leader { among } => among,
        };
        let target_nodes: Nodes = names.iter().filter_map(|name| self.plan.node_index(name)).collect();
        self.timeline.faults.push(TrackedFault {
            impaired: self.impaired_nodes(&fault, &target_nodes),
            targets: target_nodes,
            since: self.timeline.elapsed,
            ended: false,
            repeat_span: Ms(0),
            restart_timeout: self.plan.auto_restarts(&fault).then_some(self.plan.timeouts.start),
            fault: fault.clone(),
        });
        Action::Fault(fault)
    }

    /// Returns the nodes that a fault excludes from later steps that omit `nodes`. Degraded links and stressors exclude
    /// none. A partition excludes all but the side with the most voting power.
    pub(super) fn impaired_nodes(&self, fault: &Fault, target_nodes: &Nodes) -> Nodes {
        match &fault.kind {
            FaultKind::DiskFill(fill) if !fill.is_full() => Nodes::new(),
            FaultKind::Delay { .. }
            | FaultKind::PacketLoss { .. }
            | FaultKind::Bandwidth { .. }
            | FaultKind::Stress(_)
            | FaultKind::Cordon
            | FaultKind::Restart
            | FaultKind::Upgrade => Nodes::new(),
            FaultKind::Partition { sides, .. } => {
                let power = |side: &[String]| -> u64 {
                    let powers = side.iter().filter_map(|name| self.plan.node_index(name));
                    powers.map(|node| self.powers[node]).sum()
                };
                let most = sides.iter().map(|side| power(side)).max().unwrap_or(0);
                let strongest = sides.iter().find(|side| power(side) == most);
                let spared: Nodes = strongest
                    .into_iter()
                    .flatten()
                    .filter_map(|name| self.plan.node_index(name))
                    .collect();
                target_nodes.difference(&spared).copied().collect()
            }
            FaultKind::Kill
            | FaultKind::Remove(_)
            | FaultKind::Drain
            | FaultKind::NodeFailure(_)
            | FaultKind::Pause
            | FaultKind::Stop
            | FaultKind::DiskFill(_)
            | FaultKind::DiskReadOnly
            | FaultKind::Halt(_)
            | FaultKind::Isolate
            | FaultKind::Misbehave { .. } => target_nodes.clone(),
        }
    }
}
