//! The runner, which executes the commands of jobs and steps.

use std::collections::BTreeMap;
use std::path::Path;

use trialnet_agent::runner::{Task, run_on_host};
use trialnet_host::process_table::ProcessId;
use trialnet_model::Ms;
use trialnet_model::plan::command::{Exec, ExecOutput, Exit};

async fn run_script(script: &str, timeout: Ms, directory: &Path) -> ExecOutput {
    let args = ["sh", "-c", script].map(str::to_owned).into();
    let env = BTreeMap::new();
    let task = Task::from_exec(
        &Exec {
            args,
            env,
            files: BTreeMap::new(),
            timeout,
        },
        directory,
    );
    let exe = Path::new(env!("CARGO_BIN_EXE_trialnet"));
    run_on_host(exe, "commands-test", task).await.unwrap().last
}

#[tokio::test]
#[ignore = "starts processes"]
async fn no_process_outlives_its_command() {
    let directory = tempfile::tempdir().unwrap();
    // The child leaves the process group, clears its environment and keeps the command's pipes open.
    let detach = "setsid env -i sleep 600 & echo $!";
    for (rest, timeout, exit) in [("exit 3", 60, Exit::Code(3)), ("sleep 600", 2, Exit::TimedOut)] {
        let output = run_script(&format!("{detach}; {rest}"), Ms::secs(timeout), directory.path()).await;
        assert_eq!(output.exit, exit);
        let child = ProcessId::from_pid(output.stdout.trim().parse().unwrap());
        assert!(!child.is_some_and(ProcessId::is_alive));
    }
}
