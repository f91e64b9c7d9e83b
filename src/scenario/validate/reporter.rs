//! Collects the errors and warnings of validation.

use std::collections::BTreeSet;

use trialnet_chain::{Chain, ChainList};
use trialnet_model::capability::{Need, NodeKind};
use trialnet_model::codes::scenario as code;

use crate::diag::{Problem, Severity, Span};
use crate::options::Options;
use crate::source::Source;

/// The problems found so far. They are only ever added.
pub(crate) struct Reporter<'a> {
    /// The files that spans point into.
    pub(super) source: &'a Source,
    /// The backend whose missing features are reported.
    pub(super) options: &'a Options,
    errors: Vec<Problem>,
    warnings: Vec<Problem>,
    /// The byte offset of each error that the parser reported.
    parse_errors: Vec<usize>,
    /// The nodes already reported for being used before they start. They are not reported again as never started.
    pub(super) used_before_start: BTreeSet<usize>,
}

impl<'a> Reporter<'a> {
    pub(crate) fn new(source: &'a Source, options: &'a Options) -> Self {
        Self {
            source,
            options,
            errors: Vec::new(),
            warnings: Vec::new(),
            parse_errors: Vec::new(),
            used_before_start: BTreeSet::new(),
        }
    }

    /// Records an error.
    pub(super) fn push(&mut self, problem: Problem) {
        self.errors.push(problem);
    }

    /// Records the warnings and the errors of the parser, which leaves the keys with an invalid value empty.
    pub(super) fn add_parse_errors(&mut self, problems: Vec<Problem>) {
        for problem in problems {
            match problem.severity {
                Severity::Warning => self.warnings.push(problem),
                Severity::Error => {
                    self.parse_errors.push(problem.span.start);
                    self.errors.push(problem);
                }
            }
        }
    }

    /// Records an error at `span` of the scenario file. Returns the error, so that callers can add to it.
    pub(crate) fn report(
        &mut self,
        code: &'static str,
        span: &Span,
        message: impl Into<String>,
        label: &str,
        help: impl Into<String>,
    ) -> &mut Problem {
        let index = self.error_count();
        self.push(Problem::new(code, span, message).label(label).help(help));
        &mut self.errors[index]
    }

    /// Reports an error. Always returns `None`, so that callers can return the result.
    pub(crate) fn reject<T>(
        &mut self,
        code: &'static str,
        span: &Span,
        message: impl Into<String>,
        label: &str,
        help: impl Into<String>,
    ) -> Option<T> {
        self.report(code, span, message, label, help);
        None
    }

    /// Rejects a feature that the chain does not support.
    pub(crate) fn reject_on_chain<T>(&mut self, span: &Span, message: impl Into<String>, help: &str) -> Option<T> {
        self.reject(code::UNSUPPORTED, span, message, "not supported on this chain", help)
    }

    /// Returns the known chains that have a feature, for the help of [`Self::reject_on_chain`].
    pub(crate) fn chains_with(&self, has_feature: impl Fn(&dyn Chain) -> bool) -> ChainList {
        self.options.chains.supporting(has_feature)
    }

    /// Returns the example or the advice that the chains have for an error at `key`, preferably that of `chain`.
    pub(crate) fn key_hint(&self, chain: Option<&'static dyn Chain>, key: &str) -> &'static str {
        self.options.chains.key_hint(chain, key)
    }

    /// Rejects the `feature` at `span` unless the backend's own nodes meet `need`. For settings that precede the nodes.
    pub(crate) fn require_of_backend(&mut self, need: Need, feature: &str, span: &Span) -> Option<()> {
        self.require_of_kind(NodeKind::Own(self.options.backend), &[need], feature, span)
    }

    /// Rejects the `feature` at `span` unless nodes of this `kind` meet its `needs`. `feature` begins the message.
    pub(crate) fn require_of_kind(&mut self, kind: NodeKind, needs: &[Need], feature: &str, span: &Span) -> Option<()> {
        let Err(unmet) = kind.check(needs) else {
            return Some(());
        };
        let label = format!("not supported {}", kind.describe());
        let help = match kind.more_capable_backend() {
            Some(other) => format!("{}, or pass `--backend {}`", unmet.need.alternative, other.as_str()),
            None => unmet.need.alternative.to_owned(),
        };
        self.reject(code::UNSUPPORTED, span, format!("{feature} {unmet}"), &label, help)
    }

    /// Records `problem` as a warning, which does not keep the scenario from running.
    pub(crate) fn warn(&mut self, problem: Problem) {
        let severity = Severity::Warning;
        self.warnings.push(Problem { severity, ..problem });
    }

    /// Returns the text of `span`, which may be in an included file.
    pub(crate) fn text(&self, span: &Span) -> &'a str {
        self.source.slice(span)
    }

    /// Returns the 1-based line of the scenario file at which `span` starts.
    pub(crate) fn line(&self, span: &Span) -> usize {
        self.source.line(span)
    }

    pub(super) fn errors(&self) -> &[Problem] {
        &self.errors
    }

    pub(crate) fn error_count(&self) -> usize {
        self.errors.len()
    }

    pub(crate) fn has_errors(&self) -> bool {
        !self.errors.is_empty()
    }

    pub(super) fn has_parse_errors(&self) -> bool {
        !self.parse_errors.is_empty()
    }

    pub(super) fn has_parse_error_in(&self, span: &Span) -> bool {
        self.parse_errors.iter().any(|at| span.contains(at))
    }

    /// Returns the errors, followed by the warnings.
    pub(crate) fn into_problems(mut self) -> Vec<Problem> {
        self.errors.append(&mut self.warnings);
        self.errors
    }
}

impl Extend<Problem> for Reporter<'_> {
    fn extend<I: IntoIterator<Item = Problem>>(&mut self, problems: I) {
        for problem in problems {
            self.push(problem);
        }
    }
}
