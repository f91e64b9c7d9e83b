//! `trialnet rbac`: prints the RBAC role that runs need, for a cluster administrator to apply.

use trialnet_kubernetes::access;
use trialnet_kubernetes::access::{Permission, RoleOptions, RoleSubject};
use trialnet_model::PullSecret;
use trialnet_report::ui::Ui;

use super::RbacArgs;
use crate::exit;

/// Prints the role and its binding.
#[must_use]
pub fn run(args: &RbacArgs, ui: &Ui) -> u8 {
    let RbacArgs {
        name,
        user,
        group,
        service_account,
        node_agent,
        nodes,
        attach,
        pull_secrets,
    } = args;
    let subject = match (user, group) {
        (Some(user), _) => RoleSubject::User(user.clone()),
        (None, Some(group)) => RoleSubject::Group(group.clone()),
        (None, None) => {
            let (namespace, name) = service_account;
            RoleSubject::ServiceAccount(namespace.clone(), name.clone())
        }
    };
    let attached_agents = *node_agent && attach.is_some();
    let more = [
        (*node_agent, access::NODE_AGENTS),
        (attached_agents, access::ATTACH_AGENTS),
        (*nodes, access::KUBE_NODES),
    ];
    let more: Vec<&[Permission]> = (more.into_iter())
        .filter_map(|(enabled, needs)| enabled.then_some(needs))
        .collect();
    let runs = RoleOptions {
        attach: attach.as_deref(),
        extra: &more,
        pull_secrets,
    };
    let objects = access::role(name, &subject, runs);
    let documents: Result<Vec<_>, _> = objects.iter().map(serde_saphyr::to_string).collect();
    match documents {
        Ok(documents) => {
            ui.out(&documents.join("---\n"));
            exit::PASSED
        }
        Err(error) => {
            ui.error(&error, None);
            exit::INTERNAL_ERROR
        }
    }
}

/// Parses a service account: `NAMESPACE/NAME`.
pub(super) fn parse_service_account(text: &str) -> Result<(String, String), String> {
    match text.split_once('/') {
        Some((namespace, name)) if !namespace.is_empty() && !name.is_empty() && !name.contains('/') => {
            Ok((namespace.to_owned(), name.to_owned()))
        }
        _ => Err("expected NAMESPACE/NAME".to_owned()),
    }
}

/// Parses a Secret reference: `[NAMESPACE/]NAME`.
pub(super) fn parse_pull_secret(text: &str) -> Result<PullSecret, String> {
    let secret = PullSecret::of(text);
    if secret.namespace.is_empty() || secret.name.is_empty() || secret.name.contains('/') {
        return Err("expected NAMESPACE/NAME, or NAME for the `default` namespace".to_owned());
    }
    Ok(secret)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn printed(change: impl FnOnce(&mut RbacArgs)) -> String {
        let (ui, captured) = Ui::memory();
        let mut args = RbacArgs {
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
        assert_eq!(run(&args, &ui), exit::PASSED);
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
