//! `run` steps. The double's `exec_on_host` describes the commands that it knows.

use trialnet_model::plan::command::{CommandLine, Place, Run};

use super::*;

pub(super) fn command(text: &str, window: Window) -> Action {
    Action::Run(Run {
        command: CommandLine::Text(text.to_owned()),
        env: BTreeMap::new(),
        place: Place::Host { directory: ".".into() },
        rpc_node: "validator-1".into(),
        changes_data: false,
        operation: None,
        optional: false,
        timeout: Ms::secs(1),
        exit_code: 0,
        window,
    })
}

#[tokio::test(start_paused = true)]
async fn each_window_passes_and_fails() {
    let (passed, failed) = (Verdict::Passed, Verdict::ExpectationFailed);
    let second = Ms::secs(1);
    // The chain commits 20 blocks per second.
    for (text, window, verdict) in [
        ("above 0", Window::Now, passed),
        ("above 15", Window::Now, failed),
        ("above 15", Window::Within(second * 3), passed),
        ("above 500", Window::Within(second), failed),
        ("below 500", Window::For(second), passed),
        ("below 15", Window::For(second * 3), failed),
        ("above 500", Window::Never, passed),
        ("above 15", Window::Never, failed),
        ("hang", Window::Never, Verdict::Inconclusive),
        ("missing", Window::Within(second), Verdict::Infrastructure),
    ] {
        let steps = vec![("", command(text, window)), ("", progress(60))];
        let ended = run(plan(steps), Tamper::None).await;
        assert_eq!(ended.finished.report.verdict, verdict, "{text} {window:?}");
        ended.assert_verdict(verdict);
    }
}

#[tokio::test(start_paused = true)]
async fn a_failure_shows_the_rendered_command_and_its_cause() {
    let steps = vec![
        ("limit", command("echo 900", Window::Now)),
        ("", command("above {{ steps.limit.stdout }}", Window::Now)),
    ];
    let ended = run(plan(steps), Tamper::None).await;
    assert_eq!(ended.codes(), [("expect/command", None)]);
    let finding = &ended.finished.report.findings[0];
    assert_eq!(finding.expected, "`above 900` exits with code 0");
    assert_eq!(
        finding.observed,
        "the command exited with code 1; cause: Error: wrong height"
    );
}
