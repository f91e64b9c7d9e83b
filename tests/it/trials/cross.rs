//! Crosses every behavior of a chain with every context. A defect must be reported, on the right node, whatever else
//! the scenario does; a healthy chain must pass.
//!
//! A *cell* is a row of [`behaviors`] with one value of each dimension in [`contexts`]. To add a behavior or a value,
//! add a row to its table. The real engine, observer and judge run each cell on the simulated backend in virtual time.
//!
//! The unit tier runs a selection ([`selection`]), and the full suite all cells. `TRIALNET_CELL=NAME` runs one cell and
//! prints its records. A `*` in the name stands for every value, and so does an omitted end: `fork/raft/*/idle`.

mod behaviors;
mod cell;
mod contexts;
mod run;
mod scenario;
mod selection;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::Mutex;

use itertools::Itertools as _;
use trialnet_model::plan::upgrade::Strategy;

use self::behaviors::BEHAVIORS;
use self::cell::Cell;
use self::contexts::{EVENTS, UNSIMULATED_FAULTS, dimensions};
use self::run::{Mismatch, run_cell};
use crate::support;

const CELL_VARIABLE: &str = "TRIALNET_CELL";
/// How many wrong cells a failure lists for each behavior and result.
const LISTED_CELLS: usize = 4;

#[test]
fn every_behavior_gets_its_verdict_in_every_context() {
    let cells = match std::env::var(CELL_VARIABLE) {
        Ok(pattern) => selection::matching(&pattern),
        Err(_) if support::is_full_suite() => selection::matching("*"),
        Err(_) => selection::for_unit_tier(&mut support::rng()),
    };
    assert!(!cells.is_empty(), "no cell has this name, or all are excluded");
    let wrong = run_all(&cells);
    println!("ran {} cells", cells.len());
    assert!(wrong.is_empty(), "{}", describe_failure(&cells, &wrong));
}

/// An exclusion that is too wide would silently remove a behavior or a context from the trials.
#[test]
fn every_behavior_and_every_value_is_selected() {
    let cells = selection::for_unit_tier(&mut support::rng());
    for behavior in BEHAVIORS {
        let is_selected = cells.iter().any(|cell| cell.behavior.name == behavior.name);
        assert!(is_selected, "{} never runs", behavior.name);
    }
    let cells = selection::covering(&mut support::rng());
    for (dimension, names) in dimensions().iter().enumerate() {
        for (value, name) in names.iter().enumerate() {
            let with_value = cells.iter().filter(|cell| cell.values[dimension] == value);
            let kinds: BTreeSet<bool> = with_value.map(|cell| cell.behavior.is_healthy()).collect();
            assert_eq!(kinds.len(), 2, "{name} needs a healthy chain and a defect");
        }
    }
}

#[test]
fn every_fault_and_every_upgrade_strategy_is_an_event() {
    let steps = EVENTS.iter().flat_map(|event| event.steps).join("\n");
    for (step, _) in trialnet_scenario::fault_text::examples(&trialnet_chains::BUILTIN) {
        let keyword = step.split(' ').next().unwrap();
        let is_event = steps.contains(&format!("{keyword} = {{"));
        assert!(
            is_event != UNSIMULATED_FAULTS.contains(&keyword),
            "list `{keyword}` in either EVENTS or UNSIMULATED_FAULTS"
        );
    }
    for (strategy, _) in Strategy::VARIANTS {
        let key = format!("strategy = '{}'", strategy.as_str());
        assert!(steps.contains(&key), "add {key} to EVENTS");
    }
}

/// Runs the cells on all cores, and returns those with a wrong verdict, in their order.
fn run_all(cells: &[Cell]) -> Vec<(Cell, Mismatch)> {
    let queue = Mutex::new(cells.iter().enumerate());
    let wrong = Mutex::new(BTreeMap::new());
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(2, usize::from) {
            scope.spawn(|| {
                loop {
                    let Some((position, cell)) = queue.lock().unwrap().next() else {
                        return;
                    };
                    if let Err(mismatch) = run_cell(cell, cells.len() == 1) {
                        wrong.lock().unwrap().insert(position, (*cell, mismatch));
                    }
                }
            });
        }
    });
    wrong.into_inner().unwrap().into_values().collect()
}

/// Shows the first wrong cell of each behavior in full, and then a table of the wrong cells.
fn describe_failure(cells: &[Cell], wrong: &[(Cell, Mismatch)]) -> String {
    let mut examples = String::new();
    let mut table = format!("{} of {} cells are wrong:\n", wrong.len(), cells.len());
    for group in wrong.chunk_by(|one, other| one.0.behavior.name == other.0.behavior.name) {
        let (first, mismatch) = &group[0];
        let scenario = scenario::write(first);
        writeln!(examples, "===== {first}\n{scenario}\n{}", mismatch.details).unwrap();
        let test = "cargo test --test it -- cross::every_behavior_gets --nocapture";
        writeln!(examples, "Reproduce it with: {CELL_VARIABLE}={first} {test}\n").unwrap();

        let name = first.behavior.name;
        let total = cells.iter().filter(|cell| cell.behavior.name == name).count();
        writeln!(table, "{name}: {} of {total}", group.len()).unwrap();
        let mut by_result: BTreeMap<&str, Vec<&Cell>> = BTreeMap::new();
        for (cell, mismatch) in group {
            by_result.entry(&mismatch.summary).or_default().push(cell);
        }
        for (result, alike) in by_result {
            writeln!(table, "    {} × {result}", alike.len()).unwrap();
            for cell in alike.iter().take(LISTED_CELLS) {
                writeln!(table, "        {cell}").unwrap();
            }
        }
    }
    examples + &table
}
