//! Stores the values that nodes report for each key, such as the hash at each height.
//!
//! While the nodes agree, only one value and one bit per node are stored for each key. Full headers are kept only for
//! recent heights. In a very long run, only evenly spaced older heights are kept.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeBounds;

use trialnet_model::record::Header;
use trialnet_model::{Ms, StepId};

use crate::view::nodes::NodeId;

/// The number of recent heights whose headers are kept.
const KEEP_HEADERS: u64 = 1000;

/// The most rows of a table. At this number, it keeps the highest half, and at most half as many of the others.
pub(crate) const MAX_ROWS: usize = 200_000;

/// The number of conflicting heights that are kept with full evidence. Further conflicts are only counted.
const KEEP_CONFLICTS: usize = 64;

/// A bit set of nodes.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeSet(Vec<u64>);

impl NodeSet {
    fn insert(&mut self, node: NodeId) {
        let node = node.index();
        self.0.resize(self.0.len().max(node / 64 + 1), 0);
        self.0[node / 64] |= 1 << (node % 64);
    }

    fn remove(&mut self, node: NodeId) {
        let node = node.index();
        if let Some(word) = self.0.get_mut(node / 64) {
            *word &= !(1 << (node % 64));
        }
    }

    pub(crate) fn contains(&self, node: NodeId) -> bool {
        let node = node.index();
        self.0.get(node / 64).is_some_and(|word| word & (1 << (node % 64)) != 0)
    }

    pub(crate) fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = NodeId> + '_ {
        (0..self.0.len() * 64)
            .map(NodeId::from_index)
            .filter(|node| self.contains(*node))
    }
}

/// The nodes that reported the same hash for a height.
#[derive(Clone, Debug)]
pub(crate) struct Group {
    pub(crate) hash: Box<str>,
    pub(crate) members: NodeSet,
    /// The header with this hash, if any node reported it.
    pub(crate) header: Option<Box<Header>>,
}

impl Group {
    /// Creates an empty group for `hash`.
    fn new(hash: &str) -> Self {
        Self {
            hash: hash.into(),
            members: NodeSet::default(),
            header: None,
        }
    }

    /// Ranks how likely this group's hash is correct: by the group's size, and then by having no node in `suspects`.
    pub(crate) fn rank(&self, suspects: &BTreeSet<NodeId>) -> (usize, bool) {
        let is_trusted = !self.members.iter().any(|node| suspects.contains(&node));
        (self.members.len(), is_trusted)
    }

    fn add(&mut self, node: NodeId, header: Option<&Header>) {
        self.members.insert(node);
        if self.header.is_none() {
            self.header = header.cloned().map(Box::new);
        }
    }
}

/// A height with more than one reported hash.
#[derive(Clone, Debug)]
pub(crate) struct Conflict {
    pub(crate) since: Ms,
    /// The IDs of the faults that were active when the conflict arose; `None` until the judge has filled them in.
    pub(crate) faults: Option<Vec<StepId>>,
    /// The nodes grouped by the hash that they reported, in order of first observation.
    pub(crate) groups: Vec<Group>,
    /// By node: the index in `groups` of the hash that it reported last.
    last: BTreeMap<NodeId, usize>,
}

/// The result of comparing a reported hash with the known ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HashMatch {
    /// The hash equals the other hashes reported for its height, or is the first one reported.
    Agrees,
    /// The hash differs from another node's.
    Differs,
    /// The hash differs from the one that the same node reported earlier.
    Changed {
        /// The hash that the node reported before for the same height.
        previous: String,
    },
}

/// The values of one kind that the nodes reported for each key, which is a height for blocks and states.
#[derive(Clone, Debug, Default)]
pub(crate) struct AgreementTable {
    /// By height: the first hash that was reported, and every node that reported the height, even with another hash.
    rows: BTreeMap<u64, Group>,
    /// Heights with more than one hash.
    pub(crate) conflicts: BTreeMap<u64, Conflict>,
    /// The number of conflicting hashes that were counted but not stored, because [`KEEP_CONFLICTS`] was reached.
    pub(crate) overflow: u64,
    /// The height below which only some rows are kept.
    thinned_below: u64,
    /// How many of the heights below `thinned_below` two nodes had reported when their rows were thinned out.
    thinned_compared: u64,
}

impl AgreementTable {
    /// Records that `node` reported `hash` for `height`.
    pub(crate) fn insert(
        &mut self,
        node: NodeId,
        height: u64,
        hash: &str,
        header: Option<&Header>,
        at: Ms,
    ) -> HashMatch {
        if let Some(conflict) = self.conflicts.get_mut(&height) {
            let comparison = conflict.insert(node, hash, header);
            self.mark_reported(node, height);
            return comparison;
        }
        if self.rows.len() >= MAX_ROWS {
            self.thin_out();
        }
        // Each new height ages out the header of one old height.
        if !self.rows.contains_key(&height)
            && let Some(old) = height.checked_sub(KEEP_HEADERS).and_then(|old| self.rows.get_mut(&old))
        {
            old.header = None;
        }
        let row = self.rows.entry(height).or_insert_with(|| Group::new(hash));
        if *row.hash == *hash {
            row.add(node, header);
            return HashMatch::Agrees;
        }
        let result = if row.members.contains(node) {
            HashMatch::Changed {
                previous: row.hash.to_string(),
            }
        } else {
            HashMatch::Differs
        };
        if self.conflicts.len() < KEEP_CONFLICTS {
            let mut conflict = Conflict {
                since: at,
                faults: None,
                groups: vec![row.clone()],
                last: row.members.iter().map(|member| (member, 0)).collect(),
            };
            conflict.insert(node, hash, header);
            self.conflicts.insert(height, conflict);
            self.mark_reported(node, height);
        } else {
            // Do not mark the node: it would count as agreeing with the others.
            self.overflow += 1;
        }
        result
    }

    /// Removes the lower half of the rows, except those with a conflict and the multiples of a power of two.
    fn thin_out(&mut self) {
        let Some(&middle) = self.rows.keys().nth(MAX_ROWS / 2) else {
            return;
        };
        if middle > self.thinned_below {
            let rows = self.rows.range(self.thinned_below..middle);
            self.thinned_compared += rows.filter(|(_, row)| row.members.len() >= 2).count() as u64;
            self.thinned_below = middle;
        }
        let mut spacing = 1;
        while self.rows.len() > MAX_ROWS / 4 * 3 {
            spacing *= 2;
            self.rows.retain(|height, _| {
                *height >= middle || height.is_multiple_of(spacing) || self.conflicts.contains_key(height)
            });
        }
    }

    /// Discards the hashes that `node` has reported from the height `first` on. A conflict ends if the other nodes
    /// agree.
    pub(crate) fn forget(&mut self, node: NodeId, first: u64) {
        for (_, row) in self.rows.range_mut(first..) {
            row.members.remove(node);
        }
        // Rebuild each disputed height from the last reports of the other nodes.
        for (height, conflict) in self.conflicts.split_off(&first) {
            self.rows.remove(&height);
            let others = conflict.last.iter().filter(|(other, _)| **other != node);
            // The nodes of the first group come first, so that a remaining conflict keeps its order.
            let mut reports: Vec<_> = others.map(|(other, group)| (*group, *other)).collect();
            reports.sort_unstable();
            for (group, other) in reports {
                let Group { hash, header, .. } = &conflict.groups[group];
                self.insert(other, height, hash, header.as_deref(), conflict.since);
            }
        }
        self.rows.retain(|_, row| row.members.len() > 0);
    }

    /// Records that `node` has reported some hash for `height`. A height counts as compared once two nodes have.
    fn mark_reported(&mut self, node: NodeId, height: u64) {
        if let Some(row) = self.rows.get_mut(&height) {
            row.members.insert(node);
        }
    }

    /// Returns the hash that `node` last reported for `height`.
    pub(crate) fn hash_from(&self, node: NodeId, height: u64) -> Option<&str> {
        if let Some(conflict) = self.conflicts.get(&height) {
            return conflict.last.get(&node).map(|&at| &*conflict.groups[at].hash);
        }
        let row = self.rows.get(&height)?;
        row.members.contains(node).then_some(&*row.hash)
    }

    /// Returns the highest height below `height` that `node` has reported, with its hash.
    pub(crate) fn highest_below(&self, node: NodeId, height: u64) -> Option<(u64, &str)> {
        let mut lower = self.rows.range(..height).rev();
        lower.find_map(|(height, _)| Some((*height, self.hash_from(node, *height)?)))
    }

    /// Returns the heights up to `last` for which only one hash was reported, each with that hash, in ascending order.
    pub(crate) fn undisputed(&self, last: u64) -> impl Iterator<Item = (u64, &str)> {
        let rows = self.rows.range(..=last);
        rows.filter(|(height, _)| !self.conflicts.contains_key(height))
            .map(|(height, row)| (*height, &*row.hash))
    }

    /// Returns the number of nodes that reported `height`.
    pub(crate) fn reporter_count(&self, height: u64) -> usize {
        self.rows.get(&height).map_or(0, |row| row.members.len())
    }

    /// Counts the heights that at least two nodes reported, in a range that begins no later than the run.
    pub(crate) fn count_compared(&self, heights: impl RangeBounds<u64>) -> u64 {
        let rows = self
            .rows
            .range(heights)
            .filter(|(height, _)| **height >= self.thinned_below);
        self.thinned_compared + rows.filter(|(_, row)| row.members.len() >= 2).count() as u64
    }

    /// Whether `node` and another node have both reported some height from `from` on.
    pub(crate) fn is_compared_from(&self, node: NodeId, from: u64) -> bool {
        self.rows
            .range(from..)
            .any(|(_, row)| row.members.contains(node) && row.members.len() >= 2)
    }
}

impl Conflict {
    fn insert(&mut self, node: NodeId, hash: &str, header: Option<&Header>) -> HashMatch {
        let at = match self.groups.iter().position(|group| *group.hash == *hash) {
            Some(at) => at,
            None => {
                self.groups.push(Group::new(hash));
                self.groups.len() - 1
            }
        };
        self.groups[at].add(node, header);
        match self.last.insert(node, at) {
            Some(before) if before != at => HashMatch::Changed {
                previous: self.groups[before].hash.to_string(),
            },
            Some(_) => HashMatch::Agrees,
            None => HashMatch::Differs,
        }
    }

    /// Whether nodes differ from each other, as opposed to nodes that have all changed their hash in the same way.
    pub(crate) fn is_between_nodes(&self) -> bool {
        let all_reported_every_hash = self.groups.iter().all(|group| group.members.len() == self.last.len());
        let all_ended_at_one_hash = self.last.values().min() == self.last.values().max();
        !(all_reported_every_hash && all_ended_at_one_hash)
    }

    /// Whether the largest groups are the same size, so that the conflict does not show which nodes are wrong.
    pub(crate) fn is_tied(&self) -> bool {
        let sizes = self.groups.iter().map(|group| group.members.len());
        let largest = sizes.clone().max();
        sizes.filter(|size| Some(*size) == largest).count() > 1
    }

    /// Returns the first group with the highest [`Group::rank`], and the remaining groups.
    pub(crate) fn split_majority(&self, suspects: &BTreeSet<NodeId>) -> (&Group, Vec<&Group>) {
        let mut groups: Vec<&Group> = self.groups.iter().collect();
        let majority = (0..groups.len())
            .max_by_key(|&at| (groups[at].rank(suspects), Reverse(at)))
            .unwrap_or(0);
        let majority = groups.remove(majority);
        (majority, groups)
    }
}
