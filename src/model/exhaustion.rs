//! The host resources that a run can exhaust, and the error messages that show it.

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

/// Parts of the error messages that the C library and language runtimes print when a resource is exhausted. The first
/// letter of a `strerror` message is omitted, because Go prints it in lower case.
pub const ERRORS: [(&str, Resource); 6] = [
    ("o space left on device", Resource::Disk),
    ("isk quota exceeded", Resource::Disk),
    ("oo many open files", Resource::FileDescriptors),
    ("No file descriptors available", Resource::FileDescriptors),
    ("annot allocate memory", Resource::Memory),
    ("runtime: out of memory", Resource::Memory),
];

impl Resource {
    /// The first line of `text` that reports an exhausted resource, with that resource.
    #[must_use]
    pub fn reported_in(text: &str) -> Option<(Self, &str)> {
        text.lines().find_map(|line| {
            let (_, resource) = ERRORS.iter().find(|(error, _)| line.contains(error))?;
            Some((*resource, line))
        })
    }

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
pub fn is_exhaustion(code: &str) -> bool {
    let resources = [Resource::Disk, Resource::FileDescriptors, Resource::Memory].map(Resource::code);
    (resources.iter().chain(&[InfraCode::Evicted])).any(|known| known.as_str() == code)
}
