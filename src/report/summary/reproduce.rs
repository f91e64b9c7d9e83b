//! The shell command that repeats a run.

use std::path::Path;

use trialnet_model::record::reading::text_of;
use trialnet_model::verdict::Report;
use trialnet_model::{BackendKind, Plan};
use trialnet_secrets as secrets;

use crate::run_dir::portable_path;

/// Returns the command that reproduces a run: the same seed and, for a `[matrix]`, the same combination.
/// `is_copy` says that `file` is in the run directory, and so has the parameters and the cluster file itself.
pub(super) fn reproduce_command(file: &Path, is_copy: bool, report: &Report, plan: &Plan) -> String {
    let mut command = vec![format!("trialnet run {}", quote(&file.to_string_lossy()))];
    for (name, value) in &plan.params {
        // Loading replaces a masked value with that of the environment, or asks for it.
        let is_stored = is_copy && secrets::referenced_variables(&text_of(value)).next().is_none();
        if !is_stored && !plan.matrix.contains_key(&format!("params.{name}")) {
            command.push(format!("--set {name}={}", quote(&portable_path(&text_of(value)))));
        }
    }
    if !plan.matrix.is_empty() {
        command.push(format!("--only {}", plan.scenario));
    }
    if plan.skip.is_some() {
        command.push("--run-skipped".to_owned());
    }
    // A matrix seed is part of the run's name.
    if !plan.matrix.contains_key("seed") {
        command.push(format!("--seed {}", report.seed));
    }
    if report.backend != BackendKind::default() {
        command.push(format!("--backend {}", report.backend.as_str()));
    }
    if let Some(cluster_file) = plan.kubernetes.cluster_file.as_ref().filter(|_| !is_copy) {
        command.push(format!("--cluster-file {}", quote(&portable_path(cluster_file))));
    }
    if let Some(namespace) = &plan.kubernetes.namespace {
        command.push(format!("--namespace {namespace}"));
    }
    command.join(" ")
}

/// Quotes an argument for a POSIX shell.
fn quote(argument: &str) -> String {
    let is_plain = argument
        .chars()
        .all(|c| c.is_alphanumeric() || "/._-+=:,@%".contains(c));
    if is_plain && !argument.is_empty() {
        return argument.to_owned();
    }
    format!("'{}'", argument.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use trialnet_samples::run as sample;

    use super::*;

    #[test]
    fn reproduce_command_selects_the_same_run() {
        let (mut report, mut plan) = (sample::passed(), sample::plan());
        let again = |report: &Report, plan: &Plan| reproduce_command(Path::new("a b.toml"), false, report, plan);
        assert_eq!(again(&report, &plan), "trialnet run 'a b.toml' --seed 42");
        plan.matrix.insert("version".into(), "0.38.17".into());
        plan.scenario = "a-0-38-17".into();
        report.backend = BackendKind::Kubernetes;
        assert_eq!(
            again(&report, &plan),
            "trialnet run 'a b.toml' --only a-0-38-17 --seed 42 --backend kubernetes"
        );
        let mut shared = plan.clone();
        shared.kubernetes.cluster_file = Some("c.toml".into());
        shared.kubernetes.namespace = Some("team".into());
        assert!(again(&report, &shared).ends_with(" --cluster-file c.toml --namespace team"));
        plan.matrix.insert("seed".into(), 42.into());
        report.backend = BackendKind::Local;
        assert_eq!(again(&report, &plan), "trialnet run 'a b.toml' --only a-0-38-17");
        plan.skip = Some("too slow".into());
        assert!(again(&report, &plan).ends_with(" --run-skipped"));
    }

    #[test]
    fn the_command_has_no_path_of_the_host_that_ran_it() {
        let (report, mut plan) = (sample::passed(), sample::plan());
        let binary = std::env::current_dir().unwrap().join("build/node");
        plan.params.insert("binary".into(), binary.to_str().into());
        let command = |is_copy| reproduce_command(Path::new("a.toml"), is_copy, &report, &plan);
        assert_eq!(
            command(false),
            "trialnet run a.toml --set binary=./build/node --seed 42"
        );
        assert_eq!(command(true), "trialnet run a.toml --seed 42");
    }

    #[test]
    fn a_masked_parameter_does_not_fall_back_to_its_default() {
        let mut plan = sample::plan();
        plan.params
            .insert("auth".into(), secrets::reference("API_TOKEN").into());
        let command = reproduce_command(Path::new("a.toml"), false, &sample::passed(), &plan);
        assert_eq!(command, "trialnet run a.toml --set auth='<secret:API_TOKEN>' --seed 42");
    }

    #[test]
    fn arguments_are_quoted_for_the_shell() {
        assert_eq!(quote("scenarios/a-b_1.toml"), "scenarios/a-b_1.toml");
        assert_eq!(quote("my file's.toml"), r"'my file'\''s.toml'");
    }
}
