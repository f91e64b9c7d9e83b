//! Validates `stress`, including that its memory fits within the containers' limits.

use trialnet_model::codes::scenario as code;
use trialnet_model::{Action, Fault, FaultKind, Stress, Targets};

use super::faults::basic_fault;
use super::kubernetes::{MEBI, parse_quantity};
use super::{Checker, StepContext};
use crate::diag::list;
use crate::raw;
use crate::raw::{At, Selectors};
use crate::select::Nodes;

/// Maximum number of stressor threads per container.
const MAX_THREADS: u64 = 64;

impl Checker<'_> {
    pub(super) fn stress(&mut self, here: &StepContext, stress: &At<raw::Stress>) -> Option<Action> {
        let raw::Stress {
            nodes,
            pick,
            cpu,
            memory,
            r#for: duration,
            every,
            times,
            on_restart,
            table,
        } = &stress.value;
        self.require_capability("stress", &here.key)?;
        let duration = self.fault_duration(duration.as_ref());
        if !table.iter().any(|(key, _)| ["cpu", "memory"].contains(&key.as_str())) {
            let help =
                "set the number of busy threads (`cpu = 2`), the memory to allocate (`memory = \"128Mi\"`), or both";
            return self.reject(
                code::STRESS,
                &here.key,
                "`stress` requires `cpu` or `memory`",
                "missing `cpu` or `memory`",
                help,
            );
        }
        let threads = match cpu {
            Some(_) => Some(self.number_in_range(cpu.as_ref(), "cpu", 1, MAX_THREADS)?),
            None => None,
        };
        let allocated = match memory {
            Some(memory) => Some(self.check_quantity(memory, "`memory`", MEBI, "1Mi")?),
            None => None,
        };
        let message = "`stress` cannot target the leader: its targets must be known before the run";
        let targets = self.static_targets(here, nodes.as_ref(), pick.as_ref(), (code::STRESS, message))?;
        if let (Some(memory), Some(allocated)) = (memory, allocated) {
            self.check_memory_fits(memory, allocated, &targets)?;
        }
        let stress = Stress {
            cpu: threads
                .and_then(|threads| u32::try_from(threads).ok())
                .unwrap_or_default(),
            memory: quantity_to_bytes(allocated.unwrap_or_default()),
            fill: None,
            drops: false,
        };
        // The parse error has already been reported.
        if stress == Stress::default() {
            return None;
        }
        let on_restart = self.check_on_restart(on_restart.as_ref());
        let fault = Fault {
            on_restart: on_restart?,
            ..basic_fault(here, FaultKind::Stress(stress), targets, duration?)
        };
        self.plan_repeatable(here, (every.as_ref(), times.as_ref()), fault)
    }

    /// Resolves targets that must be known before the run. Reports the given problem for `pick = "leader"`.
    pub(super) fn static_targets(
        &mut self,
        here: &StepContext,
        nodes: Option<&At<Selectors>>,
        pick: Option<&At<String>>,
        (code, message): (&'static str, &str),
    ) -> Option<Targets> {
        let targets = self.resolve_targets(here, nodes, pick)?;
        if let Targets::Leader { .. } = targets {
            let at = pick.map_or(&here.key, |pick| &pick.at);
            let help = "pick a number of nodes, or list them in `nodes`";
            return self.reject(code, at, message, "not known until run time", help);
        }
        Some(targets)
    }

    /// Checks that each target's memory limit exceeds the total that concurrent faults may allocate.
    fn check_memory_fits(&mut self, memory: &At<String>, allocated: f64, targets: &Targets) -> Option<()> {
        if self.plan.network.attach.is_some() {
            let message = "cannot stress the memory of attached pods: their limits are unknown, and exceeding them \
                           would kill the nodes";
            let help = "remove `memory` and use `cpu`";
            return self.reject(code::STRESS, &memory.at, message, "not supported with `attach`", help);
        }
        let target_nodes: Nodes = targets
            .nodes()
            .iter()
            .filter_map(|name| self.plan.node_index(name))
            .collect();
        let others = |node: usize| -> f64 {
            let on = self
                .timeline
                .active_faults()
                .filter(|tracked| tracked.targets.contains(&node));
            let allocated = on.filter_map(|tracked| tracked.fault.kind.stressor());
            allocated
                .map(|Stress { memory, fill, .. }| {
                    bytes_to_f64(memory) + fill.map_or(0.0, |fill| bytes_to_f64(fill.size))
                })
                .sum()
        };
        let limit = |node: usize| {
            let limit = self.plan.network.nodes[node].resources.memory_limit.as_deref();
            limit.and_then(parse_quantity)
        };
        let unlimited: Nodes = target_nodes
            .iter()
            .copied()
            .filter(|node| limit(*node).is_none())
            .collect();
        if !unlimited.is_empty() {
            let message = format!(
                "memory stress requires a memory limit, but these nodes have none: {}",
                list(&self.names(&unlimited), 6)
            );
            let help = "set a limit on their group: `resources = { memory_limit = \"512Mi\" }`";
            return self.reject(
                code::STRESS,
                &memory.at,
                &message,
                "could exhaust the cluster node's memory",
                help,
            );
        }
        let full: Nodes = (target_nodes.iter().copied())
            .filter(|node| limit(*node).is_some_and(|limit| others(*node) + allocated >= limit))
            .collect();
        let Some(first) = full.first() else { return Some(()) };
        let most = self.plan.network.nodes[*first]
            .resources
            .memory_limit
            .clone()
            .unwrap_or_default();
        let before = others(*first);
        let earlier_note = if before > 0.0 {
            format!(
                " plus {} from earlier faults",
                trialnet_model::format_size(quantity_to_bytes(before))
            )
        } else {
            String::new()
        };
        let message = format!(
            "{}{earlier_note} leaves no memory for the node under its limit of {most}: {}",
            memory.value,
            list(&self.names(&full), 6)
        );
        let help = "reduce `memory` or raise `memory_limit`; to terminate the node, use `kill`";
        self.reject(code::STRESS, &memory.at, &message, "reaches the memory limit", help)
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a checked quantity is positive and far below 2^63"
)]
pub(super) fn quantity_to_bytes(quantity: f64) -> u64 {
    quantity.ceil() as u64
}

#[expect(clippy::cast_precision_loss, reason = "bytes of memory are below 2^52")]
fn bytes_to_f64(bytes: u64) -> f64 {
    bytes as f64
}
