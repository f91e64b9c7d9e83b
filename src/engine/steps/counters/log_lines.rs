//! Counts the matching lines in a node's logs.

use tokio::time::{Instant, sleep_until};
use trialnet_model::record::RpcFailure;
use trialnet_model::record::reading::Reading;
use trialnet_model::series::{SeriesCondition, Statistic};
use trialnet_model::{Action, LogPattern, Window};
use trialnet_observer::logs::LineCounter;
use trialnet_tasks as tasks;

use super::Counting;
use crate::steps::readings::POLL_INTERVAL;

pub(super) async fn count(counting: &Counting<'_>, pattern: &LogPattern) -> ! {
    let logs = &counting.network.logs;
    let step = counting.network.plan.step_at(counting.step);
    let covers_run =
        step.is_some_and(|step| matches!(&step.action, Action::Expect(expect) if expect.window == Window::Never));
    let mut counters = logs.line_counters(counting.node, pattern, (!covers_run).then_some(counting.step));
    loop {
        let sent = Instant::now();
        let unfetched = logs.fetch(counting.node).await.err().map(|error| error.to_string());
        let stop = counting.network.over.clone();
        let reading = tasks::spawn_blocking(move || {
            let count: u64 = counters.iter_mut().map(|counter| counter.count(&stop)).sum();
            (counters, count)
        });
        let Ok((returned, count)) = reading.await else {
            // The runtime is shutting down.
            std::future::pending().await
        };
        counters = returned;
        let gap = unfetched.or_else(|| counters.iter().find_map(LineCounter::gap));
        counting.record(to_reading(counting.tested, count, gap), sent);
        sleep_until(sent + POLL_INTERVAL.duration()).await;
    }
}

/// Returns the reading for a `count`. With a `gap` in the log, that is evidence only if no further line could change
/// the result of the test.
fn to_reading(tested: &SeriesCondition, count: u64, gap: Option<String>) -> Reading {
    let is_final = match tested.upper_bound() {
        _ if tested.test.same || !matches!(tested.statistic, Statistic::Last | Statistic::Max) => false,
        Some(most) => count as f64 > most,
        None => tested.test.test(&count.into()) == Some(true),
    };
    match gap {
        Some(reason) if !is_final => Reading::Failed(RpcFailure::Broken, format!("the log is incomplete: {reason}")),
        _ => Reading::Value(count.into()),
    }
}

#[cfg(test)]
mod tests {
    use trialnet_model::Bounds;
    use trialnet_model::series::{Counter, Series};

    use super::*;

    #[test]
    fn an_incomplete_log_proves_only_that_a_count_was_reached() {
        for (at_least, at_most, count, is_evidence) in [
            (Some(3), None, 2, false),
            (Some(3), None, 3, true),
            (None, Some(3), 3, false),
            (None, Some(3), 4, true),
            (Some(3), Some(3), 3, false),
        ] {
            let tested = SeriesCondition {
                series: Series::Counter(Counter::LogLines(LogPattern::Contains("a".into()))),
                statistic: Statistic::Max,
                test: Bounds { at_least, at_most }.into(),
            };
            let reading = to_reading(&tested, count, Some("lost".into()));
            assert_eq!(reading.value().is_some(), is_evidence, "{tested}: {count}");
            assert_eq!(to_reading(&tested, count, None), Reading::Value(count.into()));
        }
    }
}
