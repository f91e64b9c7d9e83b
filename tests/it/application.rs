//! Tests accounts, results, proposals and release notes on real chains, and their validation.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};
use trialnet_model::BackendKind;
use trialnet_model::verdict::Verdict;
use trialnet_scenario::Options;

use crate::support::{self, assert_verdict, load_text, require_binary, with_hang_guards};

/// A public test vector, and the address that `wasmd keys add --recover` prints for it.
const WORDS: &str = "abandon abandon abandon abandon abandon abandon abandon abandon abandon abandon abandon about";
const ADDRESS: &str = "wasm19rl4cm2hmr8afy4kldpxz3fka4jguq0akuugk7";

const WASMD: &str = r#"
[params]
words = { secret = true, env = "WORDS" }

[network]
chain = "cosmos-sdk"
version = "wasmd-0.55.1"
validators = 1
block_time = "200ms"
accounts = { alice = { mnemonic = "{{ params.words }}", balance = "1000stake" }, bob = "1stake" }
genesis.set = { "app_state.gov.params.voting_period" = "3s", "app_state.gov.params.expedited_voting_period" = "2s" }

[versions]
new.binary = "wasmd-0.60.11"
"#;

/// A network of `trialnet up`, in which a failed step does not end the run.
struct Session(tempfile::TempDir);

impl Session {
    fn start(scenario: &str) -> Self {
        let session = Self(tempfile::tempdir().unwrap());
        fs::write(session.0.path().join("scenario.toml"), with_hang_guards(scenario)).unwrap();
        let started = session.run(&["up", "scenario.toml", "--dir", "run"]);
        assert!(started.status.success(), "{}", String::from_utf8_lossy(&started.stderr));
        session
    }

    fn run(&self, arguments: &[&str]) -> std::process::Output {
        let mut command = support::trialnet(self.0.path());
        command.env("WORDS", WORDS).args(arguments).output().unwrap()
    }

    /// Sends a step that must pass, and returns its result.
    #[track_caller]
    fn pass(&self, step: &str) -> Value {
        let mut answer = self.send(step);
        assert_eq!(answer["state"], "passed", "{answer:#}");
        answer["result"].take()
    }

    /// Sends a step that must fail with this finding, and with `text` in its observation.
    #[track_caller]
    fn fail(&self, step: &str, code: &str, text: &str) {
        let answer = self.send(step);
        assert_eq!(
            (&answer["state"], &answer["findings"][0]["code"]),
            (&json!("failed"), &json!(code)),
            "{answer:#}"
        );
        assert!(answer["observed"].as_str().unwrap().contains(text), "{answer:#}");
    }

    #[track_caller]
    fn send(&self, step: &str) -> Value {
        let output = self.run(&["inject", "--json", step]);
        serde_json::from_slice(&output.stdout).unwrap()
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.run(&["down", "--all", "--now"]);
    }
}

#[test]
#[ignore = "needs chain binaries"]
fn each_expectation_about_a_cosmos_application_can_pass_and_fail() {
    require_binary("wasmd-0.55.1");
    require_binary("wasmd-0.60.11");
    let session = Session::start(WASMD);
    let balance = |rest: &str| {
        format!(
            "expect.rpc = {{ port = 'rest', request = '/cosmos/bank/v1beta1/balances/{ADDRESS}#/balances/0/amount'\
             {rest} }}"
        )
    };
    assert_eq!(
        session.pass(&format!("id = 'before'\n{}", balance(""))),
        json!({ "value": "1000" })
    );
    session.pass("tx = { from = 'validator-0', to = 'alice', amount = '5stake' }");
    let result = session.pass("expect.tx = {}");
    assert_eq!(result["events"]["transfer"]["recipient"], ADDRESS);
    assert!(
        result["gas_used"].as_u64() > Some(0) && result["height"].as_u64() > Some(0),
        "{result}"
    );
    session.pass(&balance(", equals = '{{ steps.before.value | int + 5 }}'"));
    session.fail(&balance(", equals = '{{ steps.before.value }}'"), "expect/rpc", "1005");
    let future = "expect.rpc.request = '/block?height=1000000'\nexpect.rpc.fails";
    session.pass(&format!("{future} = 'must be less than or equal to'"));
    session.fail(&format!("{future} = 'is not available'"), "expect/rpc", "HTTP 500");
    let misspelled = "expect.rpc = { request = '/txs?hash=0xAB', fails = 'not found' }";
    session.fail(misspelled, "expect/rpc", "no such path");
    session.pass("expect.rpc = { grpc = 'cosmos.gov.v1.Query/Proposal', body.proposal_id = 9, fails = 'exist' }");
    // The response contains this text, but is no error.
    let success = "expect.rpc = { request = '/status#/result/node_info/moniker', fails = 'validator' }";
    session.fail(success, "expect/rpc", r#"{"error":null}"#);
    // The payment has used a sequence number of the operator that the plan does not show.
    session.pass("validators.powers.validator-0 = 12");

    let contract = Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios/cosmos-sdk/purse.wasm");
    let store = format!(
        "'@type' = '/cosmwasm.wasm.v1.MsgStoreCode', wasm_byte_code.file = '{}'",
        contract.display()
    );
    session.pass(&format!(
        "id = 'store'\ntx = {{ from = 'alice', message = {{ {store} }} }}"
    ));
    session.pass(&format!(
        "expect.rpc = {{ grpc = 'cosmwasm.wasm.v1.Query/Code', \
         body.code_id = '{{{{ steps.store.events.store_code.code_id }}}}', \
         pointer = '/code_info/creator', equals = '{ADDRESS}' }}"
    ));

    let pay = |amount: u64, error: &str| {
        format!("tx = {{ from = 'alice', to = 'bob', amount = '{amount}stake', fails = '{error}' }}")
    };
    session.pass(&pay(5000, "insufficient funds"));
    session.fail(&pay(5000, "unauthorized"), "expect/tx", "another error");
    session.fail(&pay(1, "insufficient funds"), "expect/tx", "it succeeded");

    session.fail(
        "propose = { params.gov.quorum = 0.5, votes.validator = 'no' }",
        "expect/proposal",
        "rejected",
    );
    session.fail(
        "propose = { params.gov.quorum = 0.5, fails = 'rejected' }",
        "expect/proposal",
        "passed",
    );
    session.pass(
        "expect.rpc = { port = 'rest', request = '/cosmos/gov/v1/params/tallying#/params/quorum', equals = 0.5 }",
    );
    let send = "'@type' = '/cosmos.bank.v1beta1.MsgSend', to_address = '{{ accounts.bob.address }}'";
    let spend = format!(
        "propose = {{ message = {{ {send}, amount = [{{ denom = 'stake', amount = '9' }}] }}, \
         fails = 'insufficient funds' }}"
    );
    assert_eq!(session.pass(&spend)["proposal_id"], 3);

    let upgrade =
        "upgrade = { to = 'new', plan = 'v0.60', changes = ['modules', 'params.protocolpool.distribution_frequency'] }";
    session.fail(
        upgrade,
        "upgrade/changes",
        "; params.protocolpool.enabled_distribution_denoms added",
    );
    session.run(&["down"]);
    let verdict = fs::read_to_string(session.0.path().join("run/verdict.json")).unwrap();
    let note = &serde_json::from_str::<Value>(&verdict).unwrap()["upgrades"][0]["release"];
    assert_eq!(
        note["changes"]["Ok"][0],
        json!({ "name": "modules.epochs", "old": null, "new": "1" })
    );
    assert!(note["old"]["checksums"][0].is_string() && note["old"]["checksums"] != note["new"]["checksums"]);
    assert_eq!(
        (&note["old"]["reported"], &note["new"]["reported"]),
        (&json!("0.55.1"), &json!("0.60.11"))
    );
    for file in ["plan.json", "records.jsonl", "replay.toml"] {
        let text = fs::read_to_string(session.0.path().join("run").join(file)).unwrap();
        assert!(!text.contains("abandon"), "{file} has the mnemonic");
    }
}

/// A node that crashes on one amount.
const NODE: &str = r#"
import http.server, os, sys, time

class Node(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        if self.path == "/pay/1":
            print("panic: integer divide by zero", flush=True)
            os._exit(2)
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b'{"height": %d}' % (1 + 5 * (time.monotonic() - START)))

START = time.monotonic()
http.server.HTTPServer((sys.argv[1], int(sys.argv[2])), Node).serve_forever()
"#;

#[test]
fn mistakes_in_accounts_and_proposals_are_found_before_the_run() {
    let other = "wasm1qyqszqgpqyqszqgpqyqszqgpqyqszqgpc0styh";
    let cases = [
        ("accounts.a.mnemonic = 'one two'", "", "it has 2 words"),
        (
            &format!("accounts.a = {{ mnemonic = '{WORDS}', address = '{other}' }}"),
            "",
            "mutually exclusive",
        ),
        ("accounts.a.address = 'wasm1abc'", "", "invalid address"),
        (
            &format!("accounts = {{ a.mnemonic = '{WORDS}', b.mnemonic = '{WORDS}' }}"),
            "",
            "the same account",
        ),
        (
            &format!("accounts.a.address = '{other}'"),
            "tx = { from = 'a', to = 'a', amount = '1stake' }",
            "cannot sign",
        ),
        (
            "accounts.bob = {}",
            "tx = { to = 'bobb', amount = '1stake' }",
            "did you mean `bob`?",
        ),
        ("", "tx = { to = 'validator-0', amount = '1' }", "invalid amount"),
        ("", "tx = { amount = '1stake' }", "`amount` requires `to`"),
        ("", "tx = { value = 'a=b', fails = ' ' }", "must not be empty"),
        (
            "",
            "tx = { value = 'a=b', fails = 'x' } }, { expect.tx = {}",
            "is meant to fail",
        ),
        ("", "tx.value = 'a=b' }, { expect.tx.fails = 'x'", "`tx.fails = "),
        (
            "",
            "tx = { from = 'validator-0', message = { '@type' = '/x', code.file = '/no/such' } }",
            "cannot include",
        ),
        ("", "tx.code = './contract.wasm'", "MsgStoreCode"),
        ("", "propose = {}", "requires `params` or `message`"),
        ("", "propose.params.max_validators = 1", "must name a module"),
        (
            "",
            "propose = { params.a.b = 1, votes.validator-7 = 'no' }",
            "unknown node or group",
        ),
        (
            "",
            "propose.params.a.b = '{{ steps.none.value }}'",
            "unknown name `none`",
        ),
        (
            "",
            "upgrade = { to = 'wasmd-0.60.11', plan = 'v', changes = ['bank'] }",
            "neither a module version",
        ),
        ("", "expect.rpc.request = '/status'", "neither tested nor kept"),
    ];
    let options = Options {
        seed: Some(1),
        backend: BackendKind::Local,
        chains: trialnet_chains::Registry::current(),
    };
    for (keys, step, expected) in cases {
        let step = if step.is_empty() { "wait = '1s'" } else { step };
        let text = format!(
            "steps = [{{ {step} }}]\n[network]\nchain = 'cosmos-sdk'\nversion = 'wasmd-0.55.1'\nvalidators = 1\n{keys}"
        );
        let errors = load_text("a.toml", &text, &options).unwrap_err();
        let mut problems = errors.problems().iter();
        assert!(
            problems.any(|problem| format!("{problem:?}").contains(expected)),
            "{text}\n{errors}"
        );
    }
}

#[test]
fn the_example_in_the_book_is_the_shipped_scenario() {
    let scenario = include_str!("../../scenarios/cosmos-sdk/application.toml");
    let (_, body) = scenario.split_once("\n\n").unwrap();
    assert!(include_str!("../../docs/application.md").contains(body));
}

mod gate {
    use super::*;

    #[test]
    #[ignore = "needs chain binaries"]
    fn a_refused_fee_is_not_the_failure_of_a_message() {
        require_binary("wasmd-0.55.1");
        let session = Session::start(
            "[network]\nchain = 'cosmos-sdk'\nversion = 'wasmd-0.55.1'\nvalidators = 1\nblock_time = '200ms'
         config.'app.minimum-gas-prices' = '0.025stake'
         accounts = { bob = '20000stake', carol = '1stake' }",
        );
        let vote = |from: &str, error: &str| {
            let message = "'@type' = '/cosmos.gov.v1.MsgVote', proposal_id = 9, option = 'VOTE_OPTION_YES'";
            format!("tx = {{ from = '{from}', message = {{ {message} }}, fails = '{error}' }}")
        };
        session.pass(&vote("bob", "inactive proposal"));
        session.fail(&vote("bob", "insufficient funds"), "expect/tx", "inactive proposal");
        let unpaid = session.send(&vote("carol", "insufficient funds"));
        assert_ne!(unpaid["state"], "passed", "{unpaid:#}");
        assert!(unpaid.to_string().contains("cannot pay the fee"), "{unpaid:#}");
    }

    #[test]
    #[ignore = "needs chain binaries"]
    fn an_ethereum_account_pays_and_is_rejected() {
        require_binary("geth-1.13.15");
        let session = Session::start(
            "[network]\nchain = 'ethereum-clique'\nvalidators = 1\n\
         accounts.alice.mnemonic = 'test test test test test test test test test test test junk'
         accounts.alice.balance = '1ether'",
        );
        session.pass("tx = { from = 'alice', to = 'validator-0', amount = '2ether', fails = 'insufficient funds' }");
        session.pass("id = 'reverter'\ntx = { from = 'validator-0', code = '0x6005600c60003960056000f360006000fd' }");
        // A wallet can spend nearly all that it has.
        let new_account = "0x70997970c51812dc3a010c7d01b50e0d17dc79c8";
        session.pass(&format!(
            "tx = {{ from = 'alice', to = '{new_account}', amount = '990000000gwei' }}"
        ));
        assert_eq!(session.pass("expect.tx = {}")["gas_used"], 21_000);
        let result = session.pass("expect.tx.of = 'reverter'");
        assert_eq!(result["contract"].as_str().map(str::len), Some(42), "{result}");
        session.pass("tx = { call = 'reverter', fails = 'execution reverted' }");
    }

    #[test]
    #[ignore = "needs Python"]
    fn a_generated_load_finds_the_lowest_value_of_a_million() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("node.py"), NODE).unwrap();
        let scenario = r#"
        steps = [{ load = { generate = true, for = "20s" } }]
        network.validators = 1
        [network.chain]
        consensus = "none"
        files."node.py".from = "./node.py"
        components.node = { binary = "python3", args = "node.py {{ node.ip }} {{ node.ports.rpc }}", ports.rpc = 8000 }
        queries.height = "/status#/height"
        operations.pay = { kind = "transaction", request = "/pay/{{ integer(1, 1000000) }}" }
        "#;
        fs::write(dir.path().join("scenario.toml"), with_hang_guards(scenario)).unwrap();
        let mut command = support::trialnet(dir.path());
        let output = command
            .args(["run", "scenario.toml", "--dir", "run", "--seed", "1"])
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&output.stderr) + String::from_utf8_lossy(&output.stdout);
        let report = fs::read(dir.path().join("run/verdict.json")).unwrap_or_else(|_| panic!("no verdict:\n{text}"));
        assert_verdict(
            &serde_json::from_slice(&report).unwrap(),
            Verdict::LivenessFailed,
            &text,
        );
        assert!(text.contains("integer divide by zero"), "{text}");
    }
}
