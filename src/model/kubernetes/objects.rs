//! The user's own Kubernetes objects: groups that manifests or a Helm chart deploy, and the steps that change or check
//! objects.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::definition::template_text::TemplateText;
use crate::record::reading::Predicate;
use crate::{Capability, GroupName, Ms, NodeName, Plan, Window};

/// A group whose pods come from the user's manifests or Helm chart. Trialnet treats them as attached pods.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeployedGroup {
    /// The name of the group, which is also the name of its Helm release.
    pub name: GroupName,
    /// The group's nodes, including those that get a pod only in a later step.
    pub nodes: Vec<NodeName>,
    /// How many of the nodes have a pod at first.
    pub replicas: usize,
    /// The label selector of the nodes' pods, which are assigned to the nodes in the natural order of their names.
    pub selector: String,
    /// The changes that create the group, in order.
    pub changes: Vec<Change>,
    /// Whether the pods get neither the genesis nor keys from trialnet, and so make their own. If so, all nodes of the
    /// network are in such groups.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_own_genesis: bool,
}

/// A change of the objects in the run's namespace. In a plan, the strings are templates, except for paths and releases.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Change {
    /// Creates or updates the objects in these texts, each of which has any number of YAML documents.
    Apply(Vec<TemplateText>),
    /// Merges fields into an object.
    Patch {
        /// The object, as `KIND/NAME`.
        object: String,
        /// The fields to merge.
        fields: Value,
    },
    /// Installs a Helm release, or upgrades it and keeps its other values.
    Release(Release),
}

/// An installation or upgrade of a Helm release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    /// The name of the release.
    pub name: String,
    /// The chart that the release has afterwards.
    #[serde(flatten)]
    pub chart: Chart,
    /// Whether the release has had another chart, or another version of it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub changes_chart: bool,
    /// YAML files with values, of which a later one takes precedence. They are not templates.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub values_files: Vec<TemplateText>,
    /// The values to set, which take precedence over the files.
    pub values: Value,
    /// The time limit of Helm, if a step sets its own `within`; `None` for `timeouts.start`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout: Option<Ms>,
}

/// A Helm chart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chart {
    /// An absolute path, or any other reference that `helm install` accepts.
    #[serde(rename = "chart")]
    pub reference: String,
    /// The version or range of versions; `None` for the latest, and for a directory or an archive.
    #[serde(default, rename = "chart_version", skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The URL of the chart repository in which `reference` is a name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repository: Option<String>,
}

impl fmt::Display for Chart {
    /// Writes the last part of the reference, and the version.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.reference.rsplit('/').find(|part| !part.is_empty());
        f.write_str(name.unwrap_or_default())?;
        self.version.iter().try_for_each(|version| write!(f, " {version}"))
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Apply(texts) => write!(f, "apply {}", crate::count(texts.len(), "manifest")),
            Self::Patch { object, .. } => write!(f, "patch {object}"),
            Self::Release(release) if release.changes_chart => {
                write!(f, "upgrade the Helm release {} to {}", release.name, release.chart)
            }
            Self::Release(release) => write!(f, "set values of the Helm release {}", release.name),
        }
    }
}

/// The change that an `apply` or `patch` step makes. The step's action declares the effect on the nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepChange {
    /// The templates of the change.
    pub change: Change,
    /// The group that the templates describe; `None` if the step concerns no group.
    pub group: Option<GroupState>,
    /// The version string that replaced nodes must report; `None` if any will do.
    pub expect_version: Option<String>,
    /// How long the controllers may take to replace, add or remove the pods.
    pub within: Ms,
}

/// A [`DeployedGroup`] as it is after a step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupState {
    /// The name of the group.
    pub name: GroupName,
    /// The version of its nodes; a key of [`Plan::versions`].
    pub version: String,
    /// How many of its nodes have a pod.
    pub replicas: usize,
}

/// An `expect.resource` step: tests a field of an object. The strings are templates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceCheck {
    /// The object, as `KIND/NAME`.
    pub object: String,
    /// The deployed group whose cluster has the object; `None` for the primary cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<GroupName>,
    /// The JSON pointer of the field.
    pub pointer: String,
    /// The test of the field's value.
    pub predicate: Predicate,
    /// When the test must hold.
    pub window: Window,
}

impl fmt::Display for ResourceCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let subject = format!("{} of {} is", self.pointer, self.object);
        match self.window {
            Window::Now => write!(f, "{subject} {}", self.predicate),
            Window::Within(limit) => write!(f, "{subject} {} within {limit}", self.predicate),
            Window::For(duration) => write!(f, "{subject} {} for {duration}", self.predicate),
            Window::Never => write!(f, "{subject} never {}", self.predicate),
        }
    }
}

/// The container image of a component.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ComponentImage {
    /// The image reference.
    pub image: String,
    /// The binary's path in the image, or its name on the image's PATH.
    pub program: String,
}

impl Plan {
    /// Returns whether the nodes are deployed pods that make their own genesis and keys.
    #[must_use]
    pub fn has_own_genesis(&self) -> bool {
        self.kubernetes.deployed.iter().any(|group| group.has_own_genesis)
    }

    /// Returns whether the nodes run with the genesis, keys and configuration that trialnet generates. Attached pods do
    /// not, and neither do deployed pods that make their own.
    #[must_use]
    pub fn uses_generated_files(&self) -> bool {
        self.network_has(Capability::GeneratedFiles) && !self.has_own_genesis()
    }

    /// Returns whether trialnet can tell from a consensus key which node has it.
    #[must_use]
    pub fn can_identify_validators(&self) -> bool {
        self.network.knows_keys() && self.uses_generated_files()
    }

    /// Returns the state of a deployed group before the first step.
    #[must_use]
    pub fn initial_state(&self, group: &DeployedGroup) -> GroupState {
        let first = self.network.nodes.iter().find(|node| node.group == group.name);
        GroupState {
            name: group.name.clone(),
            version: first.map_or(&self.network.version, |node| &node.version).clone(),
            replicas: group.replicas,
        }
    }
}
