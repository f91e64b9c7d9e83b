use super::*;

#[test]
fn decimals_are_written_as_people_do() {
    for (plain, scaled) in [
        ("0.5", "500000000000000000"),
        ("0", "0"),
        ("10", "10000000000000000000"),
        ("-0.000000000000000001", "-1"),
        (
            "1000000000000000000000000",
            "1000000000000000000000000000000000000000000",
        ),
    ] {
        assert_eq!(scale_decimal(plain, false).unwrap(), scaled);
        assert_eq!(unscale_decimal(scaled, false).unwrap(), plain);
        assert_eq!(scale_decimal(plain, true).unwrap(), BASE64.encode(scaled));
        assert_eq!(unscale_decimal(&BASE64.encode(scaled), true).unwrap(), plain);
    }
    assert_eq!(unscale_decimal("", false), None);
}

#[test]
fn a_change_keeps_the_other_parameters_and_must_name_one() {
    let mut params = json!({ "block": { "max_bytes": "1", "max_gas": "2" }, "denoms": ["a", "b"] });
    merge(&mut params, &json!({ "block": { "max_gas": 7 }, "denoms": ["c"] })).unwrap();
    assert_eq!(
        params,
        json!({ "block": { "max_bytes": "1", "max_gas": 7 }, "denoms": ["c"] })
    );
    let error = merge(&mut params, &json!({ "block": { "max_gaz": 7 } })).unwrap_err();
    assert_eq!(error, "no parameter is named `max_gaz`; there are max_bytes, max_gas");
}
