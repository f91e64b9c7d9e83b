//! The registry of the language's expectations, and the interface that each module in
//! [`crate::validate::expectations`] implements.

mod grammar;

use std::sync::LazyLock;

use serde_json::Value;
use trialnet_model::Action;

pub(crate) use self::grammar::{Grammar, GrammarKeys, Part, Tests};
use crate::diag::Problem;
use crate::raw::read::{At, Input};
use crate::raw::table::{Definitions, Field, Fields, Shape, Table, keyword_of};
use crate::validate::phase_results::CheckedNetwork;
use crate::validate::steps::expect::ExpectStep;

/// An expectation's own TOML keys (all but the [`GrammarKeys`]), with their validation.
pub(crate) trait ExpectationTable {
    /// Turns on what the expectation needs from the nodes, before the network starts.
    fn prepare(&self, _net: &mut CheckedNetwork) {}

    /// Validates the step, and translates it to a condition on one of the judge's sources. Returns `None` if a problem
    /// was reported, here or by the parser.
    fn lower(&self, step: &mut ExpectStep<'_, '_>) -> Option<Action>;
}

/// The registration of an expectation. Its module passes it to `inventory::submit!`.
pub(crate) struct ExpectationType {
    /// The TOML key that selects the expectation in `expect`, such as `height`.
    pub(crate) keyword: &'static str,
    pub(crate) grammar: Grammar,
    /// The examples for the reference, by the key that each shows; "" for the expectation itself, which comes first.
    /// One without a network has four devnode validators.
    pub(crate) examples: &'static [(&'static str, &'static str)],
    doc: &'static str,
    read: fn(&'static Self, &Input<'_, '_>, &mut Vec<Problem>) -> Option<ParsedExpectation>,
    schema: fn(&mut Definitions) -> Value,
}

inventory::collect!(ExpectationType);

impl ExpectationType {
    /// Returns the registration of the expectation whose TOML table is `T`. Its keyword is the title of `T`.
    pub(crate) const fn new<T: ExpectationTable + Table + Fields + 'static>(
        grammar: Grammar,
        examples: &'static [(&'static str, &'static str)],
    ) -> Self {
        Self {
            keyword: keyword_of::<T>(),
            grammar,
            examples,
            doc: T::DOC,
            read: read_expectation::<T>,
            schema: |definitions| {
                let kind = Self::find(keyword_of::<T>()).expect("only registered expectations are in the schema");
                Shape::of::<T>(kind.fields(T::fields())).define(definitions)
            },
        }
    }

    /// Returns all expectations, ordered by keyword.
    pub(crate) fn all() -> impl Iterator<Item = &'static Self> {
        static ALL: LazyLock<Vec<&ExpectationType>> = LazyLock::new(|| {
            let mut all: Vec<_> = inventory::iter::<ExpectationType>.into_iter().collect();
            all.sort_by_key(|kind| kind.keyword);
            all
        });
        ALL.iter().copied()
    }

    pub(crate) fn find(keyword: &str) -> Option<&'static Self> {
        Self::all().find(|kind| kind.keyword == keyword)
    }

    /// Returns the expectation's `own` keys, and then those of the grammar that they do not replace.
    fn fields(&self, mut own: Vec<Field>) -> Vec<Field> {
        let mut shared = self.grammar.fields();
        shared.retain(|field| own.iter().all(|other| other.key != field.key));
        own.append(&mut shared);
        own
    }
}

/// The TOML table of an expectation, parsed but not yet validated.
pub(crate) struct ParsedExpectation {
    pub(crate) table: Box<dyn ExpectationTable>,
    /// `keys.present` lists every key in the expectation's table.
    pub(crate) keys: GrammarKeys,
}

fn read_expectation<T: ExpectationTable + Table + Fields + 'static>(
    kind: &'static ExpectationType,
    from: &Input<'_, '_>,
    out: &mut Vec<Problem>,
) -> Option<ParsedExpectation> {
    let mut table = T::default();
    let mut keys = GrammarKeys::default();
    let shape = Shape::of::<T>(kind.fields(T::fields()));
    let present = shape.read(from, out, &mut |entry, out| {
        table.read_field(entry, out) || !kind.grammar.has_right_type(entry, out) || keys.read_field(entry, out)
    })?;
    Some(ParsedExpectation {
        table: Box::new(table),
        keys: GrammarKeys { present, ..keys },
    })
}

/// The expectation that an `expect` contains; `None` if it has no valid one.
#[derive(Default)]
pub(crate) struct AnyExpectation(pub(crate) Option<At<ParsedExpectation>>);

impl Fields for AnyExpectation {
    fn fields() -> Vec<Field> {
        let kinds = ExpectationType::all();
        kinds
            .map(|kind| Field::new(kind.keyword, kind.doc, kind.schema))
            .collect()
    }

    fn read_field(&mut self, entry: &Input<'_, '_>, out: &mut Vec<Problem>) -> bool {
        let Some(kind) = ExpectationType::find(entry.name) else {
            return false;
        };
        self.0 = (kind.read)(kind, entry, out).map(|parsed| entry.locate(parsed));
        true
    }
}
