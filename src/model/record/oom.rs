//! Decides whether an OOM kill in a container is a failure of the chain or of the infrastructure.

use std::collections::BTreeMap;

use itertools::Itertools as _;

use crate::error::{InfraCode, InfraError};
use crate::{StepId, Stress};

/// The circumstances of an OOM kill in a container.
#[derive(Clone, Copy, Debug)]
pub struct OomKill<'a> {
    /// The component that the container runs.
    pub component: &'a str,
    /// The container's declared memory limit, as a Kubernetes quantity.
    pub limit: Option<&'a str>,
}

impl OomKill<'_> {
    /// Describes the kill as the cause of an exit.
    #[must_use]
    pub fn cause(self) -> String {
        let component = self.component;
        match self.limit {
            Some(limit) => format!("OOMKilled: the container of {component} reached its `memory_limit` of {limit}"),
            None => format!("OOMKilled: the kernel killed {component}, which has no `memory_limit`"),
        }
    }

    /// Returns the infrastructure error, or `None` if the component reached its declared limit by itself. `stressors`
    /// are those that ran in the container, by fault ID.
    #[must_use]
    pub fn infra_error(self, stressors: &BTreeMap<StepId, Stress>) -> Option<InfraError> {
        let describe = |(fault, stress): (&StepId, &Stress)| match stress {
            Stress { memory: 1.., .. } => Some(format!("stress `{fault}`")),
            // The volume that it fills is in memory.
            Stress { fill: Some(_), .. } => Some(format!("disk_fill `{fault}`")),
            _ => None,
        };
        let faults = stressors.iter().filter_map(describe).join(" and ");
        let (message, help) = match self.limit {
            None => (
                self.cause(),
                "raise any limit that a patch or a LimitRange sets, or give the cluster nodes more memory",
            ),
            Some(_) if faults.is_empty() => return None,
            Some(_) => (
                format!("{} during {faults}", self.cause()),
                "let the fault use less memory, or raise `memory_limit`",
            ),
        };
        Some(InfraError::new(InfraCode::OutOfMemory, message).with_help(help))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_limit_that_the_node_reached_by_itself_is_its_own_failure() {
        let error = |limit, memory| {
            let stress = Stress {
                cpu: 1,
                memory,
                ..Stress::default()
            };
            OomKill {
                component: "app",
                limit,
            }
            .infra_error(&[("full".into(), stress)].into())
        };
        assert!(error(Some("64Mi"), 0).is_none());
        assert!(error(None, 0).is_some());
        assert_eq!(
            error(Some("64Mi"), 1).unwrap().message(),
            "OOMKilled: the container of app reached its `memory_limit` of 64Mi during stress `full`"
        );
    }
}
