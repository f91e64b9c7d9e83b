//! Processes in the pods of the test cluster. They are found by container ID and signaled from inside their cluster
//! node, so a test cannot signal any other process of the host.

use std::process::Stdio;

use k8s_openapi::api::core::v1::Pod;
use nix::sys::signal::Signal;
use trialnet_agent::{COMPONENT_VARIABLE, SUPERVISE};
use trialnet_kubernetes::api::Api;
use trialnet_kubernetes::objects::pod_name;

use super::opt_in::tool;

/// Prints the PID, arguments and environment of each process whose cgroup path contains the container ID `$1`, one
/// process per line and separated by tabs. Processes may exit at any time, so errors are expected.
const LIST: &str = r#"
for file in $(grep -l "$1" /proc/[0-9]*/cgroup); do
    dir=${file%/cgroup}
    printf '%s\t%s\t%s\n' "${dir#/proc/}" "$(tr '\0\t\n' '   ' < $dir/cmdline)" "$(tr '\0\t\n' '   ' < $dir/environ)"
done
"#;

/// A process in a container.
#[derive(Debug)]
pub(super) struct Process {
    cluster_node: String,
    /// In the PID namespace of the cluster node.
    pid: u32,
    /// Separated by spaces.
    args: String,
    /// Separated by spaces.
    environment: String,
}

impl Process {
    /// Whether its command line contains these consecutive arguments.
    pub(super) fn has_args(&self, expected: &[&str]) -> bool {
        let args: Vec<&str> = self.args.split(' ').collect();
        args.windows(expected.len()).any(|window| window == expected)
    }

    /// Sends a signal. Returns false if the process has exited.
    #[must_use]
    pub(super) fn signal(&self, signal: Signal) -> bool {
        let script = format!("kill -{} {}", signal as i32, self.pid);
        let mut command = tool("docker");
        command.args(["exec", &self.cluster_node, "sh", "-c", &script]);
        command.stdin(Stdio::null()).output().unwrap().status.success()
    }
}

/// The processes in the current containers of a pod, excluding init containers.
pub(super) fn processes_in(pod: &Pod) -> Vec<Process> {
    let Some(cluster_node) = pod.spec.as_ref().and_then(|spec| spec.node_name.as_ref()) else {
        return Vec::new();
    };
    let statuses = pod.status.iter().flat_map(|status| &status.container_statuses);
    let ids = statuses
        .flatten()
        .filter_map(|status| Some(status.container_id.as_ref()?.split_once("://")?.1));
    let mut found = Vec::new();
    for id in ids {
        // An empty pattern would match every process of the cluster node.
        assert_eq!(id.len(), 64, "not a container ID: {id:?}");
        let mut command = tool("docker");
        command.args(["exec", cluster_node, "sh", "-c", LIST, "sh", id]);
        let output = command.stdin(Stdio::null()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        found.extend(String::from_utf8_lossy(&output.stdout).lines().map(|line| {
            let fields: Vec<&str> = line.split('\t').collect();
            Process {
                cluster_node: cluster_node.clone(),
                pid: fields[0].parse().unwrap(),
                args: fields[1].to_owned(),
                environment: fields[2].to_owned(),
            }
        }));
    }
    found
}

/// The pod of a node of a run.
pub(super) async fn pod_of(api: &Api, namespace: &str, node: &str) -> Pod {
    let pod = api.get::<Pod>(Some(namespace), &pod_name(node)).await.unwrap();
    pod.unwrap_or_else(|| panic!("{node} has no pod in {namespace}"))
}

/// The process of a component, which its supervisor started.
pub(super) fn component_in(pod: &Pod, component: &str) -> Process {
    let variable = format!("{COMPONENT_VARIABLE}={component}");
    single_process(pod, component, |process| {
        !process.has_args(&SUPERVISE) && process.environment.split(' ').any(|entry| entry == variable)
    })
}

/// The supervisor of a pod with one component. It is the first process of its container.
pub(super) fn supervisor_in(pod: &Pod) -> Process {
    single_process(pod, "supervisor", |process| process.has_args(&SUPERVISE))
}

fn single_process(pod: &Pod, what: &str, predicate: impl Fn(&Process) -> bool) -> Process {
    let (mut found, others): (Vec<_>, Vec<_>) = processes_in(pod).into_iter().partition(predicate);
    assert!(
        found.len() == 1,
        "expected one {what} process, found {found:#?} besides {others:#?}"
    );
    found.remove(0)
}
