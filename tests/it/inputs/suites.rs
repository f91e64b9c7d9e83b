//! Each file in a directory is validated, is named as skipped, or is an error.

use std::os::unix::fs::symlink;

use super::{DEFINITION, DEVNODE, Project, as_utf16};
use crate::support;

const STEP: &str = "[[steps]]\nwait = '1s'\n";

/// Returns the exit code and the output of `trialnet COMMAND tests`.
fn run(project: &Project, command: &str) -> (i32, String) {
    let output = support::trialnet(project.0.path())
        .args([command, "tests"])
        .output()
        .unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

fn with_base(base: &str, child: &str) -> Project {
    let child = format!("extends = 'base.toml'\n{child}");
    Project::new(&[("tests/base.toml", base), ("tests/child.toml", &child)])
}

#[test]
fn a_wrong_base_is_an_error_although_its_extension_replaces_the_mistake() {
    for base in [
        format!("{DEVNODE}[[steps]]\nrestart.nodes = 'validator-4'"),
        format!("{DEVNODE}[[steps]]\nbandwidth.nodes = 'validator-0'"),
        "[[steps]]\nwiat = '1s'".to_owned(),
        format!("{}{STEP}", DEVNODE.replace("devnode", "devnod")),
    ] {
        let project = with_base(&base, &format!("{DEVNODE}{STEP}"));
        for command in ["validate", "run"] {
            let (code, output) = run(&project, command);
            assert!(code == 94 && output.contains("tests/base.toml:"), "{base}\n{output}");
        }
    }
}

#[test]
fn an_incomplete_base_is_skipped_by_name() {
    let manual = format!("{DEVNODE}groups.late = {{ role = 'full', start = 'manual' }}\n");
    for (base, child) in [
        ("", DEVNODE),
        (STEP, DEVNODE),
        ("network.chain = 'devnode'", "network.validators = 1"),
        (&manual, "[[steps]]\nstart.nodes = 'late-0'"),
        (
            &format!("{DEVNODE}[[steps]]\nrestart.nodes = 'full-0'"),
            "network.groups.full.role = 'full'",
        ),
        (
            &format!("params.id.env = 'NO_SUCH_VARIABLE'\n{DEVNODE}chain_id = '{{{{ params.id }}}}'"),
            "params.id = 'a'",
        ),
    ] {
        let (code, output) = run(&with_base(base, child), "validate");
        let is_named = output.contains("tests/base.toml: skipped (a base");
        assert!(
            code == 0 && is_named && output.contains("tests/child.toml: valid"),
            "{base}\n{output}"
        );
    }
}

#[test]
fn a_base_may_leave_the_parameters_of_its_definition_to_an_extension() {
    let project = with_base(super::CUSTOM, "params.flag = '--fast'");
    project.write("tests/chain.toml", DEFINITION.replace("start", "{{ params.flag }}"));
    let (code, output) = run(&project, "validate");
    assert_eq!(code, 0, "{output}");
    assert!(
        output.contains("tests/chain.toml: skipped (a chain definition)"),
        "{output}"
    );
}

#[test]
fn links_are_followed() {
    let project = Project::new(&[
        ("tests/own.toml", DEVNODE),
        ("shared/a.toml", DEVNODE),
        ("b.toml", DEVNODE),
    ]);
    for (target, link) in [
        ("../shared", "shared"),
        ("../b.toml", "b.TOML"),
        ("..", "up"),
        ("missing", "gone"),
    ] {
        symlink(target, project.path("tests").join(link)).unwrap();
    }
    symlink("../tests", project.path("shared/back")).unwrap();
    let (code, output) = run(&project, "validate");
    let expected = [
        "tests/b.TOML: valid (1 node, 0 steps)",
        "tests/own.toml: valid (1 node, 0 steps)",
        "tests/shared/a.toml: valid (1 node, 0 steps)",
        "tests/gone: skipped (a broken link)",
        "tests/up: skipped (a link to a directory above it)",
    ];
    assert_eq!((code, output.lines().collect::<Vec<_>>()), (0, expected.to_vec()));
}

#[test]
fn a_file_that_cannot_be_read_is_an_error() {
    let project = Project::new(&[("tests/own.toml", DEVNODE)]);
    project.write("tests/wide.toml", as_utf16(DEVNODE));
    symlink("missing.toml", project.path("tests/gone.toml")).unwrap();
    symlink("cycle.toml", project.path("tests/cycle.toml")).unwrap();
    let (code, output) = run(&project, "validate");
    assert_eq!(code, 94, "{output}");
    for name in ["wide", "gone", "cycle"] {
        assert!(output.contains(&format!("tests/{name}.toml: 1 error")), "{output}");
    }

    nix::unistd::mkfifo(&project.path("tests/pipe.toml"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    let (code, output) = run(&project, "validate");
    assert!(
        code != 0 && output.contains("tests/pipe.toml is not a regular file"),
        "{output}"
    );
}
