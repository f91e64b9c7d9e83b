//! Input past a limit is refused with that limit, which the book states too.

use std::fmt::Write as _;

use super::{DEVNODE, Project};

/// Asserts that the scenario of `project` is refused with `limit`, such as `4 MiB`, and that the book has that limit.
#[track_caller]
fn assert_limit(project: &Project, limit: &str) {
    project.assert_rejected(&[limit]);
    let page = fs_err::read_to_string("docs/reference/limits.md")
        .unwrap()
        .replace(',', "");
    assert!(page.contains(&format!("| {limit}")), "the book does not state {limit}");
}

/// Returns `count` copies of `text`, each with its number in the place of `#`.
fn numbered(text: &str, count: usize) -> String {
    let mut all = String::new();
    for number in 0..count {
        write!(all, "{}", text.replace('#', &number.to_string())).unwrap();
    }
    all
}

#[test]
fn a_scenario_past_a_limit_is_refused() {
    let doubling = "{% set n = namespace(s='x') %}{% for _ in range(64) %}{% set n.s = n.s ~ n.s %}{% endfor %}";
    let endless = "{% for i in range(100000) %}{% for j in range(100000) %}{% endfor %}{% endfor %}";
    for (rest, limit) in [
        (format!("files.x = \"{endless}\""), "3000000 steps"),
        (format!("files.x = \"{doubling}\""), "3000000 steps"),
        (
            "files.x = \"{% for _ in range(100000) %}{{ 'x' * 100000 }}{% endfor %}\"".to_owned(),
            "64 MiB",
        ),
        (format!("files.x = '{{{{ 1{} }}}}'", " + 1".repeat(50_000)), "500 names"),
        ("files.x.from = '/dev/zero'".to_owned(), "16 MiB"),
        ("[cluster]\nfile = '/dev/zero'".to_owned(), "4 MiB"),
        (
            format!(
                "env.A = '{}'\n[params]\na = '{}'",
                "{{ params.a }}".repeat(200),
                "x".repeat(100_000)
            ),
            "16 MiB",
        ),
        (format!("[matrix]\nseed = [{}]", numbered("#,", 20_000)), "256"),
        (format!("[matrix]\n{}", numbered("key# = [1]\n", 65)), "64"),
        (numbered("groups.g#.count = 64000\n", 500), "64000 nodes"),
        (numbered("[[steps]]\nwait = '1ms'\n", 10_001), "10000 entries"),
        (numbered("key# = 1\n", 10_001), "10000 entries"),
        (numbered("groups.g#.count = 1\n", 2_001), "2000 entries"),
        (numbered("[services.s#]\nbinary = 'x'\n", 257), "256 entries"),
        (
            "files.x = '{% set n = namespace() %}{% set n.own = n %}{{ n }}'".to_owned(),
            "32 levels",
        ),
    ] {
        assert_limit(&Project::new(&[("scenario.toml", &format!("{DEVNODE}{rest}"))]), limit);
    }
}

#[test]
fn a_file_past_its_size_limit_is_refused_without_being_read() {
    let clique = DEVNODE.replace("devnode", "ethereum-clique");
    for (scenario, limit) in [
        ("extends = 'large'".to_owned(), "4 MiB"),
        (format!("{DEVNODE}files.x.from = './large'"), "64 MiB"),
        (format!("{clique}genesis.from = './large'"), "256 MiB"),
    ] {
        let project = Project::new(&[("scenario.toml", &scenario)]);
        fs_err::File::create(project.path("large"))
            .unwrap()
            .set_len(1 << 40)
            .unwrap();
        assert_limit(&project, limit);
    }
}

#[test]
fn a_pipe_that_a_scenario_names_is_refused() {
    let comet = DEVNODE.replace("devnode", "cometbft");
    for scenario in [
        "extends = 'pipe'".to_owned(),
        format!("{DEVNODE}files.x.from = './pipe'"),
        format!("{comet}genesis.from = './pipe'"),
    ] {
        let project = Project::new(&[("scenario.toml", &scenario)]);
        nix::unistd::mkfifo(&project.path("pipe"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        project.assert_rejected(&["it is a pipe"]);
    }
}

#[test]
fn only_the_first_errors_are_reported() {
    let scenario = format!("{DEVNODE}{}", numbered("key# = 1\n", 300));
    let errors = Project::new(&[("scenario.toml", &scenario)]).load().unwrap_err();
    assert_eq!(errors.problems().len(), 100);
    assert!(errors.summary().contains("at least 100 errors"), "{}", errors.summary());
}

#[test]
fn the_names_of_matrix_runs_fit_into_a_file_name() {
    let long = "x".repeat(300);
    let scenario = format!("{DEVNODE}[params]\ntext = 'a'\n[matrix]\n'params.text' = ['{long}a', '{long}b']");
    let runs = Project::new(&[("scenario.toml", &scenario)]).load().unwrap();
    let name = format!("scenario-text-{}", &long[..115]);
    assert_eq!(
        [runs[0].plan.name(), runs[1].plan.name()],
        [&name, &format!("{name}-2")]
    );
}
