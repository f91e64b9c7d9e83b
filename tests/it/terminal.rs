//! A run on a terminal: what moves below the lines while it lasts, and that it is gone when the verdict stands.

use std::fs::File;
use std::io::Read;
use std::num::NonZero;
use std::process::Stdio;

use nix::pty::{Winsize, openpty};

use crate::support;

/// Lines and columns.
const SIZE: (u16, u16) = (40, 100);

const SCENARIO: &str = r#"
format = 1
name = "drawn"
about = "A pause that is seen on the terminal while it is on."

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
fn heights_and_faults_move_below_the_lines_until_the_verdict() {
    let place = tempfile::tempdir().unwrap();
    std::fs::write(place.path().join("drawn.toml"), SCENARIO).unwrap();
    let size = Winsize {
        ws_row: SIZE.0,
        ws_col: SIZE.1,
        ws_xpixel: 0,
        ws_ypixel: 0,
    };
    let terminal = openpty(Some(&size), None).unwrap();
    let side = || Stdio::from(terminal.slave.try_clone().unwrap());
    let mut command = support::trialnet(place.path());
    command
        .args(["run", "drawn.toml"])
        .env("TERM", "xterm-256color")
        .env_remove("CI")
        .env_remove("NO_COLOR")
        .stdin(Stdio::null())
        .stdout(side())
        .stderr(side());
    let mut child = command.spawn().unwrap();
    // The other side ends when nobody has this one any more.
    drop((command, terminal.slave));

    let [lines, columns] = [SIZE.0, SIZE.1].map(|size| NonZero::new(size).unwrap());
    let mut drawn = vt100::Parser::new(lines, columns, 0);
    let mut screens: Vec<String> = Vec::new();
    let (mut from, mut bytes) = (File::from(terminal.master), [0; 4096]);
    while let Ok(count @ 1..) = from.read(&mut bytes) {
        drawn.process(&bytes[..count]);
        screens.push(drawn.screen().contents());
    }
    assert_eq!(child.wait().unwrap().code(), Some(0), "{}", screens.last().unwrap());

    let below = |screen: &String| screen.lines().rev().take(3).collect::<Vec<_>>().join("\n");
    let shown = |word: &str| screens.iter().any(|screen| below(screen).contains(word));
    println!("{}", screens[screens.len() / 2]);
    let heights =
        (2..40).filter(|height| shown(&format!("validator-3 {height}\n")) || shown(&format!("validator-3 {height} ")));
    assert!(heights.count() > 2, "heights move");
    assert!(shown("halted"), "the fault that is on is named");
    let last = screens.last().unwrap();
    assert!(last.contains("PASSED"), "{last}");
    assert!(!below(last).contains("validator-3"), "nothing moves any more: {last}");
}
