//! The runner as PID 1 of a setup job's pod.
//!
//! A job's result may contain private keys, so the runner never writes it to the pod's log. It keeps the result in
//! memory until the pod is deleted, and sends it to each client that presents the run's token.

use std::io::{self, Write as _};
use std::path::Path;
use std::process::ExitCode;

use serde::{Deserialize, Serialize};

use super::{Task, run_task};
use crate::process::launch;
use crate::process::process_group::{self, Signals};
use crate::wire::Server;
use crate::wire::token::check_token;

/// The configuration of the runner in a job's pod, which is mounted from a Secret.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JobSpec {
    /// The task, which the runner starts without waiting for a client. Its `unset_env` holds templates.
    pub task: Task,
    /// The search for the task's binary; `None` if the scenario names it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub search: Option<launch::ProgramSearch>,
    /// The port on 127.0.0.1 at which the runner serves [`JobRequest`]s.
    pub port: u16,
    /// The [digest](crate::wire::token::token_digest) of the token that clients must send.
    pub token_digest: String,
}

/// A request to the runner in a job's pod.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobRequest {
    /// Returns the [`TaskOutput`](super::TaskOutput) once the task has ended. Safe to repeat.
    ReadResult {
        /// The run's token. A wrong one returns `infra/supervisor-refused` and closes the connection.
        token: String,
    },
}

/// Runs the job whose [`JobSpec`] is in the file at `path`, and serves its result until SIGTERM.
pub(super) fn run(path: &Path) -> ExitCode {
    let mut spec = match read_spec(path) {
        Ok(spec) => spec,
        Err(error) => {
            log_error(&error);
            return ExitCode::FAILURE;
        }
    };
    let task = &mut spec.task;
    match launch::find_binary(&task.binary, spec.search.as_ref(), &task.env, &task.table) {
        Ok(binary) => task.binary = binary,
        Err(reason) => return launch::report_not_found(reason).into(),
    }
    if spec.search.is_some() {
        // Messages then show the program that has run.
        let found = task.binary.file_name().unwrap_or_default().display().to_string();
        for name in task.commands.iter_mut().filter_map(|words| words.first_mut()) {
            if task.aliases.contains(name) {
                name.clone_from(&found);
            }
        }
        task.aliases.push(found);
    }
    process_group::run(async {
        let mut signals = Signals::install()?;
        tokio::select! {
            result = run_and_serve(spec) => result.inspect_err(log_error),
            () = signals.terminated() => Ok(()),
        }
    })
}

fn read_spec(path: &Path) -> io::Result<JobSpec> {
    Ok(serde_json::from_slice(&fs_err::read(path)?)?)
}

fn log_error(error: &io::Error) {
    // There is nowhere to report a failure to log.
    drop(writeln!(io::stderr(), "error: trialnet cannot run the job: {error}"));
}

async fn run_and_serve(mut spec: JobSpec) -> io::Result<()> {
    spec.task.unset_env = launch::render_prefixes(&spec.task.unset_env, &spec.task.binary)?;
    // The commands run as the same user. They must neither read the token from this process's memory, nor receive it
    // by taking the port first.
    #[cfg(target_os = "linux")]
    nix::sys::prctl::set_dumpable(false)?;
    let digest = spec.token_digest;
    let mut server = Server::on_loopback(spec.port, move |request: JobRequest| {
        let JobRequest::ReadResult { token } = &request;
        check_token(token, &digest)?;
        Ok(request)
    })
    .await?;

    let result = run_task(&spec.task).await;
    while let Some((JobRequest::ReadResult { .. }, responder)) = server.next_request().await {
        responder.respond(result.as_ref().map_err(Clone::clone));
    }
    Ok(())
}
