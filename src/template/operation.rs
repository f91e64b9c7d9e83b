//! The variables and functions with which the templates of an operation draw their arguments.

use std::sync::{Arc, Mutex};

use minijinja::{Error, ErrorKind, Value};
use trialnet_model::random::SeededRng;
use trialnet_model::sync::lock;

use crate::Variables;

/// The most bytes that `bytes` returns.
const MAX_BYTES: usize = 4 << 20;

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
        let integer = Value::from_function(move |min: i64, max: i64| {
            let offset = lock(&for_integer).between(0, max.max(min).abs_diff(min));
            min.saturating_add_unsigned(offset)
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
}
