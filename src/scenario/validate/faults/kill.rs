//! The `kill` fault.

use trialnet_model::Capability;

use super::prelude::*;
use crate::diag::Span;
use crate::fault_type::Shorthand;
use crate::validate::network::kubernetes::check_object_name;

tables! {
    /// Kills nodes and keeps them down, or deletes their pods, which Kubernetes then recreates.
    Kill "`kill`" = "nodes" {
        /// Set to "kubelet" to let the kubelet restart the killed containers. The local backend has no kubelet, so
        /// there the nodes stay down. Cannot be combined with `for`.
        restart: Restarter,
        /// How to kill each node: "process" (default) kills its process; "delete", "force-delete" and "evict" remove
        /// its pod.
        method: Method,
        /// Termination grace period, in whole seconds. Only with `method = "delete"`.
        grace: Ms,
        /// Kills only this component (process or container) of each node, for example "app". Default: all components.
        component: String,
    }
}

inventory::submit!(FaultType {
    shared_keys: &[
        "nodes",
        "pick",
        "for",
        "wipe",
        "unsafe_double_sign",
        "expect_blocked",
        "every",
        "times"
    ],
    examples: &[
        r#"nodes = "validator-0", for = "5s""#,
        r#"nodes = "validator-0", method = "delete""#
    ],
    shorthands: &[
        Shorthand {
            keyword: "delete_pod",
            doc: "Deletes the pods of nodes, which Kubernetes then recreates. Short for `kill` with `method = \"delete\"`.",
            sets: ("method", "delete"),
            example: r#"nodes = "validator-0""#,
        },
        Shorthand {
            keyword: "evict",
            doc: "Evicts the pods of nodes, subject to the PodDisruptionBudget. Short for `kill` with `method = \"evict\"`.",
            sets: ("method", "evict"),
            example: r#"nodes = "validator-0""#,
        },
    ],
    ..FaultType::new::<Kill>()
});

impl FaultTable for Kill {
    fn lower(&self, step: &FaultStep<'_>, out: &mut Reporter<'_>) -> Option<Lowered> {
        if self.method.is_none() && step.has("method") {
            return None;
        }
        let method = self.method.value().unwrap_or(Method::Process);
        self.check_conflicts(step, method, out);
        let (removal, description) = match method {
            Method::Process => return self.kill_process(step, out),
            Method::Delete => match &self.grace {
                Some(grace) => {
                    let description = format!("delete the pod of {{targets}} with a grace period of {grace}");
                    let grace = Some(grace_period(grace, out)?);
                    (Removal::Delete { grace }, description)
                }
                None => (Removal::Delete { grace: None }, "delete the pod of {targets}".into()),
            },
            Method::ForceDelete => (Removal::Force, "force-delete the pod of {targets}".into()),
            Method::Evict => (Removal::Evict, "evict the pod of {targets}".into()),
        };
        Some(Lowered {
            duration: Some(FaultDuration::UntilKubeletRestart),
            selected_by: self.method.as_ref().map(|method| method.with(())),
            ..Lowered::new(Disruption::Process(ProcessAction::RemovePod(removal)), description)
        })
    }
}

impl Kill {
    /// Reports the keys of a `kill` that conflict with its `method` or with each other.
    fn check_conflicts(&self, step: &FaultStep<'_>, method: Method, out: &mut Reporter<'_>) {
        let mut forbid =
            |key: Option<&Span>, message: &str, help: &str| key.and_then(|key| reject::<()>(key, message, help, out));
        if method == Method::Process {
            let message = "`for` and `restart` exclude each other: the kubelet decides when the node restarts";
            let both = self.restart.key_span().and(step.shared.r#for.key_span());
            forbid(both, message, "remove one of them");
            let message = "`grace` does not apply to a process kill, which is immediate";
            let help = "remove `grace`, or use `stop` or `method = \"delete\"`";
            forbid(self.grace.key_span(), message, help);
        } else {
            let message = "a removed pod cannot be kept down: Kubernetes recreates it immediately";
            let help = "remove `for`; to keep a node down, kill its process (`method = \"process\"`)";
            forbid(step.shared.r#for.key_span(), message, help);
            let message = "removing a pod terminates all of its components";
            let help = "remove `component`, or kill the process (`method = \"process\"`)";
            forbid(self.component.key_span(), message, help);
        }
        if matches!(method, Method::ForceDelete | Method::Evict) {
            let help = "remove `grace`, or set `method = \"delete\"`";
            forbid(self.grace.key_span(), "`grace` only applies to pod deletion", help);
        }
        if method != Method::Evict {
            let message = "`expect_blocked` only applies to evictions";
            let help = "remove `expect_blocked`, or set `method = \"evict\"`";
            forbid(step.shared.expect_blocked.key_span(), message, help);
        }
    }

    fn kill_process(&self, step: &FaultStep<'_>, out: &mut Reporter<'_>) -> Option<Lowered> {
        let component = match &self.component {
            Some(name) if !is_whole_node(step, name, out)? => Some(name.value.clone()),
            _ => None,
        };
        let part = component.as_ref().map(|name| format!("{name} of ")).unwrap_or_default();
        Some(Lowered {
            duration: self.restart.as_ref().map(|_| FaultDuration::UntilKubeletRestart),
            component,
            ..Lowered::new(
                Disruption::Process(ProcessAction::Kill),
                format!("kill {part}{{targets}}"),
            )
        })
    }
}

/// Checks that the nodes have a component (a process or container) called `name`, and returns whether it is their only
/// one. Returns `None` if there is no such component.
fn is_whole_node(step: &FaultStep<'_>, name: &At<String>, out: &mut Reporter<'_>) -> Option<bool> {
    // The container names of attached pods are only known at run time.
    if !step.net.plan.all_nodes_have(Capability::KnownSpec) {
        check_object_name(name, 63, out);
        return Some(false);
    }
    let known = step.net.chain?.layout(&step.net.plan.network).components;
    out.find_component(Some(name), &known).map(|_| known.len() == 1)
}

/// Validates a deletion's grace period: whole seconds, at least one.
fn grace_period(grace: &At<Ms>, out: &mut Reporter<'_>) -> Option<Ms> {
    if grace.value == Ms(0) {
        let help = "to force the deletion, use `method = \"force-delete\"`; two instances of a validator may then run";
        return reject(
            &grace.at,
            "a grace period of zero would force-delete the pod",
            help,
            out,
        );
    }
    if !grace.value.0.is_multiple_of(1000) {
        let message = "`grace` must be a whole number of seconds";
        return reject(&grace.at, message, "for example \"1s\"", out);
    }
    out.duration_in_range(grace, Ms::secs(1), Ms::secs(300))
}

fn reject<T>(span: &Span, message: &str, help: &str, out: &mut Reporter<'_>) -> Option<T> {
    out.reject(code::KILL, span, message, "invalid for this `kill`", help)
}

keywords! {
    /// How a `kill` fault terminates a node: by killing its process or by removing its pod.
    pub(crate) enum Method {
        /// Kills the process with SIGKILL.
        Process = "process",
        /// Deletes the pod with a grace period. Kubernetes recreates it.
        Delete = "delete",
        /// Deletes the pod without waiting for its processes to exit, so two instances of a node may briefly run.
        ForceDelete = "force-delete",
        /// Evicts the pod, as a drain does. The PodDisruptionBudget may block the eviction.
        Evict = "evict",
    }

    /// The component that restarts a killed node.
    pub(crate) enum Restarter {
        /// The kubelet restarts the container, with its usual back-off.
        Kubelet = "kubelet",
    }
}
