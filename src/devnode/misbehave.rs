//! The misbehaviors that are enabled on a devnode.

use std::time::Duration;

use trialnet_model::fault::misbehave::{Misbehaviour, Spec, Value};

use crate::types::{Hash, digest};

/// The misbehaviors enabled on one node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Misbehaviours {
    specs: Vec<Spec>,
    /// The height of the node's last committed block, which decides whether a misbehavior with a start height is
    /// active.
    pub(crate) committed: u64,
}

impl Misbehaviours {
    /// Enables a misbehavior, replacing any of the same kind.
    pub(crate) fn set(&mut self, mut spec: Spec) {
        if matches!(spec.kind, Misbehaviour::WrongHash | Misbehaviour::WrongParent) {
            spec.at.get_or_insert(self.committed + 1);
        }
        self.specs.retain(|s| s.kind != spec.kind);
        self.specs.push(spec);
    }

    pub(crate) fn clear(&mut self) {
        self.specs.clear();
    }

    /// Returns all enabled misbehaviors, including those that have not started yet.
    pub(crate) fn list(&self) -> &[Spec] {
        &self.specs
    }

    /// Returns the misbehavior of this kind if it is enabled and has reached its start height.
    pub(crate) fn active(&self, kind: Misbehaviour) -> Option<&Spec> {
        let begun = |spec: &&Spec| spec.kind == kind && spec.at.is_none_or(|at| at <= self.committed);
        self.specs.iter().find(begun)
    }

    /// Returns whether a misbehavior of this kind is enabled and has reached its start height.
    pub(crate) fn is_active(&self, kind: Misbehaviour) -> bool {
        self.active(kind).is_some()
    }

    /// Returns the numeric argument of a misbehavior, such as 3 for `height-regression=3`; `None` if it is not active.
    pub(crate) fn count(&self, kind: Misbehaviour) -> Option<u64> {
        match self.active(kind)?.value {
            Value::Count(count) => Some(count),
            _ => None,
        }
    }

    /// Returns the duration argument of a misbehavior, such as the delay of `slow-disk`; `None` if it is not active.
    pub(crate) fn time(&self, kind: Misbehaviour) -> Option<Duration> {
        match self.active(kind)?.value {
            Value::Time(time) => Some(time),
            _ => None,
        }
    }

    /// Returns the text argument of a misbehavior, such as the chain ID of `wrong-chain`; `None` if it is not active.
    pub(crate) fn text(&self, kind: Misbehaviour) -> Option<&str> {
        match &self.active(kind)?.value {
            Value::Token(word) => Some(word),
            _ => None,
        }
    }

    /// Whether the misbehavior `kind` (`wrong-hash` or `wrong-parent`) falsifies the block at `height` in RPC
    /// responses.
    pub(crate) fn lies_about(&self, kind: Misbehaviour, height: u64) -> bool {
        self.specs.iter().any(|s| s.kind == kind && s.at == Some(height))
    }

    /// Returns whether the node reports a wrong application hash for this height.
    pub(crate) fn lies_about_app_hash(&self, height: u64) -> bool {
        let has_begun = |spec: &Spec| spec.at.is_none_or(|at| at <= height);
        self.specs
            .iter()
            .any(|s| s.kind == Misbehaviour::AppHash && has_begun(s))
    }

    /// Returns the height that the RPC reports: the committed height, lowered by the `height-regression` misbehavior.
    pub(crate) fn reported_height(&self) -> u64 {
        let blocks = self.count(Misbehaviour::HeightRegression);
        self.committed.saturating_sub(blocks.unwrap_or(0))
    }

    /// For the `deadlock` misbehavior: the positions of two validators in `genesis.json`. This node deadlocks if it
    /// loses its links to both at about the same time.
    pub(crate) fn deadlock_pair(&self) -> Option<(usize, usize)> {
        match self.active(Misbehaviour::Deadlock)?.value {
            Value::Pair(one, other) => Some((one, other)),
            _ => None,
        }
    }

    /// Applies the clock offset, if any, to a Unix time in milliseconds.
    pub(crate) fn clock(&self, now: u64) -> u64 {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        match self.active(Misbehaviour::Clock).map(|spec| &spec.value) {
            Some(Value::Shift(true, by)) => now.saturating_sub(millis(*by)),
            Some(Value::Shift(false, by)) => now.saturating_add(millis(*by)),
            _ => now,
        }
    }

    /// Returns the active misbehavior that corrupts RPC responses, such as `garbage`; `None` if there is none.
    pub(crate) fn response_fault(&self) -> Option<Misbehaviour> {
        let kinds = [
            Misbehaviour::Garbage,
            Misbehaviour::EndlessBody,
            Misbehaviour::HalfBody,
            Misbehaviour::WrongTypes,
            Misbehaviour::Redirect,
        ];
        kinds.into_iter().find(|kind| self.is_active(*kind))
    }

    /// Returns whether the `fork` misbehavior sends the peer with this name another block.
    pub(crate) fn is_victim(&self, name: &str) -> bool {
        let spec = self.active(Misbehaviour::Fork);
        spec.is_some_and(|spec| spec.peers.iter().any(|victim| victim == name))
    }

    /// Blocks the whole node for the `slow-disk` delay, like a synchronous write.
    pub(crate) fn wait_for_disk(&self) {
        if let Some(time) = self.time(Misbehaviour::SlowDisk) {
            std::thread::sleep(time);
        }
    }
}

/// Returns a false hash if `condition` holds, otherwise `hash`. The false hash is derived from `hash` and the label
/// `lie`, so all nodes with the same misbehavior agree on it.
pub(crate) fn falsify_if(condition: bool, lie: &str, hash: Hash) -> Hash {
    if condition { digest(lie, hash) } else { hash }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misbehaviors_start_at_their_height() {
        let mut set = Misbehaviours::default();
        set.set("height-regression=3@20".parse().unwrap());
        set.set("hang@20".parse().unwrap());
        set.committed = 19;
        assert_eq!(set.reported_height(), 19);
        assert!(!set.is_active(Misbehaviour::Hang));
        set.committed = 20;
        assert_eq!(set.reported_height(), 17);
        assert!(set.is_active(Misbehaviour::Hang));
        set.set("height-regression=1".parse().unwrap());
        assert_eq!(set.list().len(), 2);
        assert_eq!(set.reported_height(), 19);
        set.set("wrong-hash".parse().unwrap());
        let lies = |height| set.lies_about(Misbehaviour::WrongHash, height);
        assert!(lies(21) && !lies(20) && !lies(22));
        set.set("clock=-1s".parse().unwrap());
        assert_eq!(set.clock(5_000), 4_000);
        set.clear();
        assert_eq!(set.reported_height(), 20);
        assert_eq!(set.clock(5_000), 5_000);
    }
}
