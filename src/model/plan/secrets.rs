//! References to secret parameters.
//!
//! Plans, node specs and pod specs hold only a reference, which names an environment variable of trialnet. The
//! supervisor or the command runner replaces it when it starts a process, and masks the value in the process's output
//! with the same reference. The search of a log replaces it again, in memory only.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;

use crate::Plan;

const START: &str = "<secret:";
const END: char = '>';

/// The prefix under which a pod's containers get the variables of the run's secrets.
pub const POD_PREFIX: &str = "TRIALNET_SECRET_";

/// Returns the text that stands for the value of this environment `variable`, such as `<secret:API_TOKEN>`.
#[must_use]
pub fn reference(variable: &str) -> String {
    format!("{START}{variable}{END}")
}

/// Returns the names of the variables that `text` refers to.
pub fn referenced_variables(text: &str) -> impl Iterator<Item = &str> {
    text.split(START)
        .skip(1)
        .filter_map(|rest| Some(rest.split_once(END)?.0))
}

/// Returns the value of a secret from the environment of this process.
#[must_use]
pub fn read(variable: &str) -> Option<String> {
    let in_pod = std::env::var(format!("{POD_PREFIX}{variable}"));
    in_pod.or_else(|_| std::env::var(variable)).ok()
}

/// The values of some secrets, as processes print them.
#[derive(Clone, Default)]
pub struct Secrets(Vec<(Vec<u8>, Vec<u8>)>);

impl Secrets {
    /// Takes the name and the value of each variable.
    pub fn new<'a>(variables: impl IntoIterator<Item = (&'a str, String)>) -> Self {
        // A value from a file often ends with a line break, which a program does not print.
        let convert = |(name, value): (&str, String)| (reference(name).into_bytes(), value.trim().into());
        let mut secrets: Vec<(_, Vec<u8>)> = variables.into_iter().map(convert).collect();
        secrets.retain(|(_, value)| !value.is_empty());
        secrets.sort_by_key(|(_, value)| std::cmp::Reverse(value.len()));
        Self(secrets)
    }

    /// Returns whether there is no secret.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the reference and the value of each secret. The longest value comes first, because one secret may begin
    /// with another.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.0.iter().map(|(reference, value)| (&reference[..], &value[..]))
    }

    /// Replaces the references in `text` with the values.
    #[must_use]
    pub fn unmask<'a>(&self, text: &'a [u8]) -> Cow<'a, [u8]> {
        (self.iter()).fold(text.into(), |text, (reference, value)| replace(text, reference, value))
    }

    /// Replaces the values in `text` with the references.
    #[must_use]
    pub fn mask<'a>(&self, text: &'a [u8]) -> Cow<'a, [u8]> {
        (self.iter()).fold(text.into(), |text, (reference, value)| replace(text, value, reference))
    }
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Secrets").finish_non_exhaustive()
    }
}

fn replace<'a>(text: Cow<'a, [u8]>, from: &[u8], to: &[u8]) -> Cow<'a, [u8]> {
    let (mut replaced, mut copied) = (Vec::new(), 0);
    for found in memchr::memmem::find_iter(&text, from) {
        replaced.extend([&text[copied..found], to].concat());
        copied = found + from.len();
    }
    match copied {
        0 => text,
        _ => [&replaced, &text[copied..]].concat().into(),
    }
}

impl Plan {
    /// Reads the scenario's secret parameters from the environment of this process.
    #[must_use]
    pub fn read_secrets(&self) -> Secrets {
        let variables = self.secret_variables().iter();
        Secrets::new(variables.filter_map(|variable| Some((variable.as_str(), read(variable)?))))
    }

    /// Returns the names of the environment variables that hold the scenario's secret parameters.
    #[must_use]
    pub const fn secret_variables(&self) -> &BTreeSet<String> {
        &self.kubernetes.secret_variables
    }
}
