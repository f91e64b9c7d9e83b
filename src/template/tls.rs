//! The template variable `tls`: a certificate for all addresses of a network, with its key and its issuer.
//!
//! Equal keys must always give the same bytes, because a node's ID can be the hash of its certificate.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use p256::ecdsa::signature::Signer as _;
use p256::pkcs8::EncodePrivateKey as _;
use pem::{EncodeConfig, LineEnding, Pem};
use rcgen::{CertificateParams, CustomExtension, DnType, Issuer, SanType, SignatureAlgorithm, date_time_ymd};
use serde_json::{Value, json};
use trialnet_model::definition::spec::Addresses;

/// The common name of the certificate authority.
const ISSUER: &str = "trialnet CA";
/// The common name of the certificate that the nodes share.
const SUBJECT: &str = "trialnet node";
const ENCODABLE: &str = "every field has a valid encoding";
/// The bytes that precede an Ed25519 key in its PKCS #8 encoding (RFC 8410, section 10.3).
const ED25519_PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// Returns `ca`, `certificate` and `private_key` in PEM format. The certificate is valid for `localhost`, and for each
/// host name and IP address in `addresses`. `derive_secret` returns the private key for a common name.
pub fn describe_certificate(addresses: &Addresses, derive_secret: impl Fn(&str) -> [u8; 32]) -> Value {
    let issuer_key = Key::ed25519(derive_secret(ISSUER));
    let mut ca = parameters(ISSUER, 1);
    ca.custom_extensions.push(basic_constraints(true));

    let secret = derive_secret(SUBJECT);
    let mut node = parameters(SUBJECT, 2);
    node.subject_alt_names = list_names(addresses);
    let certificate = node.signed_by(&Key::ed25519(secret), &Issuer::from_params(&ca, &issuer_key));
    json!({
        "ca": encode_pem("CERTIFICATE", ca.self_signed(&issuer_key).expect(ENCODABLE).der()),
        "certificate": encode_pem("CERTIFICATE", certificate.expect(ENCODABLE).der()),
        "private_key": encode_pem("PRIVATE KEY", &[ED25519_PKCS8_PREFIX, &secret].concat()),
    })
}

/// Returns `certificate` and `private_key` in PEM format, and the certificate's `der` encoding in hex. Equal keys give
/// equal certificates (RFC 6979).
pub(crate) fn describe_self_signed(key: &p256::ecdsa::SigningKey) -> [(&'static str, String); 3] {
    let mut node = parameters(SUBJECT, 1);
    node.custom_extensions.push(basic_constraints(false));
    let certificate = node.self_signed(&Key::p256(key.clone())).expect(ENCODABLE);
    let private_key = p256::SecretKey::from(key).to_pkcs8_der().expect(ENCODABLE);
    [
        ("certificate", encode_pem("CERTIFICATE", certificate.der())),
        ("private_key", encode_pem("PRIVATE KEY", private_key.as_bytes())),
        ("der", hex::encode(certificate.der())),
    ]
}

/// Returns the parameters of a certificate that never expires.
fn parameters(common_name: &str, serial: u64) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name.push(DnType::CommonName, common_name);
    parameters.serial_number = Some(serial.into());
    parameters.not_before = date_time_ymd(2000, 1, 1);
    // The last second of that day means "no expiration date" (RFC 5280, section 4.1.2.5).
    parameters.not_after = date_time_ymd(9999, 12, 31) + Duration::from_secs(86_399);
    parameters
}

/// Returns the extension that says whether a certificate is that of a certificate authority (RFC 5280, section
/// 4.2.1.9). `rcgen::IsCa` would also add a key identifier, and so change the certificates.
fn basic_constraints(is_ca: bool) -> CustomExtension {
    // A DER sequence that holds `TRUE` or is empty.
    let content: &[u8] = if is_ca { b"\x30\x03\x01\x01\xff" } else { b"\x30\x00" };
    let mut extension = CustomExtension::from_oid_content(&[2, 5, 29, 19], content.to_vec());
    extension.set_criticality(true);
    extension
}

/// Returns `localhost`, and the host names and IP addresses of the nodes and their proxies.
fn list_names(addresses: &Addresses) -> Vec<SanType> {
    let mut hosts = BTreeSet::from(["localhost".to_owned(), Ipv4Addr::LOCALHOST.to_string()]);
    hosts.extend(addresses.links.values().map(|proxy| proxy.ip().to_string()));
    for node in addresses.nodes.values() {
        hosts.insert(node.host.clone());
        hosts.extend(node.advertised.values().map(|proxy| proxy.ip().to_string()));
    }
    let names = hosts.into_iter().filter_map(|host| match host.parse() {
        Ok(ip) => Some(SanType::IpAddress(ip)),
        Err(_) => host.try_into().ok().map(SanType::DnsName),
    });
    names.collect()
}

fn encode_pem(label: &str, der: &[u8]) -> String {
    let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
    pem::encode_config(&Pem::new(label, der), config)
}

/// A private key with its encoded public key. The keys of `rcgen` need C code.
enum Key {
    Ed25519(ed25519_consensus::SigningKey, [u8; 32]),
    P256(p256::ecdsa::SigningKey, p256::Sec1Point),
}

impl Key {
    fn ed25519(secret: [u8; 32]) -> Self {
        let key = ed25519_consensus::SigningKey::from(secret);
        let public_key = key.verification_key().to_bytes();
        Self::Ed25519(key, public_key)
    }

    fn p256(key: p256::ecdsa::SigningKey) -> Self {
        let public_key = key.verifying_key().to_sec1_point(false);
        Self::P256(key, public_key)
    }
}

impl rcgen::PublicKeyData for Key {
    fn der_bytes(&self) -> &[u8] {
        match self {
            Self::Ed25519(_, public_key) => public_key,
            Self::P256(_, public_key) => public_key.as_bytes(),
        }
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        match self {
            Self::Ed25519(..) => &rcgen::PKCS_ED25519,
            Self::P256(..) => &rcgen::PKCS_ECDSA_P256_SHA256,
        }
    }
}

impl rcgen::SigningKey for Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        match self {
            Self::Ed25519(key, _) => Ok(key.sign(message).to_bytes().to_vec()),
            Self::P256(key, _) => {
                let signature: p256::ecdsa::Signature = key.sign(message);
                Ok(signature.to_der().as_bytes().to_vec())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;
    use std::sync::Arc;

    use rustls::client::WebPkiServerVerifier;
    use rustls::client::danger::ServerCertVerifier as _;
    use rustls::pki_types::pem::PemObject as _;
    use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
    use sha2::Digest as _;
    use trialnet_model::fault::link::LinkId;
    use trialnet_testutil::node_addresses;

    use super::*;

    /// Returns the addresses of nodes that each dial the first one through a proxy.
    fn twelve_nodes() -> Addresses {
        let mut addresses = Addresses::default();
        for number in 1..=12 {
            let name = format!("node-{number}");
            let link = LinkId {
                from: name.clone().into(),
                to: "node-1".into(),
                port: "p2p".into(),
            };
            addresses.links.insert(link, ([127, 77, 0, number], 26656).into());
            let ip = IpAddr::from([127, 99, 0, number]);
            addresses.nodes.insert(name.into(), node_addresses(ip, &ip.to_string()));
        }
        addresses
    }

    #[test]
    fn a_self_signed_certificate_matches_its_key() {
        let key = p256::ecdsa::SigningKey::from_slice(&[7; 32]).unwrap();
        let [(_, pem), _, (_, der)] = describe_self_signed(&key);
        let certificate = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        assert_eq!(hex::encode(&certificate), der);
        let parsed = rustls::server::ParsedCertificate::try_from(&certificate).unwrap();
        let public_key = key.verifying_key().to_sec1_point(false);
        assert!(parsed.subject_public_key_info().ends_with(public_key.as_bytes()));
    }

    #[test]
    fn the_certificate_is_valid_for_the_addresses_of_the_network_only() {
        let addresses = twelve_nodes();
        let tls = describe_certificate(&addresses, |name| sha2::Sha256::digest(name).into());
        let pem = |name: &str| tls[name].as_str().unwrap().as_bytes();
        let certificate = CertificateDer::from_pem_slice(pem("certificate")).unwrap();
        let mut roots = rustls::RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(pem("ca")).unwrap()).unwrap();
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let key = PrivateKeyDer::from_pem_slice(pem("private_key")).unwrap();
        rustls::sign::CertifiedKey::from_der(vec![certificate.clone()], key, &provider).unwrap();

        let verifier = WebPkiServerVerifier::builder_with_provider(roots.into(), provider);
        let verifier = verifier.build().unwrap();
        let is_valid = |host: &str| {
            let name = ServerName::try_from(host).unwrap();
            (verifier.verify_server_cert(&certificate, &[], &name, &[], UnixTime::now())).is_ok()
        };
        assert!(addresses.links.values().all(|proxy| is_valid(&proxy.ip().to_string())));
        assert!(addresses.nodes.values().all(|node| is_valid(&node.host)));
        assert!(is_valid("localhost") && !is_valid("example.org"));
    }
}
