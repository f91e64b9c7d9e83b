//! The `disk_delay` and `disk_errors` faults.

use trialnet_model::fault::disk::{DiskError, DiskFault, DiskOperation};

use super::prelude::*;

tables! {
    /// Delays the operations of running nodes on the files in their home directory.
    DiskDelay "`disk_delay`" = "latency" {
        /// The time that each operation waits, from 1ms to 2s.
        latency: Ms = required,
        /// The operations to delay. Default: all.
        operations: Vec<At<DiskOperation>>,
    }

    /// Makes the operations of running nodes on the files in their home directory fail. A node that exits is started
    /// again by the revert.
    DiskErrors "`disk_errors`" = "percent" {
        /// Percentage of operations that fail, from 1 to 100. Default: 100.
        percent: u64,
        /// The error that a failed operation returns. Default: "EIO".
        error: DiskError,
        /// The operations that fail. Default: all.
        operations: Vec<At<DiskOperation>>,
    }
}

keywords!(impl DiskOperation, DiskError);

inventory::submit!(FaultType {
    shared_keys: &["nodes", "pick", "for", "every", "times"],
    examples: &[r#"latency = "50ms", operations = ["sync"], nodes = "validator-0", for = "5s""#],
    variants: &[r#"latency = "5ms""#],
    ..FaultType::new::<DiskDelay>()
});

inventory::submit!(FaultType {
    shared_keys: &["nodes", "pick", "for", "every", "times"],
    examples: &[r#"percent = 20, nodes = "validator-0", for = "5s""#],
    variants: &[
        r#"operations = ["sync"]"#,
        r#"operations = ["write"], error = "ENOSPC""#
    ],
    ..FaultType::new::<DiskErrors>()
});

impl FaultTable for DiskDelay {
    fn lower(&self, _: &FaultStep<'_>, out: &mut Reporter<'_>) -> Option<Lowered> {
        let latency = out.duration_in_range(&self.latency, Ms(1), Ms::secs(2))?;
        let (operations, names) = select_operations(self.operations.as_ref(), out)?;
        let fault = DiskFault {
            operations,
            latency,
            error: None,
        };
        Some(Lowered::new(
            Disruption::DiskIo(fault),
            format!("delay disk {names} of {{targets}} by {latency}"),
        ))
    }
}

impl FaultTable for DiskErrors {
    fn lower(&self, _: &FaultStep<'_>, out: &mut Reporter<'_>) -> Option<Lowered> {
        let percent = self
            .percent
            .as_ref()
            .map_or(Some(100), |percent| out.number_in_range(percent, "percent", 1, 100))?;
        let error = self.error.value().unwrap_or(DiskError::Io);
        let (operations, names) = select_operations(self.operations.as_ref(), out)?;
        let description = format!(
            "fail {percent} % of disk {names} of {{targets}} with {}",
            error.as_str()
        );
        let fault = DiskFault {
            operations,
            latency: Ms(0),
            error: Some((error, percent as u8)),
        };
        Some(Lowered::new(Disruption::DiskIo(fault), description))
    }
}

/// Returns the operations of a fault, and their names for its description.
fn select_operations(
    given: Option<&At<Vec<At<DiskOperation>>>>,
    out: &mut Reporter<'_>,
) -> Option<(Vec<DiskOperation>, String)> {
    let mut operations = vec![DiskOperation::Read, DiskOperation::Write, DiskOperation::Sync];
    let Some(given) = given else {
        return Some((operations, "operations".to_owned()));
    };
    if given.is_empty() {
        let help = "list \"read\", \"write\" or \"sync\", or omit the key for all three";
        return out.reject(code::NO_EFFECT, &given.at, "`operations` is empty", "no effect", help);
    }
    operations.retain(|operation| given.iter().any(|listed| listed.value == *operation));
    let names: Vec<String> = operations
        .iter()
        .map(|operation| format!("{}s", operation.as_str()))
        .collect();
    Some((operations, names.join(" and ")))
}
