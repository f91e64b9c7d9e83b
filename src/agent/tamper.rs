//! Deliberate malfunctions of the local supervisor, for trialnet's own tests: the probes and the judge must detect what
//! really happened, regardless of what the injector reports.

use serde::{Deserialize, Serialize};

/// The environment variable that sets the tamper mode if the setup request has none.
pub const VARIABLE: &str = "TRIALNET_GUARD_TAMPER";

/// A malfunction of the local supervisor. It always reports success.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Tamper {
    /// Links are never cut, delayed or rate-limited.
    CutNothing,
    /// Link faults are not reverted until teardown.
    HealNothing,
    /// A kill does nothing.
    KillNothing,
    /// A pause does nothing.
    PauseNothing,
    /// A resume does nothing (until the teardown).
    ResumeNothing,
}

/// The error for an unknown tamper mode.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{VARIABLE} is \"{0}\": not one of cut-nothing, heal-nothing, kill-nothing, pause-nothing, resume-nothing")]
pub struct UnknownTamper(String);

impl Tamper {
    /// Parses the value of [`VARIABLE`]; an empty string gives `None`.
    ///
    /// # Errors
    /// If the mode is unknown.
    pub fn parse(name: &str) -> Result<Option<Self>, UnknownTamper> {
        Ok(Some(match name {
            "" => return Ok(None),
            "cut-nothing" => Self::CutNothing,
            "heal-nothing" => Self::HealNothing,
            "kill-nothing" => Self::KillNothing,
            "pause-nothing" => Self::PauseNothing,
            "resume-nothing" => Self::ResumeNothing,
            other => return Err(UnknownTamper(other.to_owned())),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parsed_names_match_serde_names() {
        for name in [
            "cut-nothing",
            "heal-nothing",
            "kill-nothing",
            "pause-nothing",
            "resume-nothing",
        ] {
            let tamper = Tamper::parse(name).unwrap().unwrap();
            assert_eq!(serde_json::to_string(&tamper).unwrap(), format!("\"{name}\""));
        }
        assert_eq!(Tamper::parse(""), Ok(None));
        assert!(Tamper::parse("cut").unwrap_err().to_string().contains("\"cut\""));
    }
}
