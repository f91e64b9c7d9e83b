//! Lists the scenario features that the local backend does not support, each with the reason and an alternative.

use std::sync::LazyLock;

use trialnet_model::spec::Capabilities;

/// Returns the capabilities of this backend.
#[must_use]
pub fn capabilities() -> &'static Capabilities {
    static CAPABILITIES: LazyLock<Capabilities> = LazyLock::new(|| Capabilities {
        backend: "local",
        unsupported: [
            (
                "loss",
                "local links go through TCP proxies, which can delay or block a stream but cannot drop packets; use \
                 `delay`, or the kubernetes backend",
            ),
            (
                "one-way",
                "local links go through TCP proxies, which cannot model a one-way cut, since it soon stalls the other \
                 direction too; cut both directions, or use the kubernetes backend",
            ),
            #[cfg(not(target_os = "linux"))]
            (
                "bandwidth",
                "measuring a link's throughput needs extra loopback addresses, which only Linux has by default; use \
                 `delay`, or the kubernetes backend",
            ),
            #[cfg(not(target_os = "linux"))]
            (
                "advertised",
                "advertised addresses need extra loopback addresses, which only Linux has by default; use \
                 `peer.dial.PORT`, or the kubernetes backend",
            ),
            (
                "packet-anomalies",
                "local links go through TCP proxies, which do not see individual packets; use the kubernetes backend",
            ),
            (
                "dns",
                "local nodes share the host's resolver; use the kubernetes backend",
            ),
            #[cfg(not(target_os = "linux"))]
            (
                "disk-io",
                "the FUSE file system for disk faults needs Linux; use the kubernetes backend",
            ),
            #[cfg(not(all(target_os = "linux", target_arch = "x86_64")))]
            (
                "clock",
                "clocks can be skewed only on Linux on x86-64; use such a host or cluster",
            ),
            (
                "pods",
                "local nodes are processes, not pods that can be deleted or evicted; use `method = \"process\"`, or \
                 the kubernetes backend",
            ),
            (
                "kube-nodes",
                "there are no cluster nodes, only the host that trialnet itself runs on; use `stop` or `kill`, or the \
                 kubernetes backend",
            ),
            (
                "stress",
                "local nodes have no resource limits of their own, so a stressor would affect all nodes and trialnet; \
                 use `pause` or `delay`, or the kubernetes backend",
            ),
            (
                "fill",
                "`disk_fill` needs a size-limited volume, and local nodes share the host's file system; use the \
                 kubernetes backend",
            ),
            (
                "read-only",
                "local nodes share the host's file system, which only root could remount read-only, and not per node; \
                 use the kubernetes backend",
            ),
            (
                "on-restart",
                "local nodes have no pod or container that could be replaced, so link faults and pauses persist \
                 across restarts; remove `on_restart`, or use the kubernetes backend",
            ),
            (
                "attach",
                "there are no pods to attach to; remove `attach`, or use the kubernetes backend",
            ),
            (
                "objects",
                "Kubernetes objects need a cluster; use the kubernetes backend",
            ),
            (
                "clusters",
                "local nodes are in no cluster; remove `context`, or use the kubernetes backend",
            ),
            (
                "packet-links",
                "packet rules need a network namespace for each node, and local nodes share the host's; remove \
                 link_faults, or use the kubernetes backend",
            ),
            (
                "observe-cluster",
                "there is no cluster for the observer to run in; use `from = \"host\"`, or the kubernetes backend",
            ),
        ]
        .into_iter()
        .collect(),
    });
    &CAPABILITIES
}
