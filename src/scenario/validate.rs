//! Validates a parsed scenario and builds its plan. Contains every check that involves more than one value.

mod chaos;
mod contract;
mod corrupt;
mod custom;
mod disk;
mod expect;
mod faults;
mod jail;
mod kubernetes;
mod membership;
mod move_key;
mod network;
mod regions;
mod repeat;
mod scale;
pub(super) mod session;
mod snapshot;
mod steps;
mod stress;
mod upgrade;
mod vacuous;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use indexmap::IndexMap;
use trialnet_chain::Chain;
use trialnet_model::codes::scenario as code;
use trialnet_model::quorum::ConsensusModel;
use trialnet_model::{FORMAT, Invariants, Ms, Network, Outcome, Persistence, Plan, Timeouts};

use super::Options;
use super::diag::{Problem, Severity, did_you_mean, line_column, nearest};
use super::quorum_analysis::analyze_plan;
use super::raw::{self, At, Time};
use super::select::{Nodes, Timeline};

/// Validates the parts of a scenario that could be parsed, and returns its plan and warnings.
///
/// # Errors
/// All problems, including those passed in.
pub(super) fn validate(
    raw: &raw::Scenario,
    source: &str,
    problems: Vec<Problem>,
    options: &Options<'_>,
) -> Result<(Plan, Vec<Problem>), Vec<Problem>> {
    let mut check = Checker::new(source, problems, options);
    if check.reject_other_format(raw) {
        return Err(check.problems);
    }
    check.header(raw);
    check.kubernetes(raw);
    check.check_quorum_input(|check| {
        if let Some(network) = &raw.network {
            check.network(network, raw.versions.as_ref());
        }
    });
    check.check_quorum_input(|check| check.timeouts(raw.timeouts.as_ref()));
    check.observe(raw);
    check.check_quorum_input(|check| check.invariants(raw.invariants.as_ref()));
    let uncheckable = check.plan.network.uncheckable_invariants();
    check.plan.invariants.disabled.extend(uncheckable);
    check.outcome(raw.outcome.as_ref());
    check.check_quorum_input(|check| {
        let begin = check.timeline.clone();
        let load = raw.load.as_ref().map(|load| (load, check.steady_load(load)));
        if let Some(steps) = &raw.steps {
            check.steps(steps);
            if let Some((at, Some(load))) = load {
                check.add_steady_load(at, load);
            }
            if let Some(groups) = raw.network.as_ref().and_then(|network| network.groups.as_ref()) {
                check.check_never_started(groups, steps);
            }
        }
        check.chaos(raw.chaos.as_ref(), begin);
    });
    check.finish()
}

/// Validation state: the plan so far and all problems found.
pub(super) struct Checker<'a> {
    source: &'a str,
    options: &'a Options<'a>,
    pub(super) problems: Vec<Problem>,
    /// Problems that do not keep the scenario from running.
    warnings: Vec<Problem>,
    /// Byte offsets of the parse errors.
    parse_errors: Vec<usize>,
    /// Whether the current step has a parse error, in which case a key that seems missing may only be invalid.
    pub(super) step_has_parse_error: bool,
    /// Actions of steps that were rejected, or an empty string if the action is unknown. Used to suppress follow-on
    /// errors in later steps.
    rejected_actions: BTreeSet<&'static str>,
    /// Whether all inputs to quorum analysis are valid, so that its results are meaningful.
    quorum_inputs_valid: bool,
    /// The plan under construction. Complete only if there are no problems.
    pub(super) plan: Plan,
    /// The chain adapter, or `None` if the chain is unknown.
    pub(super) adapter: Option<&'static dyn Chain>,
    /// Whether the node list is complete, so that an unknown node name is an error.
    pub(super) nodes_known: bool,
    pub(super) timeline: Timeline,
    /// Nodes that a step used before they were started.
    pub(super) used_before_start: Nodes,
    /// The steps that can be referred to.
    ids: Vec<NamedStep>,
    /// The step that is being checked.
    current: usize,
    /// Span of each step in the plan.
    spans: Vec<Range<usize>>,
    /// Span of `timeouts.run`, if it is set.
    run_limit: Option<Range<usize>>,
    /// Each node's voting power after the steps so far.
    pub(super) powers: Vec<u64>,
    /// Validators jailed by the steps so far, with their previous voting power.
    jailed: BTreeMap<usize, u64>,
    /// Each node's version after the upgrades so far.
    node_versions: Vec<String>,
    /// The `config` of the network (`None`) and of each group, kept to validate them against the target versions of
    /// upgrades.
    configs: Vec<(Option<String>, At<raw::Config>)>,
}

/// A step that can be referred to.
#[derive(Clone, Debug)]
struct NamedStep {
    id: String,
    /// Span of the ID, or of the action if the step has no explicit ID.
    at: Range<usize>,
    index: usize,
    /// The action's key.
    action: String,
    background: bool,
    /// Whether the step is a `never` expectation, which lasts until the end of the run.
    never: bool,
}

/// The kind of step that a reference must name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RefKind {
    Fault,
    /// A step that can halt the chain: a fault or a validator set change.
    HaltCause,
    /// A fault that can be healed.
    Healable,
    Tx,
    Background,
    /// An upgrade in the background.
    BackgroundUpgrade,
    /// Any upgrade.
    AnyUpgrade,
    Snapshot,
}

/// The step that is being checked.
#[derive(Clone, Debug)]
pub(super) struct StepContext {
    /// The step's ID, or `step-N`.
    pub(super) id: String,
    /// The action's key.
    pub(super) action: &'static str,
    /// Span of the action's key.
    pub(super) key: Range<usize>,
    pub(super) background: bool,
    pub(super) continue_on_failure: bool,
    /// The reason why faults cannot repeat in this context. `None` if they can.
    pub(super) no_repeat_reason: Option<&'static str>,
}

/// The longest duration that any key accepts.
const MAX_DURATION: Ms = Ms::secs(24 * 60 * 60);
/// The default `timeouts.settle` is at least this many block times.
const SETTLE_BLOCKS: u64 = 5;

impl<'a> Checker<'a> {
    fn new(source: &'a str, problems: Vec<Problem>, options: &'a Options<'a>) -> Self {
        let plan = Plan {
            format: FORMAT,
            scenario: String::new(),
            description: None,
            seed: 0,
            backend: options.backend,
            kubernetes: trialnet_model::Kubernetes::default(),
            network: Network {
                chain: "devnode".to_owned(),
                consensus: ConsensusModel::default(),
                jails: false,
                custom: None,
                version: String::new(),
                block_time: Ms::default(),
                initial_height: Some(1),
                persistence: Persistence::Volume,
                config: BTreeMap::new(),
                nodes: Vec::new(),
                links: Vec::new(),
                app: None,
                keys: trialnet_model::Keys::Seed,
                attach: None,
            },
            versions: IndexMap::new(),
            timeouts: Timeouts {
                start: Ms::secs(120),
                run: Ms::secs(600),
                settle: Ms::secs(30),
            },
            invariants: Invariants {
                max_stall: Ms::default(),
                max_lag: 0,
                disabled: BTreeSet::new(),
            },
            steps: Vec::new(),
            outcome: None,
            repeats: Vec::new(),
            quorum: Vec::new(),
            chaos: None,
            matrix: IndexMap::new(),
        };
        Self {
            source,
            options,
            quorum_inputs_valid: problems.is_empty(),
            parse_errors: problems.iter().map(|problem| problem.span.start).collect(),
            step_has_parse_error: false,
            rejected_actions: BTreeSet::new(),
            problems,
            warnings: Vec::new(),
            plan,
            adapter: None,
            nodes_known: false,
            timeline: Timeline::default(),
            used_before_start: Nodes::new(),
            ids: Vec::new(),
            current: 0,
            spans: Vec::new(),
            run_limit: None,
            powers: Vec::new(),
            jailed: BTreeMap::new(),
            node_versions: Vec::new(),
            configs: Vec::new(),
        }
    }

    /// Returns whether the file uses an unsupported format version. If so, reports it.
    fn reject_other_format(&mut self, raw: &raw::Scenario) -> bool {
        match &raw.format {
            Some(format) if format.value != u64::from(FORMAT) => {
                let problem = Problem::new(
                    code::FORMAT,
                    &format.at,
                    format!("unsupported scenario format: expected {FORMAT}, found {}", format.value),
                )
                .label("unsupported format")
                .help(if format.value > u64::from(FORMAT) {
                    "this file requires a newer version of trialnet"
                } else {
                    "write `format = 2`, and replace the old names that the other errors point to"
                });
                // The keys of a newer format are unknown, so errors about them would mislead.
                if format.value > u64::from(FORMAT) {
                    self.problems.clear();
                }
                self.problems.push(problem);
                true
            }
            _ => false,
        }
    }

    fn header(&mut self, raw: &raw::Scenario) {
        if let Some(name) = &raw.name {
            self.check_name("scenario name", name, 40);
            self.plan.scenario.clone_from(name);
        }
        self.plan.description = raw.description.as_ref().map(|description| description.value.clone());
        self.plan.seed = self.options.seed.unwrap_or_default();
    }

    fn timeouts(&mut self, raw: Option<&At<raw::Timeouts>>) {
        // After the last step every node has to see a few more blocks.
        let blocks = Ms(self.plan.network.block_time.0.saturating_mul(SETTLE_BLOCKS));
        self.plan.timeouts.settle = self.plan.timeouts.settle.max(blocks);
        let Some(raw::Timeouts {
            start,
            run,
            settle,
            table: _,
        }) = raw.map(|timeouts| &timeouts.value)
        else {
            return;
        };
        let second = Ms::secs(1);
        if let Some(start) = self.duration_in_range(start.as_ref(), second, Ms::secs(3600)) {
            self.plan.timeouts.start = start;
        }
        self.run_limit = run.as_ref().map(|run| run.at.clone());
        if let Some(run) = self.duration_in_range(run.as_ref(), second, MAX_DURATION) {
            self.plan.timeouts.run = run;
        }
        if let Some(settle) = self.duration_in_range(settle.as_ref(), second, Ms::secs(3600)) {
            self.plan.timeouts.settle = settle;
        }
    }

    fn invariants(&mut self, raw: Option<&At<raw::Invariants>>) {
        if let Some(adapter) = self.adapter
            && self.nodes_known
        {
            let (max_stall, max_lag) = adapter.default_invariants(&self.plan.network);
            self.plan.invariants.max_stall = max_stall;
            self.plan.invariants.max_lag = max_lag;
        }
        let Some(raw::Invariants {
            max_stall,
            max_lag,
            disabled,
            table: _,
        }) = raw.map(|invariants| &invariants.value)
        else {
            return;
        };
        let block_time = self.plan.network.block_time;
        if let Some(stall) = self.duration_in_range(max_stall.as_ref(), block_time.max(Ms(1)), Ms::secs(3600)) {
            self.plan.invariants.max_stall = stall;
        }
        if let Some(lag) = self.number_in_range(max_lag.as_ref(), "max_lag", 1, 1_000_000) {
            self.plan.invariants.max_lag = lag;
        }
        if let Some(disabled) = disabled {
            self.plan.invariants.disabled = disabled.iter().map(|invariant| invariant.0).collect();
        }
    }

    fn outcome(&mut self, raw: Option<&At<raw::Outcome>>) {
        let Some(raw::Outcome {
            verdict,
            code: finding,
            node,
            message_contains,
            only,
            allowed_codes,
            table: _,
        }) = raw.map(|outcome| &outcome.value)
        else {
            return;
        };
        let others = || allowed_codes.iter().flat_map(|allowed_codes| allowed_codes.iter());
        let named = finding.iter().chain(others());
        for finding in named.filter(|finding| trialnet_model::codes::find(finding).is_none()) {
            let known: Vec<&str> = trialnet_model::codes::all().map(|(code, _, _)| *code).collect();
            let help = nearest(finding, &known).map_or_else(
                || "`trialnet explain` lists all codes".to_owned(),
                |near| format!("did you mean `{near}`?"),
            );
            let problem = Problem::new(
                code::UNKNOWN_VALUE,
                &finding.at,
                format!("unknown finding code \"{}\"", finding.value),
            )
            .label("unknown code")
            .help(help);
            self.problems.push(problem);
        }
        let node = node.as_ref().and_then(|node| self.resolve_node(node));
        if let Some(verdict) = verdict {
            let only = allowed_codes.is_some() || only.as_ref().is_some_and(|only| only.value);
            self.plan.outcome = Some(Outcome {
                verdict: verdict.0,
                code: finding.as_ref().map(|finding| finding.value.clone()),
                node: node.map(|index| self.plan.network.nodes[index].name.clone()),
                message_contains: message_contains
                    .as_ref()
                    .map(|message_contains| message_contains.value.clone()),
                allowed_codes: only.then(|| others().map(|code| code.value.clone()).collect()),
            });
        }
    }

    /// Reports a problem. Always returns `None`, so that callers can return the result.
    fn reject<T>(
        &mut self,
        code: &'static str,
        at: &Range<usize>,
        message: impl Into<String>,
        label: &str,
        help: &str,
    ) -> Option<T> {
        let problem = Problem::new(code, at, message).label(label).help(help);
        self.problems.push(problem);
        None
    }

    /// Validates an input to quorum analysis, and disables the analysis if the input is invalid.
    fn check_quorum_input(&mut self, part: impl FnOnce(&mut Self)) {
        let before = self.problems.len();
        part(self);
        self.quorum_inputs_valid &= self.problems.len() == before;
    }

    /// Reports a problem that does not keep the scenario from running.
    fn warn(&mut self, problem: Problem) {
        let severity = Severity::Warning;
        self.warnings.push(Problem { severity, ..problem });
    }

    /// Runs quorum analysis. Returns the plan and the warnings, or all problems if there is an error.
    fn finish(mut self) -> Result<(Plan, Vec<Problem>), Vec<Problem>> {
        if self.adapter.is_some() && self.quorum_inputs_valid {
            self.check_never_versions();
            let analysis = analyze_plan(&self.plan, self.plan.network.consensus);
            self.plan.quorum = analysis.steps;
            for found in analysis.problems {
                let span = self.spans.get(found.step).cloned().unwrap_or(0..0);
                let severity = found.severity();
                let problem = Problem::new(found.code, &span, found.message)
                    .label(format!("step {}", found.step + 1))
                    .help(found.help);
                match severity {
                    Severity::Error => self.problems.push(problem),
                    Severity::Warning => self.warn(problem),
                }
            }
            if self.problems.is_empty() {
                return Ok((self.plan, self.warnings));
            }
        }
        self.problems.append(&mut self.warnings);
        Err(self.problems)
    }

    /// Resolves an exact node name to its index.
    fn resolve_node(&mut self, name: &At<String>) -> Option<usize> {
        if !self.nodes_known {
            return None;
        }
        let found = self.plan.node_index(name);
        if found.is_none() {
            let known = self.plan.network.nodes.iter().map(|node| node.name.as_str());
            let help = did_you_mean(name, known);
            let problem = Problem::new(code::UNKNOWN_NODE, &name.at, format!("unknown node `{}`", name.value))
                .label("expected the name of a single node")
                .help(help);
            self.problems.push(problem);
        }
        found
    }

    /// Checks a name that is used as part of other names. Returns whether it is valid.
    fn check_name(&mut self, what: &str, name: &At<String>, longest: usize) -> bool {
        let valid = name.len() <= longest
            && name.starts_with(|first: char| first.is_ascii_lowercase())
            && !name.ends_with('-')
            && name
                .chars()
                .all(|letter| letter.is_ascii_lowercase() || letter.is_ascii_digit() || letter == '-');
        if !valid {
            let better = suggest_name(name, longest);
            let mut help = format!(
                "use up to {longest} lower-case letters, digits and dashes, starting with a letter and not ending \
                     with a dash"
            );
            if !better.is_empty() {
                help = format!("{help}, for example `{better}`");
            }
            let shown: String = name.chars().take(60).collect();
            let problem = Problem::new(code::BAD_NAME, &name.at, format!("invalid {what} \"{shown}\""))
                .label("invalid name")
                .help(help);
            self.problems.push(problem);
        }
        valid
    }

    /// Checks that a duration is within an inclusive range.
    fn duration_in_range(&mut self, time: Option<&At<Time>>, min: Ms, max: Ms) -> Option<Ms> {
        let time = time?;
        let value = time.value.0;
        if value < min || value > max {
            let name = self.source.get(time.key.clone()).unwrap_or("this").to_owned();
            let problem = Problem::new(
                code::OUT_OF_RANGE,
                &time.at,
                format!("`{name}` must be between {min} and {max}, found {value}"),
            )
            .label("out of range");
            self.problems.push(problem);
            return None;
        }
        Some(value)
    }

    /// Checks that a duration is between 1 ms and one day.
    fn positive_duration(&mut self, time: Option<&At<Time>>) -> Option<Ms> {
        self.duration_in_range(time, Ms(1), MAX_DURATION)
    }

    /// Checks a timeout, and warns if `timeouts.run` expires first.
    fn check_timeout(&mut self, time: Option<&At<Time>>) -> Option<Ms> {
        let limit = self.positive_duration(time)?;
        let (run, passed) = (self.plan.timeouts.run, self.timeline.elapsed);
        // Steps that already exceed the run timeout are reported separately.
        if passed + limit <= run || passed > run {
            return Some(limit);
        }
        let message = format!(
            "this timeout expires {} after the network is ready, but `timeouts.run` is {run}",
            passed + limit
        );
        let mut problem = Problem::new(code::RUN_TIMEOUT, &time?.at, message)
            .label("exceeds the run timeout")
            .help("shorten this timeout, or increase `run` under [timeouts]");
        if let Some(limit) = &self.run_limit {
            problem = problem.related(limit, "run timeout set here");
        }
        self.warn(problem);
        Some(limit)
    }

    /// Returns whether an earlier rejected step may have been one of these actions.
    pub(super) fn may_have_rejected(&self, actions: &[&str]) -> bool {
        let fits = |action: &&str| action.is_empty() || actions.contains(action);
        self.rejected_actions.iter().any(fits)
    }

    /// Checks that a number is within an inclusive range.
    fn number_in_range(&mut self, number: Option<&At<u64>>, name: &str, min: u64, max: u64) -> Option<u64> {
        let number = number?;
        if number.value < min || number.value > max {
            let problem = Problem::new(
                code::OUT_OF_RANGE,
                &number.at,
                format!("`{name}` must be between {min} and {max}, found {}", number.value),
            )
            .label("out of range");
            self.problems.push(problem);
            return None;
        }
        Some(number.value)
    }

    fn line(&self, at: &Range<usize>) -> usize {
        line_column(self.source, at.start).0
    }
}

/// Returns the closest valid name, or an empty string if there is none.
fn suggest_name(name: &str, longest: usize) -> String {
    let mut tidy = String::new();
    for letter in name.chars() {
        let letter = letter.to_ascii_lowercase();
        if letter.is_ascii_lowercase() || (letter.is_ascii_digit() && !tidy.is_empty()) {
            tidy.push(letter);
        } else if !tidy.is_empty() && !tidy.ends_with('-') {
            tidy.push('-');
        }
    }
    tidy.truncate(longest);
    tidy.trim_end_matches('-').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_valid_names() {
        assert_eq!(suggest_name("Kill One!", 40), "kill-one");
        assert_eq!(suggest_name("--", 40), "");
        assert_eq!(suggest_name("a_b", 2), "a");
        assert_eq!(suggest_name("3 ä 2", 40), "");
    }
}
