//! Validates what concerns the user's own Kubernetes objects: `deploy`, `apply`, `patch` and `expect.resource`.

use serde_json::{Value, json};
use trialnet_chain::template::{PLACEHOLDER, RenderedGroup, Variables, placeholder_addresses};
use trialnet_model::codes::scenario as code;
use trialnet_model::command::Place;
use trialnet_model::objects::{Change, ComponentImage, DeployedGroup, GroupState, ResourceCheck, StepChange};
use trialnet_model::reading::Predicate;
use trialnet_model::{
    Action, Disruption, Fault, FaultDuration, Keys, LinkFaults, Ms, NodeName, ProcessAction, Start, Targets,
};

use super::fault::needs_supervisor;
use super::repeat::Repetition;
use super::{Checker, StepContext};
use crate::diag::Span;
use crate::raw::{self, At, Named, OptionalKey as _};
use crate::select::Nodes;

/// The keys of a group that only apply to pods that trialnet builds.
const POD_KEYS: [&str; 3] = ["start", "sync", "resources"];

impl Checker<'_> {
    /// Validates each group's `deploy`, except for its templates; see [`Self::check_deploy_templates`].
    pub(super) fn deployed_groups(&mut self, groups: &Named<raw::Group>) {
        for (name, group) in &groups.0 {
            let deployed = (group.deploy.as_ref()).and_then(|deploy| self.deployed_group(name, group, deploy));
            self.plan.kubernetes.deployed.extend(deployed);
        }
    }

    fn deployed_group(&mut self, name: &str, group: &raw::Group, deploy: &At<raw::Deploy>) -> Option<DeployedGroup> {
        self.require_capability("objects", "deploy", &deploy.key)?;
        // The pods have no link proxies.
        self.plan.kubernetes.link_faults = LinkFaults::Packets;
        for (key, at) in group.present.among(&POD_KEYS) {
            let message = format!("`{key}` does not apply to a group with `deploy`, whose objects define its pods");
            let help = format!("remove `{key}`; to add nodes later, use `deploy.replicas`");
            self.report(code::DEPLOY, at, message, "no effect", help);
        }
        let conflict = if !deploy.present.has_any(&["manifests", "chart"]) {
            Some(("`deploy` has nothing to deploy", "add `manifests` or `chart`"))
        } else if deploy.present.has("values") && !deploy.present.has("chart") {
            Some(("`values` requires `chart`", "add `chart`, or remove `values`"))
        } else if !group.present.has("selector") {
            Some((
                "a group with `deploy` needs a `selector`, so that trialnet finds its pods",
                "add a label selector to the group, such as `selector = \"app=node\"`",
            ))
        } else if self.plan.network.keys == Keys::InPlace {
            Some((
                "keys that are generated in place never leave trialnet's own volumes",
                "remove `keys = \"in-place\"`",
            ))
        } else {
            None
        };
        if let Some((message, help)) = conflict {
            return self.reject(code::DEPLOY, &deploy.key, message, "in this `deploy`", help);
        }
        let members = self.nodes_where(|node| node.group == name);
        let count = members.len() as u64;
        let replicas = usize::try_from(self.number_or(&deploy.replicas, "replicas", 0..=count, count)?).ok()?;
        for index in members.iter().skip(replicas) {
            self.plan.network.nodes[*index].start = Start::Manual;
        }
        let mut changes = Vec::new();
        if let Some(manifests) = &deploy.manifests {
            changes.push(Change::Apply(raw::values(self.read_manifests(manifests).as_ref())));
        }
        if let Some(chart) = &deploy.chart {
            changes.push(Change::Release {
                name: name.to_owned(),
                chart: self.locate_chart(chart)?,
                values: self.require_table(deploy.values.as_ref())?,
            });
        }
        let selector = group.selector.as_ref()?;
        self.label_selector(selector);
        Some(DeployedGroup {
            name: name.to_owned(),
            nodes: self.names(&members),
            replicas,
            selector: selector.value.clone(),
            changes,
        })
    }

    /// Returns the text of each manifest, with its span in the file that holds the text.
    fn read_manifests(&mut self, manifests: &At<Vec<At<String>>>) -> Option<At<Vec<At<String>>>> {
        let read = |manifest: &At<String>| {
            if manifest.contains('\n') {
                return Some(manifest.clone());
            }
            let file = self.include(manifest)?;
            let span = file.start..file.start + file.text().len();
            Some(At::new(&span, file.text().to_owned()))
        };
        let texts: Vec<Option<At<String>>> = manifests.iter().map(read).collect();
        Some(manifests.with(texts.into_iter().collect::<Option<_>>()?))
    }

    /// Returns the reference that Helm gets for a chart. Checks that a local chart exists.
    fn locate_chart(&mut self, chart: &At<String>) -> Option<String> {
        if !chart.starts_with(['.', '/']) {
            return Some(chart.value.clone());
        }
        let path = self.resolve_path(chart);
        if !path.is_file() && !path.join("Chart.yaml").is_file() {
            let message = format!("{} is neither a chart archive nor has a Chart.yaml", path.display());
            let help = "a relative path starts at the directory of the file that contains it";
            return self.reject(code::UNREADABLE, &chart.at, message, "not a chart", help);
        }
        Some(std::path::absolute(&path).unwrap_or(path).display().to_string())
    }

    /// Returns `value` if it is a table, and an empty table if it is absent.
    fn require_table(&mut self, value: Option<&At<Value>>) -> Option<Value> {
        match value {
            Some(value) if !value.is_object() => {
                let help = "write a table, such as `{ replicas = 3 }`";
                self.reject(code::WRONG_TYPE, &value.at, "expected a table", "not a table", help)
            }
            _ => Some(value.map_or_else(|| json!({}), |value| value.value.clone())),
        }
    }

    /// Checks the templates of each group's `deploy`. Call it when the nodes' configuration is complete.
    pub(super) fn check_deploy_templates(&mut self, groups: &Named<raw::Group>) {
        for group in self.plan.kubernetes.deployed.clone() {
            let keys = groups.0.iter().find(|(name, _)| name.value == group.name);
            let deploy = keys.and_then(|(_, keys)| keys.deploy.as_ref());
            let (state, variables) = (self.plan.initial_state(&group), self.placeholder_variables(None));
            if let Some((deploy, variables)) = deploy.zip(self.object_variables(variables, Some(&state))) {
                self.check_object_templates(deploy.manifests.as_ref(), deploy.values.as_ref(), &variables);
            }
        }
    }

    /// Adds placeholders for the variables that only the templates of objects have. `None` if the network is invalid.
    fn object_variables(&self, variables: Option<Variables>, state: Option<&GroupState>) -> Option<Variables> {
        let variables = variables?.with("namespace", &"trialnet".into());
        let Some(state) = state else { return Some(variables) };
        let (plan, chain) = (&self.plan, self.chain.filter(|_| self.problems.is_empty())?);
        let (addresses, outputs) = (placeholder_addresses(chain, plan), chain.placeholder_outputs(plan));
        let mut group = RenderedGroup::new(chain, plan, &addresses, &outputs, state).ok()?;
        let image = ComponentImage {
            image: PLACEHOLDER.to_owned(),
            program: PLACEHOLDER.to_owned(),
        };
        let components = group.specs.first()?.components.iter();
        group.images = components.map(|one| (one.name.clone(), image.clone())).collect();
        Some(group.add_variables(variables))
    }

    fn check_object_templates(
        &mut self,
        manifests: Option<&At<Vec<At<String>>>>,
        values: Option<&At<Value>>,
        variables: &Variables,
    ) {
        let texts = manifests.and_then(|manifests| self.read_manifests(manifests));
        for text in texts.iter().flat_map(|texts| &texts.value) {
            self.check_template(&text.at, variables.render(text));
        }
        if let Some(values) = values {
            self.check_template(&values.at, variables.render_json(values));
        }
    }

    /// Validates an `apply` or `patch` step. Returns its effect on the nodes, and its change.
    pub(super) fn change_objects(&mut self, ctx: &StepContext, step: &raw::Step) -> Option<(Action, StepChange)> {
        self.require_capability("objects", ctx.action, &ctx.key)?;
        let help = "remove this step, or let trialnet create the objects with `deploy`";
        self.forbid_attached(
            &ctx.key,
            "trialnet never changes the objects of an attached network",
            help,
        )?;
        let (apply, patch) = (step.apply.as_deref(), step.patch.as_deref());
        let effect = apply.map(|apply| &apply.effect).or(patch.map(|patch| &patch.effect))?;
        let within = self.timeout_or_start(&effect.within)?;
        let group = self.concerned_group(effect.group.as_ref())?;
        let mut state = group.as_ref().map(|group| self.current_state(group));
        let needs_group = patch.is_some_and(|patch| patch.values.is_some());
        let (action, expect_version) = match (group.as_ref().zip(state.as_mut()), &effect.rollout, &effect.replicas) {
            (_, Some(_), Some(replicas)) => {
                let (message, help) = ("`replicas` cannot be combined with `rollout`", "use a step for each");
                return self.reject(code::DEPLOY, &replicas.key, message, "conflicting key", help);
            }
            (Some((group, state)), Some(rollout), None) => self.rollout(ctx, rollout, group, state)?,
            (Some((group, state)), None, Some(replicas)) => (self.replicas(ctx, replicas, group, state)?, None),
            (group, None, None) if group.is_some() || !needs_group => {
                if let Some(at) = effect.within.key_span().filter(|_| !self.step_has_parse_error) {
                    let message = "`within` has no effect without `rollout` or `replicas`";
                    let help = "add `rollout = {}` if the change replaces pods, or remove `within`";
                    return self.reject(code::NO_EFFECT, at, message, "no effect", help);
                }
                (Action::Wait(Ms(0)), None)
            }
            _ => {
                let message = "this step needs a group with `deploy`";
                let help = "name such a group in `group`; for trialnet's own pods, use `upgrade` or `scale`";
                return self.reject(code::DEPLOY, &ctx.key, message, "no group", help);
            }
        };
        let manifests = apply.and_then(|apply| apply.manifests.as_ref());
        let change = match patch {
            Some(patch) => self.patch(ctx, patch, group.as_ref(), state.as_ref())?,
            None => Change::Apply(raw::values(Some(&self.read_manifests(manifests?)?))),
        };
        if let Some(variables) = self.object_variables(self.step_variables(None), state.as_ref()) {
            let values = patch.and_then(|patch| patch.values.as_ref().or(patch.fields.as_ref()));
            self.check_object_templates(manifests, values, &variables);
        }
        let change = StepChange {
            change,
            group: state,
            expect_version,
            within,
        };
        Some((action, change))
    }

    /// Returns the deployed group that a step names or, if it names none, the only one. `None` if `name` is invalid.
    #[expect(clippy::option_option, reason = "a valid step may concern no group")]
    fn concerned_group(&mut self, name: Option<&At<String>>) -> Option<Option<DeployedGroup>> {
        let groups = self.plan.kubernetes.deployed.clone();
        // An invalid `deploy` has already been reported.
        if groups.is_empty() && self.plan.kubernetes.link_faults == LinkFaults::Packets && !self.problems.is_empty() {
            return None;
        }
        let Some(name) = name else {
            return Some(groups.first().filter(|_| groups.len() == 1).cloned());
        };
        let known = groups.iter().map(|group| group.name.as_str());
        let name = self.find_name(code::UNKNOWN_NODE, "group with `deploy`", name, known)?;
        Some(groups.into_iter().find(|group| group.name == name))
    }

    /// Returns the state of a deployed group before the current step.
    fn current_state(&self, group: &DeployedGroup) -> GroupState {
        let changes = self.plan.steps.iter().filter_map(|step| step.change.as_ref());
        let mut states = changes.filter_map(|change| change.group.as_ref());
        let last = states.rfind(|state| state.name == group.name);
        last.cloned().unwrap_or_else(|| self.plan.initial_state(group))
    }

    fn patch(
        &mut self,
        ctx: &StepContext,
        patch: &raw::Patch,
        group: Option<&DeployedGroup>,
        state: Option<&GroupState>,
    ) -> Option<Change> {
        let keys = patch.present.among(&["object", "fields", "values"]);
        match (&patch.object, &patch.fields, &patch.values) {
            (Some(object), Some(fields), None) => Some(Change::Patch {
                object: self.object_reference(object, self.object_variables(self.step_variables(None), state))?,
                fields: self.require_table(Some(fields))?,
            }),
            (None, None, Some(values)) if keys.len() == 1 => {
                let Some(Change::Release { name, chart, .. }) = group?.changes.last().cloned() else {
                    let message = format!("the group `{}` has no Helm chart", group?.name);
                    let help = "change its objects with `object` and `fields`, or with an `apply` step";
                    return self.reject(code::DEPLOY, &values.key, message, "requires `chart`", help);
                };
                let values = self.require_table(Some(values))?;
                Some(Change::Release { name, chart, values })
            }
            _ if self.step_has_parse_error => None,
            _ => {
                let message = "`patch` takes either `object` and `fields`, or `values`";
                let help = "for example `patch = { object = \"statefulset/node\", fields.spec.replicas = 3 }`";
                self.reject(code::DEPLOY, &ctx.key, message, "in this `patch`", help)
            }
        }
    }

    /// Checks that `object` has the form `KIND/NAME`.
    fn object_reference(&mut self, object: &At<String>, variables: Option<Variables>) -> Option<String> {
        // After an earlier problem, the group's variables are unknown.
        let Some(variables) = variables else {
            return Some(object.value.clone());
        };
        let rendered = self.check_template(&object.at, variables.render(object))?;
        if (rendered.split_once('/')).is_some_and(|(kind, name)| !kind.is_empty() && !name.is_empty()) {
            return Some(object.value.clone());
        }
        let help = "write the kind and the name as for kubectl, for example \"statefulset/node\"";
        self.reject(code::DEPLOY, &object.at, "invalid object", "not `KIND/NAME`", help)
    }

    /// Validates a `rollout`, and updates the version in `state`. Returns the fault that stands for the rollout, and
    /// the version string that its nodes must report.
    fn rollout(
        &mut self,
        ctx: &StepContext,
        rollout: &At<raw::Rollout>,
        group: &DeployedGroup,
        state: &mut GroupState,
    ) -> Option<(Action, Option<String>)> {
        let with_pods: Nodes = self.plan.node_indices(&group.nodes[..state.replicas]);
        let nodes = match &rollout.nodes {
            Some(selectors) => &self.select(selectors)? - &self.plan.node_indices(&group.nodes[state.replicas..]),
            None => with_pods.clone(),
        };
        if nodes.is_empty() || !nodes.is_subset(&with_pods) {
            let message = format!("a rollout needs nodes of the group `{}` that have a pod", group.name);
            let help = "select other nodes, or name another `group`";
            return self.reject(code::EMPTY_SELECTION, &rollout.key, message, "in this rollout", help);
        }
        let mut expect_version = None;
        if let Some(version) = &rollout.version {
            self.check_version(version);
            expect_version = Some(self.expected_version(version, None)?);
            state.version.clone_from(version);
            (nodes.iter()).for_each(|node| self.node_versions[*node].clone_from(version));
        }
        let mut fault = self.declare_effect(ctx, "rollout", ProcessAction::Restart, &nodes);
        "a rollout of {targets}".clone_into(&mut fault.description);
        if let Some(most) = &rollout.max_unavailable {
            let most = self.number_in_range(most, "max_unavailable", 1, nodes.len() as u64)?;
            fault.max_unavailable = usize::try_from(most).ok();
            fault.description = format!("a rollout of {{targets}} with at most {most} unavailable");
        }
        Some((self.plan_fault(fault, Repetition::default()), expect_version))
    }

    /// Validates a step's `replicas`, and updates `state`. Returns the start or the stop of the nodes concerned.
    fn replicas(
        &mut self,
        ctx: &StepContext,
        replicas: &At<u64>,
        group: &DeployedGroup,
        state: &mut GroupState,
    ) -> Option<Action> {
        let after = self.number_in_range(replicas, "replicas", 0, group.nodes.len() as u64)?;
        let after = usize::try_from(after).ok()?;
        let before = std::mem::replace(&mut state.replicas, after);
        let (message, help) = match after.cmp(&before) {
            _ if ctx.background => (
                "a step with `replicas` cannot run in the background",
                "remove `background`",
            ),
            std::cmp::Ordering::Equal => ("the group already has this many pods", "remove `replicas`"),
            std::cmp::Ordering::Greater => {
                let added = group.nodes[before..after]
                    .iter()
                    .map(|name| replicas.with(name.clone()));
                return self.start(&replicas.with(added.collect()));
            }
            std::cmp::Ordering::Less => {
                let removed = self.plan.node_indices(&group.nodes[after..before]);
                let mut fault = self.declare_effect(ctx, "scale-down", ProcessAction::Stop, &removed);
                "the removal of {targets}".clone_into(&mut fault.description);
                fault.duration = FaultDuration::UntilHealed;
                return Some(self.plan_fault(fault, Repetition::default()));
            }
        };
        self.reject(code::DEPLOY, &replicas.at, message, "in this step", help)
    }

    /// Returns the fault that tells the judge and the quorum analysis what a controller does to `nodes`.
    fn declare_effect(&self, ctx: &StepContext, keyword: &str, action: ProcessAction, nodes: &Nodes) -> Fault {
        let (disruptions, targets) = (vec![Disruption::Process(action)], Targets::Nodes(self.names(nodes)));
        Fault::new(&ctx.id, keyword, disruptions, targets, FaultDuration::Immediate)
    }

    pub(super) fn expect_resource(&mut self, ctx: &StepContext, keys: &At<raw::ExpectResource>) -> Option<Action> {
        self.require_capability("objects", "expect.resource", &keys.key)?;
        let (window, predicate) = (self.window(ctx, &keys.window), self.predicate(&keys.predicate)?);
        let object = self.object_reference(keys.object.as_ref()?, self.step_variables(None))?;
        let pointer = keys.pointer.as_ref()?;
        let rendered = self.check_template(&pointer.at, self.step_variables(None)?.render(pointer))?;
        if !rendered.starts_with('/') {
            let help = "write a JSON pointer, such as \"/status/readyReplicas\"";
            return self.reject(code::QUERY, &pointer.at, "invalid pointer", "must start with `/`", help);
        }
        if predicate == Predicate::default() && !self.step_has_parse_error {
            let (message, help) = ("the value is not tested", "add a test, such as `equals = 1`");
            return self.reject(code::BOUNDS, &keys.key, message, "same result in every run", help);
        }
        Some(Action::Resource(ResourceCheck {
            object,
            pointer: pointer.value.clone(),
            predicate,
            window: window?,
        }))
    }

    /// Rejects an action that needs trialnet's supervisor in a pod that the user's objects define.
    pub(super) fn require_own_pods(&mut self, ctx: &StepContext, action: &Action) -> Option<()> {
        let nodes: Vec<&NodeName> = match action {
            Action::Fault(fault) => return self.require_own_targets(ctx.action, &ctx.key, fault),
            Action::Start { nodes } | Action::Evict { nodes, drain: true } => nodes.iter().collect(),
            Action::CorruptFiles(corrupt) => corrupt.nodes.iter().collect(),
            Action::Snapshot(snapshot) => snapshot.nodes.iter().collect(),
            Action::Upgrade(upgrade) => upgrade.nodes().collect(),
            Action::Run(run) => match &run.place {
                Place::Node { node, .. } => vec![node],
                Place::Host { .. } => Vec::new(),
            },
            _ => Vec::new(),
        };
        self.forbid_deployed(ctx.action, &ctx.key, nodes)
    }

    /// Rejects a fault that needs trialnet's supervisor in a pod that the user's objects define.
    pub(super) fn require_own_targets(&mut self, keyword: &str, at: &Span, fault: &Fault) -> Option<()> {
        let impact = fault.impact();
        let keeps_down = impact.keeps_dead && fault.duration != FaultDuration::UntilKubeletRestart;
        let needs_own_pod = fault.disruptions.iter().any(needs_supervisor)
            || keeps_down
            || impact.on_kube_nodes
            || impact.consumes_memory;
        self.forbid_deployed(
            keyword,
            at,
            fault.targets.nodes().iter().filter(|_| needs_own_pod).collect(),
        )
    }

    fn forbid_deployed(&mut self, keyword: &str, at: &Span, nodes: Vec<&NodeName>) -> Option<()> {
        let Some(node) = nodes.into_iter().find(|node| self.plan.kubernetes.is_deployed(node)) else {
            return Some(());
        };
        let message = format!("this `{keyword}` needs trialnet's supervisor, which the pod of `{node}` does not have");
        let help = "a group with `deploy` supports `kill` (with `method` or `restart = \"kubelet\"`), `pause`, link \
                    faults and CPU `stress`; upgrade or scale it with `patch` or `apply`";
        self.reject(code::UNSUPPORTED, at, message, "not supported with `deploy`", help)
    }
}
