//! The list that `trialnet faults` prints.

use trialnet_chain::ChainSet;
use trialnet_model::capability::{Need, need};
use trialnet_model::fault::Mechanism;

use crate::fault_text;

/// One way to disrupt a network.
#[derive(Clone, Debug)]
pub struct FaultEntry {
    /// The text with which a step selects it, which begins with the step's key.
    pub step: String,
    /// The needs that its targets must meet.
    pub needs: &'static [Need],
    /// How it is injected.
    pub mechanism: Mechanism,
    /// How trialnet verifies that it took effect.
    pub verification: &'static str,
}

/// Returns an entry for each example of each fault type, which describes the fault's last primitive. Entries for the
/// options of faults, and for the disruptive steps that are not faults, follow.
#[must_use]
pub fn entries(chains: &'static ChainSet) -> Vec<FaultEntry> {
    let faults = fault_text::examples(chains).into_iter().filter_map(|(step, fault)| {
        let disruption = fault.disruptions.last()?;
        let (mechanism, verification) = disruption.mechanism_and_verification();
        Some(FaultEntry {
            step,
            needs: disruption.needs(),
            mechanism,
            verification,
        })
    });
    faults.chain(other_entries()).collect()
}

fn other_entries() -> [FaultEntry; 6] {
    [
        FaultEntry {
            step: "every = \"6s\", times = 4: repeats most faults above, for example for a flapping link or a \
                   crash loop"
                .to_owned(),
            needs: &[],
            mechanism: Mechanism::Portable(
                "the fault is injected again at fixed intervals after it first takes effect",
            ),
            verification: "each repetition's effect and revert are verified separately",
        },
        FaultEntry {
            step: "corrupt_files".to_owned(),
            needs: &[],
            mechanism: Mechanism::FileEdit,
            verification: "a separate process confirms that the file's digest changed; the change is never reverted",
        },
        FaultEntry {
            step: "wipe = true, with kill, stop or restart".to_owned(),
            needs: &[],
            mechanism: Mechanism::Wipe,
            verification: "the process is gone or replaced; the node may then report a lower height, and its data is \
                           never restored",
        },
        FaultEntry {
            step: "snapshot, restore".to_owned(),
            needs: &[],
            mechanism: Mechanism::Snapshot,
            verification: "the node's signing state file is back to its earlier content",
        },
        FaultEntry {
            step: "kill, method = \"evict\", or drain, with expect_blocked = true".to_owned(),
            needs: &[need::REMOVE_POD],
            mechanism: Mechanism::BlockedEviction,
            verification: "repeated eviction requests are rejected",
        },
        FaultEntry {
            step: "api_outage".to_owned(),
            needs: &[need::CLUSTER],
            mechanism: Mechanism::ApiOutage,
            verification: "the API server stops responding, then responds again",
        },
    ]
}
