//! The keys for the user's own Kubernetes objects: a group's `deploy`, and the `apply` and `patch` steps.

use serde_json::Value;
use trialnet_model::Ms;

use super::read::At;
use super::table::tables;
use super::value::Selectors;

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

    /// Creates or updates objects in the run's namespace.
    Apply "`apply`" {
        /// Templates of YAML manifests. Each is the path of a file or, if it has several lines, the text itself.
        manifests: Vec<At<String>> = required,
        ..effect: ChangeEffect,
    }

    /// Changes fields of an object, or the chart or values of a group's Helm release.
    Patch "`patch`" {
        /// The object to change, as `KIND/NAME`, for example "statefulset/node". Requires `fields`.
        object: String,
        /// The fields to merge into `object`. Strings are templates.
        fields: Value,
        ..release: ReleaseKeys,
        ..effect: ChangeEffect,
    }

    /// The keys that declare what a change of objects does to the nodes.
    ChangeEffect "this step" {
        /// The group with `deploy` that the step concerns. Default: the only such group, if there is exactly one.
        group: String,
        /// Declares that a controller replaces pods of the group. The step ends when the new pods respond.
        rollout: Rollout,
        /// Declares how many of the group's nodes have a pod after the change. The step ends when the added nodes
        /// respond, or the removed ones are gone.
        replicas: u64,
        /// Timeout for Helm, and for the `rollout` or the change of `replicas`. Default: `timeouts.start`.
        within: Ms,
    }

    /// The replacement of pods by a controller.
    Rollout "`rollout`" {
        /// The nodes whose pods are replaced. Default: all nodes of the group that have a pod.
        nodes: Selectors,
        /// The version that the nodes must report afterwards. It is also the template variable `version`.
        version: String,
        /// The step fails if more of the nodes than this do not respond to RPC at the same time. Default: no limit.
        max_unavailable: u64,
    }
}
