//! The misbehaviours that are enabled on a devnode.

use std::time::Duration;

use trialnet_model::misbehave::{Misbehaviour, Spec, Value};

/// The misbehaviors enabled on one node.
#[derive(Clone, Debug, Default)]
pub struct Misbehaviours {
    specs: Vec<Spec>,
}

impl Misbehaviours {
    /// Enables a misbehavior, replacing any of the same kind. `committed` is the node's current height.
    pub fn set(&mut self, mut spec: Spec, committed: u64) {
        if matches!(spec.kind, Misbehaviour::WrongHash | Misbehaviour::WrongParent) {
            spec.at.get_or_insert(committed + 1);
        }
        self.specs.retain(|s| s.kind != spec.kind);
        self.specs.push(spec);
    }

    /// Clears all misbehaviors.
    pub fn clear(&mut self) {
        self.specs.clear();
    }

    /// Returns all enabled misbehaviors, including those that have not started yet.
    pub fn list(&self) -> &[Spec] {
        &self.specs
    }

    /// Returns the spec of this kind if it is active at the `committed` height.
    pub fn active(&self, kind: Misbehaviour, committed: u64) -> Option<&Spec> {
        let begun = |spec: &&Spec| spec.kind == kind && spec.at.is_none_or(|at| at <= committed);
        self.specs.iter().find(begun)
    }

    /// Returns whether this kind is active at the `committed` height.
    pub fn is_active(&self, kind: Misbehaviour, committed: u64) -> bool {
        self.active(kind, committed).is_some()
    }

    /// Returns the count parameter of this kind if it is active.
    pub fn count(&self, kind: Misbehaviour, committed: u64) -> Option<u64> {
        match self.active(kind, committed)?.value {
            Value::Count(count) => Some(count),
            _ => None,
        }
    }

    /// Returns the duration parameter of this kind if it is active.
    pub fn time(&self, kind: Misbehaviour, committed: u64) -> Option<Duration> {
        match self.active(kind, committed)?.value {
            Value::Time(time) => Some(time),
            _ => None,
        }
    }

    /// Returns the text parameter of this kind if it is active.
    pub fn text(&self, kind: Misbehaviour, committed: u64) -> Option<&str> {
        match &self.active(kind, committed)?.value {
            Value::Token(word) => Some(word),
            _ => None,
        }
    }

    /// Returns whether the node reports a wrong hash or parent for this height.
    pub fn lies_about(&self, kind: Misbehaviour, height: u64) -> bool {
        self.specs.iter().any(|s| s.kind == kind && s.at == Some(height))
    }

    /// Returns the height to report instead of the real one.
    pub fn reported_height(&self, committed: u64) -> u64 {
        let blocks = self.count(Misbehaviour::HeightRegression, committed);
        committed.saturating_sub(blocks.unwrap_or(0))
    }

    /// Returns the two validators whose crashes within a second deadlock this node.
    pub fn deadlock_pair(&self, committed: u64) -> Option<(usize, usize)> {
        match self.active(Misbehaviour::Deadlock, committed)?.value {
            Value::Pair(one, other) => Some((one, other)),
            _ => None,
        }
    }

    /// Applies the clock offset, if any, to a Unix time in milliseconds.
    pub fn clock(&self, now: u64, committed: u64) -> u64 {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        match self.active(Misbehaviour::Clock, committed).map(|spec| &spec.value) {
            Some(Value::Shift(true, by)) => now.saturating_sub(millis(*by)),
            Some(Value::Shift(false, by)) => now.saturating_add(millis(*by)),
            _ => now,
        }
    }

    /// Returns the active misbehavior, if any, that replaces RPC responses with invalid ones.
    pub fn response_fault(&self, committed: u64) -> Option<Misbehaviour> {
        let kinds = [
            Misbehaviour::Garbage,
            Misbehaviour::EndlessBody,
            Misbehaviour::HalfBody,
            Misbehaviour::WrongTypes,
            Misbehaviour::Redirect,
        ];
        kinds.into_iter().find(|kind| self.is_active(*kind, committed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misbehaviors_start_at_their_height() {
        let mut set = Misbehaviours::default();
        set.set("height-regression=3@20".parse().unwrap(), 0);
        set.set("hang@5".parse().unwrap(), 0);
        assert_eq!(set.reported_height(19), 19);
        assert_eq!(set.reported_height(20), 17);
        assert!(!set.is_active(Misbehaviour::Hang, 4));
        assert!(set.is_active(Misbehaviour::Hang, 5));
        set.set("height-regression=1".parse().unwrap(), 20);
        assert_eq!(set.list().len(), 2);
        assert_eq!(set.reported_height(2), 1);
        set.set("wrong-hash".parse().unwrap(), 7);
        let lies = |height| set.lies_about(Misbehaviour::WrongHash, height);
        assert!(lies(8) && !lies(7) && !lies(9));
        set.set("clock=-1s".parse().unwrap(), 7);
        assert_eq!(set.clock(5_000, 7), 4_000);
        set.clear();
        assert_eq!(set.reported_height(20), 20);
        assert_eq!(set.clock(5_000, 7), 5_000);
    }
}
