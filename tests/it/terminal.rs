//! Runs on a terminal of 80 × 24: the live status updates and is cleared, and the whole result fits on the screen.

use std::fs::File;
use std::io::Read;
use std::num::NonZero;
use std::process::Stdio;

use nix::pty::{Winsize, openpty};
use trialnet_model::verdict::Verdict;

use crate::support;

/// Rows and columns.
const SIZE: (u16, u16) = (24, 80);

const SCENARIO: &str = r#"
[network]
chain = "devnode"
validators = 4

[[steps]]
expect.height = { at_least = 2, within = "30s" }

[[steps]]
id = "halted"
pause = { nodes = ["validator-2"], for = "3s" }

[[steps]]
expect.recovery = { of = "halted", within = "30s" }
"#;

/// Replaces what differs between runs.
const FILTERS: &[(&str, &str)] = &[
    (r"(?m) +\d+\.\ds$", "  TIME"),
    (r"(in|since +) (\d+m )?\d+(\.\d)?[sm]", "$1 TIME"),
    (r"heights 1-\d+", "heights 1-N"),
    (r"(at height|observed +validator-1) \d+", "$1 N"),
];

/// Runs the scenario `text`, checks its verdict and exit code, and returns the screen after each update.
fn run_on_terminal(name: &str, text: &str, expected: Verdict) -> Vec<String> {
    let dir = tempfile::tempdir().unwrap();
    let file = format!("{name}.toml");
    std::fs::write(dir.path().join(&file), support::with_hang_guards(text)).unwrap();
    let size = Winsize {
        ws_row: SIZE.0,
        ws_col: SIZE.1,
        ws_xpixel: 0,
        ws_ypixel: 0,
    };
    let terminal = openpty(Some(&size), None).unwrap();
    let slave_stdio = || Stdio::from(terminal.slave.try_clone().unwrap());
    let mut command = support::trialnet(dir.path());
    command
        .args(["run", &file, "--seed", "7"])
        .env("TERM", "xterm-256color")
        .env_remove("CI")
        .env_remove("NO_COLOR")
        .stdin(Stdio::null())
        .stdout(slave_stdio())
        .stderr(slave_stdio());
    let mut child = command.spawn().unwrap();
    // The master reaches EOF only when every handle to the slave is closed.
    drop((command, terminal.slave));

    let [lines, columns] = [SIZE.0, SIZE.1].map(|size| NonZero::new(size).unwrap());
    let mut emulator = vt100::Parser::new(lines, columns, 0);
    let mut screens: Vec<String> = Vec::new();
    let (mut from, mut bytes) = (File::from(terminal.master), [0; 4096]);
    while let Ok(count @ 1..) = from.read(&mut bytes) {
        emulator.process(&bytes[..count]);
        screens.push(emulator.screen().contents());
    }
    let status = child.wait().unwrap();
    let last = screens.last().unwrap();
    let exit_code = if expected == Verdict::Passed { 0 } else { 100 };
    assert_eq!(status.code(), Some(exit_code), "{last}");
    let report = std::fs::read(dir.path().join(".trialnet/latest/verdict.json"));
    let report = report.unwrap_or_else(|_| panic!("no verdict:\n{last}"));
    support::assert_verdict(&serde_json::from_slice(&report).unwrap(), expected, last);
    // The emulator joins the parts of a line that the terminal has broken.
    assert!(
        last.lines().all(|line| line.chars().count() <= usize::from(SIZE.1)),
        "{last}"
    );
    screens
}

#[test]
#[ignore = "starts node processes; depends on the wall clock"]
fn the_status_area_shows_heights_and_faults_until_the_verdict() {
    let screens = run_on_terminal("drawn", SCENARIO, Verdict::Passed);
    let status_area = |screen: &String| screen.lines().rev().take(3).collect::<Vec<_>>().join("\n");
    let shown = |text: &str| screens.iter().any(|screen| status_area(screen).contains(text));
    println!("{}", screens[screens.len() / 2]);
    let heights =
        (2..40).filter(|height| shown(&format!("validator-3 {height}\n")) || shown(&format!("validator-3 {height} ")));
    assert!(heights.count() > 2, "the heights must update");
    assert!(shown("halted"), "the active fault must be shown");
    let last = screens.last().unwrap();
    assert!(last.contains("PASSED"), "{last}");
    assert!(
        !status_area(last).contains("validator-3"),
        "the status area must be cleared: {last}"
    );
}

mod gate {
    use super::*;

    #[test]
    #[ignore = "starts node processes"]
    fn the_quick_start_fits_on_the_screen() {
        let screens = run_on_terminal(
            "quickstart",
            include_str!("../../scenarios/quickstart.toml"),
            Verdict::Passed,
        );
        insta::with_settings!({ filters => FILTERS.to_vec() }, { insta::assert_snapshot!(screens.last().unwrap()) });
    }

    #[test]
    #[ignore = "starts node processes"]
    fn a_failed_run_ends_with_its_cause_the_verdict_and_the_report() {
        let text = "[network]\nchain = 'devnode'\nvalidators = 4\n\
                [[steps]]\nexpect.height = { nodes = 'validator-1', at_most = 2, for = '2m' }\n\
                [[steps]]\nexpect.progress = { blocks = 2 }\n";
        let screens = run_on_terminal("fails", text, Verdict::ExpectationFailed);
        insta::with_settings!({ filters => FILTERS.to_vec() }, { insta::assert_snapshot!(screens.last().unwrap()) });
    }
}
