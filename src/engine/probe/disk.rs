//! Probes of a node's disk I/O. They use files in the node's home, through the same mount as the node.

use trialnet_model::fault::disk::{DiskFault, SYNCED_MARKER, UNSYNCED_MARKER, combined_effect};
use trialnet_model::record::evidence::Evidence;
use trialnet_model::{Ms, NodeName};

use super::{ProbeFailure, Probed, Prober};

/// How many failures must be expected for their absence to be conclusive. Chance explains it once in e¹⁰ attempts.
const EXPECTED_FAILURES: u32 = 10;

impl Prober {
    /// Checks that each operation of `fault` is delayed, or fails at times.
    pub(crate) async fn check_disk_fault(&self, node: &NodeName, fault: &DiskFault) -> Probed {
        let mut all = Vec::new();
        for &operation in &fault.operations {
            let sample = self.ops.disks()?.probe_disk(node, operation).await?;
            let is_too_fast = sample.fastest < fault.latency;
            let missing_failures = match fault.error {
                Some((_, percent)) if sample.failures == 0 => Some(sample.attempts * u32::from(percent) / 100),
                _ => None,
            };
            let evidence = Evidence::DiskIo {
                node: node.to_owned(),
                operation,
                sample,
            };
            if is_too_fast || missing_failures >= Some(EXPECTED_FAILURES) {
                return Err(ProbeFailure::mismatch(evidence.to_string()));
            } else if missing_failures.is_some() {
                return Err(ProbeFailure::inconclusive(evidence.to_string()));
            }
            all.push(evidence);
        }
        Ok(all)
    }

    /// Checks that the active `fault` has delayed or failed one of the node's own operations.
    pub(crate) async fn check_disk_affected(&self, node: &NodeName, fault: &DiskFault) -> Result<(), ProbeFailure> {
        if self.ops.disks()?.disk_activity(node).await?.affected_by.contains(fault) {
            return Ok(());
        }
        Err(ProbeFailure::certain(format!(
            "the fault affected no file operation of {node}; check that the node keeps its data in its home, and uses \
             it during the fault"
        )))
    }

    /// Checks that the operations of the reverted `fault` have only the delays and errors of the `others`.
    pub(crate) async fn check_disk_healed(&self, node: &NodeName, fault: &DiskFault, others: &[DiskFault]) -> Probed {
        let mut all = Vec::new();
        for &operation in &fault.operations {
            let sample = self.ops.disks()?.probe_disk(node, operation).await?;
            let (latency, errors) = combined_effect(others, operation);
            let is_slow = fault.latency > Ms(0) && sample.fastest >= latency + fault.latency;
            let error = (errors.is_empty() && sample.failures > 0).then(|| format!(": {}", sample.error));
            let evidence = Evidence::DiskIo {
                node: node.to_owned(),
                operation,
                sample,
            };
            if is_slow || error.is_some() {
                return Err(ProbeFailure::mismatch(format!(
                    "{evidence}{}",
                    error.unwrap_or_default()
                )));
            }
            all.push(evidence);
        }
        Ok(all)
    }

    /// Checks that a power loss has emptied the marker file that was not synced, and has spared the other.
    /// The node must have written to the same disk. It need not lose anything, because it may sync every write.
    pub(crate) async fn check_markers(&self, node: &NodeName) -> Probed {
        for (marker, must_survive) in [(SYNCED_MARKER, true), (UNSYNCED_MARKER, false)] {
            let size = self
                .ops
                .volumes()?
                .digests(node, marker)
                .await?
                .first()
                .map(|file| file.size);
            if size.map(|size| size > 0) != Some(must_survive) {
                let state = size.map_or("is missing".to_owned(), |size| format!("has {size} bytes"));
                return Err(ProbeFailure::certain(format!(
                    "the test file {marker} of {node} {state}"
                )));
            }
        }
        if !self.ops.disks()?.disk_activity(node).await?.has_written {
            return Err(ProbeFailure::certain(format!(
                "{node} has written no file in its home, so the power loss could not affect its data"
            )));
        }
        Ok(vec![Evidence::DiscardedWrites { node: node.to_owned() }])
    }
}
