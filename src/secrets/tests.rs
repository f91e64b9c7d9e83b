use std::io::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};
use proptest::prelude::*;
use serde_json::json;

use super::*;
use trialnet_model::record::Record;

const PASSWORD: &str = "p\\a\"ss <wörd>&/?>>>9";

fn secrets(values: &[(&str, &str)]) -> Secrets {
    Secrets::new(values.iter().map(|(name, value)| Secret::parameter(name, value)))
}

#[test]
fn the_usual_encodings_are_masked_and_restored() {
    let secrets = secrets(&[("P", PASSWORD)]);
    for (written, masked) in [
        (PASSWORD, "<secret:P>"),
        (r#"p\\a\"ss <wörd>&/?>>>9"#, "<secret:P:json>"),
        (r#"p\\a\"ss <w\u00f6rd>&/?>>>9"#, "<secret:P:json-ascii>"),
        (
            r#"p\\a\"ss \u003cwörd\u003e\u0026/?\u003e\u003e\u003e9"#,
            "<secret:P:json-html>",
        ),
        ("p%5Ca%22ss%20%3Cw%C3%B6rd%3E%26%2F%3F%3E%3E%3E9", "<secret:P:url>"),
        ("p%5Ca%22ss+%3Cw%C3%B6rd%3E%26%2F%3F%3E%3E%3E9", "<secret:P:url-form>"),
        (&STANDARD.encode(PASSWORD), "<secret:P:base64>"),
        (&hex::encode_upper(PASSWORD), "<secret:P:hex-upper>"),
    ] {
        assert_eq!(secrets.mask_str(&format!("a {written} b")), format!("a {masked} b"));
        assert_eq!(&*secrets.unmask(masked.as_bytes()), written.as_bytes());
    }
}

#[test]
fn base64_is_masked_at_any_offset() {
    let secrets = secrets(&[("P", PASSWORD)]);
    for user in ["a:", "ab:", "abc:"] {
        for engine in [STANDARD, URL_SAFE] {
            let masked = secrets
                .mask_str(&engine.encode(format!("{user}{PASSWORD}")))
                .into_owned();
            let (before, rest) = masked.split_once("<secret:P:base64").unwrap();
            let (_, after) = rest.split_once('>').unwrap();
            assert!(before.len() <= 6 && after.trim_end_matches('=').len() <= 1, "{masked}");
        }
    }
}

#[test]
fn a_truncated_or_wrapped_secret_is_masked() {
    let secrets = secrets(&[("K", "0123456789abcdefghijklmnopqrstuvwxyz")]);
    assert_eq!(secrets.mask_str("got 0123456789abcd…"), "got <secret:K:0-14>…");
    assert_eq!(
        secrets.mask_str("0123456789abcdefg\n  hijklmnopqrstuvwxyz"),
        "<secret:K:0-17>\n  <secret:K:17-36>"
    );
    assert_eq!(secrets.mask_str("0123456789a"), "0123456789a");
}

#[test]
fn zeros_and_short_words_are_not_taken_for_a_secret() {
    let secrets = secrets(&[("K", "0x00000000000000000000000000000001"), ("PIN", "1")]);
    assert_eq!(
        secrets.mask_str("validator-1 has 0x000000000000000000ab and pin=1"),
        "validator-1 has 0x000000000000000000ab and pin=<secret:PIN>"
    );
}

#[test]
fn a_stream_is_masked_however_it_is_split() {
    let text = b"a token1234 b token c first\nsecond tok";
    for size in 1..=text.len() {
        let mut masked = Vec::new();
        let secrets = secrets(&[("A", "token\n"), ("B", "token1234"), ("C", ""), ("D", "first\nsecond")]);
        let mut writer = MaskedWriter::new(&mut masked, secrets);
        for chunk in text.chunks(size) {
            writer.write_all(chunk).unwrap();
        }
        drop(writer);
        assert_eq!(masked, b"a <secret:B> b <secret:A> c <secret:D> tok", "{size}");
    }
}

#[test]
fn json_keeps_its_numbers_fields_and_names() {
    let secrets = secrets(&[("P", PASSWORD), ("DB", "postgres"), ("N", "12345"), ("F", "height")]);
    let secrets = secrets.keeping(["postgres".to_owned()].into_iter(), std::iter::empty());
    let value = json!({ "node": "postgres", "height": 12345, "error": "postgres refused", PASSWORD: [PASSWORD] });
    assert_eq!(
        secrets.mask_value(value),
        json!({ "node": "postgres", "height": 12345, "error": "<secret:DB> refused", "<secret:P>": ["<secret:P>"] })
    );
}

#[test]
fn a_password_that_is_a_keyword_leaves_records_readable() {
    let interrupted = Record::Interrupted {
        signal: "not ready".to_owned(),
    };
    let masked = secrets(&[("P", "ready")]).mask_value(vec![Record::Ready, interrupted]);
    let signal = "not <secret:P>".to_owned();
    assert_eq!(masked, [Record::Ready, Record::Interrupted { signal }]);
}

#[test]
fn a_password_that_is_a_keyword_does_not_unmask_other_secrets() {
    let interrupted = |signal: &str| Record::Interrupted {
        signal: signal.to_owned(),
    };
    let secrets = secrets(&[("P", "ready"), ("TOKEN", "Zq8LmN3vX7pR")]);
    let masked = secrets.mask_value(vec![Record::Ready, interrupted("Zq8LmN3vX7pR")]);
    assert_eq!(masked, [Record::Ready, interrupted("<secret:TOKEN>")]);
}

#[test]
fn a_name_is_not_masked_in_a_key() {
    let value = json!({ "validator-0": 1, "config/priv_validator_key.json": "validator" });
    assert_eq!(
        secrets(&[("KEY", "validator")]).mask_value(value),
        json!({ "validator-0": 1, "config/priv_validator_key.json": "<secret:KEY>" })
    );
}

#[test]
fn toml_keeps_its_keys_numbers_and_layout() {
    let secrets = secrets(&[("KEY", "validator"), ("N", "123456"), ("P", "it's \"x\" #1")]);
    let text = r#"
[groups.validator] # a validator
validators = 123456
"validator-0".a = [1, 'validator', { b = """
it's "x" #1""" }]
[[steps]]
c = 'kept' # "it's \"x\" #1"
"#;
    let expected = r#"
[groups.validator] # a <secret:KEY>
validators = 123456
"validator-0".a = [1, "<secret:KEY>", { b = "<secret:P>" }]
[[steps]]
c = 'kept' # "<secret:P:json>"
"#;
    assert_eq!(secrets.mask_toml(text), expected);
}

#[test]
fn a_variable_whose_value_is_a_name_of_the_plan_is_no_secret() {
    let secrets = Secrets::new([
        Secret::credential("KEY", "validator"),
        Secret::credential("PASSWORD", "swordfish"),
        Secret::credential("TOKEN", "Zq8LmN3vX7pR"),
        Secret::parameter("DB", "postgres"),
    ]);
    let words = ["validator-0", "Zq8LmN3vX7pR", "postgres"].map(str::to_owned);
    let secrets = secrets.keeping(std::iter::empty(), words.into_iter());
    assert_eq!(
        secrets.mask_str("validator swordfish Zq8LmN3vX7pR postgres"),
        "validator <secret:PASSWORD> <secret:TOKEN> <secret:DB>"
    );
}

#[test]
fn the_credentials_of_a_sent_step_are_found() {
    let step = json!({ "run": {
        "command": ["curl", "http://a/b?key=account1 https://me:hunter22@a/b"],
        "env": { "API_TOKEN": "a1b2c3d4", "KEY": "{{ node.name }}", "MONIKER": "validator" },
        "headers": { "Authorization": "Bearer e5f6a7b8" },
        "message": { "key": "account2" },
    } });
    let found: BTreeMap<String, String> = credentials::in_step(&step).into_iter().collect();
    assert_eq!(
        json!(found),
        json!({ "API_TOKEN": "a1b2c3d4", "AUTHORIZATION": "Bearer e5f6a7b8", "URL_PASSWORD": "hunter22" })
    );
}

#[test]
fn a_log_masks_a_secret_that_is_added_after_it_was_opened() {
    let mut masked = Vec::new();
    let mut writer = MaskedWriter::following(&mut masked);
    add("LATE_TOKEN", "late-W5nHc2Rk");
    writer.write_all(b"got late-W5nHc2Rk\n").unwrap();
    drop(writer);
    assert_eq!(masked, b"got <secret:LATE_TOKEN>\n");
}

#[test]
fn a_saved_plan_has_its_genesis_but_no_other_secret() {
    use trialnet_model::plan::overrides::AccountSource;

    let words = "legal winner thank year wave sausage worth useful legal winner thank yellow";
    add("SAVED_TOKEN", "saved-J4dPq9Tz");
    add("SAVED_WALLET", words);
    let mut plan = Plan {
        format: trialnet_model::STORED_FORMAT,
        ..Plan::default()
    };
    plan.params.insert("token".to_owned(), "saved-J4dPq9Tz".into());
    for key in ["denom", "database"] {
        plan.network.config.insert(key.to_owned(), "saved-J4dPq9Tz".into());
    }
    let sources = &mut plan.network.overrides.account_sources;
    sources.insert("alice".to_owned(), AccountSource::Mnemonic(words.to_owned()));
    plan.saved_from = Some(Box::new(plan.clone()));

    let masked = saved::mask_plan(&plan, |key| key == "denom");
    let text = serde_json::to_string(&masked).unwrap();
    assert!(!text.contains("sausage"), "{text}");
    assert_eq!(text.matches("saved-J4dPq9Tz").count(), 2, "{text}");
    assert_eq!(masked.network.config["denom"], "saved-J4dPq9Tz");
    assert_eq!(json!(saved::restore_plan(masked)), json!(plan));
}

#[test]
fn credentials_are_recognized_by_their_names() {
    let credentials = "GITHUB_TOKEN AWS_SECRET_ACCESS_KEY PGPASSWORD api_key API_KEY_2 TOKEN_PROD db_pass SEED_PHRASE";
    for name in credentials.split(' ') {
        assert!(is_credential(name, "a1b2c3d4"), "{name}");
    }
    for name in "PATH TOKEN_DENOM KEY_TYPE PASSWORD_FILE PUBLIC_KEY MONKEY AUTH_MODE TRIALNET_SEED".split(' ') {
        assert!(!is_credential(name, "a1b2c3d4"), "{name}");
    }
    assert!(!is_credential("TOKEN", "uatom"));
    assert!(!is_credential("SSH_KEY", env!("CARGO_MANIFEST_DIR")));
}

#[test]
fn only_the_credentials_of_a_file_are_secret() {
    let key = json!({
        "address": "A1B2C3D4E5",
        "pub_key": { "type": "tendermint/PubKeyEd25519", "value": "cHVibGlj" },
        "priv_key": { "type": "tendermint/PrivKeyEd25519", "value": "cHJpdmF0ZQ==" },
    });
    let pem = "-----BEGIN PRIVATE KEY-----\nMC4CAQAw\n-----END PRIVATE KEY-----";
    for (name, text, is_private, found) in [
        (
            "priv_validator_key.json",
            key.to_string().as_str(),
            false,
            &["cHJpdmF0ZQ=="][..],
        ),
        ("words.txt", "test test test junk\n", true, &["test test test junk"]),
        ("words.txt", "test test test junk\n", false, &[]),
        (
            "keypair.json",
            "[174,47,154]",
            false,
            &["[174,47,154]", "[174, 47, 154]"],
        ),
        (
            "secrets.env",
            "URL=\"postgres://me:hunter22@db/a\"\nTOKEN=a1b2c3d4 # new",
            false,
            &["hunter22", "a1b2c3d4"],
        ),
        (
            "signer.yaml",
            "a:\n  passphrase: |\n    two words\n  api_keys:\n  - a1b2c3d4\n  moniker: validator",
            true,
            &["two words", "a1b2c3d4"],
        ),
        (".pgpass", "db:5432:*:me:hun\\:ter22\n", true, &["hun:ter22"]),
        (
            ".netrc",
            "machine db\nlogin indexer\npassword hunter22",
            true,
            &["hunter22"],
        ),
        (
            "db.xml",
            "<db token='a1b2c3' host='database'><password>hunter22</password><p name=\"secret\" value=\"d4e5f6\"/></db>",
            true,
            &["a1b2c3", "hunter22", "d4e5f6"],
        ),
        (
            "accounts.txt",
            "0x0123456789abcdef0123\n0xfedcba9876543210fedc\na b c d e f g h i j k l\nmain()",
            true,
            &[
                "0x0123456789abcdef0123",
                "0xfedcba9876543210fedc",
                "a b c d e f g h i j k l",
            ],
        ),
        ("faucet.txt", "# do not share\nhunter22", true, &["hunter22"]),
        ("tls.pem", pem, true, &[pem]),
        (
            ".env",
            "MONIKER=validator\nexport DB_PASSWORD='hunter22'\n",
            true,
            &["hunter22"],
        ),
        (
            "config.toml",
            "node_key_file = 'node_key.json'\ntoken = '{{ node.name }}'",
            true,
            &[],
        ),
    ] {
        assert_eq!(credentials::in_file(name, text.as_bytes(), is_private), found, "{name}");
    }
    let binary = credentials::in_file("node.key", b"\x9f\x83\xc1\xd2\xe4\xb5", false);
    assert_eq!(binary, ["9f83c1d2e4b5", "n4PB0uS1"]);
}

#[test]
fn the_credentials_inside_a_variable_are_found() {
    for (value, found) in [
        ("redis://:Hy7%40mC4@127.0.0.1:6379/0", &["Hy7%40mC4", "Hy7@mC4"][..]),
        (
            r#"{"client_id": "pipeline", "client_secret": "Gq5sLw8e"}"#,
            &["Gq5sLw8e"],
        ),
        ("http://localhost:26657/a@b", &[]),
        ("amqp://me:pw@a,amqp://me:hunter22@b", &["//me:pw@", "hunter22"]),
        ("jdbc:postgresql://db/blocks?user=me&password=hunter22", &["hunter22"]),
    ] {
        assert_eq!(credentials::in_variable(value, false), found);
    }
    assert_eq!(
        credentials::in_variable("mu0a1b2c, mu9f8e7d", true),
        ["mu0a1b2c", "mu9f8e7d"]
    );
}

#[test]
fn two_values_with_one_name_are_told_apart() {
    let secrets = secrets(&[("key", "first-value")]).with(vec![Secret::parameter("key", "other-value")]);
    let masked = secrets.mask(b"first-value other-value");
    assert_eq!(&*masked, b"<secret:key> <secret:key.2>");
    assert_eq!(&*secrets.unmask(&masked), b"first-value other-value");
}

#[test]
fn a_stored_plan_has_only_the_checksum_of_a_genesis_file() {
    let mut plan = Plan::default();
    plan.network.overrides.genesis_file = Some("{}".to_owned());
    assert_eq!(
        mask_plan(&plan.into())
            .first()
            .network
            .overrides
            .genesis_file
            .as_deref(),
        Some("sha256:44136fa355b3678a1146ad16f7e8649e94fb4fc21fe77e8310c060f61caaff8a")
    );
}

proptest! {
    #[test]
    fn masking_hides_the_value_and_loses_nothing(
        value in "[abc\\\\\"é]{5,40}|secret",
        parts in prop::collection::vec("[abc \\\\\"é]{0,20}", 2..5),
    ) {
        let secrets = secrets(&[("S", &value)]);
        let text = parts.join(&value);
        let masked = secrets.mask(text.as_bytes());
        prop_assert_eq!(&*secrets.unmask(&masked), text.as_bytes());
        let shown = String::from_utf8_lossy(&masked).replace(START, "<");
        prop_assert!(!shown.contains(&value), "{shown}");
        prop_assert_eq!(&secrets.mask(&masked), &masked);
    }
}
