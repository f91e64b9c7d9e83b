//! The keys that all expectations share: which nodes, tested how, and over what time.

use crate::diag::Problem;
use crate::raw::read::{Input, Read as _};
use crate::raw::table::{Field, Fields as _, tables};
use crate::raw::{PredicateKeys, Selectors, WindowKeys};

tables! {
    /// The keys of the grammar.
    GrammarKeys "this expectation" {
        /// Nodes to check. Default, unless the expectation states another: all started nodes without an active fault.
        nodes: Selectors,
        /// If true, the value must be equal on all checked nodes.
        same: bool,
        /// What is tested of the values since the step began: "last", "min", "max", "mean", a percentile such as
        /// "p99", "increase", or "slope" (the change per time). With `for`, "last" must pass the test throughout, and
        /// any other statistic at the end.
        statistic: String,
        /// A percentile from 1 to 100 as the statistic.
        percentile: u64,
        /// ID of the earlier step that is meant. Default: the latest one that fits.
        of: String,
        ..predicate: PredicateKeys,
        ..window: WindowKeys,
    }
}

/// Which parts of the grammar have a meaning for an expectation. There is no default.
#[derive(Clone, Copy)]
pub(crate) struct Grammar {
    pub(crate) nodes: Part,
    pub(crate) tests: Tests,
    pub(crate) same: Part,
    /// `statistic` and `percentile`.
    pub(crate) statistic: Part,
    pub(crate) of: Part,
    pub(crate) within: Part,
    pub(crate) r#for: Part,
    pub(crate) never: Part,
}

/// Whether a key has a meaning for an expectation.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    Applies,
    Required,
    /// The key is refused. Holds the reason, and what to write instead.
    Meaningless(&'static str),
}

impl Part {
    /// For `of`, if the values are read during the step.
    pub(crate) const READ_DURING_STEP: Self = Self::Meaningless(
        "the values are read while this step runs; to cover another step, put this one before it, with `for` and \
         `background = true`",
    );
    /// For the parts that need a value, if the expectation waits for an event.
    pub(crate) const IS_EVENT: Self = Self::Meaningless(EVENT);
    /// For `for`, if the expectation waits for an event.
    pub(crate) const HAPPENS_ONCE: Self = Self::Meaningless("an event happens once, and has no duration; use `within`");
}

const EVENT: &str = "this expectation waits for an event, which has no value; remove the key";

/// The type of an expectation's value, which decides the tests that have a meaning.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tests {
    /// A whole number: `equals`, `at_least` and `at_most`.
    Count,
    /// Like `Count`, but a bound may have a fraction or a unit.
    Quantity,
    /// A text: `equals`, `contains` and `matches`.
    Text,
    /// Any value: all tests.
    Any,
    /// An event has no value.
    Event,
}

impl Grammar {
    /// The grammar of a number that each node has at any time.
    pub(crate) const SERIES_OF_NODES: Self = Self {
        nodes: Part::Applies,
        tests: Tests::Quantity,
        same: Part::Applies,
        statistic: Part::Applies,
        of: Part::READ_DURING_STEP,
        within: Part::Applies,
        r#for: Part::Applies,
        never: Part::Applies,
    };

    /// Returns the part that one of the [`GrammarKeys`] belongs to.
    pub(crate) fn part_of(&self, key: &str) -> Option<Part> {
        Some(match (key, self.tests) {
            ("nodes", _) => self.nodes,
            ("same", _) => self.same,
            ("statistic" | "percentile", _) => self.statistic,
            ("of", _) => self.of,
            ("within", _) => self.within,
            ("for", _) => self.r#for,
            ("never", _) => self.never,
            ("equals" | "at_least" | "at_most" | "contains" | "matches", Tests::Event) => Part::IS_EVENT,
            ("at_least" | "at_most", Tests::Text) => {
                Part::Meaningless("the value is a text, which has no order; use `equals`, `contains` or `matches`")
            }
            ("contains" | "matches", Tests::Count | Tests::Quantity) => {
                Part::Meaningless("the value is a number; use `equals`, `at_least` or `at_most`")
            }
            ("equals" | "at_least" | "at_most" | "contains" | "matches", _) => Part::Applies,
            _ => return None,
        })
    }

    /// Returns the definitions of all [`GrammarKeys`] for an expectation with this grammar.
    pub(super) fn fields(&self) -> Vec<Field> {
        let mut fields = GrammarKeys::fields();
        for field in &mut fields {
            match self.part_of(field.key).expect("each key belongs to a part") {
                Part::Applies => {}
                Part::Required => field.required = true,
                Part::Meaningless(reason) => field.refusal = Some(reason),
            }
            (field.doc, field.schema) = match (self.tests, field.key) {
                (Tests::Count, "equals") => ("Exact number.", u64::schema as _),
                (Tests::Count, "at_least") => ("Minimum number (inclusive).", u64::schema as _),
                (Tests::Count, "at_most") => ("Maximum number (inclusive).", u64::schema as _),
                (Tests::Quantity, "equals") => ("Exact value, with its unit if it has one.", field.schema),
                (Tests::Quantity, "at_least") => ("Minimum value (inclusive), with its unit.", field.schema),
                (Tests::Quantity, "at_most") => ("Maximum value (inclusive), with its unit.", field.schema),
                (Tests::Text, "equals") => ("The exact text.", String::schema as _),
                (Tests::Text, "contains") => ("Text that the value must contain.", field.schema),
                (Tests::Text, "matches") => ("Regular expression that must match a part of the value.", field.schema),
                _ => (field.doc, field.schema),
            };
        }
        fields
    }

    /// Reports a bound whose type does not fit the expectation's value.
    pub(super) fn has_right_type(&self, entry: &Input<'_, '_>, out: &mut Vec<Problem>) -> bool {
        match (self.tests, entry.name) {
            (Tests::Count, "equals" | "at_least" | "at_most") => u64::read(entry, out).is_some(),
            (Tests::Text, "equals") => String::read(entry, out).is_some(),
            _ => true,
        }
    }
}
