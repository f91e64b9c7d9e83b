//! Compares the hashes that nodes report for each height.
//!
//! While the nodes agree, a height costs one hash plus one bit per node. Full headers are kept only for recent heights.

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::Ms;
use trialnet_model::record::Header;

/// The number of recent heights whose headers are kept. Hashes are kept for all heights.
const KEEP_HEADERS: u64 = 1000;

/// The number of conflicting heights that are kept with full evidence. Further conflicts are only counted.
const KEEP_CONFLICTS: usize = 64;

/// A bit set of node indices.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NodeSet(Box<[u64]>);

impl NodeSet {
    fn new(nodes: usize) -> Self {
        Self(vec![0; nodes.div_ceil(64).max(1)].into())
    }

    fn insert(&mut self, node: usize) {
        self.0[node / 64] |= 1 << (node % 64);
    }

    pub(super) fn contains(&self, node: usize) -> bool {
        self.0.get(node / 64).is_some_and(|word| word & (1 << (node % 64)) != 0)
    }

    pub(super) fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = usize> + '_ {
        (0..self.0.len() * 64).filter(|node| self.contains(*node))
    }
}

#[derive(Clone, Debug)]
struct Row {
    hash: Box<str>,
    members: NodeSet,
    first: usize,
    header: Option<Box<Header>>,
}

/// The nodes that reported the same hash for a height.
#[derive(Clone, Debug)]
pub(super) struct Group {
    pub(super) hash: Box<str>,
    pub(super) members: NodeSet,
    /// The node that reported it first.
    pub(super) first: usize,
    /// The header with this hash, if any node reported it.
    pub(super) header: Option<Box<Header>>,
}

/// A height with more than one reported hash.
#[derive(Clone, Debug)]
pub(super) struct Conflict {
    pub(super) since: Ms,
    pub(super) faults: Vec<String>,
    /// The groups, in order of first observation.
    pub(super) groups: Vec<Group>,
    last: BTreeMap<usize, usize>,
}

/// The result of comparing a reported hash with the known ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Comparison {
    /// The hash matches, or is the first for its height.
    Agrees,
    /// The hash differs from another node's.
    Differs,
    /// The hash differs from the one that the same node reported earlier.
    Changed {
        /// The earlier hash.
        previous: String,
    },
}

/// The reported hashes of all heights.
#[derive(Clone, Debug)]
pub(super) struct AgreementTable {
    nodes: usize,
    rows: BTreeMap<u64, Row>,
    /// Heights with more than one hash.
    pub(super) conflicts: BTreeMap<u64, Conflict>,
    /// The number of conflicting reports dropped because of `KEEP_CONFLICTS`.
    pub(super) overflow: u64,
    /// The lowest required height that fewer than two nodes have reported.
    first_uncompared: u64,
}

impl AgreementTable {
    pub(super) fn new(nodes: usize) -> Self {
        Self {
            nodes,
            rows: BTreeMap::new(),
            conflicts: BTreeMap::new(),
            overflow: 0,
            first_uncompared: 1,
        }
    }

    /// Exempts heights below `first` from coverage. They are still compared if nodes report them.
    pub(super) fn require_from(&mut self, first: u64) {
        self.first_uncompared = self.first_uncompared.max(first);
        self.advance_compared(self.first_uncompared);
    }

    /// Returns the lowest height that any node has reported.
    pub(super) fn lowest(&self) -> Option<u64> {
        self.rows.keys().next().copied()
    }

    /// Records that `node` reported `hash` for `height`.
    pub(super) fn insert(
        &mut self,
        node: usize,
        height: u64,
        hash: &str,
        header: Option<&Header>,
        at: Ms,
    ) -> Comparison {
        if let Some(conflict) = self.conflicts.get_mut(&height) {
            let comparison = conflict.insert(node, hash, header, self.nodes);
            self.mark_reported(node, height);
            return comparison;
        }
        let Some(row) = self.rows.get_mut(&height) else {
            let mut members = NodeSet::new(self.nodes);
            members.insert(node);
            let row = Row {
                hash: hash.into(),
                members,
                first: node,
                header: header.cloned().map(Box::new),
            };
            self.rows.insert(height, row);
            let old = height.checked_sub(KEEP_HEADERS).and_then(|old| self.rows.get_mut(&old));
            if let Some(old) = old {
                old.header = None;
            }
            return Comparison::Agrees;
        };
        if *row.hash == *hash {
            if row.header.is_none() {
                row.header = header.cloned().map(Box::new);
            }
            row.members.insert(node);
            self.advance_compared(height);
            return Comparison::Agrees;
        }
        self.add_conflict(node, height, hash, header, at)
    }

    fn add_conflict(&mut self, node: usize, height: u64, hash: &str, header: Option<&Header>, at: Ms) -> Comparison {
        let row = self
            .rows
            .get(&height)
            .expect("the caller has checked that the row exists");
        let previous = row.members.contains(node).then(|| row.hash.to_string());
        if self.conflicts.len() < KEEP_CONFLICTS {
            let mut conflict = Conflict {
                since: at,
                faults: Vec::new(),
                groups: vec![Group {
                    hash: row.hash.clone(),
                    members: row.members.clone(),
                    first: row.first,
                    header: row.header.clone(),
                }],
                last: row.members.iter().map(|member| (member, 0)).collect(),
            };
            conflict.insert(node, hash, header, self.nodes);
            self.conflicts.insert(height, conflict);
            self.mark_reported(node, height);
        } else {
            // Do not mark the node: it would count as agreeing with the others.
            self.overflow += 1;
        }
        previous.map_or(Comparison::Differs, |previous| Comparison::Changed { previous })
    }

    /// Marks the height as reported by the node, so that it counts as compared.
    fn mark_reported(&mut self, node: usize, height: u64) {
        if let Some(row) = self.rows.get_mut(&height) {
            row.members.insert(node);
        }
        self.advance_compared(height);
    }

    /// Advances past all compared heights if `height` was the first uncompared one.
    fn advance_compared(&mut self, height: u64) {
        if height == self.first_uncompared {
            while self.first_uncompared < u64::MAX
                && self
                    .rows
                    .get(&self.first_uncompared)
                    .is_some_and(|row| row.members.len() >= 2)
            {
                self.first_uncompared += 1;
            }
        }
    }

    /// Returns the hash that `node` last reported for `height`.
    pub(super) fn hash_from(&self, node: usize, height: u64) -> Option<&str> {
        if let Some(conflict) = self.conflicts.get(&height) {
            return conflict.last.get(&node).map(|&at| &*conflict.groups[at].hash);
        }
        let row = self.rows.get(&height)?;
        row.members.contains(node).then_some(&*row.hash)
    }

    /// Returns the number of nodes that reported `height`.
    pub(super) fn reporter_count(&self, height: u64) -> usize {
        self.rows.get(&height).map_or(0, |row| row.members.len())
    }

    /// Whether no node has reported a hash.
    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Counts the heights up to `to` that at least two nodes reported.
    pub(super) fn count_compared(&self, to: u64) -> u64 {
        let both = self.rows.range(..=to).filter(|(_, row)| row.members.len() >= 2);
        u64::try_from(both.count()).unwrap_or(u64::MAX)
    }

    /// Returns the number of required heights up to `to` that fewer than two nodes reported, and the first of them.
    pub(super) fn uncompared(&self, to: u64) -> Option<(u64, u64)> {
        if self.first_uncompared > to {
            // Even if no height is required, agreement needs evidence.
            let none_compared = to > 0 && self.rows.values().all(|row| row.members.len() < 2);
            return none_compared.then_some((1, to));
        }
        let compared = self
            .rows
            .range(self.first_uncompared..=to)
            .filter(|(_, row)| row.members.len() >= 2)
            .count();
        let compared = u64::try_from(compared).unwrap_or(u64::MAX);
        Some((
            (to - self.first_uncompared).saturating_add(1).saturating_sub(compared),
            self.first_uncompared,
        ))
    }
}

impl Conflict {
    fn insert(&mut self, node: usize, hash: &str, header: Option<&Header>, nodes: usize) -> Comparison {
        let at = self.groups.iter().position(|group| *group.hash == *hash);
        let at = at.unwrap_or_else(|| {
            self.groups.push(Group {
                hash: hash.into(),
                members: NodeSet::new(nodes),
                first: node,
                header: None,
            });
            self.groups.len() - 1
        });
        let group = &mut self.groups[at];
        group.members.insert(node);
        if group.header.is_none() {
            group.header = header.cloned().map(Box::new);
        }
        match self.last.insert(node, at) {
            Some(before) if before != at => Comparison::Changed {
                previous: self.groups[before].hash.to_string(),
            },
            Some(_) => Comparison::Agrees,
            None => Comparison::Differs,
        }
    }

    /// Whether the conflict involves at least two nodes, as opposed to one node that changed its hash.
    pub(super) fn is_between_nodes(&self) -> bool {
        let mut all: Vec<usize> = self.groups.iter().flat_map(|group| group.members.iter()).collect();
        all.sort_unstable();
        all.dedup();
        all.len() >= 2
    }

    /// Whether the largest groups are the same size, so that the conflict does not show which nodes are wrong.
    pub(super) fn is_tied(&self) -> bool {
        let most = self.groups.iter().map(|group| group.members.len()).max();
        self.groups
            .iter()
            .filter(|group| Some(group.members.len()) == most)
            .count()
            > 1
    }

    /// Returns the largest group and the other groups. A tie goes to the first group without a node in `doubted`, or
    /// else to the first group.
    pub(super) fn split_majority(&self, suspects: &BTreeSet<usize>) -> (&Group, Vec<&Group>) {
        let rank = |group: &Group| {
            (
                group.members.len(),
                !group.members.iter().any(|node| suspects.contains(&node)),
            )
        };
        let mut most = 0;
        for (at, group) in self.groups.iter().enumerate() {
            if rank(group) > rank(&self.groups[most]) {
                most = at;
            }
        }
        let others = self.groups.iter().enumerate().filter(|(at, _)| *at != most);
        (&self.groups[most], others.map(|(_, group)| group).collect())
    }
}
