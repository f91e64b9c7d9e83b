//! The runner of a setup job, started as in its pod.

use std::process::Stdio;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::net::TcpStream;
use trialnet_agent::runner::{JobRequest, JobSpec, SUBCOMMAND, Task};
use trialnet_agent::wire::token::token_digest;
use trialnet_agent::wire::{Connection, Response};
use trialnet_model::error::InfraCode;

use super::{TIMEOUT, TOKEN, free_port, wait_until};
use crate::support;

async fn read_result(port: u16, token: &str) -> Response {
    let connect = async || TcpStream::connect(("127.0.0.1", port)).await.ok();
    let stream = wait_until("the runner accepts connections", connect).await;
    let request = JobRequest::ReadResult {
        token: token.to_owned(),
    };
    Connection::new(stream).call(&request, TIMEOUT).await.unwrap()
}

mod gate {
    use super::*;

    #[tokio::test]
    #[ignore = "starts processes"]
    async fn the_result_needs_the_token_and_is_not_logged() {
        let dir = tempfile::tempdir().unwrap();
        let script = "until [ -e proceed ]; do sleep 0.01; done; printf secret | tee -a key";
        let spec = JobSpec {
            search: None,
            task: Task {
                commands: vec![["sh", "-c", script].map(str::to_owned).into()],
                binary: "sh".into(),
                directory: dir.path().to_owned(),
                outputs: vec!["key".to_owned()],
                timeout: TIMEOUT.into(),
                ..Task::default()
            },
            port: free_port(),
            token_digest: token_digest(TOKEN),
        };
        std::fs::write(dir.path().join("job.json"), serde_json::to_vec(&spec).unwrap()).unwrap();
        let runner = tokio::process::Command::from(support::trialnet(dir.path()))
            .args([SUBCOMMAND, "--job", "job.json"])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();

        // The job is still running when the first request arrives.
        let (first, ()) = tokio::join!(read_result(spec.port, TOKEN), async {
            let refused = read_result(spec.port, &spec.token_digest).await;
            std::fs::write(dir.path().join("proceed"), "").unwrap();
            assert_eq!(refused.unwrap_err().code(), InfraCode::SupervisorRefused);
        });
        let first = first.unwrap();
        assert_eq!(first["last"]["stdout"], "secret");
        assert_eq!(first["files"]["key"], "c2VjcmV0");
        assert_eq!(read_result(spec.port, TOKEN).await.unwrap(), first);
        read_result(spec.port, "").await.unwrap_err();

        kill(Pid::from_raw(runner.id().unwrap().cast_signed()), Signal::SIGTERM).unwrap();
        let output = runner.wait_with_output().await.unwrap();
        assert!(output.status.success(), "{output:?}");
        assert!(output.stdout.is_empty() && output.stderr.is_empty(), "{output:?}");
    }
}
