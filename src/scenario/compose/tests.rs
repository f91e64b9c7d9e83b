use std::path::Path;

use serde_json::json;
use trialnet_model::verdict::Verdict;
use trialnet_model::{BackendKind, Ms};

use crate::{Diagnostics, Inputs, LoadedScenario, Options, RenderStyle};

const OPTIONS: Options = Options {
    seed: Some(1),
    backend: BackendKind::Local,
    chains: &trialnet_chains::BUILTIN,
};

const BASE: &str = r#"
format = 2
[params]
count = { default = 4, description = "validators" }
time = "500ms"
[network]
chain = "devnode"
block_time = "{{ params.time }}"
env.DATA = "./data"
groups.validator = { role = "validator", count = "{{ params.count }}" }
[[steps]]
expect.progress = { blocks = "{{ params.count + 1 }}", within = "1m" }
"#;

fn load(base: &str, own: &str, set: &[(&str, &str)]) -> Result<Vec<LoadedScenario>, Diagnostics> {
    let directory = tempfile::tempdir().unwrap();
    std::fs::create_dir(directory.path().join("shared")).unwrap();
    std::fs::write(directory.path().join("shared/base.toml"), base).unwrap();
    let file = directory.path().join("child.toml");
    std::fs::write(
        &file,
        format!("name = \"child\"\nextends = \"shared/base.toml\"\n{own}"),
    )
    .unwrap();
    let mut inputs = Inputs::default();
    for (name, value) in set {
        inputs.assignments.insert((*name).to_owned(), (*value).to_owned());
    }
    crate::load_file_with(&file, &inputs, &OPTIONS)
}

fn error_of(own: &str, set: &[(&str, &str)]) -> String {
    load(BASE, own, set).unwrap_err().problems()[0].message.clone()
}

#[test]
fn inherited_groups_come_first_and_paths_start_at_their_own_file() {
    let run = load(BASE, "network.groups.full.role = \"full\"\nparams.count = 2", &[])
        .unwrap()
        .remove(0);
    let network = &run.plan.first().network;
    assert!(
        network
            .nodes
            .iter()
            .map(|node| &node.name)
            .eq(["validator-0", "validator-1", "full-0"])
    );
    assert!(Path::new(&network.overrides.network.env["DATA"]).ends_with("shared/data"));
}

#[test]
fn the_text_of_a_run_needs_neither_its_base_nor_the_command_line() {
    let run = load(BASE, "", &[("time", "2s"), ("count", "7")]).unwrap().remove(0);
    let again = crate::validate::tests::load_text("copy.toml", &run.text, &OPTIONS).unwrap();
    assert_eq!((again.network.block_time, again.network.nodes.len()), (Ms::secs(2), 7));
    assert_eq!(again.network, run.plan.first().network);
}

#[test]
fn errors_point_into_the_file_that_has_them() {
    let rendered = load(&BASE.replace("devnode", "devnod"), "sed = 1", &[])
        .unwrap_err()
        .render(RenderStyle::PLAIN);
    assert!(
        rendered.contains("base.toml:7:9") && rendered.contains("child.toml:3:1"),
        "{rendered}"
    );
    let cycle = load("extends = \"../child.toml\"", "", &[]).unwrap_err();
    assert_eq!(cycle.problems()[0].message, "this scenario extends itself");
}

#[test]
fn set_overrides_the_matrix_which_overrides_the_environment() {
    let values = |own: &str, set| {
        load(BASE, own, set)
            .unwrap()
            .iter()
            .map(|run| run.plan.first().params["a"].clone())
            .collect::<Vec<_>>()
    };
    let declared = "params.a = { default = \"x\", env = \"PATH\" }\n";
    assert_eq!(values(declared, &[]), [json!(std::env::var("PATH").unwrap())]);
    let matrix = format!("{declared}matrix.params.a = [\"y\", \"z\"]");
    assert_eq!(values(&matrix, &[]), ["y", "z"]);
    assert_eq!(values(&matrix, &[("a", "1")]), ["1"]);
}

#[test]
fn the_outcome_depends_on_the_matrix() {
    let own = "matrix.params.count = [4, 7]\n[[outcome]]\nwhen.params.count = 7\nverdict = \"liveness-failed\"";
    let runs = load(BASE, own, &[]).unwrap();
    let verdicts = runs.iter().map(|run| Some(run.plan.first().outcome.as_ref()?.verdict));
    assert!(verdicts.eq([None, Some(Verdict::LivenessFailed)]));
    assert!(error_of(&own.replace("when.params", "when"), &[]).contains("neither a key"));
}

#[test]
fn invalid_values_and_placeholders_are_errors() {
    assert!(error_of("", &[("count", "many")]).contains("has the type integer"));
    for (own, message) in [
        ("params.a = {}", "has no value"),
        ("network.version = '{{ params.tim }}'", "unknown parameter `tim`"),
        ("network.version = '{{ node.name }}'", "unknown name `node`"),
        ("network.version = '{{ env.A }}'", "does not read the environment"),
        ("network.env.A = '${A}'", "does not read the environment"),
        ("network.args = '--a ${A:-b}'", "does not read the environment"),
    ] {
        assert!(error_of(own, &[]).contains(message), "{own}");
    }
    load(BASE, "[[steps]]\nrun.command = ['sh', '-c', 'echo ${HOME}']", &[]).unwrap();
}

#[test]
fn a_secret_stays_out_of_the_plan_and_the_text() {
    let declared = "params.token = { secret = true, env = 'PATH' }\n";
    let run = load(
        BASE,
        &format!("{declared}network.env.A = 'Bearer {{{{ params.token }}}}'"),
        &[],
    )
    .unwrap()
    .remove(0);
    assert_eq!(
        run.plan.first().network.overrides.network.env["A"],
        "Bearer <secret:PATH>"
    );
    assert!(!format!("{run:?}").contains(&std::env::var("PATH").unwrap()));
    assert!(error_of(&format!("{declared}network.args = '{{{{ params.token }}}}'"), &[]).contains("only in an `env`"));
    let never = "steps = [{ expect.log = { contains = '{{ params.token }}', never = true } }]";
    let runs = load(BASE, &format!("{declared}{never}"), &[]).unwrap();
    assert!(format!("{:?}", runs[0].plan.first().steps).contains(r#"Contains("<secret:PATH>")"#));
    assert!(error_of(declared, &[("token", "a")]).contains("cannot set the secret"));
}

#[test]
fn a_long_decimal_keeps_its_digits() {
    let own = "params.most = { type = 'float', default = 1.0 }\n\
               steps = [{ expect.rpc = { request = '/a', at_least = 1.000_000_000_000_000_001, \
               at_most = '{{ params.most }}' } }]";
    let runs = load(BASE, own, &[("most", "1.000000000000000002")]).unwrap();
    let plan = serde_json::to_string(runs[0].plan.first()).unwrap();
    let bounds = r#""at_least":"1.000000000000000001","at_most":"1.000000000000000002""#;
    assert!(plan.contains(bounds), "{plan}");
}

#[test]
fn a_file_with_only_a_base_is_a_scenario() {
    assert_eq!(load(BASE, "", &[]).unwrap().len(), 1);
}

#[test]
fn an_outcome_can_depend_on_a_path() {
    let own = "params.b = './a'\nmatrix.'params.b' = ['./a', './b']\n\
               outcome = [{ when.'params.b' = './b', verdict = 'liveness-failed' }]";
    let runs = load(BASE, own, &[]).unwrap();
    assert!(runs.iter().map(|run| run.plan.outcome().is_some()).eq([false, true]));
}

#[test]
fn an_outcome_that_never_applies_is_rejected() {
    let outcome = |value| format!("outcome = [{{ when.'params.count' = {value}, verdict = 'liveness-failed' }}]\n");
    assert!(error_of(&outcome("'4'"), &[]).contains("is never"));
    assert!(error_of(&(outcome("3") + "matrix.'params.count' = [4, 5]"), &[]).contains("is never"));
}

#[test]
fn runs_cannot_save_to_the_same_archive() {
    let own = |path| format!("matrix.'params.count' = [4, 5]\nnetwork.data.save = '{path}'");
    assert!(error_of(&own("state.tar"), &[]).contains("several runs"));
    load(BASE, &own("state-{{ params.count }}.tar"), &[]).unwrap();
}

#[test]
fn only_a_shell_expands_variables() {
    let own = |command| format!("steps = [{{ run.command = '{command}' }}]");
    load(BASE, &own("sh -ec ${X}"), &[]).unwrap();
    load(BASE, &own("echo {% raw %}{{ env.X }}{% endraw %}"), &[]).unwrap();
    assert!(error_of(&own("noded -conf ${X}"), &[]).contains("does not read the environment"));
}

#[test]
fn a_statement_in_a_key_that_is_no_template_is_rendered() {
    let own = "skip = '{% if params.count > 10 %}too slow{% endif %}'";
    let skip = |count| {
        load(BASE, own, &[("count", count)]).unwrap()[0]
            .plan
            .first()
            .skip
            .clone()
    };
    assert_eq!((skip("4"), skip("11")), (None, Some("too slow".to_owned())));
    assert!(error_of("skip = '{% if node.power %}a{% endif %}'", &[]).contains("unknown name `node`"));
    assert!(error_of("skip = '{% if params.cont %}a{% endif %}'", &[]).contains("unknown parameter `cont`"));
}
