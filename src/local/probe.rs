//! Probes the links of a local run.

use trialnet_agent::net::link_probe::{self, LinkProbe};
use trialnet_agent::net::proxy::unknown_link;
use trialnet_model::definition::spec::Addresses;
use trialnet_model::error::InfraError;
use trialnet_model::fault::link::{LinkEvidence, LinkId, LinkProbeOptions};

use super::address::{link_source, port_address, probe_source};

/// Probes links independently of the local supervisor, which injects the faults.
///
/// # Errors
/// If one of `links` has no proxy in `addresses`.
pub(super) async fn links(
    addresses: &Addresses,
    links: &[LinkId],
    options: LinkProbeOptions,
) -> Result<Vec<LinkEvidence>, InfraError> {
    let mut routes = Vec::with_capacity(links.len());
    for link in links {
        let address = *addresses.links.get(link).ok_or_else(|| unknown_link(link))?;
        let listener = port_address(addresses, &link.to, &link.port)?;
        let from = addresses.nodes.get(&link.from).and_then(|from| link_source(from.ip));
        routes.push(LinkProbe {
            accepts: from.map(|from| (listener, from)),
            ..LinkProbe::new(link, address, listener.to_string(), &options)
        });
    }
    link_probe::probe_links(routes, probe_source, options.timeout).await
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use trialnet_model::Ms;

    use super::*;

    #[tokio::test]
    async fn an_unreserved_link_is_reported() {
        let link = LinkId {
            from: "a".into(),
            to: "b".into(),
            port: "p2p".to_owned(),
        };
        let error = links(&Addresses::default(), &[link], Ms(50).into()).await.unwrap_err();
        assert!(error.to_string().contains("a -> b (p2p)"), "{error}");
    }

    #[test]
    fn probes_have_a_source_of_their_own_only_in_a_slot() {
        let address = |text: &str| text.parse::<SocketAddr>().unwrap();
        assert_eq!(probe_source(address("127.0.0.1:5")), None);
        assert_eq!(
            probe_source(address("127.9.3.1:5")),
            Some(std::net::IpAddr::from([127, 9, 0, 255]))
        );
    }
}
