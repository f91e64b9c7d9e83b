//! The misbehaviours that are enabled on a devnode.

use std::time::Duration;

use trialnet_model::misbehave::{Misbehaviour, Spec, Value};

/// The misbehaviours of one node, asked by the parts that would otherwise behave.
#[derive(Clone, Debug, Default)]
pub struct Misbehaviours {
    specs: Vec<Spec>,
}

impl Misbehaviours {
    /// Adds one; of its kind it is then the only one. `committed` is the node's height now.
    pub fn set(&mut self, mut spec: Spec, committed: u64) {
        if matches!(spec.what, Misbehaviour::WrongHash | Misbehaviour::WrongParent) {
            spec.at.get_or_insert(committed + 1);
        }
        self.specs.retain(|s| s.what != spec.what);
        self.specs.push(spec);
    }

    /// Behave from now on.
    pub fn clear(&mut self) {
        self.specs.clear();
    }

    /// What is set, in effect or not yet.
    pub fn list(&self) -> &[Spec] {
        &self.specs
    }

    /// The one of this kind, when it has begun for a node that has committed this height.
    pub fn active(&self, kind: Misbehaviour, committed: u64) -> Option<&Spec> {
        let begun = |spec: &&Spec| spec.what == kind && spec.at.is_none_or(|at| at <= committed);
        self.specs.iter().find(begun)
    }

    /// Whether one of this kind has begun, for a node that has committed this height.
    pub fn is(&self, kind: Misbehaviour, committed: u64) -> bool {
        self.active(kind, committed).is_some()
    }

    /// The number that this kind has, once it has begun.
    pub fn count(&self, kind: Misbehaviour, committed: u64) -> Option<u64> {
        match self.active(kind, committed)?.value {
            Value::Count(count) => Some(count),
            _ => None,
        }
    }

    /// The duration that this kind has, once it has begun.
    pub fn time(&self, kind: Misbehaviour, committed: u64) -> Option<Duration> {
        match self.active(kind, committed)?.value {
            Value::Time(time) => Some(time),
            _ => None,
        }
    }

    /// The word that this kind has, once it has begun.
    pub fn word(&self, kind: Misbehaviour, committed: u64) -> Option<&str> {
        match &self.active(kind, committed)?.value {
            Value::Word(word) => Some(word),
            _ => None,
        }
    }

    /// Whether to lie about this one height, in its hash or its parent.
    pub fn lies_about(&self, kind: Misbehaviour, height: u64) -> bool {
        self.specs.iter().any(|s| s.what == kind && s.at == Some(height))
    }

    /// The height to report instead of the true one.
    pub fn reported_height(&self, committed: u64) -> u64 {
        let blocks = self.count(Misbehaviour::GoBack, committed);
        committed.saturating_sub(blocks.unwrap_or(0))
    }

    /// The two validators whose crashes within a second stop this node.
    pub fn deadlock_pair(&self, committed: u64) -> Option<(usize, usize)> {
        match self.active(Misbehaviour::Deadlock, committed)?.value {
            Value::Pair(one, other) => Some((one, other)),
            _ => None,
        }
    }

    /// The time in milliseconds since 1970 for a node whose clock is off.
    pub fn clock(&self, now: u64, committed: u64) -> u64 {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        match self.active(Misbehaviour::Clock, committed).map(|spec| &spec.value) {
            Some(Value::Shift(true, by)) => now.saturating_sub(millis(*by)),
            Some(Value::Shift(false, by)) => now.saturating_add(millis(*by)),
            _ => now,
        }
    }

    /// What comes in place of an answer of the RPC.
    pub fn nonsense(&self, committed: u64) -> Option<Misbehaviour> {
        let ways = [
            Misbehaviour::Garbage,
            Misbehaviour::EndlessBody,
            Misbehaviour::HalfBody,
            Misbehaviour::WrongTypes,
            Misbehaviour::Redirect,
        ];
        ways.into_iter().find(|way| self.is(*way, committed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn they_begin_at_their_height() {
        let mut set = Misbehaviours::default();
        set.set("go-back=3@20".parse().unwrap(), 0);
        set.set("hang@5".parse().unwrap(), 0);
        assert_eq!(set.reported_height(19), 19);
        assert_eq!(set.reported_height(20), 17);
        assert!(!set.is(Misbehaviour::Hang, 4));
        assert!(set.is(Misbehaviour::Hang, 5));
        set.set("go-back=1".parse().unwrap(), 20);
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
