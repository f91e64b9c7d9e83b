//! Validates a scenario with several networks. Each network gets its own plan, in which the steps of the other networks
//! are [`Action::Remote`].

use toml::de::DeTable;
use trialnet_chain::template::Variables;
use trialnet_model::codes::scenario as code;
use trialnet_model::networks::RemoteStep;
use trialnet_model::{Action, Plan, Step};

use super::{Checker, StepContext, check};
use crate::diag::{Problem, did_you_mean};
use crate::raw::{self, At, OptionalKey as _};
use crate::source::Source;
use crate::{Options, label_problems, merge_problems};

/// The maximum length of a network's name, which becomes part of its chain ID.
const MAX_NAME: usize = 20;

/// The networks of a scenario, as seen while one of them is validated. Empty for a scenario with `[network]`.
#[derive(Clone, Copy, Default)]
pub(super) struct Networks<'a> {
    /// The name of the network that is being validated.
    pub(super) own: &'a str,
    /// The name and the template variables of every network, in file order. An invalid network has no variables.
    pub(super) all: &'a [(String, Option<Variables>)],
}

/// Validates a document with `[networks]`. Returns the plan that holds the plans of all networks, and the warnings.
///
/// # Errors
/// The problems of all networks.
pub(crate) fn validate_networks(
    root: DeTable<'_>,
    source: &Source,
    options: &Options<'_>,
    random_seed: u64,
) -> Result<(Plan, Vec<Problem>), Vec<Problem>> {
    let (mut problems, mut parsed) = (Vec::new(), Vec::new());
    let documents = raw::split_networks(root, &mut problems);
    let names: Vec<String> = documents.iter().map(|(name, _)| name.value.clone()).collect();
    for (name, document) in documents {
        let mut found = Vec::new();
        let mut raw = raw::read::<raw::Scenario>(document, &mut found).unwrap_or_default();
        if let Some(services) = &mut raw.services {
            // The first network also gets the services whose `network` is unknown, and reports them.
            services.value.0.retain(|(_, service)| {
                let named = service.network.value().filter(|network| names.contains(network));
                *named.as_ref().unwrap_or(&names[0]) == name.value
            });
        }
        let seed = options.seed.or(raw.seed.value()).unwrap_or(random_seed);
        parsed.push((name, raw, found, seed));
    }
    // Templates can refer to the nodes of any network, so a first pass determines the nodes.
    let (mut all, mut checkers) = (Vec::new(), Vec::new());
    for (name, raw, _, seed) in &parsed {
        let first = check(raw, source, Vec::new(), options, *seed, Networks::default());
        all.push((name.value.clone(), first.placeholder_variables(None)));
    }
    for (name, raw, found, seed) in &parsed {
        let networks = Networks { own: name, all: &all };
        let mut checker = check(raw, source, found.clone(), options, *seed, networks);
        checker.check_name("network name", name, MAX_NAME);
        checker.check_shared_cluster();
        if let Some(at) = raw.network.as_ref().and_then(|network| network.attach.key_span()) {
            let message = "`attach` requires a single `[network]`";
            let help = "write one scenario per network";
            checker.report(code::NETWORKS, at, message, "not supported with `[networks]`", help);
        }
        checkers.push(checker);
    }
    let (mut networks, mut merged) = (Vec::<Plan>::new(), Vec::new());
    for (checker, name) in checkers.into_iter().zip(&names) {
        let (plan, found) = (checker.finish()).map_or_else(|found| (None, found), |(plan, found)| (Some(plan), found));
        networks.extend(plan);
        merge_problems(&mut merged, &format!("network `{name}`"), found);
    }
    problems.extend(label_problems(merged, all.len()));
    let Some(first) = networks.first().filter(|_| networks.len() == all.len()) else {
        return Err(problems);
    };
    let outcomes = networks.iter().filter_map(|network| network.outcome.clone());
    let mut plan = Plan {
        format: first.format,
        scenario: first.scenario.clone(),
        description: first.description.clone(),
        seed: first.seed,
        backend: first.backend,
        outcome: outcomes.min_by_key(|outcome| outcome.verdict),
        networks,
        ..Plan::default()
    };
    for (network, name) in plan.networks.iter_mut().zip(&names) {
        network.scenario = format!("{}/{name}", network.scenario);
    }
    Ok((plan, problems))
}

impl<'a> Checker<'a> {
    /// Returns the network that a `network` key names or, without the key, the first network. Returns "" if the
    /// scenario has `[network]`, and `None` if the name is unknown.
    pub(super) fn resolve_network(&mut self, name: Option<&At<String>>) -> Option<&'a str> {
        let mut known = self.networks.all.iter().map(|(name, _)| name.as_str());
        let Some(name) = name else {
            return Some(known.next().unwrap_or_default());
        };
        let help = match self.networks.all {
            [] => "remove `network`; it only applies to a scenario with `[networks.NAME]`".to_owned(),
            _ => did_you_mean(name, known.clone()),
        };
        let found = known.find(|known| *known == name.value);
        let message = format!("unknown network `{name}`");
        found.or_else(|| self.reject(code::NETWORKS, &name.at, message, "not found", help))
    }

    /// Returns whether a step may belong to the network that is being validated. Reports nothing.
    pub(super) fn is_own_step(&self, step: &raw::Step) -> bool {
        step.network.as_ref().is_none_or(|name| name.value == self.networks.own)
    }

    /// Returns the network that runs a step; `None` if the step does not name a network and must.
    fn find_owner(&mut self, step: &At<raw::Step>, ctx: &StepContext) -> Option<&'a str> {
        if step.present.has("network") || self.networks.all.is_empty() {
            return self.resolve_network(step.network.as_ref());
        }
        if let Some(id) = step.join.as_ref().and_then(|join| join.id.as_ref()) {
            let joined = self.plan.steps.iter().find(|step| step.id.as_ref() == Some(&id.value));
            if let Some(joined) = joined {
                let remote = joined.remote().map(|remote| id.with(remote.network.clone()));
                return remote.map_or(Some(self.networks.own), |name| self.resolve_network(Some(&name)));
            }
        }
        let on_host =
            matches!(ctx.action, "wait" | "join" | "run") && !step.run.iter().any(|run| run.present.has("node"));
        if on_host && !step.when.as_ref().is_some_and(|when| when.present.has("within")) {
            return self.resolve_network(None);
        }
        let message = format!("this `{}` step does not name its network", ctx.action);
        let help = format!("add a key such as `network = \"{}\"`", self.resolve_network(None)?);
        self.reject(code::NETWORKS, &ctx.key, message, "missing `network`", help)
    }

    /// Returns whether the network that is being validated runs `step`. If another network does, adds a step that waits
    /// for it.
    pub(super) fn claim_step(&mut self, step: &At<raw::Step>, ctx: &StepContext) -> bool {
        let Some(owner) = self.find_owner(step, ctx) else {
            self.rejected_actions.insert(ctx.action);
            return false;
        };
        if owner == self.networks.own {
            return true;
        }
        self.advance_time(ctx, step.wait.value().unwrap_or_default());
        self.spans.push(ctx.key.clone());
        self.plan.steps.push(Step {
            index: self.current,
            id: step.id.value(),
            name: step.name.value(),
            when: None,
            change: None,
            continue_on_failure: false,
            background: false,
            allow: Vec::new(),
            line: self.line(&step.at),
            action: Action::Remote(RemoteStep {
                network: owner.to_owned(),
                keyword: ctx.action.to_owned(),
            }),
        });
        false
    }

    /// Rejects a reference, written as `id`, to the step with this index if another network runs that step.
    pub(super) fn require_own_step(&mut self, id: &At<String>, index: usize) -> Option<()> {
        let step = self.plan.steps.iter().find(|step| step.index == index);
        let Some(RemoteStep { network, .. }) = step.and_then(Step::remote) else {
            return Some(());
        };
        let message = format!("step `{id}` belongs to the network `{network}`");
        let help = format!("write `network = \"{network}\"` in this step");
        self.reject(code::NETWORKS, &id.at, message, "a step of another network", help)
    }

    /// Rejects the steps that disrupt cluster nodes or the API server, which all networks share.
    fn check_shared_cluster(&mut self) {
        let is_shared = |step: &Step| match &step.action {
            Action::Fault(fault) => fault.impact().on_kube_nodes,
            action => matches!(action, Action::ApiOutage(_) | Action::Evict { drain: true, .. }),
        };
        let steps = self.plan.steps.iter().zip(self.spans.clone());
        let spans: Vec<_> = steps.filter(|(step, _)| is_shared(step)).map(|(_, at)| at).collect();
        for at in spans {
            let message = "this step disrupts the cluster, so it would also affect the other networks";
            let help = "move the step to a scenario with a single `[network]`";
            self.report(code::NETWORKS, &at, message, "not supported with `[networks]`", help);
        }
    }
}
