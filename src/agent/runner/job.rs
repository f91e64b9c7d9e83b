//! The parts of the runner that only setup jobs use: input files, output files, and the job's log.

use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::path::Path;

use trialnet_files::confined::ConfinedDir;
use trialnet_logs::crash::explain_output;
use trialnet_model::definition::spec::{File, Job, JobOutput, WritePolicy};
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::plan::command::Exit;
use trialnet_secrets::write_masked;

use super::{Task, TaskOutput};
use crate::data::files;

/// The maximum total size of a job's output files, in bytes. They must fit into one message of the wire protocol.
const MAX_FILES: u64 = 32 << 20;

impl Task {
    /// Creates the task of a setup job that runs `binary` in `directory`.
    #[must_use]
    pub fn from_job(job: &Job, binary: &Path, directory: &Path) -> Self {
        let (table, unset_env) = job.program.launch_settings();
        let mut files = BTreeMap::new();
        for File { path, content, .. } in &job.files {
            files.insert(path.to_string_lossy().into_owned(), content.inline_bytes().to_vec());
        }
        Self {
            commands: job.commands.clone(),
            binary: binary.to_owned(),
            aliases: job.program.aliases(),
            table: table.to_owned(),
            env: job.env.clone(),
            unset_env: unset_env.to_vec(),
            directory: directory.to_owned(),
            files,
            outputs: job.outputs.clone(),
            timeout: job.timeout,
        }
    }
}

impl TaskOutput {
    /// Converts the `result` of a job's task, and saves the output of its commands in the directory `logs`.
    ///
    /// # Errors
    /// If the job failed. The error shows the command, and the line of its output that states the cause.
    pub fn finish_job(result: Result<Self, InfraError>, job: &Job, logs: &Path) -> Result<JobOutput, InfraError> {
        let name = &job.name;
        let output = result.map_err(|error| InfraError::new(error.code(), format!("job {name} failed: {error}")))?;
        let file = logs.join(format!("job.{}.out", name.replace('/', ".")));
        write_masked(&file, &output.log).context(InfraCode::RunDirectory, "cannot save the output of a job")?;
        let Self { last, command, .. } = output;
        let code = match last.exit {
            Exit::Code(0) => {
                return Ok(JobOutput {
                    stdout: last.stdout.into(),
                    stderr: last.stderr.into(),
                    log: output.log,
                    files: output.files,
                });
            }
            Exit::TimedOut => InfraCode::JobTimeout,
            Exit::Code(_) | Exit::Signal => InfraCode::JobFailed,
        };
        let exit = last.exit.describe(job.timeout);
        let cause = explain_output(&last);
        let key = if code == InfraCode::JobTimeout {
            " (`timeouts.start`, or the job's `timeout`)"
        } else {
            ""
        };
        let message = format!("job {name} failed: `{command}` {exit}{key}{cause}");
        Err(InfraError::new(code, message))
    }
}

pub(super) fn write_files(task: &Task) -> io::Result<()> {
    task.files.iter().try_for_each(|(path, content)| {
        let directory = ConfinedDir::create(&task.directory)?;
        files::write(&directory, path.as_ref(), WritePolicy::Always, true, || Ok(content))
    })
}

/// Reads the files that match the task's `outputs`, or are in a directory that matches. A pattern with wildcards may
/// match nothing, but a plain path must exist.
pub(super) fn read_outputs(task: &Task) -> io::Result<BTreeMap<String, Vec<u8>>> {
    let mut found = BTreeMap::new();
    let mut size = 0;
    let root = glob::Pattern::escape(&task.directory.to_string_lossy());
    for pattern in &task.outputs {
        let directory = ConfinedDir::create(&task.directory)?;
        if !directory.exists(pattern)? && !pattern.contains(['*', '?', '[']) {
            return Err(io::Error::other(format!("the commands did not create {pattern}")));
        }
        let absolute = format!("{root}/{}", pattern.trim_end_matches('/'));
        let direct = glob::glob(&absolute).map_err(io::Error::other)?;
        let nested = glob::glob(&format!("{absolute}/**/*"));
        for path in direct.chain(nested.into_iter().flatten()) {
            let path = path.map_err(io::Error::other)?;
            let Ok(relative) = path.strip_prefix(&task.directory) else {
                continue;
            };
            let metadata = directory.metadata(directory.resolve(relative)?)?;
            let Some(metadata) = metadata.filter(cap_std::fs::Metadata::is_file) else {
                continue;
            };
            size += metadata.len();
            if size > MAX_FILES {
                return Err(io::Error::other(format!("the files exceed {} MiB", MAX_FILES >> 20)));
            }
            let mut content = Vec::new();
            directory.open_file(relative)?.read_to_end(&mut content)?;
            found.insert(relative.to_string_lossy().into_owned(), content);
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outputs_select_files_and_directories() {
        let directory = tempfile::Builder::new().prefix("[x]").tempdir().unwrap();
        let paths = ["config/a.json", "config/b.toml", "keys/deep/.key", "other"];
        let mut task = Task {
            directory: directory.path().to_owned(),
            files: paths.map(|path| (path.to_owned(), path.into())).into(),
            outputs: ["config/*.json", "keys", "none/*"].map(str::to_owned).into(),
            ..Task::default()
        };
        write_files(&task).unwrap();
        let found = read_outputs(&task).unwrap();
        assert_eq!(found.keys().collect::<Vec<_>>(), ["config/a.json", "keys/deep/.key"]);
        assert_eq!(found["config/a.json"], b"config/a.json");
        std::os::unix::fs::symlink("/etc/passwd", directory.path().join("keys/out")).unwrap();
        for (pattern, error) in [
            ("gone", "did not create gone"),
            ("../*", "`../*` leads outside"),
            ("keys", "the link `keys/out`"),
        ] {
            task.outputs = vec![pattern.to_owned()];
            assert!(read_outputs(&task).unwrap_err().to_string().contains(error));
        }
    }
}
