//! Commands that trialnet runs for a scenario, on the host or inside a node.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::Ms;

/// The template of a command line. No shell runs it, so it has no pipes, redirections or `$VARIABLES`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum CommandLine {
    /// One template per argument.
    List(Vec<String>),
    /// One template, which is split at spaces and quoted like a POSIX shell's input. The output of an expression is
    /// never split.
    Text(String),
}

impl Default for CommandLine {
    fn default() -> Self {
        Self::List(Vec::new())
    }
}

/// A command to run to completion while the network is up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exec {
    /// The program and its arguments. Inside a node, the file name of the component's binary stands for that binary.
    pub args: Vec<String>,
    /// Environment variables, in addition to those of the node's component or of trialnet.
    pub env: BTreeMap<String, String>,
    /// The time after which the command and its child processes are killed.
    pub timeout: Ms,
}

/// How a command ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Exit {
    /// The command exited with this code.
    Code(i32),
    /// A signal that trialnet did not send terminated the command.
    Signal,
    /// Trialnet killed the command at its timeout.
    TimedOut,
}

/// The result of an [`Exec`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecOutput {
    /// How the command ended.
    pub exit: Exit,
    /// The command's standard output, with invalid UTF-8 replaced.
    pub stdout: String,
    /// The command's standard error, with invalid UTF-8 replaced.
    pub stderr: String,
}
