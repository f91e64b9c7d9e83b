//! What the nodes say of each height: one hash while they agree, all of them where they do not.
//!
//! While all agree a height costs one hash and one bit for each node; full headers are kept for the last heights only.

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::Ms;
use trialnet_model::record::Header;

/// Headers older than this many heights are forgotten; their hashes are not.
const KEEP_HEADERS: u64 = 1000;

/// So many conflicting heights are kept with all their evidence; more are counted.
const KEEP_CONFLICTS: usize = 64;

/// A set of nodes as bits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Members(Box<[u64]>);

impl Members {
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
    who: Members,
    first: usize,
    header: Option<Box<Header>>,
}

/// The nodes that gave one hash for a height.
#[derive(Clone, Debug)]
pub(super) struct Group {
    pub(super) hash: Box<str>,
    pub(super) who: Members,
    /// The first that gave it.
    pub(super) first: usize,
    /// The header with this hash, if one was given.
    pub(super) header: Option<Box<Header>>,
}

/// A height for which more than one hash was given.
#[derive(Clone, Debug)]
pub(super) struct Conflict {
    pub(super) since: Ms,
    pub(super) faults: Vec<String>,
    /// In the order in which they were seen.
    pub(super) groups: Vec<Group>,
    last: BTreeMap<usize, usize>,
}

/// What a new statement did to the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Noted {
    /// It agrees with what is known, or is the first for its height.
    Agrees,
    /// Another hash than another node's.
    Differs,
    /// Another hash than this node itself gave before.
    Changed {
        /// What it said before.
        was: String,
    },
}

/// The table of all heights.
#[derive(Clone, Debug)]
pub(super) struct Agreement {
    nodes: usize,
    rows: BTreeMap<u64, Row>,
    /// Heights with more than one hash.
    pub(super) conflicts: BTreeMap<u64, Conflict>,
    /// Conflicting statements beyond those that are kept.
    pub(super) beyond: u64,
    /// Every height below this one was given by two nodes, or does not have to be.
    solid: u64,
}

impl Agreement {
    pub(super) fn new(nodes: usize) -> Self {
        Self {
            nodes,
            rows: BTreeMap::new(),
            conflicts: BTreeMap::new(),
            beyond: 0,
            solid: 1,
        }
    }

    /// Heights below `first` are compared if nodes give them, but are no holes.
    pub(super) fn require_from(&mut self, first: u64) {
        self.solid = self.solid.max(first);
        self.compared_to(self.solid);
    }

    /// The lowest height that any node has given.
    pub(super) fn lowest(&self) -> Option<u64> {
        self.rows.keys().next().copied()
    }

    /// Takes in that `node` gave `hash` for `height`.
    pub(super) fn note(&mut self, node: usize, height: u64, hash: &str, header: Option<&Header>, at: Ms) -> Noted {
        if let Some(conflict) = self.conflicts.get_mut(&height) {
            let noted = conflict.note(node, hash, header, self.nodes);
            self.mark(node, height);
            return noted;
        }
        let Some(row) = self.rows.get_mut(&height) else {
            let mut who = Members::new(self.nodes);
            who.insert(node);
            let row = Row {
                hash: hash.into(),
                who,
                first: node,
                header: header.cloned().map(Box::new),
            };
            self.rows.insert(height, row);
            let old = height.checked_sub(KEEP_HEADERS).and_then(|old| self.rows.get_mut(&old));
            if let Some(old) = old {
                old.header = None;
            }
            return Noted::Agrees;
        };
        if *row.hash == *hash {
            if row.header.is_none() {
                row.header = header.cloned().map(Box::new);
            }
            row.who.insert(node);
            self.compared_to(height);
            return Noted::Agrees;
        }
        self.clash(node, height, hash, header, at)
    }

    fn clash(&mut self, node: usize, height: u64, hash: &str, header: Option<&Header>, at: Ms) -> Noted {
        let row = self.rows.get(&height).expect("the caller has just seen this row");
        let was = row.who.contains(node).then(|| row.hash.to_string());
        if self.conflicts.len() < KEEP_CONFLICTS {
            let mut conflict = Conflict {
                since: at,
                faults: Vec::new(),
                groups: vec![Group {
                    hash: row.hash.clone(),
                    who: row.who.clone(),
                    first: row.first,
                    header: row.header.clone(),
                }],
                last: row.who.iter().map(|member| (member, 0)).collect(),
            };
            conflict.note(node, hash, header, self.nodes);
            self.conflicts.insert(height, conflict);
            self.mark(node, height);
        } else {
            // It would count as having said what the others say.
            self.beyond += 1;
        }
        was.map_or(Noted::Differs, |was| Noted::Changed { was })
    }

    /// Remembers that the node has said something of this height, so that it counts as compared.
    fn mark(&mut self, node: usize, height: u64) {
        if let Some(row) = self.rows.get_mut(&height) {
            row.who.insert(node);
        }
        self.compared_to(height);
    }

    /// Moves the end of what was compared, if this height was there.
    fn compared_to(&mut self, height: u64) {
        if height == self.solid {
            while self.solid < u64::MAX && self.rows.get(&self.solid).is_some_and(|row| row.who.len() >= 2) {
                self.solid += 1;
            }
        }
    }

    /// What this node said last of a height.
    pub(super) fn own(&self, node: usize, height: u64) -> Option<&str> {
        if let Some(conflict) = self.conflicts.get(&height) {
            return conflict.last.get(&node).map(|&at| &*conflict.groups[at].hash);
        }
        let row = self.rows.get(&height)?;
        row.who.contains(node).then_some(&*row.hash)
    }

    /// How many nodes have said something of a height.
    pub(super) fn speakers(&self, height: u64) -> usize {
        self.rows.get(&height).map_or(0, |row| row.who.len())
    }

    /// Whether no node has given anything.
    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// How many heights up to `to` two nodes or more have given.
    pub(super) fn compared(&self, to: u64) -> u64 {
        let both = self.rows.range(..=to).filter(|(_, row)| row.who.len() >= 2);
        u64::try_from(both.count()).unwrap_or(u64::MAX)
    }

    /// How many required heights up to `to` fewer than two nodes have given, and the first of them.
    pub(super) fn holes(&self, to: u64) -> Option<(u64, u64)> {
        if self.solid > to {
            // Even if no height is required, agreement needs evidence.
            let none_compared = to > 0 && self.rows.values().all(|row| row.who.len() < 2);
            return none_compared.then_some((1, to));
        }
        let compared = self
            .rows
            .range(self.solid..=to)
            .filter(|(_, row)| row.who.len() >= 2)
            .count();
        let compared = u64::try_from(compared).unwrap_or(u64::MAX);
        Some(((to - self.solid).saturating_add(1).saturating_sub(compared), self.solid))
    }
}

impl Conflict {
    fn note(&mut self, node: usize, hash: &str, header: Option<&Header>, nodes: usize) -> Noted {
        let at = self.groups.iter().position(|group| *group.hash == *hash);
        let at = at.unwrap_or_else(|| {
            self.groups.push(Group {
                hash: hash.into(),
                who: Members::new(nodes),
                first: node,
                header: None,
            });
            self.groups.len() - 1
        });
        let group = &mut self.groups[at];
        group.who.insert(node);
        if group.header.is_none() {
            group.header = header.cloned().map(Box::new);
        }
        match self.last.insert(node, at) {
            Some(before) if before != at => Noted::Changed {
                was: self.groups[before].hash.to_string(),
            },
            Some(_) => Noted::Agrees,
            None => Noted::Differs,
        }
    }

    /// Whether two different nodes gave two hashes (rather than one node two).
    pub(super) fn between_nodes(&self) -> bool {
        let mut all: Vec<usize> = self.groups.iter().flat_map(|group| group.who.iter()).collect();
        all.sort_unstable();
        all.dedup();
        all.len() >= 2
    }

    /// Whether as many nodes say one thing as another, so that it shows nothing of who is wrong.
    pub(super) fn tied(&self) -> bool {
        let most = self.groups.iter().map(|group| group.who.len()).max();
        self.groups.iter().filter(|group| Some(group.who.len()) == most).count() > 1
    }

    /// The group that most nodes are in, and the others. Of equal ones it is the first that holds none of `doubted`, else the first.
    pub(super) fn split(&self, doubted: &BTreeSet<usize>) -> (&Group, Vec<&Group>) {
        let worth = |group: &Group| (group.who.len(), !group.who.iter().any(|node| doubted.contains(&node)));
        let mut most = 0;
        for (at, group) in self.groups.iter().enumerate() {
            if worth(group) > worth(&self.groups[most]) {
                most = at;
            }
        }
        let others = self.groups.iter().enumerate().filter(|(at, _)| *at != most);
        (&self.groups[most], others.map(|(_, group)| group).collect())
    }
}
