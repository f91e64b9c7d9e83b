//! The same scenario many times: how often it passed, and how far its times differ.

use std::path::PathBuf;

use indexmap::IndexMap;
use trialnet_model::verdict::Verdict;

use super::compare::{Figures, quantile, time};
use super::summary::{headline, place};
use super::words::{count, cut, table, wrap};
use crate::ui::paint;

/// So many runs that did not pass are named of each scenario.
const NAMED: usize = 10;
/// The widest line, but those with a path.
const WIDTH: usize = 100;
/// Seeds take at most so many lines.
const SEEDS: usize = 10;

/// One of the times.
#[derive(Clone, Debug)]
pub struct Once {
    /// Its run folder.
    pub folder: PathBuf,
    /// What is compared of it.
    pub figures: Figures,
}

/// For each scenario its pass rate, the spread of its times and the seeds; what did not pass with the place of its evidence. With colours, without a line end.
#[must_use]
pub fn summary(runs: &[Once]) -> String {
    let mut by_name: IndexMap<&str, Vec<&Once>> = IndexMap::new();
    for run in runs {
        by_name.entry(&run.figures.report.scenario).or_default().push(run);
    }
    if by_name.is_empty() {
        return "no run came to its end".to_owned();
    }
    let parts = by_name.into_iter().map(|(name, runs)| of_scenario(name, &runs));
    parts.collect::<Vec<_>>().join("\n\n")
}

fn of_scenario(name: &str, runs: &[&Once]) -> String {
    let verdict = |run: &Once| run.figures.report.verdict;
    let (passed, others): (Vec<&Once>, Vec<&Once>) =
        runs.iter().copied().partition(|run| verdict(run) == Verdict::Passed);
    let rate = format!(
        "{} of {} passed ({} %)",
        passed.len(),
        runs.len(),
        100 * passed.len() / runs.len()
    );
    let rate = if others.is_empty() {
        paint::good(&rate)
    } else {
        paint::bad(&rate)
    };
    let mut lines = vec![format!("{}  {rate}", paint::bold(name))];
    let spread = spread(runs);
    if spread.len() > 1 {
        lines.push(table("  ", &spread));
    }
    for run in others.iter().take(NAMED) {
        let report = &run.figures.report;
        let why = report.findings.first().map(place).unwrap_or_default();
        lines.push(format!(
            "  {}  seed {}  {}  {}",
            headline(report.verdict),
            report.seed,
            cut(&why, 60),
            run.folder.display()
        ));
    }
    if others.len() > NAMED {
        lines.push(format!(
            "  and {} that did not pass",
            count(others.len() - NAMED, "more run")
        ));
    }
    lines.extend(seeds(runs));
    lines.join("\n")
}

/// The times that can be compared, each with its median, its least and its greatest.
fn spread(runs: &[&Once]) -> Vec<[String; 4]> {
    let mut rows = vec![["", "median", "least", "greatest"].map(str::to_owned)];
    let mut row = |name: String, mut times: Vec<i64>| {
        times.sort_unstable();
        let once: Vec<(i64, u64)> = times.iter().map(|time| (*time, 1)).collect();
        if let (Some(median), [least, ..], [.., most]) = (quantile(&once, 50), &times[..], &times[..]) {
            rows.push([name, time(median), time(*least), time(*most)]);
        }
    };
    let each =
        |of: &dyn Fn(&Figures) -> Option<i64>| -> Vec<i64> { runs.iter().filter_map(|run| of(&run.figures)).collect() };
    row("time between blocks".into(), each(&|run| quantile(&run.blocks, 50)));
    row("longest time without a block".into(), each(&|run| run.longest));
    let mut faults: IndexMap<(&str, &str), Vec<i64>> = IndexMap::new();
    for fault in runs.iter().flat_map(|run| &run.figures.report.faults) {
        let recovered = fault.recovery_ms.and_then(|time| i64::try_from(time).ok());
        faults.entry((&fault.id, &fault.kind)).or_default().extend(recovered);
    }
    for ((id, kind), times) in faults {
        row(format!("recovery from {id} ({kind})"), times);
    }
    rows
}

/// The seeds in the order of the runs.
fn seeds(runs: &[&Once]) -> Vec<String> {
    let seeds: Vec<String> = runs.iter().map(|run| run.figures.report.seed.to_string()).collect();
    let text = match seeds.as_slice() {
        [first, rest @ ..] if !rest.is_empty() && rest.iter().all(|seed| seed == first) => {
            format!("seed {first} each time")
        }
        seeds => format!("seeds {}", seeds.join(", ")),
    };
    let lines = wrap(&text, WIDTH - 2, SEEDS);
    lines.into_iter().map(|line| format!("  {line}")).collect()
}

#[cfg(test)]
mod tests {
    use trialnet_model::verdict::Report;

    use super::super::sample;
    use super::*;

    fn once(number: u64, mut report: Report) -> Once {
        report.seed = number;
        for fault in &mut report.faults {
            fault.recovery_ms = fault.recovery_ms.map(|time| time + 100 * number);
        }
        let number = i64::try_from(number).unwrap();
        Once {
            folder: format!("out/kill-one-{number}").into(),
            figures: Figures {
                name: "a folder".into(),
                versions: std::collections::BTreeSet::new(),
                report,
                blocks: [200, 200 + number, 1_000 * number].map(|time| (time, 1)).into(),
                longest: Some(1_000 * number),
            },
        }
    }

    #[test]
    fn some_passed_and_some_did_not() {
        let mut runs: Vec<Once> = (1..=4).map(|number| once(number, sample::passed())).collect();
        runs.push(once(5, sample::violated()));
        let mut other = sample::passed();
        other.scenario = "other".into();
        runs.extend([once(7, other.clone()), once(7, other)]);
        insta::assert_snapshot!(anstream::adapter::strip_str(&summary(&runs)).to_string());
    }

    #[test]
    fn nothing_came_to_its_end() {
        assert_eq!(summary(&[]), "no run came to its end");
    }
}
