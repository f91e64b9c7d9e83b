//! Validates a parsed scenario and builds its plan. Contains every check that involves more than one value.

mod chaos;
mod component;
mod data;
mod definition;
mod expect;
mod extends;
mod fault;
mod finality;
mod jail;
mod kubernetes;
mod load_goals;
mod membership;
mod move_key;
mod network;
mod networks;
mod objects;
mod overrides;
mod query;
mod readings;
mod references;
mod repeat;
mod run;
mod scale;
mod services;
mod session;
mod shared_keys;
mod steps;
mod template;
mod topology;
mod transactions;
mod twins;
mod upgrade;
mod vacuous;
mod values;
mod versions;

#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};

use trialnet_chain::Chain;
use trialnet_model::codes::scenario as code;
use trialnet_model::{FORMAT, Ms, Network, Outcome, Plan, Timeouts};

pub(crate) use self::kubernetes::{MEBI, parse_bytes};
use self::networks::Networks;
pub(crate) use self::networks::validate_networks;
pub(crate) use self::query::RequestScope;
use self::references::NamedStep;
pub(crate) use self::references::RefKind;
use self::values::MAX_DURATION;
use crate::Options;
use crate::diag::{Problem, Severity, Span, line_column, nearest};
use crate::quorum_analysis::analyze_plan;
use crate::raw::{self, At, OptionalKey as _};
use crate::select::{Nodes, Timeline};
use crate::source::Source;

/// Validates the parts of a scenario that could be parsed, and returns its plan and warnings.
///
/// # Errors
/// The parse errors in `problems`, followed by the validation errors and warnings.
pub(super) fn validate(
    raw: &raw::Scenario,
    source: &Source,
    problems: Vec<Problem>,
    options: &Options<'_>,
    seed: u64,
) -> Result<(Plan, Vec<Problem>), Vec<Problem>> {
    check(raw, source, problems, options, seed, Networks::default()).finish()
}

/// Validates one network of a scenario and its steps, except for the quorum analysis.
fn check<'a>(
    raw: &raw::Scenario,
    source: &'a Source,
    problems: Vec<Problem>,
    options: &'a Options<'a>,
    seed: u64,
    networks: Networks<'a>,
) -> Checker<'a> {
    let mut check = Checker::new(source, problems, options);
    check.networks = networks;
    if let Some(format) = raw.format.as_ref().filter(|format| format.value != u64::from(FORMAT)) {
        check.report_other_format(format);
        return check;
    }
    if let Some(name) = &raw.name {
        check.check_name("scenario name", name, 40);
        check.plan.scenario.clone_from(name);
    }
    check.plan.description = raw.description.value();
    check.plan.seed = seed;
    check
        .directory
        .extend(raw.commands.as_ref().and_then(|commands| commands.directory.value()));
    check.kubernetes(raw);
    let services = raw.services.as_ref().map_or(&[][..], |services| &services.0);
    check.check_quorum_input(|check| {
        check.declare_services(services);
        check.declare_upgrade_config(raw);
        if let Some(network) = &raw.network {
            check.network(network, raw.versions.as_ref());
        }
        check.add_fault_nodes(raw);
        check.connect_services(services);
    });
    if let Some(network) = &raw.network {
        check.process_overrides(network, raw.versions.as_ref());
    }
    check.check_quorum_input(|check| check.timeouts(raw.timeouts.as_ref()));
    check.observe(raw);
    check.check_quorum_input(|check| check.invariants(raw.invariants.as_ref()));
    check.plan.network.commits_evidence = check.reads_evidence();
    let uncheckable = check.plan.network.uncheckable_invariants();
    check.plan.invariants.disabled.extend(uncheckable);
    check.outcome(raw.outcome.as_ref());
    check.check_quorum_input(|check| {
        let begin = check.timeline.clone();
        let load = raw.load.as_ref().map(|load| (load, check.steady_load(load)));
        if let Some(steps) = &raw.steps {
            check.steps(steps);
            check.reserve_metrics_for_upgrades();
            if let Some((at, Some(load))) = load {
                check.add_steady_load(at, load);
            }
            if let Some(groups) = raw.network.as_ref().and_then(|network| network.groups.as_ref()) {
                check.check_never_started(groups, steps);
            }
        }
        check.plan.chaos = raw.chaos.as_ref().and_then(|chaos| check.chaos(chaos, begin));
    });
    for (index, (_, service)) in services.iter().enumerate() {
        check.complete_service(index, service);
    }
    if let Some(groups) = raw.network.as_ref().and_then(|network| network.groups.as_ref()) {
        check.check_deploy_templates(groups);
        check.check_across_clusters(groups);
        check.check_shared_keys_stay(groups);
    }
    check
}

/// The state of validation: the plan built so far, the network's state at the current step, and the problems found.
pub(super) struct Checker<'a> {
    source: &'a Source,
    options: &'a Options<'a>,
    networks: Networks<'a>,
    pub(super) problems: Vec<Problem>,
    /// Problems that do not keep the scenario from running.
    warnings: Vec<Problem>,
    /// The byte offset in the scenario file of each error that the parser reported.
    parse_errors: Vec<usize>,
    /// Whether the current step has a parse error. If so, a key that seems to be missing may just have an invalid
    /// value.
    pub(super) step_has_parse_error: bool,
    /// The action keys, such as `kill`, of the steps rejected so far; "" for a step whose action is unknown. Later
    /// steps omit errors that such a rejection may have caused.
    rejected_actions: BTreeSet<&'static str>,
    /// Whether the network, timeouts, invariants and steps are valid. Otherwise the quorum analysis is skipped.
    quorum_inputs_valid: bool,
    /// The plan that validation is building. It is complete only if no error was reported.
    pub(super) plan: Plan,
    /// The adapter for the scenario's chain; `None` if `chain` is missing or invalid.
    pub(super) chain: Option<&'static dyn Chain>,
    /// Whether the node list is complete, so that an unknown node name is an error.
    pub(super) nodes_known: bool,
    pub(super) timeline: Timeline,
    /// Whether the selectors that are being resolved may name services.
    allows_services: bool,
    /// Whether the selectors that are being resolved may name twins.
    allows_twins: bool,
    /// The `peers` of each twin that has that key, until all twins are known.
    twin_peers: Vec<(String, At<raw::Selectors>)>,
    /// The nodes already reported for being used before they start. They are not reported again as never started.
    pub(super) used_before_start: Nodes,
    /// The steps that have an ID by which other steps can refer to them.
    ids: Vec<NamedStep>,
    /// The index of the step that is being checked.
    current: usize,
    /// For each step in the plan, the byte range of its action key in the scenario file.
    spans: Vec<Span>,
    /// The `rate` of the top-level `[load]`, if there is one; infinite if it is invalid.
    steady_rate: Option<f64>,
    /// The byte range of the `timeouts.run` value, if the scenario sets it.
    run_limit: Option<Span>,
    /// The working directory of commands on the host.
    directory: std::path::PathBuf,
    /// The voting power of each node after the steps validated so far, by node index.
    pub(super) powers: Vec<u64>,
    /// The validators that are jailed at the current step, by node index, each with its voting power before jailing.
    jailed: BTreeMap<usize, u64>,
    /// The version that each node runs after the upgrades validated so far, by node index.
    node_versions: Vec<String>,
    /// The `config` tables of the network and the groups, each with its group name (`None` for the network). They are
    /// validated again against the target version of each upgrade.
    configs: Vec<(Option<String>, At<raw::Config>)>,
}

/// The ID, action and modifiers of the step that is being checked.
#[derive(Clone, Debug)]
pub(super) struct StepContext {
    /// The step's `id`, or `step-N` if it has none.
    pub(super) id: String,
    /// The TOML key of the step's action, such as `kill` or `expect`.
    pub(super) action: &'static str,
    /// The byte range of the action's key, such as `kill`, in the scenario file.
    pub(super) key: Span,
    pub(super) background: bool,
    pub(super) continue_on_failure: bool,
    /// Why `every` and `times` are not allowed in this step, as shown in the error; `None` if they are allowed.
    pub(super) no_repeat_reason: Option<&'static str>,
}

/// The default `timeouts.settle`, the time that nodes get to catch up, is at least this many block times.
const SETTLE_BLOCKS: u64 = 5;

impl StepContext {
    /// Returns the context of a step in the foreground that has no modifiers.
    pub(crate) fn new(id: String, action: &'static str, key: &Span) -> Self {
        Self {
            id,
            action,
            key: key.clone(),
            background: false,
            continue_on_failure: false,
            no_repeat_reason: None,
        }
    }
}

impl<'a> Checker<'a> {
    fn new(source: &'a Source, problems: Vec<Problem>, options: &'a Options<'a>) -> Self {
        let plan = Plan {
            format: FORMAT,
            backend: options.backend,
            network: Network {
                chain: "devnode".to_owned(),
                initial_height: Some(1),
                ..Network::default()
            },
            timeouts: Timeouts {
                start: Ms::secs(120),
                run: Ms::secs(600),
                settle: Ms::secs(30),
            },
            ..Plan::default()
        };
        Self {
            source,
            options,
            networks: Networks::default(),
            quorum_inputs_valid: problems.is_empty(),
            parse_errors: problems.iter().map(|problem| problem.span.start).collect(),
            step_has_parse_error: false,
            rejected_actions: BTreeSet::new(),
            problems,
            warnings: Vec::new(),
            plan,
            chain: None,
            nodes_known: false,
            timeline: Timeline::default(),
            allows_services: false,
            allows_twins: false,
            twin_peers: Vec::new(),
            used_before_start: Nodes::new(),
            ids: Vec::new(),
            current: 0,
            spans: Vec::new(),
            steady_rate: None,
            run_limit: None,
            directory: ".".into(),
            powers: Vec::new(),
            jailed: BTreeMap::new(),
            node_versions: Vec::new(),
            configs: Vec::new(),
        }
    }

    /// Reports that the file's `format` is older or newer than the supported one.
    fn report_other_format(&mut self, format: &At<u64>) {
        let help = if format.value > u64::from(FORMAT) {
            // The keys of a newer format are unknown, so errors about them would mislead.
            self.problems.clear();
            "this file requires a newer version of trialnet"
        } else {
            "write `format = 2`, and replace the old names that the other errors point to"
        };
        let message = format!("unsupported scenario format: expected {FORMAT}, found {format}");
        self.report(code::FORMAT, &format.at, message, "unsupported format", help);
    }

    fn timeouts(&mut self, raw: Option<&At<raw::Timeouts>>) {
        // After the last step every node has to see a few more blocks.
        let blocks = self.plan.network.block_time * SETTLE_BLOCKS;
        self.plan.timeouts.settle = self
            .plan
            .timeouts
            .settle
            .max(blocks.max(self.finality_timeout().unwrap_or_default()));
        let Some(raw) = raw else { return };
        let (second, hour) = (Ms::secs(1), Ms::secs(3600));
        let Timeouts { start, run, settle } = self.plan.timeouts;
        self.run_limit = raw.run.as_ref().map(|run| run.at.clone());
        self.plan.timeouts = Timeouts {
            start: self.duration_in_range(&raw.start, second, hour).unwrap_or(start),
            run: self.duration_in_range(&raw.run, second, MAX_DURATION).unwrap_or(run),
            settle: self.duration_in_range(&raw.settle, second, hour).unwrap_or(settle),
        };
    }

    fn invariants(&mut self, raw: Option<&At<raw::Invariants>>) {
        if let Some(chain) = self.chain
            && self.nodes_known
        {
            let (max_stall, max_lag) = chain.default_invariants(&self.plan.network);
            self.plan.invariants.max_stall = max_stall;
            self.plan.invariants.max_lag = max_lag;
        }
        let Some(raw) = raw else {
            return self.max_finality_stall(None);
        };
        let block_time = self.plan.network.block_time;
        if let Some(stall) = self.duration_in_range(&raw.max_stall, block_time.max(Ms(1)), Ms::secs(3600)) {
            self.plan.invariants.max_stall = stall;
        }
        if let Some(lag) = self.number_in_range(&raw.max_lag, "max_lag", 1, 1_000_000) {
            self.plan.invariants.max_lag = lag;
        }
        self.plan.invariants.disabled = raw::values(raw.disabled.as_ref()).into_iter().collect();
        self.plan.invariants.continue_on_failure = raw.r#continue.value() == Some(true);
        self.max_finality_stall(raw.max_finality_stall.as_ref());
    }

    fn outcome(&mut self, raw: Option<&At<raw::Outcome>>) {
        let Some(raw) = raw else { return };
        let allowed = raw.allowed_codes.iter().flat_map(|codes| codes.iter());
        let named = raw.code.iter().chain(allowed);
        for finding in named.filter(|finding| trialnet_model::codes::find(finding).is_none()) {
            let known: Vec<&str> = trialnet_model::codes::all().map(|(code, _, _)| *code).collect();
            let help = nearest(finding, &known).map_or_else(
                || "`trialnet explain` lists all codes".to_owned(),
                |near| format!("did you mean `{near}`?"),
            );
            let message = format!("unknown finding code \"{finding}\"");
            self.report(code::UNKNOWN_VALUE, &finding.at, message, "unknown code", help);
        }
        if let Some(node) = raw.node.as_ref().filter(|node| self.plan.service(node).is_none()) {
            self.with_twins(true, |check| check.resolve_node(node));
        }
        let only = raw.allowed_codes.is_some() || raw.only.value() == Some(true);
        self.plan.outcome = raw.verdict.value().map(|verdict| Outcome {
            verdict,
            code: raw.code.value(),
            node: raw.node.value(),
            message_contains: raw.message_contains.value(),
            allowed_codes: only.then(|| raw::values(raw.allowed_codes.as_ref())),
        });
    }

    /// Records an error at the span `at` of the scenario file. Returns the error, so that callers can add to it.
    pub(crate) fn report(
        &mut self,
        code: &'static str,
        at: &Span,
        message: impl Into<String>,
        label: &str,
        help: impl Into<String>,
    ) -> &mut Problem {
        let index = self.problems.len();
        self.problems
            .push(Problem::new(code, at, message).label(label).help(help));
        &mut self.problems[index]
    }

    /// Reports an error. Always returns `None`, so that callers can return the result.
    pub(crate) fn reject<T>(
        &mut self,
        code: &'static str,
        at: &Span,
        message: impl Into<String>,
        label: &str,
        help: impl Into<String>,
    ) -> Option<T> {
        self.report(code, at, message, label, help);
        None
    }

    /// Rejects a feature that the chain does not support.
    pub(crate) fn reject_on_chain<T>(&mut self, at: &Span, message: impl Into<String>, help: &str) -> Option<T> {
        self.reject(code::UNSUPPORTED, at, message, "not supported on this chain", help)
    }

    /// Rejects the setting at `at` if the backend lacks `capability`. `shown` is the setting's name in the message.
    fn require_capability(&mut self, capability: &str, shown: &str, at: &Span) -> Option<()> {
        let capabilities = self.options.capabilities;
        let Some(reason) = capabilities.unsupported.get(capability) else {
            return Some(());
        };
        let message = format!("the {} backend does not support `{shown}`", capabilities.backend);
        self.reject(code::UNSUPPORTED, at, message, "not supported", *reason)
    }

    /// Returns the text of the span `at`, which may be in an included file.
    fn text(&self, at: &Span) -> &'a str {
        self.source.slice(at)
    }

    /// Runs `part`, a closure that validates an input of the quorum analysis. If the closure reports an error, the
    /// quorum analysis is skipped.
    fn check_quorum_input(&mut self, part: impl FnOnce(&mut Self)) {
        let before = self.problems.len();
        part(self);
        self.quorum_inputs_valid &= self.problems.len() == before;
    }

    /// Records `problem` as a warning, which does not keep the scenario from running.
    pub(crate) fn warn(&mut self, problem: Problem) {
        let severity = Severity::Warning;
        self.warnings.push(Problem { severity, ..problem });
    }

    /// Runs quorum analysis. Returns the plan and the warnings, or all problems if there is an error.
    fn finish(mut self) -> Result<(Plan, Vec<Problem>), Vec<Problem>> {
        if self.chain.is_some() && self.quorum_inputs_valid {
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

    /// Returns whether an earlier invalid step may have been one of `actions`, so that follow-on errors can be omitted.
    pub(super) fn may_have_rejected(&self, actions: &[&str]) -> bool {
        let fits = |action: &&str| action.is_empty() || actions.contains(action);
        self.rejected_actions.iter().any(fits)
    }

    fn line(&self, at: &Span) -> usize {
        line_column(self.source.text(), at.start).0
    }
}
