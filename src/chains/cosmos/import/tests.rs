use trialnet_chain::render_network;
use trialnet_model::Plan;
use trialnet_samples::{addresses, plan};

use super::*;
use crate::chain_by_name;
use crate::cosmos::{account_number, operator};

/// An export of wasmd 0.55.1 with four validators and a delegator.
fn export() -> Value {
    let text = include_str!("../../../../scenarios/cosmos-sdk/upgrade-from-export.genesis.json");
    serde_json::from_str(text).unwrap()
}

/// Imports `file`, and returns the genesis that the nodes get.
fn import(plan: &mut Plan, file: &Value) -> Result<Value, String> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("export.json");
    std::fs::write(&path, format!("{file:#}")).unwrap();
    load(&path, &mut plan.network)?;
    let (chain, mut addresses) = (chain_by_name("cosmos-sdk"), addresses(plan));
    addresses.scratch = Some(directory.path().to_owned());
    let rendered = render_network(chain, plan, &addresses, &chain.placeholder_outputs(plan)).unwrap();
    let mut files = rendered.nodes[0].components[0].files.iter();
    let text = match &files.find(|file| file.path.ends_with("genesis.json")).unwrap().content {
        trialnet_model::definition::spec::Content::Path { path, .. } => std::fs::read(path).unwrap(),
        trialnet_model::definition::spec::Content::Bytes(bytes) => bytes.to_vec(),
    };
    Ok(serde_json::from_slice(&text).unwrap())
}

fn list<'a>(genesis: &'a Value, path: &str) -> &'a [Value] {
    let list = trialnet_chain::genesis::path::get(&genesis["app_state"], path);
    list.unwrap().as_array().unwrap()
}

fn amount(value: &Value) -> u128 {
    value.as_str().unwrap().parse().unwrap()
}

/// Returns the export with `count` more accounts, balances and jailed validators in front of its own.
fn padded_export(count: u64) -> Value {
    let mut file = export();
    for n in 0..count {
        let number = (5_000 + n).to_string();
        let vesting = json!({ "base_vesting_account": { "base_account": { "account_number": number } } });
        let jailed = json!({ "jailed": true, "status": "BOND_STATUS_UNBONDED", "tokens": "0" });
        for (module, field, entry) in [
            ("auth", "accounts", vesting),
            ("bank", "balances", json!({ "address": number, "coins": [] })),
            ("staking", "validators", jailed),
        ] {
            let entries = file["app_state"][module][field].as_array_mut();
            entries.unwrap().insert(0, entry);
        }
    }
    file
}

#[test]
fn validators_are_unbonded_and_their_stake_changes_pools() {
    for file in [export(), padded_export(1_000)] {
        let genesis = import(&mut plan("cosmos-sdk", 3, 0), &file).unwrap();
        let validators = list(&genesis, "staking.validators");
        assert_eq!(validators.len(), list(&file, "staking.validators").len());
        assert!((validators.iter()).all(|one| one["jailed"] == true && one["status"] != BONDED));
        assert!(list(&genesis, "staking.last_validator_powers").is_empty());
        assert_eq!(list(&genesis, "genutil.gen_txs").len(), 3);

        let unbonding = list(&genesis, "staking.unbonding_delegations").iter();
        let staked: u128 = (validators.iter().map(|one| amount(&one["tokens"])))
            .chain(unbonding.map(|one| amount(&one["entries"][0]["balance"])))
            .sum();
        let pools = ["bonded_tokens_pool", "not_bonded_tokens_pool"].map(|name| {
            let account = list(&file, "auth.accounts").iter().find(|one| one["name"] == name);
            let address = &account.unwrap()["base_account"]["address"];
            let balances = list(&genesis, "bank.balances").iter();
            let own = balances.filter(|one| one["address"] == *address);
            own.map(|one| amount(&one["coins"][0]["amount"])).collect::<Vec<_>>()
        });
        assert_eq!(pools, [vec![], vec![staked]]);
    }
}

#[test]
fn the_remaining_state_is_kept() {
    let file = padded_export(1_000);
    let genesis = import(&mut plan("cosmos-sdk", 3, 0), &file).unwrap();
    for pointer in [
        "/chain_id",
        "/app_state/distribution",
        "/app_state/staking/delegations",
        "/app_state/slashing/signing_infos",
        "/app_state/gov/proposals",
        "/app_state/wasm",
    ] {
        assert_eq!(genesis.pointer(pointer).unwrap(), file.pointer(pointer).unwrap());
    }
    assert_eq!(genesis["initial_height"], file["initial_height"].to_string());
    assert!(list(&genesis, "auth.accounts").ends_with(list(&file, "auth.accounts")));
}

#[test]
fn own_accounts_are_numbered_after_the_exported_ones() {
    let (mut plan, mut file) = (plan("cosmos-sdk", 2, 0), padded_export(1_000));
    let genesis = import(&mut plan, &file).unwrap();
    assert_eq!(account_number(&plan, &operator("validator-1")), 6_001);
    assert_eq!(list(&genesis, "auth.accounts")[1]["account_number"], "6001");

    // Without a `gov` module, the file does not show that it is of an old SDK.
    file["app_state"]["gov"]["params"].take();
    import(&mut plan, &file).unwrap();
    assert_eq!(account_number(&plan, &operator("validator-1")), 6_001);

    // SDK 0.46 closes the gap below 5,000.
    file["app_state"]["gov"]["voting_params"] = json!({});
    let genesis = import(&mut plan, &file).unwrap();
    let count = list(&file, "auth.accounts").len() as u64;
    assert_eq!(account_number(&plan, &operator("validator-0")), count);
    assert!(amount(&list(&genesis, "auth.accounts")[0]["account_number"]) >= 6_000);
}

#[test]
fn the_staking_token_is_that_of_the_file() {
    let mut plan = plan("cosmos-sdk", 1, 0);
    let genesis = import(&mut plan, &export()).unwrap();
    let created = &list(&genesis, "genutil.gen_txs")[0]["body"]["messages"][0];
    assert_eq!(created["value"]["denom"], "uorigin");
    plan.network.config.insert(DENOM.into(), json!("uatom"));
    assert!(import(&mut plan, &export()).unwrap_err().contains("cannot be changed"));
    assert!(
        import(&mut plan, &json!({ "app_state": {} }))
            .unwrap_err()
            .contains("bond_denom")
    );
}
