//! References to secret parameters.
//!
//! Plans, node specs and pod specs hold only a reference, which names an environment variable of trialnet. The
//! supervisor or the command runner replaces it when it starts a process.

use std::collections::BTreeSet;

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

impl Plan {
    /// Returns the names of the environment variables that hold the scenario's secret parameters.
    #[must_use]
    pub const fn secret_variables(&self) -> &BTreeSet<String> {
        &self.kubernetes.secret_variables
    }
}
