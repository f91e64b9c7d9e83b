//! The `dns` fault.

use trialnet_model::fault::dns::{DnsFault, DnsResult};

use super::prelude::*;

tables! {
    /// Makes the DNS lookups of nodes fail, or gives them a wrong answer. Kubernetes only.
    Dns "`dns`" = "answer" {
        /// What a lookup gets: "servfail", "timeout", or an IPv4 address.
        answer: String = required,
        /// The affected names, in which `*` matches any text. A name also matches with a domain appended. Default: all.
        names: Vec<At<String>>,
    }
}

inventory::submit!(FaultType {
    shared_keys: &["nodes", "pick", "for", "every", "times"],
    examples: &[r#"answer = "servfail", nodes = "validator-0", for = "5s""#],
    ..FaultType::new::<Dns>()
});

impl FaultTable for Dns {
    fn lower(&self, _: &FaultStep<'_>, out: &mut Reporter<'_>) -> Option<Lowered> {
        let answer = self.answer.as_ref()?;
        let result = match answer.as_str() {
            "servfail" => DnsResult::ServerFailure,
            "timeout" => DnsResult::Timeout,
            address if let Ok(address) = address.parse() => DnsResult::Address(address),
            _ => {
                let message = format!("invalid value \"{answer}\" for `answer`");
                let help = "write \"servfail\", \"timeout\", or an IPv4 address such as \"192.0.2.1\"";
                return out.reject(code::UNKNOWN_VALUE, &answer.at, message, "unknown answer", help);
            }
        };
        let mut names = vec!["*".to_owned()];
        if let Some(given) = &self.names {
            let invalid = given
                .iter()
                .find(|name| !name.split('.').all(is_label))
                .map(|name| &name.at);
            if let Some(at) = invalid.or(given.is_empty().then_some(&given.at)) {
                let help = "write names such as \"validator-1\" or \"*.example.com\", or omit the key for all names";
                return out.reject(code::BAD_NAME, at, "`names` must list DNS names", "not a name", help);
            }
            names = given.iter().map(|name| name.to_lowercase()).collect();
        }
        let description = format!(
            "answer DNS queries of {{targets}} for {} with {result}",
            names.join(", ")
        );
        Some(Lowered::new(Disruption::Dns(DnsFault { names, result }), description))
    }

    fn check(&self, step: &FaultStep<'_>, fault: &Fault, out: &mut Reporter<'_>) {
        if let Some(id) = step
            .timeline
            .active_fault_on(fault.targets.nodes(), |other| other.keyword == fault.keyword)
        {
            let message = format!("a node can have one DNS fault at a time, and `{id}` may still be active");
            out.report(
                code::UNSUPPORTED,
                step.span(),
                message,
                "overlapping DNS faults",
                "heal that fault first",
            );
        }
    }
}

fn is_label(label: &str) -> bool {
    (1..=63).contains(&label.len())
        && label
            .chars()
            .all(|char| char.is_ascii_alphanumeric() || "-_*".contains(char))
        && !label.contains("**")
}
