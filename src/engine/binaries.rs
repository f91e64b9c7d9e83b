//! Asks the chain's binaries about themselves: which version they report, and which configuration keys they have.
//!
//! A question is a setup job, so it works with images too. On Kubernetes a job needs a pod, and therefore a binary is
//! asked only if the plan depends on its answer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use itertools::Itertools as _;
use serde_json::Value;
use trialnet_backend::Deployer;
use trialnet_chain::definition::job_at_version;
use trialnet_chain::{Chain, JobOutputs};
use trialnet_model::definition::Job;
use trialnet_model::definition::spec::{Addresses, JobOutput};
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::plan::binary::parse_version;
use trialnet_model::plan::command::CommandLine;
use trialnet_model::record::Record;
use trialnet_model::sync::lock;
use trialnet_model::{Action, Condition, Ms, Plan, Step};
use trialnet_tasks::try_join_all;

use crate::dispatcher::EngineHandle;

type Config = BTreeMap<String, Value>;

/// The version that each binary has stated, by the scenario's name for it. It is empty if the binary has none.
#[derive(Debug, Default)]
pub(crate) struct BinaryVersions(Mutex<BTreeMap<String, String>>);

impl BinaryVersions {
    /// Returns the version string that nodes of the version `name` report; `None` if it is unknown.
    pub(crate) fn reported(&self, plan: &Plan, name: &str) -> Option<String> {
        let declared = plan.versions.get(name)?.reported_version.clone();
        let known = declared.or_else(|| lock(&self.0).get(name).cloned());
        known.filter(|version| !version.is_empty())
    }

    /// Returns the version string that a step has `declared` for the version `name`, or else [`Self::reported`].
    pub(crate) fn expected(&self, plan: &Plan, name: &str, declared: &str) -> Option<String> {
        match declared {
            "" => self.reported(plan, name),
            _ => Some(declared.to_owned()),
        }
    }
}

/// Everything that a question to a binary needs.
pub(crate) struct Questions<'a> {
    pub(crate) plan: &'a Plan,
    pub(crate) chain: &'a dyn Chain,
    pub(crate) deployer: &'a dyn Deployer,
    pub(crate) engine: &'a EngineHandle,
    pub(crate) addresses: &'a Addresses,
    pub(crate) outputs: &'a JobOutputs,
}

impl Questions<'_> {
    /// Adds to `known` the versions on which `steps` depend, and records them.
    pub(crate) async fn ask_versions(&self, steps: &[Step], known: &BinaryVersions) -> Result<(), InfraError> {
        let Some(command) = self.chain.info().version_command else {
            return Ok(());
        };
        if !steps.iter().any(depends_on_versions) {
            return Ok(());
        }
        let job = &Job {
            name: "version".to_owned(),
            run: CommandLine::Text(command.to_owned()),
            ..self.chain.definition(&self.plan.network).question()
        };
        let mut names = list_versions(self.plan);
        names.retain(|name| known.reported(self.plan, name).is_none() && !lock(&known.0).contains_key(*name));
        let answers = try_join_all(names.iter().map(|name| self.run(job, name)).collect_vec()).await?;
        for (name, answer) in names.into_iter().zip(answers) {
            let reported = answer.map_or_default(|output| read_version(&output));
            lock(&known.0).insert(name.to_owned(), reported.clone());
            let name = name.to_owned();
            self.engine.record(Record::BinaryVersion { name, reported });
        }
        Ok(())
    }

    /// Checks the keys of the network and its nodes against the binaries that the nodes start with, and the keys of the
    /// upgrades among `steps` against their new binaries. A key that an upgrade only carries over may lapse.
    ///
    /// # Errors
    /// `infra/config-key` for the first key that a binary lacks.
    pub(crate) async fn check_config(&self, steps: &[Step], includes_nodes: bool) -> Result<(), InfraError> {
        let network = &self.plan.network;
        let mut configs: Vec<(&str, &Config)> = Vec::new();
        if includes_nodes {
            for node in &network.nodes {
                configs.push((&node.version, &node.config));
            }
        }
        for step in steps {
            if let Action::Upgrade(upgrade) = &step.action {
                configs.push((&upgrade.to, &upgrade.settings.config));
            }
        }
        if includes_nodes {
            let versions = network.nodes.iter().map(|node| node.version.as_str()).unique();
            configs.extend(versions.map(|version| (version, &network.config)));
        }
        let by_version = configs.into_iter().dedup().into_group_map();
        let sorted = by_version.into_iter().sorted_by_key(|(version, _)| *version);
        let checks = sorted.map(|(version, configs)| self.check_version_config(version, configs));
        try_join_all(checks.collect_vec()).await.map(drop)
    }

    async fn check_version_config(&self, version: &str, configs: Vec<&Config>) -> Result<(), InfraError> {
        let network = &self.plan.network;
        let rules = self.chain.configuration();
        let definition = self.chain.definition(network);
        let mut keys = configs.into_iter().flatten().collect_vec();
        keys.retain(|(key, _)| rules.defaults_job(&definition, key).is_some());
        let Some(job) = keys.first().and_then(|(key, _)| rules.defaults_job(&definition, key)) else {
            return Ok(());
        };
        // The outputs in a saved state may be those of an earlier version.
        let is_current = version == network.version && network.data.from.is_none();
        let defaults = match self.outputs.get(&job.name) {
            Some(output) if is_current => Some(output.clone()),
            _ => self.run(&job, version).await?,
        };
        let Some(defaults) = defaults else { return Ok(()) };
        for (key, value) in keys {
            if let Err(problem) = rules.check_with_binary(key, value, &defaults) {
                let message = format!(
                    "version {version} cannot use the scenario's `config`: {}",
                    problem.message
                );
                let help = problem.help.unwrap_or_else(|| format!("correct or remove `{key}`"));
                return Err(InfraError::new(InfraCode::ConfigKey, message).with_help(help));
            }
        }
        Ok(())
    }

    /// Runs `job` with the binary of `version`. Returns `None`, after a warning, if the binary does not understand it,
    /// as a wrapper script may not.
    async fn run(&self, job: &Job, version: &str) -> Result<Option<JobOutput>, InfraError> {
        let job = job_at_version(self.chain, self.plan, job, version, self.addresses, self.outputs);
        let mut job = job.context(InfraCode::Render, "cannot generate a setup job")?;
        // A wrapper that starts the node instead of answering must leave time for the other jobs.
        job.timeout = job.timeout.min(Ms(self.plan.timeouts.start.0 / 4));
        match self.deployer.run_job(&job).await {
            Err(error) if matches!(error.code(), InfraCode::JobFailed | InfraCode::JobTimeout) => {
                let text = format!("cannot ask the binary of version {version} about itself: {error}");
                self.engine.record(Record::Warning(text));
                Ok(None)
            }
            output => output.map(Some),
        }
    }
}

/// Returns whether a step compares the versions that nodes report, or sends a transaction whose format depends on them.
fn depends_on_versions(step: &Step) -> bool {
    match &step.action {
        // The binary of a supervised node is its launcher, and the step states the version.
        Action::Upgrade(upgrade) => !upgrade.supervised,
        Action::Membership(_) => true,
        Action::Expect(expect) => matches!(expect.condition, Condition::Version(_)),
        _ => step
            .change
            .as_ref()
            .is_some_and(|change| change.expect_version.is_some()),
    }
}

/// Returns the names of the versions that nodes run at any step.
fn list_versions(plan: &Plan) -> BTreeSet<&str> {
    let initial = plan.network.nodes.iter().map(|node| &node.version);
    let upgraded = plan.upgrades().map(|(_, upgrade)| &upgrade.to);
    let groups = plan
        .steps
        .iter()
        .filter_map(|step| step.change.as_ref()?.group.as_ref());
    let rolled_out = groups.map(|group| &group.version);
    initial.chain(upgraded).chain(rolled_out).map(String::as_str).collect()
}

/// Returns the version number that a binary has printed; empty if there is none, as in a build without a tag.
fn read_version(output: &JobOutput) -> String {
    // Older releases of the Cosmos SDK print it to standard error.
    let printed = if output.stdout.is_empty() {
        &output.stderr
    } else {
        &output.stdout
    };
    parse_version(&String::from_utf8_lossy(printed))
        .unwrap_or_default()
        .to_owned()
}
