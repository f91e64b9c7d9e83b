//! Refuses to start programs that would open unauthenticated ports to other hosts.

use std::net::IpAddr;

use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use trialnet_model::error::{Context as _, InfraCode, InfraError};

/// Checks that `components`, which listen on all addresses, can be reached only from this host.
///
/// # Errors
/// `infra/exposed` if there is such a component, and the host has an address other than a loopback one.
pub(crate) fn check(components: &[String]) -> Result<(), InfraError> {
    if components.is_empty() {
        return Ok(());
    }
    let interfaces = getifaddrs().context(InfraCode::Exposed, "cannot list the addresses of this host")?;
    for interface in interfaces {
        if let Some(address) = ip_address(&interface)
            && !address.is_loopback()
        {
            let message = format!(
                "the components {} listen on all addresses without authentication, so other hosts could reach them \
                 at {address}",
                components.join(", ")
            );
            let help = "use `--backend kubernetes`, or a network namespace: \
                        `unshare -rn sh -c 'ip link set lo up && trialnet run FILE'`";
            return Err(InfraError::new(InfraCode::Exposed, message).with_help(help));
        }
    }
    Ok(())
}

fn ip_address(interface: &InterfaceAddress) -> Option<IpAddr> {
    let address = interface.address.as_ref()?;
    if let Some(v4) = address.as_sockaddr_in() {
        return Some(v4.ip().into());
    }
    Some(address.as_sockaddr_in6()?.ip().into())
}
