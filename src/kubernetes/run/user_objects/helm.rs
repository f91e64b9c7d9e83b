//! Runs `helm` for a release in the run's namespace.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use tokio::sync::OnceCell;
use tokio::time::Instant;
use trialnet_model::Ms;
use trialnet_model::definition::spec::SCRATCH;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::kubernetes::objects::Release;

use super::cluster_scoped::Owner;
use super::post_renderer::SUBCOMMAND;
use crate::command::Invocation;
use crate::provider::IN_CLUSTER;
use crate::run::Environment;

/// The time that `helm` gets beyond its own timeout, so that it reports the cause itself.
const SLACK: Ms = Ms::secs(30);

/// The name of the plugin through which Helm 4 runs the post-renderer.
const PLUGIN: &str = "trialnet-post-renderer";

/// The environment variable with the path of the plugin's program. Helm would split a literal path at its spaces.
const PLUGIN_PROGRAM: &str = "HELM_TRIALNET_PROGRAM";

/// The `helm` commands for one change of a release, which has all of its values.
#[derive(Clone, Copy)]
pub(super) struct Helm<'a> {
    pub(super) env: &'a Environment,
    pub(super) release: &'a Release,
    /// The owner to which the post-renderer confines cluster-scoped objects; `None` runs no post-renderer.
    pub(super) owner: Option<&'a Owner>,
}

impl Helm<'_> {
    /// Installs or upgrades the release.
    pub(super) async fn upgrade(self) -> Result<(), InfraError> {
        self.run_upgrade(&[]).await.map(drop)
    }

    /// Returns the YAML of the objects and hooks that [`Self::upgrade`] would create.
    pub(super) async fn dry_run(self) -> Result<String, InfraError> {
        list_manifests(&self.run_upgrade(&["--dry-run=server", "--output=json"]).await?)
    }

    /// Like [`Self::dry_run`], but without the cluster, so the chart sees neither its objects nor its version.
    pub(super) async fn template(self) -> Result<String, InfraError> {
        self.run_on_chart(vec!["template".to_owned(), "--skip-tests".to_owned()], None)
            .await
    }

    /// Writes an archive of the release's local chart into the run's scratch directory, and returns its path.
    pub(super) async fn archive_chart(self) -> Result<PathBuf, InfraError> {
        let failure = "cannot archive the chart";
        let dir = std::path::absolute(self.scratch()).and_then(tempfile::tempdir_in);
        let dir = dir.context(InfraCode::RunDirectory, failure)?.keep();
        let chart = &self.release.chart.reference;
        if Path::new(chart).is_file() {
            fs_err::copy(chart, dir.join("chart.tgz")).context(InfraCode::RunDirectory, failure)?;
        } else {
            let destination = format!("--destination={}", dir.display());
            self.output(self.invoke(&["package", &destination, "--", chart]))
                .await?;
        }
        // Helm names the archive after the chart and its version.
        let entry = fs_err::read_dir(&dir).and_then(|mut entries| entries.next().ok_or(io::ErrorKind::NotFound)?);
        Ok(entry.context(InfraCode::RunDirectory, failure)?.path())
    }

    async fn run_upgrade(self, more: &[&str]) -> Result<String, InfraError> {
        // The CRDs in `crds/` would outlive the run.
        let fixed = ["upgrade", "--install", "--reset-values", "--skip-crds"];
        let mut args: Vec<String> = fixed.iter().chain(more).map(|arg| (*arg).to_owned()).collect();
        args.push(format!("--timeout={}ms", self.timeout().0));
        let is_helm_3 = self.is_helm_3().await?;
        if !is_helm_3 {
            // With server-side apply, Helm would refuse to change a field that a `patch` step has set.
            args.push("--force-conflicts".to_owned());
        }
        let Some(Owner { run, namespace, uid }) = self.owner else {
            return self.run_on_chart(args, None).await;
        };
        let own = [SUBCOMMAND, "--run", run, "--namespace", namespace, "--uid", uid];
        args.extend(own.map(|arg| format!("--post-renderer-args={arg}")));
        if is_helm_3 {
            args.push(format!("--post-renderer={}", self.env.options.exe.display()));
            return self.run_on_chart(args, None).await;
        }
        args.push(format!("--post-renderer={PLUGIN}"));
        let plugins = self.create_plugins().await?;
        self.run_on_chart(args, Some(plugins.path())).await
    }

    /// Runs the command in `args` on the release. `plugins` replaces Helm's directory of plugins.
    async fn run_on_chart(self, mut args: Vec<String>, plugins: Option<&Path>) -> Result<String, InfraError> {
        let cluster = &self.env.cluster;
        let chart = &self.release.chart;
        if let Some(path) = &cluster.kubeconfig {
            args.push(format!("--kubeconfig={}", path.display()));
        }
        if cluster.context != IN_CLUSTER {
            args.push(format!("--kube-context={}", cluster.context));
        }
        if let Some(version) = &chart.version {
            args.push(format!("--version={version}"));
        }
        if let Some(url) = &chart.repository {
            args.push(format!("--repo={url}"));
        }
        args.push(format!("--namespace={}", self.env.scope.namespace));
        args.extend(["--values=-", "--", &self.release.name, &chart.reference].map(str::to_owned));
        let mut helm = self.invoke(&args.iter().map(String::as_str).collect::<Vec<_>>());
        if let Some(plugins) = plugins {
            helm = helm.with_env("HELM_PLUGINS", plugins);
            helm = helm.with_env(PLUGIN_PROGRAM, &self.env.options.exe);
        }
        let values = self.release.values.to_string();
        self.output(helm.with_stdin(move |mut stdin| stdin.write_all(values.as_bytes())))
            .await
    }

    async fn is_helm_3(self) -> Result<bool, InfraError> {
        static VERSION: OnceCell<String> = OnceCell::const_new();
        let version = VERSION.get_or_try_init(|| self.output(self.invoke(&["version", "--short"])));
        Ok(version.await?.starts_with("v3."))
    }

    /// Creates a directory of plugins that has the post-renderer, and the user's plugins, which may download the chart.
    async fn create_plugins(self) -> Result<tempfile::TempDir, InfraError> {
        let installed = self.output(self.invoke(&["env", "HELM_PLUGINS"])).await?;
        write_plugins(&self.scratch(), std::env::split_paths(installed.trim()))
            .context(InfraCode::RunDirectory, "cannot write trialnet's plugin for Helm")
    }

    /// Returns the directory for temporary files, which is removed with the run even if trialnet is killed.
    fn scratch(self) -> PathBuf {
        self.env.options.run_dir.join("homes").join(SCRATCH)
    }

    fn timeout(self) -> Ms {
        self.release.timeout.unwrap_or(self.env.options.start)
    }

    fn invoke(self, args: &[&str]) -> Invocation {
        Invocation::new("helm", args, (self.timeout() + SLACK).duration()).for_run(&self.env.options.run_id)
    }

    async fn output(self, helm: Invocation) -> Result<String, InfraError> {
        let begun = Instant::now();
        let error = match helm.output().await {
            Ok(output) => return Ok(output),
            Err(error) => error,
        };
        // The command line is long, and would push the cause out of the finding.
        let cause = match error.stderr.rfind("Error: ") {
            Some(start) => error.stderr[start + "Error: ".len()..].to_owned(),
            None => error.to_string(),
        };
        let limit = match self.release.timeout {
            _ if begun.elapsed() < self.timeout().duration() => String::new(),
            Some(within) => format!(" in the step's `within` = {within}"),
            None => format!(" within timeouts.start = {}", self.timeout()),
        };
        let message = format!("helm cannot deploy the release {}{limit}: {cause}", self.release.name);
        Err(InfraError::new(InfraCode::Helm, message))
    }
}

/// Creates a directory in `parent` with the post-renderer's plugin, and a link to each plugin in `installed`.
fn write_plugins(parent: &Path, installed: impl Iterator<Item = PathBuf>) -> io::Result<tempfile::TempDir> {
    let plugins = tempfile::tempdir_in(std::path::absolute(parent)?)?;
    let entries = installed.flat_map(std::fs::read_dir).flatten();
    for (index, entry) in entries.enumerate() {
        let link = plugins.path().join(index.to_string());
        std::os::unix::fs::symlink(std::path::absolute(entry?.path())?, link)?;
    }
    let manifest = json!({
        "apiVersion": "v1",
        "type": "postrenderer/v1",
        "name": PLUGIN,
        "version": "1.0.0",
        "runtime": "subprocess",
        "runtimeConfig": { "platformCommand": [{ "command": format!("${PLUGIN_PROGRAM}") }] },
    });
    let own = plugins.path().join(PLUGIN);
    fs_err::create_dir(&own)?;
    fs_err::write(own.join("plugin.yaml"), manifest.to_string())?;
    Ok(plugins)
}

/// Returns the YAML of the release in the `output` of `helm`, without the hooks that only `helm test` runs.
fn list_manifests(output: &str) -> Result<String, InfraError> {
    // Helm 4 prints the messages of an OCI registry before the JSON.
    let json = output.lines().find(|line| line.starts_with('{')).unwrap_or_default();
    let release: Value = serde_json::from_str(json).context(InfraCode::Helm, "helm printed no JSON")?;
    let mut text = release["manifest"].as_str().unwrap_or_default().to_owned();
    for hook in release["hooks"].as_array().into_iter().flatten() {
        if hook["events"] != json!(["test"])
            && let Some(manifest) = hook["manifest"].as_str()
        {
            let path = hook["path"].as_str().unwrap_or_default();
            text = format!("{text}\n---\n# Source: {path}\n{manifest}");
        }
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manifests_include_the_hooks_that_are_not_tests() {
        let hook = |event: &str| json!({ "events": [event], "path": "p", "manifest": event });
        let release = json!({ "manifest": "a", "hooks": [hook("test"), hook("pre-install")] });
        let output = format!("Pulled: registry.example/node:0.1.0\nDigest: sha256:00\n{release}\n");
        assert_eq!(list_manifests(&output).unwrap(), "a\n---\n# Source: p\npre-install");
        assert!(list_manifests("Pulled: nothing").is_err());
    }
}
