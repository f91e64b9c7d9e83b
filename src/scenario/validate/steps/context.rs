//! The result of the steps phase, and the read-only view of it against which the next step is validated.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use trialnet_model::codes::scenario as code;
use trialnet_model::definition::query::Queries;
use trialnet_model::{Action, Capability, Ms, Plan, Step, StepId, Timeouts};
use trialnet_template::{PLACEHOLDER, Variables};

use super::timeline::Timeline;
use crate::diag::{Problem, Span};
use crate::raw::read::At;
use crate::validate::phase_results::{CheckedNetwork, CheckedSettings, NetworkSummary};
use crate::validate::reporter::Reporter;
use crate::validate::values::MAX_DURATION;

/// A step with an ID by which other steps can refer to it.
#[derive(Clone, Debug)]
pub(crate) struct NamedStep {
    pub(crate) id: StepId,
    /// The byte range of the step's `id` value, or of its action key if the step has no `id`.
    pub(crate) at: Span,
    pub(crate) index: usize,
    /// The TOML key of the step's action, such as `kill` or `expect`.
    pub(crate) action: String,
    pub(crate) background: bool,
}

/// All steps of a file that have an ID by which other steps can refer to them.
#[derive(Debug, Default)]
pub(crate) struct NamedSteps {
    /// In the order of the file.
    all: Vec<NamedStep>,
    /// The position in `all` of the first step with each ID.
    positions: BTreeMap<StepId, usize>,
}

impl NamedSteps {
    pub(super) fn push(&mut self, step: NamedStep) {
        self.positions.entry(step.id.clone()).or_insert(self.all.len());
        self.all.push(step);
    }

    /// Returns the first step with this ID.
    pub(crate) fn find(&self, id: &str) -> Option<&NamedStep> {
        Some(&self.all[*self.positions.get(id)?])
    }

    pub(crate) fn last(&self) -> Option<&NamedStep> {
        self.all.last()
    }

    /// Returns the steps with a lower index than `index`.
    pub(super) fn before(&self, index: usize) -> &[NamedStep] {
        &self.all[..self.all.partition_point(|step| step.index < index)]
    }
}

/// The steps validated so far.
pub(crate) struct CheckedSteps<'a> {
    /// A copy of the network, prepared for these steps. Its plan also has the settings and the valid steps.
    pub(crate) net: CheckedNetwork,
    pub(crate) settings: &'a CheckedSettings,
    /// For each step in the plan, the byte range of its action key in the scenario file.
    pub(crate) spans: Vec<Span>,
    pub(crate) ids: NamedSteps,
    /// The positions in the plan of the background steps that have not been joined.
    unjoined: Vec<usize>,
    /// The action keys, such as `kill`, of the rejected steps; "" for a step whose action is unknown. Later steps omit
    /// errors that such a rejection may have caused, and the quorum analysis runs only if there is none.
    pub(crate) rejected_actions: BTreeSet<&'static str>,
}

impl<'a> CheckedSteps<'a> {
    /// Returns an empty list of steps.
    pub(crate) fn new(net: &CheckedNetwork, settings: &'a CheckedSettings) -> Self {
        let mut net = net.clone();
        net.plan.timeouts = settings.timeouts.clone();
        net.plan.invariants = settings.invariants.clone();
        net.plan.kubernetes.observe = settings.observe;
        net.plan.outcome = settings.outcome.clone();
        Self {
            net,
            settings,
            spans: Vec::new(),
            ids: NamedSteps::default(),
            unjoined: Vec::new(),
            rejected_actions: BTreeSet::new(),
        }
    }

    /// Appends a valid step whose action key has the span `key`.
    pub(crate) fn push(&mut self, step: Step, key: &Span) {
        let steps = &mut self.net.plan.steps;
        if let Action::Join { id, .. } = &step.action {
            self.unjoined
                .retain(|position| steps[*position].id.as_ref() != Some(id));
        }
        if step.background {
            self.unjoined.push(steps.len());
        }
        steps.push(step);
        self.spans.push(key.clone());
    }

    /// Returns the context of a step without an ID or modifiers at position `index`. A table that takes effect when the
    /// network is ready, such as `[load]`, is validated at position 0.
    pub(crate) fn context(&self, index: usize, action: &'static str, key: &Span) -> StepContext<'_> {
        StepContext {
            steps: self,
            net: &self.net,
            plan: &self.net.plan,
            index,
            id: format!("step-{}", index + 1).into(),
            action,
            key: key.clone(),
            background: false,
            may_fail: false,
            no_repeat_reason: None,
            has_parse_error: false,
        }
    }
}

/// The step that is being validated: its position, ID and modifiers, and the steps before it.
pub(crate) struct StepContext<'a> {
    pub(crate) steps: &'a CheckedSteps<'a>,
    /// Short for `steps.net`.
    pub(crate) net: &'a CheckedNetwork,
    /// Short for `steps.net.plan`.
    pub(crate) plan: &'a Plan,
    /// The 0-based position of the step in the file.
    pub(crate) index: usize,
    /// The step's `id`, or `step-N` if it has none.
    pub(crate) id: StepId,
    /// The TOML key of the step's action, such as `kill` or `expect`.
    pub(crate) action: &'static str,
    /// The byte range of the action's key, such as `kill`, in the scenario file.
    pub(crate) key: Span,
    pub(crate) background: bool,
    pub(crate) may_fail: bool,
    /// Why `every` and `times` are not allowed in this step, as shown in the error; `None` if they are allowed.
    pub(crate) no_repeat_reason: Option<&'static str>,
    /// Whether the step has a parse error. If so, a key that seems to be missing may just have an invalid value.
    pub(crate) has_parse_error: bool,
}

impl StepContext<'_> {
    /// Returns whether an earlier invalid step may have been one of `actions`, so that follow-on errors can be omitted.
    pub(crate) fn may_have_rejected(&self, actions: &[&str]) -> bool {
        let mut rejected = self.steps.rejected_actions.iter();
        rejected.any(|action| action.is_empty() || actions.contains(action))
    }

    /// Returns earlier background steps that have not been joined, and so may still be running.
    pub(crate) fn unjoined_steps(&self) -> impl Iterator<Item = &Step> {
        self.steps.unjoined.iter().map(|position| &self.plan.steps[*position])
    }

    /// Returns the 1-based number of the first `api_outage` step, if there is one.
    pub(crate) fn api_outage_step(&self) -> Option<usize> {
        let outage = self
            .plan
            .steps
            .iter()
            .find(|step| matches!(step.action, Action::ApiOutage(_)))?;
        Some(outage.index + 1)
    }

    /// Returns placeholders for the variables that the current step can use, including those of the node with the index
    /// `node`. `None` if the network is invalid.
    pub(crate) fn step_variables(&self, node: Option<usize>) -> Option<Variables> {
        self.variables_with_networks(node, |_| true)
    }

    /// Rejects the process at `span` if it uses a network that it cannot reach. It runs in `node` or, if that is
    /// `None`, in a service. `check_templates` reports the errors that its templates have with the given variables.
    pub(crate) fn require_reachable_networks(
        &self,
        node: Option<usize>,
        span: &Span,
        check_templates: impl Fn(Variables, &mut Reporter<'_>),
        out: &mut Reporter<'_>,
    ) -> Option<()> {
        let all = &self.net.networks.all;
        let primary = all
            .iter()
            .find(|network| network.node_kind.has(Capability::OwnNamespace))
            .and_then(|first| first.first_context.as_deref());
        let count_errors = |variables| {
            let mut unreported = Reporter::new(out.source, out.options);
            check_templates(variables, &mut unreported);
            unreported.error_count()
        };
        for NetworkSummary { name, attach, .. } in all {
            let reason = if attach.is_some() {
                "trialnet creates no Services for attached pods"
            } else if let Some(index) = node
                && self.plan.kubernetes.context_of(&self.plan.network.nodes[index].name) != primary
            {
                "only the primary cluster has the Services of all networks"
            } else {
                continue;
            };
            let without = self.variables_with_networks(node, |network| network.name != *name)?;
            if count_errors(without) > count_errors(self.step_variables(node)?) {
                let message = format!("this pod cannot reach `networks.{name}`: {reason}");
                let help = "use a `run` step without `node`; the host reaches every network";
                return out.reject(code::NETWORKS, span, message, "uses that network", help);
            }
        }
        Some(())
    }

    fn variables_with_networks(
        &self,
        node: Option<usize>,
        includes: impl Fn(&NetworkSummary) -> bool,
    ) -> Option<Variables> {
        let variables = self.net.placeholder_variables(node)?;
        let earlier = self.steps.ids.before(self.index).iter();
        let named = earlier.filter(|step| !Step::is_default_id(&step.id) || step.action == "run");
        let steps: Value = named
            .filter_map(|step| Some((&step.id, self.placeholder_result(step)?)))
            .collect();
        let networks = self.net.networks.all.iter().filter(|network| includes(network));
        let networks: Option<Vec<_>> = networks
            .map(|network| Some((network.name.clone(), network.variables.clone()?)))
            .collect();
        Some(variables.with("steps", &steps).with_networks(networks?))
    }

    /// Returns the fields that templates can read of an `earlier` step, if it has a result by now.
    fn placeholder_result(&self, earlier: &NamedStep) -> Option<Value> {
        let action = self.plan.step_at(earlier.index).map(|step| &step.action);
        let fields: &[&str] = match (earlier.action.as_str(), action) {
            ("run", _) => &["stdout", "stderr"],
            ("tx", Some(Action::Tx(tx))) if tx.fails.is_some() => &["error"],
            ("tx", _) if self.plan.network.queries().is_none_or(Queries::can_find_tx) => {
                &["hash", "height", "gas_used", "events", "contract"]
            }
            ("propose", _) => &["proposal_id", "error"],
            ("expect", Some(Action::Expect(expect))) if !expect.keeps_value() => return None,
            ("expect", Some(Action::Resource(_))) => return None,
            ("expect", _) => &["value"],
            _ => return None,
        };
        (!self.may_be_running(earlier)).then(|| fields.iter().map(|field| (*field, PLACEHOLDER)).collect())
    }

    fn may_be_running(&self, earlier: &NamedStep) -> bool {
        // Only the network that runs a background step knows when it is joined.
        earlier.background
            && (self.is_remote(earlier.index) || self.unjoined_steps().any(|own| own.index == earlier.index))
    }

    /// Returns whether another network runs the step with this index.
    pub(super) fn is_remote(&self, index: usize) -> bool {
        self.plan.step_at(index).is_some_and(|step| step.remote().is_some())
    }

    /// Applies the step's `action` to the fault timeline. For a rejected step, that is the valid part of its action.
    pub(crate) fn add_action(&self, timeline: &mut Timeline, action: Action) {
        let step = Step {
            background: self.background,
            continue_on_failure: self.may_fail,
            ..Step::new(self.index, action)
        };
        timeline.add_step(self.plan, &step);
    }

    /// Adds `time` to the minimum time that the steps have taken so far, unless the step runs in the background.
    pub(crate) fn advance_time(&self, timeline: &mut Timeline, time: Ms) {
        if !self.background {
            timeline.elapsed = timeline.elapsed + time;
        }
    }

    /// Checks a timeout, and warns if `timeouts.run` expires first.
    pub(crate) fn check_timeout<'k>(
        &self,
        timeline: &Timeline,
        time: impl Into<Option<&'k At<Ms>>>,
        out: &mut Reporter<'_>,
    ) -> Option<Ms> {
        let time = time.into()?;
        let limit = out.positive_duration(time)?;
        let run = self.plan.timeouts.run;
        let passed = timeline.elapsed;
        // Steps that already exceed the run timeout are reported separately.
        if passed + limit > run && passed <= run {
            let subject = format!("this timeout expires {} after the network is ready", passed + limit);
            let help = "shorten this timeout, or increase `run` under [timeouts]";
            out.warn(self.run_timeout_problem(&time.at, &subject, help));
        }
        Some(limit)
    }

    /// Returns the default `within` of a step that waits for this many new `blocks`. It is generous, because it must
    /// not fail a healthy chain, and the invariants end a stalled run sooner.
    pub(crate) fn default_timeout(&self, blocks: u64) -> Ms {
        let Timeouts { start, settle, .. } = self.plan.timeouts;
        let for_blocks = self.plan.network.block_time * blocks * 2;
        (start.max(settle) + for_blocks).min(MAX_DURATION)
    }

    /// Validates the timeout `time` and returns it. If it is absent, returns the default for this many new `blocks`.
    pub(crate) fn timeout_or_default(
        &self,
        timeline: &Timeline,
        time: &Option<At<Ms>>,
        blocks: u64,
        out: &mut Reporter<'_>,
    ) -> Option<Ms> {
        if let Some(time) = time {
            return self.check_timeout(timeline, time, out);
        }
        let needed = self.plan.network.block_time * blocks;
        if needed > self.plan.timeouts.run {
            let subject = format!("{blocks} blocks take {needed}");
            let help = "wait for fewer blocks, or increase `run` under [timeouts]";
            out.warn(self.run_timeout_problem(&self.key, &subject, help));
        }
        Some(self.default_timeout(blocks))
    }

    /// Returns the number of blocks from the chain's first block to `height`.
    pub(crate) fn blocks_up_to(&self, height: u64) -> u64 {
        let first = self.plan.network.initial_height;
        first.map_or(0, |first| height.saturating_sub(first))
    }

    /// Returns the error for exceeding `timeouts.run`. `subject` starts the message, as in "the chaos schedule takes
    /// 5m".
    pub(crate) fn run_timeout_problem(&self, span: &Span, subject: &str, help: &str) -> Problem {
        let message = format!("{subject}, but `timeouts.run` is {}", self.plan.timeouts.run);
        let mut problem = Problem::new(code::RUN_TIMEOUT, span, message).label("exceeds the run timeout");
        if let Some(limit) = &self.steps.settings.run_limit {
            problem.add_related(limit, "run timeout set here");
        }
        problem.help(help)
    }
}
