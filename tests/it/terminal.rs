//! A run on a terminal: the live status area updates during the run and is cleared before the verdict.

use std::fs::File;
use std::io::Read;
use std::num::NonZero;
use std::process::Stdio;

use nix::pty::{Winsize, openpty};

use crate::support;

/// Rows and columns.
const SIZE: (u16, u16) = (40, 100);

const SCENARIO: &str = r#"
format = 2
name = "drawn"
description = "A pause that is seen on the terminal while it is on."

[network]
chain = "devnode"

[network.groups.validator]
role = "validator"
count = 4

[[steps]]
expect.height = { at_least = 2, within = "30s" }

[[steps]]
id = "halted"
pause = { nodes = ["validator-2"], for = "3s" }

[[steps]]
expect.recovery = { of = "halted", within = "30s" }
"#;

#[test]
#[ignore = "starts node processes; depends on the wall clock"]
fn the_status_area_shows_heights_and_faults_until_the_verdict() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("drawn.toml"), SCENARIO).unwrap();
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
        .args(["run", "drawn.toml"])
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
    assert_eq!(child.wait().unwrap().code(), Some(0), "{}", screens.last().unwrap());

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
