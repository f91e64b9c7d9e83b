//! Chooses the cells that run.

use std::collections::BTreeSet;

use itertools::Itertools as _;
use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;

use super::behaviors::{BEHAVIORS, Behavior};
use super::cell::{Cell, Values};
use super::contexts::{DIMENSIONS, EVENT_DIMENSION, EVENTS, dimensions};

/// Cells whose verdict depends on several values at once, and has been wrong. The unit tier always runs them.
const REGRESSIONS: &[&str] = &[
    "deep-reorg-of-new-blocks/longest-chain/no-lag/steady/no-load/delay/during/target",
    "commits-no-txs/clique/no-lag/idle/tx/cut-link/before/target",
    "drops-some-txs/bft/no-lag/steady/plain/no-event/before/target",
    "halts-at-last-tx/bft/no-lag/steady/no-load/no-event/before/target",
    "forgotten-history/none/no-lag/steady/no-load/wipe/after/target",
    "lost-txs/clique/no-lag/steady/plain/no-event/before/target",
    "rest/bft/lag/idle/no-load/no-event/before/target",
    "speculative-head/bft/lag/steady/ramp/cut-link/before/target",
    "state-repaired-by-wipe/bft/no-lag/steady/no-load/at-height/before/bystander",
];

/// Among how many cells the one that covers the most is chosen.
const CANDIDATES: usize = 100;
/// A prime that divides the size of no dimension, so that steps of this length visit every combination once.
const STRIDE: usize = 1_000_003;

/// The values that each dimension may take.
type Space = [Vec<usize>; DIMENSIONS];

/// Returns all cells whose name matches `pattern`.
pub(super) fn matching(pattern: &str) -> Vec<Cell> {
    let parts: Vec<&str> = pattern.split('/').collect();
    let mut space = Space::default();
    for (dimension, names) in dimensions().iter().enumerate() {
        let part = parts.get(dimension + 1).copied().unwrap_or("*");
        space[dimension] = names.iter().positions(|name| ["*", name].contains(&part)).collect();
    }
    let mut cells = Vec::new();
    for behavior in BEHAVIORS {
        if ["*", behavior.name].contains(&parts[0]) {
            cells.extend((0..size(&space)).filter_map(|number| Cell::new(behavior, values_at(&space, number))));
        }
    }
    cells
}

/// Returns a sixth of the [`covering`] cells of each behavior, and the regressions.
pub(super) fn for_unit_tier(rng: &mut ChaCha8Rng) -> Vec<Cell> {
    let mut cells = crate::support::one_in(6, covering(rng)).collect_vec();
    for name in REGRESSIONS {
        let found = matching(name);
        assert!(!found.is_empty(), "there is no cell {name}");
        cells.extend(found);
    }
    cells.sort_by_key(|cell| BEHAVIORS.iter().position(|row| row.name == cell.behavior.name));
    cells
}

/// Returns cells in which each behavior meets every value of every dimension, as far as the exclusions allow.
///
/// The events are too many for that. The ordinary chain meets each, and the other behaviors take turns among events
/// that are alike.
pub(super) fn covering(rng: &mut ChaCha8Rng) -> Vec<Cell> {
    let whole: Space = dimensions().map(|names| (0..names.len()).collect());
    let mut cells: Vec<Cell> = Vec::new();
    for behavior in BEHAVIORS {
        let mut cover = Cover {
            behavior,
            whole: &whole,
            covered: BTreeSet::new(),
        };
        for mut events in group_events(behavior) {
            events.sort_by_cached_key(|event| count_defects_with(&cells, *event));
            cells.extend(events.iter().find_map(|event| cover.add(EVENT_DIMENSION, *event, rng)));
        }
        for dimension in (0..DIMENSIONS).filter(|dimension| *dimension != EVENT_DIMENSION) {
            for &value in &whole[dimension] {
                if !cover.covered.contains(&(dimension, value)) {
                    cells.extend(cover.add(dimension, value, rng));
                }
            }
        }
    }
    cells
}

/// Returns groups of indices into [`EVENTS`]. The behavior meets one event of each group.
fn group_events(behavior: &Behavior) -> Vec<Vec<usize>> {
    let mut groups: Vec<Vec<usize>> = Vec::new();
    for (index, event) in EVENTS.iter().enumerate() {
        match groups.iter_mut().find(|group| EVENTS[group[0]].is_like(event)) {
            Some(group) if !behavior.is_ordinary() => group.push(index),
            _ => groups.push(vec![index]),
        }
    }
    groups
}

fn count_defects_with(cells: &[Cell], event: usize) -> usize {
    let with_event = cells.iter().filter(|cell| cell.values[EVENT_DIMENSION] == event);
    with_event.filter(|cell| !cell.behavior.is_healthy()).count()
}

/// The values that one behavior has met.
struct Cover<'a> {
    behavior: &'static Behavior,
    whole: &'a Space,
    /// Pairs of a dimension and a value.
    covered: BTreeSet<(usize, usize)>,
}

impl Cover<'_> {
    /// Returns a random cell with this value and many uncovered ones; `None` if all such cells are excluded.
    fn add(&mut self, dimension: usize, value: usize, rng: &mut ChaCha8Rng) -> Option<Cell> {
        let mut space = self.whole.clone();
        space[dimension] = vec![value];
        let size = size(&space);
        let first = rng.random_range(0..size);
        let numbers = (0..size).map(|step| (first + step * STRIDE) % size);
        let cells = numbers.filter_map(|number| Cell::new(self.behavior, values_at(&space, number)));
        let best = cells.take(CANDIDATES).max_by_key(|cell| self.count_uncovered(cell))?;
        self.covered.extend(best.values.into_iter().enumerate());
        Some(best)
    }

    fn count_uncovered(&self, cell: &Cell) -> usize {
        let values = cell.values.into_iter().enumerate();
        values.filter(|value| !self.covered.contains(value)).count()
    }
}

fn size(space: &Space) -> usize {
    space.iter().map(Vec::len).product()
}

/// Returns the combination with this number, which is below the size of `space`.
fn values_at(space: &Space, mut number: usize) -> Values {
    let mut values = Values::default();
    for dimension in (0..DIMENSIONS).rev() {
        let choices = &space[dimension];
        values[dimension] = choices[number % choices.len()];
        number /= choices.len();
    }
    values
}
