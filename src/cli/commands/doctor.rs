//! Output of `trialnet doctor`. The checks themselves are in `host`, `cluster` and `binaries`.

use trialnet_report::describe::{count, wrap};
use trialnet_report::ui::paint;

use crate::exit;

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    /// Short name of the check.
    pub name: String,
    /// Whether the check passed.
    pub ok: bool,
    /// Whether a failure is only a warning.
    pub optional: bool,
    /// The observed value.
    pub detail: String,
    /// The remedy, shown if the check failed.
    pub help: Option<String>,
}

/// Renders the checks as colored text.
#[must_use]
pub fn render(checks: &[Check]) -> String {
    let width = checks.iter().map(|check| check.name.chars().count()).max().unwrap_or(0);
    let mut lines = Vec::new();
    for Check {
        name,
        ok,
        optional,
        detail,
        help,
    } in checks
    {
        let state = match (ok, optional) {
            (true, _) => paint::good("ok     "),
            (false, true) => paint::warn("absent "),
            (false, false) => paint::bad("FAILED "),
        };
        lines.push(format!("{state}  {name:<width$}  {detail}"));
        if let Some(help) = help.as_ref().filter(|_| !ok) {
            lines.extend(
                wrap(help, 80, 6)
                    .into_iter()
                    .map(|line| format!("{:width$}  {line}", "", width = width + 9)),
            );
        }
    }
    let failed = checks.iter().filter(|check| !check.ok && !check.optional).count();
    lines.push(match failed {
        0 => "all required checks passed".to_owned(),
        failed => format!("{} failed", count(failed, "check")),
    });
    lines.join("\n")
}

/// Returns the exit code for these checks.
#[must_use]
pub fn exit_code(checks: &[Check]) -> u8 {
    let failed = checks.iter().any(|check| !check.ok && !check.optional);
    if failed { exit::INFRASTRUCTURE } else { exit::PASSED }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(name: &str, ok: bool, optional: bool) -> Check {
        Check {
            name: name.into(),
            ok,
            optional,
            detail: "observed value".into(),
            help: Some("suggested remedy".into()),
        }
    }

    #[test]
    fn only_required_checks_affect_exit_code() {
        let mut checks = vec![check("loopback addresses", true, false), check("cometbft", false, true)];
        assert_eq!(exit_code(&checks), exit::PASSED);
        checks.push(check("state directory", false, false));
        assert_eq!(exit_code(&checks), exit::INFRASTRUCTURE);
        insta::assert_snapshot!(anstream::adapter::strip_str(&render(&checks)).to_string());
    }
}
