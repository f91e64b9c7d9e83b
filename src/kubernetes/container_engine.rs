//! Finds the container engine that runs the nodes of local clusters, and queries its containers.
//!
//! The commands here work with docker, nerdctl, and podman 4 and 5. Their `--format` templates differ for labels, so
//! `ps` prints only names, and everything else comes from the JSON output of `inspect`.

use std::process::{Command, Stdio};
use std::sync::LazyLock;
use std::time::Duration;

use serde_json::Value;
use trialnet_host::env;

use crate::command::{CommandError, Invocation};

/// Timeout for one query.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The values of `KIND_EXPERIMENTAL_PROVIDER` that kind accepts. It ignores any other.
const SELECTABLE: [&str; 5] = ["docker", "podman", "nerdctl", "finch", "nerdctl.lima"];
/// The engines that kind looks for, in order, each with the start of its `-v` output. A `docker` that is really podman
/// prints something else.
const DETECTABLE: [(&str, &str); 4] = [
    ("docker", "Docker version"),
    ("nerdctl", "nerdctl version"),
    ("finch", "finch version"),
    ("podman", "podman version"),
];

/// Returns the command of the container engine that kind would use. The first call blocks while it runs the candidates.
pub(crate) fn command() -> &'static str {
    static COMMAND: LazyLock<&str> = LazyLock::new(|| detect(env::var(env::KIND_PROVIDER).as_deref(), read_version));
    &COMMAND
}

/// Follows `runtime.GetDefault` and `cluster.DetectNodeProvider` in kind.
fn detect(selected: Option<&str>, read_version: impl Fn(&str) -> Option<String>) -> &'static str {
    if let Some(name) = SELECTABLE.into_iter().find(|name| selected == Some(name)) {
        return name;
    }
    for (name, prefix) in DETECTABLE {
        if read_version(name).is_some_and(|text| text.starts_with(prefix)) {
            return name;
        }
    }
    "docker"
}

fn read_version(engine: &str) -> Option<String> {
    let output = Command::new(engine).arg("-v").stdin(Stdio::null()).output().ok()?;
    output
        .status
        .success()
        .then(|| String::from_utf8_lossy_owned(output.stdout))
}

/// A container, as `inspect` describes it.
#[derive(Clone, Debug)]
pub(crate) struct Container(pub Value);

impl Container {
    /// Returns the container's name, without the slash that docker puts before it.
    pub(crate) fn name(&self) -> &str {
        self.0["Name"].as_str().unwrap_or_default().trim_start_matches('/')
    }

    /// Returns the value of one of the container's labels.
    pub(crate) fn label(&self, key: &str) -> Option<&str> {
        self.0["Config"]["Labels"][key].as_str()
    }

    /// Returns the container's status in docker's terms: `running`, `paused`, `exited` and so on.
    pub(crate) fn status(&self) -> &str {
        match self.0["State"]["Status"].as_str().unwrap_or_default() {
            // podman reports this until it has cleaned up after the container.
            "stopped" => "exited",
            status => status,
        }
    }
}

/// Returns the names of the containers that `ENGINE ps` lists with these `options`.
pub(crate) async fn list(engine: &str, options: &[&str]) -> Result<Vec<String>, CommandError> {
    let args = [&["ps"], options, &["--format", "{{.Names}}"]].concat();
    let listed = Invocation::new(engine, &args, TIMEOUT).output().await?;
    Ok(listed.split_whitespace().map(str::to_owned).collect())
}

/// Inspects the container `name`. Fails if it does not exist.
pub(crate) async fn inspect(engine: &str, name: &str) -> Result<Container, CommandError> {
    let printed = Invocation::new(engine, &["container", "inspect", name], TIMEOUT).output();
    let containers: Vec<Value> = serde_json::from_str(&printed.await?).unwrap_or_default();
    Ok(Container(containers.into_iter().next().unwrap_or_default()))
}

/// Returns the SHA-256 that identifies `image` in the host's container engine; `None` if that does not have it.
pub async fn read_image_id(image: &str) -> Option<String> {
    let engine = trialnet_tasks::spawn_blocking(command).await.ok()?;
    let args = ["image", "inspect", "--format", "{{.Id}}", "--", image];
    let printed = Invocation::new(engine, &args, TIMEOUT).output().await.ok()?;
    Some(printed.trim().trim_prefix("sha256:").to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A command on PATH, and what it prints as its version.
    type Installed = (&'static str, &'static str);

    #[test]
    fn the_engine_is_found_as_kind_finds_it() {
        let docker = ("docker", "Docker version 27.5.1, build 9f9e405");
        let nerdctl = ("nerdctl", "nerdctl version 2.0.3");
        let podman = ("podman", "podman version 4.3.1");
        let cases: [(Option<&str>, &[Installed], &str); 9] = [
            (None, &[podman, nerdctl, docker], "docker"),
            (None, &[podman, nerdctl], "nerdctl"),
            (None, &[podman, ("finch", "finch version v1.7.0")], "finch"),
            (None, &[podman], "podman"),
            (None, &[podman, ("docker", podman.1)], "podman"),
            (None, &[podman, ("docker", "docker version 5.8.2")], "podman"),
            (None, &[], "docker"),
            (Some("podman"), &[docker], "podman"),
            (Some("unknown"), &[podman], "podman"),
        ];
        for (selected, installed, expected) in cases {
            let read_version = |engine: &str| Some(installed.iter().find(|(name, _)| *name == engine)?.1.to_owned());
            assert_eq!(detect(selected, read_version), expected, "{selected:?}, {installed:?}");
        }
    }

    #[test]
    fn a_killed_container_has_exited_with_each_engine() {
        for (name, status) in [("/worker", "exited"), ("worker", "stopped")] {
            let container = Container(json!({ "Name": name, "State": { "Status": status } }));
            assert_eq!((container.name(), container.status()), ("worker", "exited"));
        }
    }
}
