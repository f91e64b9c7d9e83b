//! The defaults and short forms of the language, and the warnings about faults that are too short.

use std::assert_matches;

use trialnet_model::codes::scenario as code;
use trialnet_model::{Action, Ms, Plan, Role, Window};

use super::tests::{load, options};
use crate::load_all_text;

const NETWORK: &str = "[network]\nchain = 'devnode'\nblock_time = '1s'\nvalidators = 4\n";

/// Returns a scenario with four validators, and a step for each part of `steps` between semicolons.
fn scenario(steps: &str) -> String {
    let steps = steps.split(';').filter(|step| !step.is_empty());
    NETWORK.to_owned()
        + &steps
            .map(|step| format!("[[steps]]\n{step}\n"))
            .collect::<Vec<_>>()
            .concat()
}

/// Returns the plan of a scenario that may have warnings, and the codes of those.
fn load_with_warnings(text: &str) -> (Plan, Vec<&'static str>) {
    let run = load_all_text("test.toml", text, &options()).unwrap().remove(0);
    let codes = run.warnings.problems().iter().map(|problem| problem.code).collect();
    (run.plan.into_first(), codes)
}

fn actions(plan: &Plan) -> Vec<&Action> {
    plan.steps.iter().map(|step| &step.action).collect()
}

#[test]
fn the_short_form_has_the_plan_of_the_long_form() {
    let short = scenario(
        "kill = { nodes = 'group:validator', pick = 1 }; expect.progress = { blocks = 10 }; heal = 'all';\
         expect.recovery = {}; expect.height = { at_least = 31 }; expect.peers = { equals = 3 }",
    );
    let long = scenario(
        "kill = { nodes = ['group:validator'], pick = '1' }; expect.progress = { blocks = 10, within = '140s' };\
         heal = ['step-1']; expect.recovery = { of = 'step-1', within = '2m' };\
         expect.height = { at_least = 31, within = '3m' }; expect.peers = { at_least = 3, at_most = 3 }",
    )
    .replace("validators = 4", "groups.validator = { role = 'validator', count = 4 }");
    let [short, long] = [short, format!("format = 2\nname = 'test'\n{long}")].map(|text| load(&text).unwrap());
    assert_eq!((&short.scenario, &short.network), (&long.scenario, &long.network));
    assert_eq!(actions(&short), actions(&long));
}

#[test]
fn a_copy_of_the_text_keeps_the_default_name() {
    let load_as = |file, text: &str| load_all_text(file, text, &options()).unwrap().remove(0);
    let original = load_as("tests/01_Pod Kill.toml", &format!("#:schema a.json\n{NETWORK}"));
    assert_eq!(original.plan.name(), "pod-kill");
    assert!(original.text.starts_with("#:schema"));
    assert_eq!(load_as("scenario.toml", &original.text).plan.name(), "pod-kill");
}

#[test]
fn groups_have_default_roles() {
    let roles = |groups: &str| {
        let plan = load(&format!("[network]\nchain = 'devnode'\n{groups}")).unwrap();
        plan.network.nodes.iter().map(|node| node.role).collect::<Vec<_>>()
    };
    let (validator, full) = (Role::Validator, Role::Full);
    assert_eq!(
        roles("groups = { old = {}, new = {}, full = {} }"),
        [validator, validator, full]
    );
    assert_eq!(roles("groups = { validators = {}, rpc = {} }"), [validator, full]);
    assert_eq!(
        roles("validators = 1\ngroups = { sentry = {}, big = { power = 5 } }"),
        [validator, full, validator]
    );
}

#[test]
fn a_matrix_can_vary_the_number_of_validators() {
    let runs = load_all_text("a.toml", &format!("{NETWORK}[matrix]\nvalidators = [1, 7]"), &options()).unwrap();
    let sizes = runs
        .iter()
        .map(|run| (run.plan.name(), run.plan.first().network.nodes.len()));
    assert_eq!(
        sizes.collect::<Vec<_>>(),
        [("a-validators-1", 1), ("a-validators-7", 7)]
    );
}

#[test]
fn a_guessed_key_gets_a_suggestion() {
    for (step, meant) in [
        ("kill = { pick = 1, down = '5s' }", "for"),
        ("expect.version = { is = '0.1.0' }", "equals"),
        ("expect.validators = { count = 4 }", "equals"),
    ] {
        let problems = load_all_text("a.toml", &scenario(step), &options()).unwrap_err();
        let text = problems.render(crate::RenderStyle::PLAIN);
        assert!(text.contains(&format!("did you mean `{meant}`?")), "{text}");
    }
}

#[test]
fn during_needs_an_active_fault_and_a_step_that_waits() {
    let kill = "id = 'k'\nkill = { pick = 1, method = 'delete' }";
    let plan = load(&scenario(&format!(
        "{kill}; during = 'k'\nexpect.progress = {{ blocks = 1 }}"
    )))
    .unwrap();
    assert_eq!(plan.steps[1].during.as_deref(), Some("k"));
    assert_matches!(&plan.steps[1].action, Action::Expect(expect) if expect.window == Window::Within(Ms::secs(122)));
    for (steps, expected) in [
        ("during = 'k'\nwait = '1s'", code::NO_EFFECT),
        ("during = 'k'\nexpect.log = { contains = 'a' }", code::NO_EFFECT),
        (
            "during = 'k'\nexpect.peers = { at_least = 1, for = '1s' }",
            code::NO_EFFECT,
        ),
        ("during = 'x'\nexpect.progress = { blocks = 1 }", code::UNKNOWN_ID),
        (
            "expect.recovery = {}; during = 'k'\nexpect.progress = { blocks = 1 }",
            code::BOUNDS,
        ),
    ] {
        let errors = load(&scenario(&format!("{kill}; {steps}"))).unwrap_err();
        assert_eq!(errors.problems()[0].code, expected, "{steps}");
    }
}

#[test]
fn a_chaos_key_that_no_kind_uses_gets_a_warning() {
    for key in ["for = '2s'", "latency = '50ms'", "percent = 10"] {
        let (_, codes) = load_with_warnings(&format!("{NETWORK}[chaos]\nduration = '1m'\nkinds = 'restart'\n{key}"));
        assert_eq!(codes, [code::NO_EFFECT], "{key}");
    }
}

#[test]
fn an_exact_height_of_a_running_chain_gets_a_warning() {
    assert_eq!(
        load_with_warnings(&scenario("expect.height = { equals = 10 }")).1,
        [code::WINDOW]
    );
}

#[test]
fn an_upgrade_leaves_the_reported_version_to_the_binary() {
    let text = scenario("upgrade = { to = 'new' }").replace("devnode", "cometbft");
    let plan = load(&format!("versions.new.binary = 'cometbft-0.38.26'\n{text}")).unwrap();
    assert_eq!(plan.versions["new"].reported_version, None);
}

#[test]
fn progress_waits_for_deleted_pods() {
    let delete = |node| format!("kill = {{ nodes = '{node}', method = 'delete' }}; expect.progress = {{ blocks = 5 }}");
    load(&scenario(&[delete("validator-1"), delete("validator-2")].join(";"))).unwrap();
}

#[test]
fn a_fault_that_will_end_before_its_expectation_gets_a_warning() {
    let kill = "kill = { nodes = 'validator-0', for = '10s' }";
    let [five, ten] = [5, 10].map(|blocks| format!("expect.progress = {{ blocks = {blocks} }}"));
    for (steps, is_too_short) in [
        (format!("{kill}; {five}"), false),
        (format!("{kill}; {ten}"), true),
        (format!("{kill}; expect.progress = {{ blocks = 8 }}"), true),
        (
            format!("pause = {{ pick = 1 }}; background = true\n{ten}; heal = 'all'"),
            true,
        ),
        (
            format!("{kill}; during = 'step-1'\nexpect.progress = {{ blocks = 1, nodes = 'validator-0' }}"),
            true,
        ),
        (format!("{kill}; {five}; {five}"), true),
        (format!("{kill}; wait = '5s'; {five}"), true),
        (format!("{kill}; wait = '11s'; {ten}"), false),
        (format!("{kill}; expect.recovery = {{}}; {ten}"), false),
        (format!("{kill}; expect.height = {{ at_least = 20 }}"), true),
        (
            format!("{kill}; expect.height = {{ at_least = 20, nodes = 'validator-0' }}"),
            false,
        ),
        (
            format!("{kill}; expect.throughput = {{ at_least = 1, for = '11s' }}\n[load]\nrate = 5"),
            true,
        ),
        (
            format!("{kill}; expect.throughput = {{ at_least = 1, for = '6s' }}\n[load]\nrate = 5"),
            false,
        ),
        (format!("kill = {{ pick = 1, method = 'delete' }}; {ten}"), false),
        (format!("pause = {{ pick = 1 }}; {ten}; heal = 'all'"), false),
        (
            format!("pause = {{ pick = 1 }}; background = true\n{ten}; wait = '2s'; heal = 'all'"),
            true,
        ),
    ] {
        let (_, codes) = load_with_warnings(&scenario(&steps));
        assert_eq!(codes == [code::FAULT_TOO_SHORT], is_too_short, "{steps}: {codes:?}");
    }
}

#[test]
fn other_spellings_have_the_plan_of_the_usual_one() {
    let kubernetes = crate::Options {
        backend: trialnet_model::BackendKind::Kubernetes,
        ..options()
    };
    let plan_of = |steps| {
        load_all_text("a.toml", &scenario(steps), &kubernetes)
            .unwrap()
            .remove(0)
            .plan
            .into_first()
    };
    for (other, usual) in [
        (
            "delete_pod = 'validator-1'; expect.recovery = true",
            "kill = { nodes = 'validator-1', method = 'delete' }; expect.recovery = {}",
        ),
        (
            "evict = { node = 'validator-1' }",
            "kill = { nodes = 'validator-1', method = 'evict' }",
        ),
        (
            "tx = { value = 'a=b', nodes = ['validator-2'] }",
            "tx = { value = 'a=b', node = 'validator-2' }",
        ),
        ("expect.progress = { at_least = 3 }", "expect.progress = 3"),
        ("expect.log = 'commit'", "expect.log = { contains = 'commit' }"),
        (
            "expect.series = { name = 'block_time', of = 'p90', at_most = '2s', for = '10s' }",
            "expect.block_time = { percentile = 90, at_most = '2s' }",
        ),
        (
            "id = 'a'\nload = { rate = 9, for = '9s' }; expect.series = { name = 'latency', of = 'a', at_most = '2s' }",
            "id = 'a'\nload = { rate = 9, for = '9s' }; expect.latency = '2s'",
        ),
    ] {
        assert_eq!(actions(&plan_of(other)), actions(&plan_of(usual)), "{other}");
    }
}

#[test]
fn a_group_inherits_the_settings_that_it_lacks_from_the_network() {
    let plan = load(&format!(
        "{NETWORK}power = 7\nresources = {{ cpu = '50m', memory_limit = '256 MiB' }}\ngroups.full.resources.cpu = '1'"
    ));
    let nodes = plan.unwrap().network.nodes;
    let of_group = |group: &str| {
        let node = nodes.iter().find(|node| node.group == group).unwrap();
        (
            node.power,
            node.resources.cpu.as_deref(),
            node.resources.memory_limit.as_deref(),
        )
    };
    assert_eq!(of_group("validator"), (7, Some("50m"), Some("256Mi")));
    assert_eq!(of_group("full"), (0, Some("1"), Some("256Mi")));
}

#[test]
fn advice_keeps_the_meaning() {
    for (steps, advice) in [
        (
            "stop = 'validator-0'; heal = 'validator-0'",
            "write `heal = \"step-1\"`",
        ),
        ("kill_pod = 'validator-0'", "did you mean `delete_pod`"),
        ("wipe = 'validator-0'", "wipe = true"),
        (
            "expect.block_time = { average = true, at_most = '3s' }",
            "statistic = \"mean\"",
        ),
        (
            "tx = { value = 'a=b', nodes = ['validator-0', 'validator-1'] }",
            "a step for each node",
        ),
        (
            "load = { rate = 9, for = '9s' }; expect.throughput = { at_least = 5, for = '5s' }",
            "remove the window",
        ),
    ] {
        let problems = load_all_text("a.toml", &scenario(steps), &options()).unwrap_err();
        let [only] = problems.problems() else {
            panic!("{problems}")
        };
        assert!(only.help.as_ref().unwrap().contains(advice), "{problems}");
    }
}
