//! Suites on real processes: what `--failed`, `merge` and a stored scenario make of earlier results.

mod model;

use std::os::unix::fs::PermissionsExt as _;

use fs_err as fs;

use crate::stopping::{Project, capture};
use crate::support::{self, with_hang_guards};

/// Returns a scenario with one fast node, which begins with `keys` and fails unless the shell's `condition` holds.
fn scenario(keys: &str, condition: &str) -> String {
    with_hang_guards(&format!(
        "{keys}\n[network]\nchain = 'devnode'\nvalidators = 1\nblock_time = '100ms'\n\
         [[steps]]\nrun = ['sh', '-c', '{condition}']\n"
    ))
}

fn write_script(project: &Project, name: &str, body: &str) {
    project.write(name, &format!("#!/bin/sh\n{body}\n"));
    fs::set_permissions(project.path(name), std::fs::Permissions::from_mode(0o755)).unwrap();
}

#[test]
fn a_printed_command_reads_a_masked_parameter_from_the_environment() {
    let project = Project::new();
    project.write(
        "a.toml",
        &scenario("params.auth = { default = 'none', env = 'LOGIN' }", "true"),
    );
    for (variable, reference) in [("API_TOKEN", "<secret:API_TOKEN>"), ("LOGIN", "<secret:LOGIN>")] {
        let mut plan = support::trialnet(&project.path(""));
        plan.args(["plan", "a.toml", "--json", "--set", &format!("auth={reference}")]);
        let printed = capture(plan.env(variable, "c2VjcmV0LXZhbHVl"), 0);
        assert!(
            printed.contains("\"auth\": ") && !printed.contains("\"auth\": \"none\""),
            "{printed}"
        );
    }
}

mod gate {
    use super::*;

    #[test]
    #[ignore = "starts node processes"]
    fn a_repetition_has_the_recorded_parameters_and_names_a_changed_binary() {
        let project = Project::new();
        let keys = "params.node = { default = './stable', env = 'CANDIDATE' }\nversions.v.binary = '{{ params.node }}'";
        let text = scenario(keys, "test -e fixed").replace("validators", "version = 'v'\nvalidators");
        project.write("a.toml", &text);
        let node = format!("exec {:?} \"$@\"", support::exe());
        write_script(&project, "stable", &node);
        write_script(&project, "candidate", &node);
        let mut first = support::trialnet(&project.path(""));
        first
            .args(["run", "a.toml"])
            .env("CANDIDATE", project.path("candidate"));
        assert!(capture(&mut first, 100).contains("trialnet run a.toml --set node=./candidate --seed"));

        write_script(&project, "candidate", &format!("# rebuilt\n{node}"));
        project.write("fixed", "");
        let printed = project.expect("run a.toml --failed", 0);
        for note in [
            "repeated with the recorded node=./candidate",
            "./candidate has changed since the failure",
        ] {
            assert!(printed.contains(note), "{printed}");
        }
        project.expect("run a.toml --failed", 4);
    }

    #[test]
    #[ignore = "starts node processes"]
    fn a_run_directory_repeats_its_run_in_another_checkout() {
        let project = Project::new();
        fs::create_dir_all(project.path("ci/tests")).unwrap();
        project.write(
            "ci/tests/a.toml",
            &scenario("params.check = './none'", "{{ params.check }}"),
        );
        write_script(&project, "ci/check", "echo \"checked in $PWD\"; exit 1");
        let run_in = |dir: &str, line: &str| {
            let mut command = support::trialnet(&project.path(""));
            command
                .current_dir(project.path(dir))
                .env_remove(trialnet_host::env::SEED);
            capture(command.args(line.split(' ')), 100)
        };
        run_in("ci", "run tests/a.toml --set check=./check --seed 7 --dir ../artifact");
        fs::rename(project.path("ci"), project.path("checkout")).unwrap();

        let judged = run_in("checkout", "judge ../artifact");
        let printed = judged
            .lines()
            .find_map(|line| line.trim().strip_prefix("reproduce  trialnet "));
        assert_eq!(printed, Some("run ../artifact/scenario.toml --seed 7"), "{judged}");
        let again = run_in("checkout", "run ../artifact/scenario.toml --dir ../again");
        assert!(again.contains("--seed 7"), "{again}");
        assert!(project.read("again/logs/step.1.out").contains("/checkout/tests"));
    }
}
