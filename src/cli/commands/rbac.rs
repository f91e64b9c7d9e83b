//! `trialnet rbac`: prints the RBAC role that runs need, for a cluster administrator to apply.

use clap::Args;
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser as _};
use itertools::Itertools;
use trialnet_kubernetes::access::Feature;
use trialnet_kubernetes::access::roles::{self, Options, Place, Subject};
use trialnet_kubernetes::api::Manifest;
use trialnet_model::PullSecret;
use trialnet_report::exit;
use trialnet_report::text::wrap_indented;
use trialnet_report::ui::Ui;

use crate::error::CommandError;

#[derive(Clone, Debug, Args)]
pub(crate) struct RbacArgs {
    /// The name of the role and of its binding.
    #[arg(long, value_name = "NAME", default_value = "trialnet")]
    name: String,

    /// Bind the role to a user.
    #[arg(long, value_name = "NAME", conflicts_with = "group")]
    user: Option<String>,

    /// Bind the role to a group.
    #[arg(long, value_name = "NAME")]
    group: Option<String>,

    /// Bind the role to a service account.
    #[arg(long, value_name = "NAMESPACE/NAME", default_value = "default/trialnet", value_parser = parse_service_account, conflicts_with_all = ["user", "group"])]
    service_account: (String, String),

    /// Also allow using the node agents that `trialnet render --agents` has installed, for packet and disk faults and
    /// for faults on attached pods.
    #[arg(long)]
    node_agent: bool,

    /// Also allow reading and patching all cluster nodes, needed to drain them or make them fail.
    #[arg(long, conflicts_with = "attach")]
    nodes: bool,

    /// Leave out the permissions for a feature that the scenarios do not use. Can be repeated.
    #[arg(long, value_name = "FEATURE", value_delimiter = ',', value_parser = feature_parser())]
    without: Vec<Feature>,

    /// Grant the permissions that scenarios with `attach` need to use existing pods in this namespace. By default, the
    /// role is for runs that create their own namespace.
    #[arg(long, value_name = "NAMESPACE")]
    attach: Option<String>,

    /// Grant only the permissions that `run --namespace` needs in this existing namespace.
    #[arg(long, value_name = "NAME", conflicts_with = "attach")]
    namespace: Option<String>,

    /// A Secret that scenarios list in `pull_secrets`; NAMESPACE defaults to `default`. Can be repeated.
    #[arg(long = "pull-secret", value_name = "[NAMESPACE/]NAME", value_parser = parse_pull_secret)]
    pull_secrets: Vec<PullSecret>,
}

/// Implements `trialnet rbac`: prints the roles and their bindings as YAML, after a comment on what they allow.
pub(super) fn run(args: &RbacArgs, ui: &Ui) -> Result<u8, CommandError> {
    let subject = match (&args.user, &args.group, args.service_account.clone()) {
        (Some(user), _, _) => Subject::User(user.clone()),
        (None, Some(group), _) => Subject::Group(group.clone()),
        (None, None, (namespace, name)) => Subject::ServiceAccount(namespace, name),
    };
    let options = Options {
        place: match (&args.attach, &args.namespace) {
            (Some(namespace), _) => Place::Attached(namespace),
            (None, Some(namespace)) => Place::Shared(namespace),
            (None, None) => Place::OwnNamespace,
        },
        without: &args.without,
        node_agent: args.node_agent,
        kube_nodes: args.nodes,
        pull_secrets: &args.pull_secrets,
    };
    let paragraphs = describe_reach(&options).into_iter();
    let mut paragraphs = paragraphs.map(|text| {
        wrap_indented(&text, 0, 78, usize::MAX)
            .iter()
            .map(|line| format!("# {line}\n"))
            .join("")
    });
    let objects = roles::build(&args.name, &subject, &options);
    let yaml: String = objects.iter().map(Manifest::yaml).try_collect()?;
    ui.out(&(paragraphs.join("#\n") + &yaml));
    Ok(exit::PASSED)
}

/// Says what the roles amount to, in particular where RBAC cannot confine them to trialnet's objects.
fn describe_reach(options: &Options<'_>) -> Vec<String> {
    let mut paragraphs = vec![match options.place {
        Place::OwnNamespace => "These roles control all of trialnet's runs in the cluster. They can also list all \
                                namespaces, cluster nodes and volumes, and create any number of namespaces, with any \
                                labels. Do not let another policy trust a namespace by a label alone."
            .to_owned(),
        Place::Shared(namespace) => format!(
            "This role amounts to control of the namespace {namespace}: it can create pods there, and so read its \
             Secrets and act as its service accounts. The namespace must enforce the `baseline` or `restricted` Pod \
             Security Standard, or such a pod can take over its cluster node. Without the admission plugin \
             DenyServiceExternalIPs, a Service can intercept the traffic of other namespaces."
        ),
        Place::Attached(namespace) => format!(
            "This role can read the logs of every pod in the namespace {namespace}, connect to any of its ports, \
             and remove it unless `--without pod-deletion,eviction` is given."
        ),
    }];
    let has_policies =
        !matches!(options.place, Place::Attached(_)) && !options.without.contains(&Feature::NetworkPolicy);
    let further = [
        (
            options.creates_namespaces(),
            "The ValidatingAdmissionPolicy confines the subject to the namespaces of runs (trialnet-*, with Pod \
             Security enforced). Never delete it before the binding: without it, the roles amount to cluster-admin. \
             It also limits the subject's other roles, so use a subject that only runs trialnet.",
        ),
        (
            has_policies,
            "The permission to write NetworkPolicies can undo a default-deny policy wherever the role applies. \
             `--without network-policy` omits it.",
        ),
        (
            options.node_agent,
            match options.place {
                Place::OwnNamespace => "The key of the node agents allows faults in every namespace named trialnet-*.",
                _ => "The key of the node agents allows faults in every pod of the namespace.",
            },
        ),
        (
            options.kube_nodes,
            "The permission to patch cluster nodes is not confined: it can cordon, taint and relabel each of them, \
             and so evict any workload. The subject can also list all pods, with their environment variables, and \
             create and delete the namespaces of runs.",
        ),
    ];
    paragraphs.extend(
        further
            .into_iter()
            .filter(|(applies, _)| *applies)
            .map(|(_, text)| text.to_owned()),
    );
    paragraphs
}

fn feature_parser() -> impl clap::builder::TypedValueParser<Value = Feature> {
    let values = Feature::VARIANTS.iter();
    let values = values.map(|(feature, description)| PossibleValue::new(feature.as_str()).help(description.trim()));
    PossibleValuesParser::new(values)
        .try_map(|name| Feature::all().find(|feature| feature.as_str() == name).ok_or("unknown"))
}

/// Parses a service account: `NAMESPACE/NAME`.
fn parse_service_account(text: &str) -> Result<(String, String), &'static str> {
    let parts = text.split('/').map(str::to_owned).collect_tuple::<(_, _)>();
    let parts = parts.filter(|(namespace, name)| !namespace.is_empty() && !name.is_empty());
    parts.ok_or("expected NAMESPACE/NAME")
}

/// Parses a Secret reference: `[NAMESPACE/]NAME`.
fn parse_pull_secret(text: &str) -> Result<PullSecret, &'static str> {
    let secret = PullSecret::of(text);
    if secret.namespace.is_empty() || secret.name.is_empty() || secret.name.contains('/') {
        return Err("expected NAMESPACE/NAME, or NAME for the `default` namespace");
    }
    Ok(secret)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn printed(change: impl FnOnce(&mut RbacArgs)) -> String {
        let (ui, captured) = trialnet_testutil::capture(Ui::with_streams);
        let mut args = RbacArgs {
            namespace: None,
            name: "trialnet".into(),
            user: None,
            group: None,
            service_account: ("ci".into(), "trialnet".into()),
            node_agent: false,
            nodes: false,
            without: Vec::new(),
            attach: None,
            pull_secrets: Vec::new(),
        };
        change(&mut args);
        run(&args, &ui).unwrap();
        captured.out()
    }

    #[test]
    fn prints_role() {
        insta::assert_snapshot!(printed(|args| args.pull_secrets = vec![PullSecret::of("registry")]));
    }

    #[test]
    fn attach_role_is_namespaced() {
        insta::assert_snapshot!(printed(|args| args.attach = Some("chain".into())));
    }

    #[test]
    fn service_account_requires_namespace() {
        assert_eq!(
            parse_service_account("ci/trialnet"),
            Ok(("ci".into(), "trialnet".into()))
        );
        for wrong in ["trialnet", "/trialnet", "ci/", "a/b/c"] {
            assert!(parse_service_account(wrong).is_err(), "{wrong}");
        }
    }
}
