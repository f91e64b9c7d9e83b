//! Keeps a genesis time in the future from delaying the run. CometBFT opens no port before that time.

use std::time::{Duration, UNIX_EPOCH};

use serde::Deserialize;
use serde_json::value::RawValue;
use trialnet_chain::ChainError;
use trialnet_model::Plan;

use super::operator_files::Overridden;

/// The configuration key with which a scenario sets the time on purpose.
const KEY: &str = "genesis.genesis_time";

#[derive(Deserialize)]
struct Genesis<'a> {
    #[serde(borrow)]
    genesis_time: &'a RawValue,
}

/// Replaces a future time in the text of a `genesis` with `now`, which is in seconds since the Unix epoch, or 0 outside
/// a run. The rest of the text stays as it is.
///
/// # Errors
/// If the scenario itself sets a time that is later than its start timeout.
pub(crate) fn start_now(
    genesis: &mut String,
    plan: &Plan,
    now: u64,
    overridden: &mut Overridden,
) -> Result<(), ChainError> {
    let Ok(Genesis { genesis_time }) = serde_json::from_str(genesis) else {
        return Ok(());
    };
    let text = genesis_time.get().trim_matches('"');
    let start = UNIX_EPOCH + Duration::from_secs(now);
    let time = humantime::parse_rfc3339(text).ok().filter(|_| now > 0);
    let Some(delay) = time.and_then(|time| time.duration_since(start).ok()) else {
        return Ok(());
    };
    if !plan.genesis_plan().network.config.contains_key(KEY) {
        let offset = text.as_ptr().addr() - genesis.as_ptr().addr();
        let range = offset..offset + text.len();
        genesis.replace_range(range, &humantime::format_rfc3339_seconds(start).to_string());
        overridden.add("genesis.json", "genesis_time");
    } else if delay >= plan.timeouts.start.duration() && plan.saved_plan().is_none() {
        let reason = format!(
            "the nodes would wait for the genesis time {text}, which is later than timeouts.start = {}; remove \
             `genesis_time`, or raise that timeout",
            plan.timeouts.start
        );
        return Err(ChainError::new("the genesis", reason));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2027-01-15T08:00:00Z.
    const NOW: u64 = 1_800_000_000;

    fn genesis(time: &str) -> String {
        format!(r#"{{"app_state":{{"genesis_time":"2099-01-01T00:00:00Z"}}, "genesis_time": "{time}"}}"#)
    }

    #[test]
    fn only_a_future_time_in_a_file_is_replaced() {
        let plan = trialnet_samples::plan("cometbft", 1, 0);
        for (time, expected, notices) in [
            ("2099-01-01T00:00:00.5Z", "2027-01-15T08:00:00Z", 1),
            ("2020-01-01T00:00:00Z", "2020-01-01T00:00:00Z", 0),
        ] {
            let (mut text, mut overridden) = (genesis(time), Overridden::default());
            start_now(&mut text, &plan, NOW, &mut overridden).unwrap();
            assert_eq!((text, overridden.into_notices().len()), (genesis(expected), notices));
        }
    }

    #[test]
    fn the_scenarios_own_time_must_be_within_the_start_timeout() {
        let mut plan = trialnet_samples::plan("cometbft", 1, 0);
        plan.network.config.insert(KEY.to_owned(), "".into());
        let mut soon = genesis("2027-01-15T08:00:01Z");
        start_now(&mut soon, &plan, NOW, &mut Overridden::default()).unwrap();
        assert_eq!(soon, genesis("2027-01-15T08:00:01Z"));
        let error = start_now(
            &mut genesis("2099-01-01T00:00:00Z"),
            &plan,
            NOW,
            &mut Overridden::default(),
        );
        assert!(error.unwrap_err().reason.contains("genesis time 2099"));
    }
}
