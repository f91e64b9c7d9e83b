//! The descriptions of this backend's faults.

use trialnet_model::fault::Mechanism;

/// Returns how the local backend implements `mechanism`; `None` if it does not.
#[must_use]
pub const fn describe_mechanism(mechanism: Mechanism) -> Option<&'static str> {
    Some(match mechanism {
        Mechanism::Portable(description) => description,
        Mechanism::Signals => "the local supervisor (the process that owns the nodes) sends signals to the node",
        Mechanism::LinkRules | Mechanism::RateLimit => {
            "a TCP proxy on each link, run by the local supervisor (the process that owns the nodes)"
        }
        Mechanism::Fuse => {
            "a FUSE file system over the node's home directory, in a mount namespace of the node; needs /dev/fuse"
        }
        Mechanism::FileEdit => "the local supervisor modifies files in the home directory of a stopped node",
        Mechanism::Wipe => "the local supervisor deletes the data in the home directory of a stopped node",
        Mechanism::Snapshot => "the local supervisor copies a stopped node's data within its home directory",
        Mechanism::PacketRules
        | Mechanism::PacketQueue
        | Mechanism::Stressor
        | Mechanism::VolumeFill
        | Mechanism::Remount
        | Mechanism::PodRemoval
        | Mechanism::BlockedEviction
        | Mechanism::Drain
        | Mechanism::Cordon
        | Mechanism::ClusterNodeOutage
        | Mechanism::ApiOutage => return None,
    })
}
