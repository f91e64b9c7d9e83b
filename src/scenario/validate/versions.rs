//! Validates versions, and the chain-specific configuration that depends on them.

use std::collections::BTreeMap;

use trialnet_chain::{Chain, PathError, Registry};
use trialnet_model::codes::scenario as code;
use trialnet_model::{BackendKind, Version};

use super::Checker;
use crate::diag::{list, nearest};
use crate::raw::{self, At, Config, Named, OptionalKey as _};

type Settings = BTreeMap<String, serde_json::Value>;

impl Checker<'_> {
    /// Validates `[versions]` and adds the definitions to the plan.
    pub(super) fn declare_versions(&mut self, versions: &At<Named<raw::Version>>) {
        for (name, version) in &versions.0 {
            if name.trim().is_empty() || name.len() > 60 || name.contains(char::is_whitespace) {
                let message = format!("invalid version name \"{name}\"");
                let help = "use 1 to 60 characters without whitespace, for example `[versions.\"0.38.26\"]`";
                self.report(code::BAD_NAME, &name.at, message, "invalid name", help);
            }
            self.forbid_configuring_attached(&version.present);
            self.require_non_empty(&[&version.reported_version]);
            let own = self.executable(&version.executable);
            let known = match self.plan.versions.get(&name.value) {
                Some(of_extension) if self.plan.network.extension.is_some() => of_extension.clone(),
                _ => self.chain.and_then(|chain| chain.version(name)).unwrap_or_default(),
            };
            // A key with a parse error must not also be reported as missing.
            let unread = |key: &str| version.present.has(key).then(String::new);
            let text = |key: &str, own: Option<String>, known: Option<String>| own.or(known).or_else(|| unread(key));
            // The file overrides the chain's defaults. On Kubernetes, a version is either an image or a binary: the
            // file's image takes precedence over any binary, and the file's binary over the chain's default image.
            let images = self.options.backend == BackendKind::Kubernetes;
            let (has_binary, has_image) = (own.binary.is_some(), own.image.is_some());
            let components = version.components.iter().flat_map(|components| &components.value.0);
            let components = components.map(|(name, keys)| (name.value.clone(), self.executable(keys)));
            let version = Version {
                components: known.components.into_iter().chain(components).collect(),
                binary: text("binary", own.binary, known.binary).filter(|_| !(images && has_image)),
                image: text("image", own.image, known.image).filter(|_| !(images && has_binary)),
                program: text("program", own.program, known.program),
                user: own.user,
                reported_version: text(
                    "reported_version",
                    version.reported_version.value(),
                    known.reported_version,
                ),
            };
            self.plan.versions.insert(name.value.clone(), version);
        }
    }

    pub(super) fn default_version(&mut self) {
        let name = self.plan.network.version.clone();
        if let Some(chain) = self.chain
            && !self.plan.versions.contains_key(&name)
        {
            let version = chain.version(&name).unwrap_or_default();
            self.plan.versions.insert(name, version);
        }
    }

    /// Validates a version that nodes will run, and adds it to the plan.
    pub(super) fn check_version(&mut self, name: &At<String>) {
        let Some(chain) = self.chain else { return };
        let declared = self.plan.versions.get(&name.value);
        let reported = declared.and_then(|version| version.reported_version.as_ref());
        if let Err(help) = chain.configuration().check_version(reported.unwrap_or(&name.value)) {
            let message = format!("version \"{name}\" cannot run the chain `{}`", chain.info().name);
            self.report(code::UNKNOWN_VERSION, &name.at, message, "unsupported version", help);
            return;
        }
        if !self.plan.versions.contains_key(&name.value) {
            let Some(version) = chain.version(name) else {
                let mut known: Vec<&str> = self.plan.versions.keys().map(String::as_str).collect();
                let near = nearest(name, &known).map(|near| format!("did you mean `{near}`? "));
                known.extend(chain.info().versions);
                let help = format!(
                    "{}known versions: {}; or define it in [versions.\"{name}\"] with `binary = \"…\"`",
                    near.unwrap_or_default(),
                    list(&known, 24)
                );
                let help = self.explain_rename(|chain| chain.version(name).is_some(), help);
                let message = format!("unknown {} version \"{name}\"", self.plan.network.chain_name());
                self.report(code::UNKNOWN_VERSION, &name.at, message, "unknown version", help);
                return;
            };
            self.plan.versions.insert(name.value.clone(), version);
        }
        let Version { binary, image, .. } = &self.plan.versions[&name.value];
        if !chain.info().needs_binary || binary.is_some() {
            return;
        }
        if self.options.backend == BackendKind::Local {
            let message = format!("version \"{name}\" has no binary");
            let help = format!("add `binary = \"…\"` to [versions.\"{name}\"], with a name on PATH or a path");
            let label = "the local backend requires a binary";
            self.report(code::UNKNOWN_VERSION, &name.at, message, label, help);
        } else if self.options.backend == BackendKind::Kubernetes
            && image.is_none()
            && self.plan.network.attach.is_none()
        {
            let message = format!("version \"{name}\" has no image or binary");
            let help =
                format!("add `image = \"…\"` to [versions.\"{name}\"], or `binary = \"…\"` to build an image from it");
            let label = "the Kubernetes backend requires an image";
            self.report(code::UNKNOWN_VERSION, &name.at, message, label, help);
        }
    }

    /// Extends the `help` for a rejected value, if a chain that once had the name of the scenario's chain `accepts` it.
    pub(super) fn explain_rename(&self, accepts: impl Fn(&dyn Chain) -> bool, help: String) -> String {
        let name = self.plan.network.chain_name();
        let mut chains = Registry::current().chains();
        match chains.find(|chain| chain.info().former_name == Some(name) && accepts(*chain)) {
            Some(chain) => format!(
                "if you mean the chain that used to be called `{name}`, write `chain = \"{}\"`; {help}",
                chain.info().name
            ),
            None => help,
        }
    }

    /// Validates the `config` of a group or an upgrade. Rejects genesis keys, which must be the same on all nodes.
    pub(super) fn config_overrides(&mut self, config: Option<&At<Config>>, version: &str) -> Settings {
        for (key, _) in config.into_iter().flat_map(|config| &config.value.0) {
            if self.chain.is_some_and(|chain| chain.configuration().is_shared(key)) {
                let message = format!("`{key}` is part of the genesis, so it cannot be set per node");
                let help = "set it in `[network.config]`; nodes read it only before their first block, so an upgrade \
                            cannot change it";
                self.report(code::CONFIG, &key.at, message, "no effect here", help);
            }
        }
        self.require_config_defaults(config);
        self.check_config(config, version)
    }

    /// Reports the keys of a `config` table that conflict with a node's other settings. `nodes` has one element per
    /// node: the settings with which that node overrides the network's configuration.
    pub(super) fn check_combined_config(&mut self, config: Option<&At<Config>>, nodes: &[Settings]) {
        let (Some(chain), Some(config)) = (self.chain, config) else {
            return;
        };
        let configuration = chain.configuration();
        let error = |own| configuration.check_combined_config(&self.plan.network, own).err();
        if let Some(error) = nodes.iter().find_map(error) {
            self.report(code::CONFIG, &config.key, error.message, "conflicting settings", "")
                .help = error.help;
        }
        let distinct = nodes.chunk_by(PartialEq::eq).map(|equal| &equal[0]);
        let errors: Vec<PathError> = distinct
            .flat_map(|own| configuration.check_paths(&self.plan, own))
            .collect();
        for (key, _) in &config.value.0 {
            if let Some(error) = errors.iter().find(|error| error.key == key.value) {
                let message = format!("config key `{key}` cannot be set");
                self.report(code::CONFIG, &key.at, message, "this key", error.reason.clone());
            }
        }
    }

    /// Validates chain-specific configuration against a version.
    pub(super) fn check_config(&mut self, config: Option<&At<Config>>, version: &str) -> Settings {
        let mut keys = Settings::new();
        for (key, value) in config.into_iter().flat_map(|config| &config.value.0) {
            if keys.insert(key.value.clone(), value.value.clone()).is_some() {
                let message = format!("`{key}` is set twice");
                let help = "a quoted \"a.b\" and a nested a.b are the same key";
                self.report(code::CONFIG, &key.at, message, "duplicate key", help);
            }
            let Some(chain) = self.chain else { continue };
            if let Err(error) = chain.configuration().check_config(version, key, value) {
                let (at, label) = if error.key {
                    (&key.at, "this key")
                } else {
                    (&value.at, "this value")
                };
                self.report(code::CONFIG, at, error.message, label, "").help = error.help;
            }
        }
        keys
    }
}
