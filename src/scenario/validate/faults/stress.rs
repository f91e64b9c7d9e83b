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
        let targets: Nodes = step.net.plan.target_indices(fault.targets.nodes());
        let mut unlimited = Nodes::new();
        let mut tight = Nodes::new();
        let mut full = Nodes::new();
        for node in targets {
            let Some(limit) = memory_limit(step, node) else {
                unlimited.insert(node);
                continue;
            };
            let Some(limit) = Quantity::parse(limit) else { continue };
            let total = allocated_earlier(step, node).saturating_add(allocated(fault));
            let free = limit.bytes().saturating_sub(total);
            if free < MIN_FREE_MEMORY {
                tight.insert(node);
            }
            if free == 0 {
                full.insert(node);
            }
        }
        let (message, label, help) = if !unlimited.is_empty() {
            let names = step.net.list(&unlimited);
            (
                format!("memory stress requires a memory limit, but these nodes have none: {names}"),
                "could exhaust the cluster node's memory",
                "set a limit on their group: `resources = { memory_limit = \"512Mi\" }`",
            )
        } else if let Some(&first) = full.first() {
            let earlier = match allocated_earlier(step, first) {
                0 => String::new(),
                bytes => format!(" plus {} from earlier faults", format_size(bytes)),
            };
            let amount = &memory.value;
            let limit = memory_limit(step, first).unwrap_or_default();
            let names = step.net.list(&full);
            (
                format!("allocating {amount}{earlier} leaves no memory under the nodes' limit of {limit}: {names}"),
                "reaches the memory limit",
                "reduce `memory` or raise `memory_limit`; to terminate the node, use `kill`",
            )
        } else {
            if !tight.is_empty() {
                let room = format_size(MIN_FREE_MEMORY);
                let names = step.net.list(&tight);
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

fn memory_limit<'a>(step: &FaultStep<'a>, node: usize) -> Option<&'a str> {
    step.net.plan.resources(node).memory_limit.as_deref()
}

/// Returns the bytes of memory that a fault allocates on each target, including the contents of a filled volume.
fn allocated(fault: &Fault) -> u64 {
    let Some(stress) = fault.stressor() else { return 0 };
    stress.memory + stress.fill.map_or(0, |fill| fill.size)
}

/// Returns the bytes of memory that the active faults allocate on `node`.
fn allocated_earlier(step: &FaultStep<'_>, node: usize) -> u64 {
    step.timeline
        .active_faults()
        .filter(|tracked| tracked.targets.contains(&node))
        .map(|tracked| allocated(&tracked.fault))
        .fold(0, u64::saturating_add)
}

/// The memory that even a small node needs together with its supervisor.
const MIN_FREE_MEMORY: u64 = 32 << 20;

/// Maximum number of stressor threads per container.
const MAX_THREADS: u64 = 64;
