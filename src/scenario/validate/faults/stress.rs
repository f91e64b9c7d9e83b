//! The `stress` fault.

use trialnet_model::kubernetes::quantity::Quantity;

use super::prelude::*;
use crate::diag::Problem;
use crate::validate::network::kubernetes::check_quantity;

tables! {
    /// Consumes CPU or memory in each container of the target nodes, subject to the container's limits. Set `cpu`,
    /// `memory`, or both. Requires a backend with resource limits.
    Stress "`stress`" = "cpu" {
        /// Number of busy threads, from 1 to 64.
        cpu: u64,
        /// Memory to allocate, as a Kubernetes quantity such as "128Mi". Must be less than the nodes'
        /// `memory_limit`.
        memory: String,
    }
}

inventory::submit!(FaultType {
    shared_keys: &["nodes", "pick", "for", "every", "times", "on_restart"],
    examples: &[
        r#"cpu = 2, nodes = "validator-0", for = "5s""#,
        r#"cpu = 2, memory = "128Mi", nodes = "validator-0", for = "5s""#
    ],
    in_schedules: false,
    ..FaultType::new::<Stress>()
});

impl FaultTable for Stress {
    fn lower(&self, step: &FaultStep<'_>, out: &mut Reporter<'_>) -> Option<Lowered> {
        if !step.has("cpu") && !step.has("memory") {
            let message = "`stress` requires `cpu` or `memory`";
            let help =
                "set the number of busy threads (`cpu = 2`), the memory to allocate (`memory = \"128Mi\"`), or both";
            return out.reject(code::STRESS, step.span(), message, "missing `cpu` or `memory`", help);
        }
        let cpu = u32::try_from(out.number_or(&self.cpu, "cpu", 1..=MAX_THREADS, 0)?).ok()?;
        let memory = match &self.memory {
            Some(memory) => check_quantity(memory, "`memory`", Quantity::mebibytes(1), out)?.bytes(),
            None => 0,
        };
        let threads = (cpu > 0).then(|| trialnet_model::count(cpu, "thread"));
        let size = (memory > 0).then(|| format!("{} of memory", format_size(memory)));
        let load: Vec<String> = threads.into_iter().chain(size).collect();
        let description = format!("stress {{targets}} with {}", load.join(" and "));
        // If both are missing, the parser has reported an invalid value.
        (!load.is_empty()).then(|| Lowered::new(Disruption::Stress { cpu, memory }, description))
    }

    /// Checks that each target's memory limit exceeds the memory that this fault and other active faults may allocate.
    fn check(&self, step: &FaultStep<'_>, fault: &Fault, out: &mut Reporter<'_>) {
        let Some(memory) = &self.memory else { return };
        let allocated = |fault: &Fault| {
            fault
                .stressor()
                .map_or(0, |stress| stress.memory + stress.fill.map_or(0, |fill| fill.size))
        };
        let by_others = |node: usize| -> u64 {
            let active = step
                .timeline
                .active_faults()
                .filter(|tracked| tracked.targets.contains(&node));
            active
                .map(|tracked| allocated(&tracked.fault))
                .fold(0, u64::saturating_add)
        };
        let limit = |node: usize| step.net.plan.resources(node).memory_limit.as_deref();
        let leaves_less_than = |node: &usize, room: u64| {
            let total = by_others(*node).saturating_add(allocated(fault));
            limit(*node)
                .and_then(Quantity::parse)
                .is_some_and(|limit| limit.bytes().saturating_sub(total) < room)
        };
        let targets: Nodes = step.net.plan.target_indices(fault.targets.nodes());
        let unlimited: Nodes = targets.iter().copied().filter(|node| limit(*node).is_none()).collect();
        let tight: Nodes = targets
            .into_iter()
            .filter(|node| leaves_less_than(node, MIN_FREE_MEMORY))
            .collect();
        let full: Nodes = tight.iter().copied().filter(|node| leaves_less_than(node, 1)).collect();
        let (message, label, help) = if !unlimited.is_empty() {
            let names = step.net.list(&unlimited);
            (
                format!("memory stress requires a memory limit, but these nodes have none: {names}"),
                "could exhaust the cluster node's memory",
                "set a limit on their group: `resources = { memory_limit = \"512Mi\" }`",
            )
        } else if let Some(&first) = full.first() {
            let earlier = match by_others(first) {
                0 => String::new(),
                bytes => format!(" plus {} from earlier faults", format_size(bytes)),
            };
            let (amount, limit, names) = (&memory.value, limit(first).unwrap_or_default(), step.net.list(&full));
            (
                format!("allocating {amount}{earlier} leaves no memory under the nodes' limit of {limit}: {names}"),
                "reaches the memory limit",
                "reduce `memory` or raise `memory_limit`; to terminate the node, use `kill`",
            )
        } else {
            if !tight.is_empty() {
                let (room, names) = (format_size(MIN_FREE_MEMORY), step.net.list(&tight));
                let message =
                    format!("less than {room} of `memory_limit` is left for the node and its supervisor: {names}");
                let problem = Problem::new(code::STRESS, &memory.at, message).label("may cause an OOM kill");
                out.warn(problem.help("reduce `memory` or raise `memory_limit`"));
            }
            return;
        };
        out.report(code::STRESS, &memory.at, message, label, help);
    }
}

/// The memory that even a small node needs together with its supervisor.
const MIN_FREE_MEMORY: u64 = 32 << 20;

/// Maximum number of stressor threads per container.
const MAX_THREADS: u64 = 64;
