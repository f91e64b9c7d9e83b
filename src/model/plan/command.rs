//! Commands that trialnet runs for a scenario, on the host or inside a node.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::{Ms, NodeName, Window};

/// The maximum length of an argument in a message, in characters.
const ARGUMENT_CHARS: usize = 120;

/// The template of a command line. No shell runs it, so it has no pipes, redirections or `$VARIABLES`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(untagged)]
pub enum CommandLine {
    /// One template per argument.
    List(Vec<String>),
    /// One template, which is split at spaces and quoted like a POSIX shell's input. The output of an expression is
    /// never split.
    Text(String),
}

impl std::fmt::Display for CommandLine {
    /// Writes the template on one line.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::List(args) => f.write_str(&args.join(" ")),
            Self::Text(text) => f.write_str(&text.split_whitespace().collect::<Vec<_>>().join(" ")),
        }
    }
}

impl Default for CommandLine {
    fn default() -> Self {
        Self::List(Vec::new())
    }
}

/// A step that runs a command and checks its exit code.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    /// The template of the command.
    pub command: CommandLine,
    /// The templates of additional environment variables, by name.
    pub env: BTreeMap<String, String>,
    /// Where the command runs.
    pub place: Place,
    /// The node whose RPC URL is in the environment variable `TRIALNET_RPC`.
    pub rpc_node: NodeName,
    /// How long one execution of the command may take.
    pub timeout: Ms,
    /// The exit code that counts as success.
    pub exit_code: u8,
    /// When the command must succeed. It runs once for [`Window::Now`], and otherwise repeatedly.
    pub window: Window,
    /// Whether the command changes the data of its node, which is down. The node may then have lost blocks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub changes_data: bool,
    /// The name of the definition's operation that runs in the node, instead of `command`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operation: Option<String>,
    /// Whether the step succeeds whatever the result is.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub optional: bool,
}

impl Run {
    /// Describes what the step requires of its command, such as "exits with code 0 within 30s".
    #[must_use]
    pub fn describe_outcome(&self) -> String {
        let exits = format!("exits with code {}", self.exit_code);
        match self.window {
            Window::Now => exits,
            Window::Within(time) => format!("{exits} within {time}"),
            Window::For(time) => format!("{exits} each time for {time}"),
            Window::Never => format!("never {exits}"),
        }
    }
}

/// Where the command of a [`Run`] step runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Place {
    /// On the host.
    Host {
        /// The working directory.
        directory: PathBuf,
    },
    /// Inside a node.
    Node {
        /// The node's name.
        node: NodeName,
        /// The component whose container, binary and environment the command uses.
        component: String,
    },
}

/// A command to run to completion while the network is up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exec {
    /// The program and its arguments. Inside a node, the file name of the component's binary stands for that binary.
    pub args: Vec<String>,
    /// Environment variables, in addition to those of the node's component or of trialnet.
    pub env: BTreeMap<String, String>,
    /// The files to write first, by their path in the command's working directory.
    #[serde(
        default,
        skip_serializing_if = "BTreeMap::is_empty",
        with = "crate::definition::spec::base64_files"
    )]
    pub files: BTreeMap<String, Vec<u8>>,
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

impl Default for Exit {
    fn default() -> Self {
        Self::Code(0)
    }
}

impl Exit {
    /// Describes how a command with this `timeout` ended, such as "exited with code 1".
    #[must_use]
    pub fn describe(self, timeout: Ms) -> String {
        match self {
            Self::Code(code) => format!("exited with code {code}"),
            Self::Signal => "was killed by a signal".to_owned(),
            Self::TimedOut => format!("was still running after {timeout}"),
        }
    }
}

/// The result of an [`Exec`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecOutput {
    /// How the command ended.
    pub exit: Exit,
    /// The command's standard output, with invalid UTF-8 replaced.
    pub stdout: String,
    /// The command's standard error, with invalid UTF-8 replaced.
    pub stderr: String,
    /// One log line for each of the [assertions](crate::record::assertions) that the command has reported.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub assertions: String,
}

impl ExecOutput {
    /// How many bytes at the end of standard output, and of standard error, are kept.
    pub const MAX_STREAM: usize = 1 << 20;
    /// The beginning of a stream that was longer than [`Self::MAX_STREAM`].
    pub const CUT: &str = "[trialnet omitted the first ";

    /// Formats the command `args` and its output for a log file.
    #[must_use]
    pub fn to_log(&self, args: &[String]) -> String {
        let parts = [
            &format!("$ {}", format_command(args)),
            &self.stdout,
            &self.stderr,
            &self.assertions,
        ];
        let parts = parts.into_iter().filter(|text| !text.is_empty());
        parts.flat_map(|text| [text.trim_end(), "\n"]).collect()
    }
}

/// Formats a command on one line for a message. Quotes arguments that have spaces, and shortens long ones.
#[must_use]
pub fn format_command(args: &[String]) -> String {
    let format = |arg: &String| {
        let more = if arg.chars().count() > ARGUMENT_CHARS {
            "…"
        } else {
            ""
        };
        let word = format!("{:.ARGUMENT_CHARS$}{more}", arg.replace('\n', " "));
        match word.is_empty() || word.contains(' ') {
            true if word.contains('\'') => format!("{word:?}"),
            true => format!("'{word}'"),
            false => word,
        }
    };
    args.iter().map(format).collect::<Vec<_>>().join(" ")
}
