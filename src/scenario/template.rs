//! The scenario templates for `trialnet init`.

/// Returns a commented, runnable scenario for `cometbft`, `ethereum`, `cosmos-sdk` or `custom`. Any other `kind` gets
/// the devnode template.
#[must_use]
pub fn template(kind: &str) -> &'static str {
    match kind {
        "cometbft" => include_str!("template/cometbft.toml"),
        "ethereum" => include_str!("template/ethereum.toml"),
        "cosmos-sdk" => include_str!("template/cosmos-sdk.toml"),
        "custom" => include_str!("template/custom.toml"),
        _ => include_str!("template/devnode.toml"),
    }
}
