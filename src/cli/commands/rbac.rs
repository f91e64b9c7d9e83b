//! `trialnet rbac`: prints the RBAC role that runs need, for a cluster administrator to apply.

use clap::Args;
use itertools::Itertools;
use trialnet_kubernetes::access::{self, RoleOptions, RoleSubject};
use trialnet_model::PullSecret;
use trialnet_report::ui::Ui;

use crate::error::CommandError;
use crate::exit;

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

    /// Also allow creating the privileged node agents, needed for packet-level faults, read-only volumes and faults on
    /// attached pods.
    #[arg(long)]
    node_agent: bool,

    /// Also allow reading and patching cluster nodes, needed to drain them or make them fail.
    #[arg(long)]
    nodes: bool,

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

/// Implements `trialnet rbac`: prints the RBAC role for runs and its binding, as YAML.
pub(super) fn run(args: &RbacArgs, ui: &Ui) -> Result<u8, CommandError> {
    let subject = match (&args.user, &args.group, args.service_account.clone()) {
        (Some(user), _, _) => RoleSubject::User(user.clone()),
        (None, Some(group), _) => RoleSubject::Group(group.clone()),
        (None, None, (namespace, name)) => RoleSubject::ServiceAccount(namespace, name),
    };
    let is_namespaced = args.attach.is_some() || args.namespace.is_some();
    let extra = [
        args.node_agent.then_some(access::NODE_AGENTS),
        (is_namespaced && (args.node_agent || args.nodes)).then_some(access::CLUSTER_WIDE),
        args.nodes.then_some(access::KUBE_NODES),
    ];
    let options = RoleOptions {
        attach: args.attach.as_deref(),
        shared: args.namespace.as_deref(),
        extra: &extra.into_iter().flatten().collect_vec(),
        pull_secrets: &args.pull_secrets,
    };
    let objects = access::role(&args.name, &subject, options);
    let documents: Result<Vec<_>, _> = objects.iter().map(serde_saphyr::to_string).collect();
    let documents = documents.map_err(|error| CommandError::wrap(exit::INTERNAL_ERROR, &error))?;
    ui.out(&documents.join("---\n"));
    Ok(exit::PASSED)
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
        let (ui, captured) = Ui::memory();
        let mut args = RbacArgs {
            namespace: None,
            name: "trialnet".into(),
            user: None,
            group: None,
            service_account: ("ci".into(), "trialnet".into()),
            node_agent: false,
            nodes: false,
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
        let text = printed(|args| {
            args.attach = Some("chain".into());
            args.nodes = true;
        });
        assert!(
            text.contains("kind: ClusterRole\n") && text.contains("kind: Role\n"),
            "{text}"
        );
        assert!(!text.contains("statefulsets"), "{text}");
        let text = printed(|args| {
            args.attach = Some("chain".into());
            args.node_agent = true;
        });
        assert!(text.contains("namespaces") && text.contains("daemonsets"), "{text}");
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
