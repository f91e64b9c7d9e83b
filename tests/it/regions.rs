//! Regions with real CometBFT nodes: blocks take longer when the validators are far apart.

use std::fs;
use std::path::Path;

use trialnet_model::Ms;
use trialnet_model::record::{FaultState, Record, TimedRecord};

use crate::support::{self, require_binary};

/// Lower bound of the block interval across regions, in milliseconds, however busy the host is: 300 of `block_time`
/// plus twice the 80 to the nearest region (no region has three of the four votes), minus a margin for jitter and
/// sampling error. Measured: 320 without regions, 565 with them.
const MIN_INTERVAL_MS: f64 = 420.0;

/// Reads the records of a run.
pub(crate) fn read_records(run_dir: &Path) -> Vec<TimedRecord> {
    let text = fs::read_to_string(run_dir.join("records.jsonl")).unwrap();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Returns the mean block interval between two times, in milliseconds, based on when each height was first observed on
/// any node.
pub(crate) fn mean_block_interval(records: &[TimedRecord], from: Ms, to: Ms) -> f64 {
    let mut highest: Vec<(Ms, u64)> = Vec::new();
    for stamped in records.iter().filter(|stamped| stamped.at >= from && stamped.at <= to) {
        if let Record::Sample(sample) = &stamped.record
            && highest.last().is_none_or(|(_, height)| sample.height > *height)
        {
            highest.push((stamped.at, sample.height));
        }
    }
    // Skip the first sample: its height was reached before the window began.
    let (first, last) = (highest[1], highest[highest.len() - 1]);
    assert!(last.1 >= first.1 + 5, "too few blocks to measure: {highest:?}");
    let time = u32::try_from(last.0.since(first.0).0).unwrap();
    f64::from(time) / f64::from(u32::try_from(last.1 - first.1).unwrap())
}

#[test]
#[ignore = "needs chain binaries; depends on the wall clock"]
fn blocks_take_longer_between_regions() {
    require_binary("cometbft-0.38.17");
    let dir = tempfile::tempdir().unwrap();
    let run_dir = dir.path().join("run");
    let output = support::trialnet(dir.path())
        .args(["run", "scenarios/cometbft/regions.toml", "--dir"])
        .arg(&run_dir)
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .unwrap();
    assert_eq!(
        output.status.code(),
        Some(0),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let records = read_records(&run_dir);
    let at = |test: &dyn Fn(&Record) -> bool| records.iter().find(|stamped| test(&stamped.record)).unwrap().at;
    let fault = |target: FaultState| at(&|record| matches!(record, Record::Fault { state, .. } if *state == target));
    let ready = at(&|record| *record == Record::Ready);
    let end = at(&|record| *record == Record::Phase(trialnet_model::record::Phase::Settling));
    let before = mean_block_interval(&records, ready, fault(FaultState::Planned));
    let between = mean_block_interval(&records, fault(FaultState::Verified), end);
    println!("block interval: {before:.0} ms without regions, {between:.0} ms with regions");
    assert!(
        between > MIN_INTERVAL_MS,
        "{between:.0} ms with regions, {before:.0} ms without"
    );
}
