//! The HTML report of a run with 200,000 log lines: its size, and how fast Chromium opens and searches it.

use std::fmt::Write as _;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use fs_err as fs;

use super::results::{Results, Target};
use super::{LOCAL, devnode_scenario, median, require_pass, spawn_trialnet, trialnet};

const LINES: u64 = 200_000;
const NODES: u64 = 4;

/// Logs the milliseconds from the navigation until the lines are painted, those of a search, and the number of lines.
const TIMER: &str = r##"<script>
const painted = () => new Promise((resolve) => requestAnimationFrame(() => setTimeout(resolve)));
(async () => {
  while (!document.querySelector("#log-lines .line")) await painted();
  await painted();
  const opened = performance.now(), search = document.getElementById("log-search");
  const lines = parseInt(document.getElementById("log-status").textContent.replaceAll(",", ""));
  search.value = "height=777 ";
  search.dispatchEvent(new Event("input"));
  await painted();
  console.log(`measured ${Math.round(opened)} ${Math.round(performance.now() - opened)} ${lines} `);
})();
</script>"##;

pub(super) fn bench_large_logs(repeats: usize, results: &mut Results) -> Result<(), String> {
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let (child, records) = spawn_trialnet(&devnode_scenario(4, 0, "1s"), dir.path(), LOCAL)?;
    require_pass(child, &records)?;
    let run_dir = dir.path().join("run");
    let index = fs::read_to_string(run_dir.join("log-times.tsv")).map_err(|error| error.to_string())?;
    let start = index.split('\t').next().and_then(|time| time.parse().ok());
    replace_logs(&run_dir, LINES, start.unwrap_or_default()).map_err(|error| error.to_string())?;

    let start = Instant::now();
    crate::command::run(trialnet().arg("report").arg(&run_dir))?;
    results.add(
        "report, 200,000 lines: write (ms)",
        start.elapsed().as_millis() as f64,
        None,
        Target::None,
    );
    let page = fs::read_to_string(run_dir.join("report.html")).map_err(|error| error.to_string())?;
    results.add_size(
        "report, 200,000 lines: size (MB)",
        page.len() as f64 / 1e6,
        None,
        Target::AtMost(10.0),
    );

    // The page's content security policy would block the timer.
    let timed = dir.path().join("timed.html");
    fs::write(&timed, page.replace("Content-Security-Policy", "none") + TIMER).map_err(|error| error.to_string())?;
    let runs = (0..repeats)
        .map(|_| open_in_chromium(&timed))
        .collect::<Result<Vec<_>, _>>()?;
    let [open, search, lines] = [0, 1, 2].map(|column| median(runs.iter().map(|run| run[column])) as f64);
    results.add(
        "report, 200,000 lines: lines kept",
        lines,
        None,
        Target::AtLeast(LINES as f64),
    );
    results.add("report, 200,000 lines: open (ms)", open, None, Target::AtMost(2000.0));
    results.add(
        "report, 200,000 lines: search (ms)",
        search,
        None,
        Target::AtMost(200.0),
    );
    Ok(())
}

/// Replaces the logs with lines like those of CometBFT, of which every second has a hash that no earlier block has.
/// The first has the Unix time `start`, in milliseconds.
pub(super) fn replace_logs(run_dir: &Path, lines: u64, start: u64) -> std::io::Result<()> {
    const MESSAGES: [&str; 6] = [
        "Timed out",
        "received proposal",
        "received complete proposal block",
        "finalizing commit of block",
        "executed block",
        "committed state",
    ];
    let (mut logs, mut index) = (vec![String::new(); NODES as usize], String::new());
    for line in 0..lines {
        let (node, number) = ((line % NODES) as usize, line / NODES);
        let (height, at) = (number / 6, start + 37 * number);
        let hash = (0..4).fold(String::new(), |hash, part| {
            let mut hasher = DefaultHasher::new();
            (number / 2, part).hash(&mut hasher);
            hash + &format!("{:016X}", hasher.finish())
        });
        let time = format!(
            "{:02}:{:02}:{:02}.{:03}",
            at / 3_600_000 % 24,
            at / 60_000 % 60,
            at / 1000 % 60,
            at % 1000
        );
        let message = MESSAGES[number as usize % 6];
        let fields = format!("module=consensus height={height} round=0 hash={hash}");
        writeln!(logs[node], "I[2027-01-01|{time}] {message:44} {fields}").map_err(std::io::Error::other)?;
        writeln!(index, "{at}\tvalidator-{node}.devnode.log\t{}", logs[node].len()).map_err(std::io::Error::other)?;
    }
    for (node, log) in logs.iter().enumerate() {
        fs::write(run_dir.join(format!("logs/validator-{node}.devnode.log")), log)?;
    }
    fs::write(run_dir.join("log-times.tsv"), index)
}

/// Returns the numbers that [`TIMER`] logs.
fn open_in_chromium(page: &Path) -> Result<Vec<u64>, String> {
    let profile = tempfile::tempdir().map_err(|error| error.to_string())?;
    // The debugging port keeps the browser running. Its sandbox does not work as root.
    let mut browser = Command::new("chromium")
        .args([
            "--headless",
            "--disable-gpu",
            "--no-sandbox",
            "--disable-background-networking",
        ])
        .args([
            "--disable-component-update",
            "--remote-debugging-port=0",
            "--enable-logging=stderr",
        ])
        .arg(format!("--user-data-dir={}", profile.path().display()))
        .arg(format!("file://{}", page.display()))
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| format!("start chromium: {error}"))?;
    let mut output = BufReader::new(browser.stderr.take().ok_or("chromium has no output")?).lines();
    let logged = output.find_map(|line| line.ok().filter(|line| line.contains("CONSOLE")));
    browser
        .kill()
        .and_then(|()| browser.wait())
        .map_err(|error| error.to_string())?;
    let logged = logged.unwrap_or_default();
    let (_, numbers) = logged
        .split_once("measured ")
        .ok_or_else(|| format!("the page has failed: {logged}"))?;
    Ok(numbers.split(' ').map_while(|number| number.parse().ok()).collect())
}
