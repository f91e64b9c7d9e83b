use trialnet_model::Ms;

use super::*;
use crate::load_all_text;
use crate::step::ActionSpec;
use crate::validate::tests::options;

fn edit(text: &str, change: impl FnOnce(&mut Document)) -> String {
    let mut document: Document = text.parse().unwrap();
    change(&mut document);
    document.to_string()
}

#[test]
fn edits_keep_the_comments() {
    let text = "# top\n[network]\n# above\nversion = 'a' # beside\ngroups.v = { count = 4 } # group\n";
    let edited = edit(text, |document| {
        document.set(&["network", "version"], "b");
        document.set(&["network", "groups", "v", "power"], 2);
        document.set(&["network", "config", "a.b"], true);
    });
    let expected = "# top\n[network]\n# above\nversion = \"b\" # beside\ngroups.v = { count = 4, power = 2 } # group\n\
                    config = { \"a.b\" = true }\n";
    assert_eq!(edited, expected);
}

#[test]
fn new_tables_and_steps_follow_the_text() {
    let text = "[[steps]]\nwait = '1s'\n[network]\n[[steps]]\nwait = '2s'\n";
    let edited = edit(text, |document| {
        document.push_step(&StepSpec::new(ActionSpec::Wait(Ms::secs(3))));
        document.set_default(&["timeouts", "run"], "1m");
        document.set_default(&["timeouts", "run"], "2m");
    });
    let added = "\n[timeouts]\nrun = \"1m\"\n\n[[steps]]\nwait = \"3s\"\n";
    assert_eq!(edited, format!("{text}{added}"));
}

#[test]
fn reading_and_removing_create_no_table() {
    let text = "[network]\nconfig.'a.b'.c = 1 # comment\n";
    let edited = edit(text, |document| {
        assert_eq!(document.get(&["network", "config", "a", "b.c"]), Some(1.into()));
        assert_eq!(document.get(&["network", "configs"]), None);
        document.remove(&["networks", "hub", "chaos"]);
    });
    assert_eq!(edited, text);
}

#[test]
fn a_network_gets_its_own_copy_of_a_shared_table() {
    let network = "{ chain = 'devnode', groups.validator.count = 4 }";
    let text = format!(
        "format = 2\nnetworks = {{ a = {network}, b = {network} }}\n[prepare]\n# why\nsenders = 7 # how many\n\
         [[steps]]\nwait = '1s'\n"
    );
    let load = |text: &str| load_all_text("x", text, &options()).unwrap().remove(0).plan;
    let scenario = load(&text);
    let plan = &scenario.networks()[1];
    let edited = load(&edit(&text, |document| {
        document.unshare(plan, "prepare");
        document.set_default(&own_path(plan, &["prepare", "senders"]), 1);
        document.set(&["prepare", "senders"], 9);
    }));
    let senders = edited.networks().iter().map(|plan| plan.network.preparation.senders);
    assert_eq!(senders.collect::<Vec<_>>(), [9, 7]);
}

#[test]
fn a_seed_of_any_size_replaces_the_old_one() {
    let mut document: Document = "seed = 1\n[network]\nchain = 'devnode'\nvalidators = 4"
        .parse()
        .unwrap();
    for seed in [u64::MAX, 7] {
        document.set_seed(seed);
        let options = crate::Options {
            seed: None,
            ..options()
        };
        let plan = crate::validate::tests::load_text("seeded", &document.to_string(), &options).unwrap();
        assert_eq!(plan.seed, seed);
        assert_eq!(document.to_plan("seeded", &options).unwrap().seed(), seed);
    }
}

#[test]
fn each_table_in_a_list_has_its_own_line() {
    let table = |height| toml::Table::from_iter([("height".to_owned(), toml::Value::Integer(height))]);
    let edited = edit("[load]\n", |document| {
        document.set(&["load", "replay"], vec![table(1), table(2)])
    });
    assert_eq!(
        edited,
        "[load]\nreplay = [\n    { height = 1 },\n    { height = 2 },\n]\n"
    );
}

#[test]
fn new_groups_have_the_same_order_in_the_plan_as_in_the_text() {
    for groups in [
        "groups = { z.count = 1, b.count = 1 }",
        "groups.z.count = 1\ngroups.b.count = 1",
        "[network.groups]\nz.count = 1\n[network.groups.b]\ncount = 1",
        "[network.groups.z]\ncount = 1\n[network.groups.b]\ncount = 1",
    ] {
        let text = format!("name = 'x'\n[network]\nchain = 'devnode'\n{groups}\n");
        let mut document: Document = text.parse().unwrap();
        for name in ["y", "a", "y"] {
            document.set(&["network", "groups", name], toml::toml! { count = 1 });
        }
        document.set(&["network", "groups", "z", "count"], 2);
        document.set(&["network", "groups", "c", "count"], 2);
        let loaded = document.load("x", &options()).unwrap();
        let from_text = crate::validate::tests::load_text("x", &loaded.text, &options()).unwrap();
        assert_eq!(*loaded.plan.first(), from_text, "{}", loaded.text);
    }
}

#[test]
fn a_problem_quotes_the_edit_that_has_it() {
    let mut document: Document = "[network]\nchain = 'devnode'\nvalidators = 4".parse().unwrap();
    document.set(&["prepare", "disks"], vec!["validator-0", "absent"]);
    let errors = document.to_plan("the session", &options()).unwrap_err();
    let problem = &errors.problems()[0];
    let (name, text) = errors.file_of(problem);
    assert_eq!((name, &text[problem.span.clone()]), ("the session", "\"absent\""));
}
