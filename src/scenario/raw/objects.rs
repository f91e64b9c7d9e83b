//! The keys for the user's own Kubernetes objects: a group's `deploy`.

use serde_json::Value;

use super::read::At;
use super::table::tables;

tables! {
    /// Creates a group's pods from your own manifests, a Helm chart or both, in the run's namespace. The group's
    /// `selector` must match the pods. Kubernetes only.
    Deploy "`deploy`" {
        /// Templates of YAML manifests. Each is the path of a file or, if it has several lines, the text itself.
        manifests: Vec<At<String>>,
        /// How many of the group's nodes have a pod at first. A step with `replicas` adds the others. Default: `count`.
        replicas: u64,
        ..release: ReleaseKeys,
    }

    /// The chart and the values of a group's Helm release.
    ReleaseKeys "the release" {
        /// A Helm chart: a path that starts with `.` or `/`, a name in `repository`, or any other reference that `helm
        /// install` accepts. The release is named after the group. In a `patch`, the release is upgraded to this chart.
        chart: String,
        /// The version of a chart in a repository or an OCI registry, as for Helm's `--version`. Default: the latest;
        /// in a `patch` without `chart`, the one so far.
        chart_version: String,
        /// The URL of the chart repository that has `chart`, as for Helm's `--repo`.
        repository: String,
        /// Paths of YAML files with values of the chart. A later file takes precedence. The files are not templates.
        values_files: Vec<At<String>>,
        /// Values of the chart, which take precedence over `values_files`. Strings are templates. After a `patch`, the
        /// release keeps the other values that the scenario has set.
        values: Value,
    }
}
