//! The host resources that a run can exhaust.

use crate::codes::FindingCode;
use crate::codes::InfraCode;

/// A resource of the local host or of a cluster node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resource {
    /// The free space, quota or inodes of a file system.
    Disk,
    /// File descriptors of a process or of the system.
    FileDescriptors,
    /// RAM, of the host or within a container's memory limit.
    Memory,
}

impl Resource {
    /// Returns the code of the finding that reports that this resource is exhausted.
    #[must_use]
    pub const fn code(self) -> InfraCode {
        match self {
            Self::Disk => InfraCode::DiskFull,
            Self::FileDescriptors => InfraCode::OutOfFileDescriptors,
            Self::Memory => InfraCode::OutOfMemory,
        }
    }

    /// Returns the resource's name for messages.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Disk => "disk space or inodes",
            Self::FileDescriptors => "file descriptors",
            Self::Memory => "memory",
        }
    }
}

/// Returns whether the finding code `code` reports an exhausted resource. This includes `infra/evicted`, because the
/// kubelet evicts pods under disk or memory pressure.
#[must_use]
pub fn is_exhaustion(code: FindingCode) -> bool {
    let resources = [Resource::Disk, Resource::FileDescriptors, Resource::Memory].map(Resource::code);
    (resources.iter().chain(&[InfraCode::Evicted])).any(|known| code == FindingCode::Infra(*known))
}
