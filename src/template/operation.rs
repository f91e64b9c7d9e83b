//! The variables and functions with which the templates of an operation draw their arguments.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};

use minijinja::{Error, ErrorKind, Value};
use trialnet_model::random::SeededRng;
use trialnet_model::sync::lock;

use crate::Variables;

/// The most bytes that `bytes` returns.
const MAX_BYTES: usize = 4 << 20;
/// How many of its latest results `integer` may return again.
const MAX_EARLIER: usize = 32;

impl Variables {
    /// Returns these variables with `program`, `height`, and the functions `choose(LIST)`, `integer(MIN, MAX)` and
    /// `bytes(COUNT)`, which draw from `rng`.
    #[must_use]
    pub fn for_operation(mut self, rng: SeededRng, program: &str, height: u64) -> Self {
        let rng = Arc::new(Mutex::new(rng));
        let for_choose = Arc::clone(&rng);
        let choose = Value::from_function(move |items: Vec<Value>| {
            let chosen = lock(&for_choose).choose(&items).cloned();
            chosen.ok_or_else(|| Error::new(ErrorKind::InvalidOperation, "`choose` needs a list that is not empty"))
        });
        let for_integer = Arc::clone(&rng);
        let earlier = Mutex::new(VecDeque::new());
        let integer = Value::from_function(move |min: i64, max: i64| {
            draw_integer(&mut lock(&for_integer), min..=max.max(min), &mut lock(&earlier))
        });
        let bytes = Value::from_function(move |count: usize| match count {
            0..=MAX_BYTES => Ok(hex::encode(lock(&rng).bytes(count))),
            _ => Err(Error::new(ErrorKind::InvalidOperation, "`bytes` gives at most 4 MiB")),
        });
        self.0.insert("choose".to_owned(), choose);
        self.0.insert("integer".to_owned(), integer);
        self.0.insert("bytes".to_owned(), bytes);
        self.with("program", &program.into()).with("height", &height.into())
    }
}

/// Draws a number of `range`, and adds it to the `earlier` ones. Half of the draws are uniform. The others go where
/// bugs are: to the ends of the range, next to them, to the limits of integer types, and to earlier results, so that
/// operations meet on the same key or ID.
fn draw_integer(rng: &mut SeededRng, range: RangeInclusive<i64>, earlier: &mut VecDeque<i64>) -> i64 {
    let (min, max) = (*range.start(), *range.end());
    let mut candidates = match rng.below(8) {
        0 | 1 => vec![min, max],
        2 => list_boundaries(min, max),
        3 => Vec::from(earlier.clone()),
        _ => Vec::new(),
    };
    candidates.retain(|number| range.contains(number));
    let number = match rng.choose(&candidates) {
        Some(chosen) => *chosen,
        None => min.saturating_add_unsigned(rng.between(0, max.abs_diff(min))),
    };
    earlier.push_front(number);
    earlier.truncate(MAX_EARLIER);
    number
}

/// Returns the neighbors of `min` and `max`, and the numbers around 0 and around the limits of integer types.
fn list_boundaries(min: i64, max: i64) -> Vec<i64> {
    let mut numbers = vec![min.saturating_add(1), max.saturating_sub(1), -1, 0, 1];
    // A double has 53 bits.
    for bits in [7, 8, 15, 16, 31, 32, 53] {
        let limit = 1_i64 << bits;
        numbers.extend([-limit - 1, -limit, limit - 1, limit]);
    }
    numbers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_reproduces_the_arguments_within_their_bounds() {
        let render = |seed| {
            let variables = Variables::default().for_operation(SeededRng::new(seed, ""), "node", 3);
            variables
                .render("{{ choose(['a', 'b']) }} {{ integer(-1, height) }} {{ bytes(2) }}")
                .unwrap()
        };
        assert_eq!(render(1), render(1));
        let form = regex::Regex::new("^[ab] (-1|[0-3]) [0-9a-f]{4}$").unwrap();
        let all: std::collections::BTreeSet<String> = (0..50).map(render).collect();
        assert!(all.len() > 40 && all.iter().all(|text| form.is_match(text)), "{all:?}");
    }

    #[test]
    fn a_hundred_draws_have_both_ends_earlier_values_and_many_others() {
        let mut repeats = 0;
        for seed in 0..200 {
            let (mut rng, mut earlier) = (SeededRng::new(seed, ""), VecDeque::new());
            let draws: Vec<_> = (0..100)
                .map(|_| draw_integer(&mut rng, 5..=1_000_004, &mut earlier))
                .collect();
            assert!(draws.contains(&5) && draws.contains(&1_000_004), "seed {seed}");
            let inner: Vec<_> = draws
                .iter()
                .filter(|number| (70_000..1_000_000).contains(*number))
                .collect();
            let distinct: std::collections::BTreeSet<_> = inner.iter().collect();
            assert!(distinct.len() >= 25, "seed {seed}");
            repeats += inner.len() - distinct.len();
        }
        // An eighth of the 20,000 draws repeat an earlier one, and 53 % of those are inner ones.
        assert!((1200..1450).contains(&repeats), "{repeats}");
        let mut rng = SeededRng::new(0, "");
        let of_whole_range = (0..100).map(|_| draw_integer(&mut rng, i64::MIN..=i64::MAX, &mut VecDeque::new()));
        assert_eq!(of_whole_range.min(), Some(i64::MIN));
    }
}
