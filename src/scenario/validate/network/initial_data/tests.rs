use std::path::Path;

use trialnet_model::plan::overrides::GenesisSource;
use trialnet_model::stored::Versioned;

use super::*;
use crate::validate::tests::options;

#[test]
fn a_directory_does_not_replace_the_data_in_a_state_directory() {
    let mut saved = trialnet_samples::plan("devnode", 1, 0);
    let (mut plan, chain) = (saved.clone(), trialnet_chains::chain_by_name("devnode"));
    let directory = trialnet_model::plan::data::DataDirectory {
        from: "/keys".into(),
        to: String::new(),
        peer_id: None,
        consensus_key: None,
    };
    plan.network.data.directories.insert("validator-0".into(), directory);
    assert_eq!(find_difference(&plan, &saved, chain), None);
    saved.network.data.state_dir = Some("/state".into());
    assert!(find_difference(&plan, &saved, chain).unwrap().contains("would replace"));
}

#[test]
fn empty_blocks_can_be_turned_off_later_only_on_a_chain_without_accounts() {
    for (name, has_accounts) in [("cometbft", false), ("cosmos-sdk", true)] {
        let (saved, chain) = (trialnet_samples::plan(name, 1, 0), trialnet_chains::chain_by_name(name));
        let mut plan = saved.clone();
        let key = "consensus.create_empty_blocks".to_owned();
        plan.network.config.insert(key, false.into());
        assert_eq!(find_difference(&plan, &saved, chain).is_some(), has_accounts);
    }
}

#[test]
fn a_saved_state_supplies_neither_shell_syntax_nor_a_path_of_the_host() {
    let plan = trialnet_samples::plan("devnode", 1, 0);
    let chain = trialnet_chains::chain_by_name("devnode");
    assert_eq!(find_difference(&plan, &plan, chain), None);

    let mut saved = plan.clone();
    saved.network.overrides.chain_id = Some("x;id".to_owned());
    assert!(
        find_difference(&plan, &saved, chain)
            .unwrap()
            .contains("special characters")
    );
    assert_eq!(
        find_difference(&saved, &saved, chain),
        None,
        "the scenario states the ID"
    );

    let mut saved = plan.clone();
    saved.network.overrides.genesis_source = Some(GenesisSource {
        path: "/etc/passwd".into(),
        size: 1,
    });
    assert!(
        find_difference(&plan, &saved, chain)
            .unwrap()
            .contains("`genesis.from`")
    );
}

/// A chain whose genesis reads the variable `epoch` and the block time, but not the variable `level`.
const CUSTOM: &str = r#"
[network]
validators = 1
accounts.alice = { mnemonic = "test test test test test test test test test test test junk", balance = "1" }
chain.block_time = "1s"
chain.vars = { epoch = "10", level = "info" }
chain.genesis = "genesis.txt"
chain.files."genesis.txt" = "{{ node.vars.epoch }} {{ block_time_ms }} {{ accounts[0].address }}"
chain.components.node = { binary = "sh", args = "{{ node.vars.level }}", ports.rpc = 80 }
chain.queries.height = "/"
"#;

/// Loads the scenario `text` in `dir`. An error is the message of its first problem.
fn load(dir: &Path, text: &str) -> Result<Plan, String> {
    let file = dir.join("scenario.toml");
    std::fs::write(&file, text).unwrap();
    match crate::load(&file, &options()) {
        Ok(loaded) => Ok(loaded.plan.into_first()),
        Err(errors) => Err(errors.problems()[0].message.clone()),
    }
}

/// Makes `dir` the state directory of a network of [`CUSTOM`], after `edit` has changed its manifest.
fn save_custom(dir: &Path, edit: impl FnOnce(&mut Manifest)) {
    let mut plan = load(dir, CUSTOM).unwrap();
    plan.network.data.state_dir = Some(dir.to_owned());
    let mut manifest = Manifest {
        accounts: identify_accounts(&plan.network),
        plan,
        ..Manifest::default()
    };
    edit(&mut manifest);
    std::fs::create_dir_all(dir.join("homes")).unwrap();
    let json = serde_json::to_vec(&Versioned::new(&manifest)).unwrap();
    std::fs::write(dir.join("homes").join(MANIFEST), json).unwrap();
}

#[test]
fn only_a_setting_that_would_change_the_genesis_is_a_difference() {
    let dir = tempfile::tempdir().unwrap();
    save_custom(dir.path(), |_| {});
    let load_with = |old, new| load(dir.path(), &(CUSTOM.replace(old, new) + "data.from = '.'"));
    load_with("info", "debug").unwrap();
    assert!(
        load_with("\"10\"", "\"20\"")
            .unwrap_err()
            .starts_with("`vars` has changed")
    );
    assert!(
        load_with("1s", "2s")
            .unwrap_err()
            .starts_with("`block_time` has changed")
    );
}

#[test]
fn an_account_must_have_the_address_that_it_had_in_the_saved_run() {
    let dir = tempfile::tempdir().unwrap();
    save_custom(dir.path(), |manifest| {
        manifest.accounts.get_mut("alice").unwrap().clear()
    });
    assert_eq!(
        load(dir.path(), &format!("{CUSTOM}data.from = '.'")).unwrap_err(),
        "the account `alice` has another mnemonic in the saved state"
    );
}

#[test]
fn a_plan_fits_only_the_state_that_validation_has_read() {
    let dir = tempfile::tempdir().unwrap();
    save_custom(dir.path(), |_| {});
    let plan = load(dir.path(), &format!("{CUSTOM}data.from = '.'")).unwrap();
    Manifest::read(dir.path()).unwrap().check_unchanged(&plan).unwrap();
    save_custom(dir.path(), |manifest| manifest.key_secret = [1; 32]);
    Manifest::read(dir.path()).unwrap().check_unchanged(&plan).unwrap_err();
}

#[test]
fn an_archive_is_neither_read_from_a_pipe_nor_written_over_one() {
    let dir = tempfile::tempdir().unwrap();
    let made = std::process::Command::new("mkfifo")
        .arg(dir.path().join("pipe"))
        .status();
    assert!(made.unwrap().success());
    for key in ["from", "save"] {
        let error = load(dir.path(), &format!("{CUSTOM}data.{key} = './pipe'")).unwrap_err();
        assert!(error.ends_with("not a regular file"), "{error}");
    }
}
