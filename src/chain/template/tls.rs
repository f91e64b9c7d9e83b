//! The template variable `tls`: a certificate for all addresses of a network, with its key and its issuer.
//!
//! The certificates are encoded here because the usual libraries need C code, which the static agent must not have.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ed25519_consensus::SigningKey;
use p256::ecdsa::signature::Signer as _;
use serde_json::{Value, json};
use trialnet_model::KeySeed;
use trialnet_model::definition::spec::Addresses;

use crate::keys::{Purpose, secret};

// The tags of DER (X.690).
const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
const OCTET_STRING: u8 = 0x04;
const OID: u8 = 0x06;
const UTF8_STRING: u8 = 0x0c;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
// The tags of a certificate's optional fields and alternative names (RFC 5280).
const VERSION: u8 = 0xa0;
const EXTENSIONS: u8 = 0xa3;
const DNS_NAME: u8 = 0x82;
const IP_ADDRESS: u8 = 0x87;

const TRUE: &[u8] = &[0x01, 1, 0xff];
/// The algorithm identifier of Ed25519 (RFC 8410).
const ED25519: &[u8] = &[SEQUENCE, 5, OID, 3, 0x2b, 0x65, 0x70];
/// The algorithm identifiers of a P-256 key (RFC 5480), and of an ECDSA signature with SHA-256 (RFC 5758).
const P256: &[u8] = b"\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07";
const ECDSA_SHA256: &[u8] = b"\x30\x0a\x06\x08\x2a\x86\x48\xce\x3d\x04\x03\x02";
const COMMON_NAME: &[u8] = &[OID, 3, 0x55, 4, 3];
const SUBJECT_ALT_NAME: &[u8] = &[OID, 3, 0x55, 0x1d, 17];
const BASIC_CONSTRAINTS: &[u8] = &[OID, 3, 0x55, 0x1d, 19];

/// The common name of the certificate authority.
const ISSUER: &str = "trialnet CA";
/// The common name of the certificate that the nodes share.
const SUBJECT: &str = "trialnet node";

/// Returns `ca`, `certificate` and `private_key` in PEM format. The certificate is valid for `localhost`, and for each
/// host name and IP address in `addresses`.
pub(super) fn describe_certificate(seed: KeySeed, addresses: &Addresses) -> Value {
    let nodes = || addresses.nodes.values();
    let proxies = (addresses.links.values()).chain(nodes().flat_map(|node| node.advertised.values()));
    let ips = proxies
        .map(std::net::SocketAddr::ip)
        .chain([Ipv4Addr::LOCALHOST.into()]);
    let hosts = nodes().map(|node| node.host.clone()).chain(["localhost".to_owned()]);
    let hosts: BTreeSet<String> = hosts.chain(ips.map(|ip| ip.to_string())).collect();
    let names = hosts.iter().flat_map(|host| match host.parse::<IpAddr>() {
        Ok(IpAddr::V4(ip)) => encode(IP_ADDRESS, &[&ip.octets()]),
        Ok(IpAddr::V6(ip)) => encode(IP_ADDRESS, &[&ip.octets()]),
        Err(_) => encode(DNS_NAME, &[host.as_bytes()]),
    });
    let names = encode(OCTET_STRING, &[&encode(SEQUENCE, &[&names.collect::<Vec<u8>>()])]);
    let is_ca = encode(OCTET_STRING, &[&encode(SEQUENCE, &[TRUE])]);
    let [issuer, key] = [ISSUER, SUBJECT].map(|name| SigningKey::from(secret(seed, Purpose::Node, name)));
    let ca = issue(
        (ISSUER, &issuer),
        1,
        (ISSUER, &issuer),
        &[BASIC_CONSTRAINTS, TRUE, &is_ca],
    );
    let certificate = issue((ISSUER, &issuer), 2, (SUBJECT, &key), &[SUBJECT_ALT_NAME, &names]);
    let private = encode(OCTET_STRING, &[&encode(OCTET_STRING, &[key.as_bytes()])]);
    let pkcs8 = encode(SEQUENCE, &[&[INTEGER, 1, 0], ED25519, &private]);
    json!({
        "ca": encode_pem("CERTIFICATE", &ca),
        "certificate": encode_pem("CERTIFICATE", &certificate),
        "private_key": encode_pem("PRIVATE KEY", &pkcs8),
    })
}

/// Returns `certificate` and `private_key` in PEM format, and the certificate's `der` encoding in hex. Equal keys give
/// equal certificates (RFC 6979).
pub(super) fn describe_self_signed(key: &p256::ecdsa::SigningKey) -> [(&'static str, String); 3] {
    let is_leaf = encode(OCTET_STRING, &[&encode(SEQUENCE, &[])]);
    let certificate = issue((SUBJECT, key), 1, (SUBJECT, key), &[BASIC_CONSTRAINTS, TRUE, &is_leaf]);
    // RFC 5915.
    let private = encode(SEQUENCE, &[&[INTEGER, 1, 1], &encode(OCTET_STRING, &[&key.to_bytes()])]);
    let pkcs8 = encode(SEQUENCE, &[&[INTEGER, 1, 0], P256, &encode(OCTET_STRING, &[&private])]);
    [
        ("certificate", encode_pem("CERTIFICATE", &certificate)),
        ("private_key", encode_pem("PRIVATE KEY", &pkcs8)),
        ("der", hex::encode(certificate)),
    ]
}

/// A private key that can sign certificates.
trait CertificateKey {
    const KEY_ALGORITHM: &[u8];
    const SIGNATURE_ALGORITHM: &[u8];
    fn public_bytes(&self) -> Vec<u8>;
    fn signature_of(&self, message: &[u8]) -> Vec<u8>;
}

impl CertificateKey for SigningKey {
    const KEY_ALGORITHM: &[u8] = ED25519;
    const SIGNATURE_ALGORITHM: &[u8] = ED25519;

    fn public_bytes(&self) -> Vec<u8> {
        self.verification_key().as_bytes().to_vec()
    }

    fn signature_of(&self, message: &[u8]) -> Vec<u8> {
        self.sign(message).to_bytes().to_vec()
    }
}

impl CertificateKey for p256::ecdsa::SigningKey {
    const KEY_ALGORITHM: &[u8] = P256;
    const SIGNATURE_ALGORITHM: &[u8] = ECDSA_SHA256;

    fn public_bytes(&self) -> Vec<u8> {
        self.verifying_key().to_encoded_point(false).as_bytes().to_vec()
    }

    fn signature_of(&self, message: &[u8]) -> Vec<u8> {
        let signature: p256::ecdsa::Signature = self.sign(message);
        signature.to_der().as_bytes().to_vec()
    }
}

/// Returns an X.509 certificate that never expires, for the key of `subject`, with the fields of one `extension`.
fn issue<K: CertificateKey>(
    (issuer, issuer_key): (&str, &K),
    serial: u8,
    (subject, key): (&str, &K),
    extension: &[&[u8]],
) -> Vec<u8> {
    let encode_name = |name: &str| {
        let attribute = encode(SEQUENCE, &[COMMON_NAME, &encode(UTF8_STRING, &[name.as_bytes()])]);
        encode(SEQUENCE, &[&encode(SET, &[&attribute])])
    };
    // The first byte of a bit string is the number of unused bits.
    let encode_bits = |bytes: &[u8]| encode(BIT_STRING, &[&[0], bytes]);
    let not_before = encode(UTC_TIME, &[b"000101000000Z"]);
    let not_after = encode(GENERALIZED_TIME, &[b"99991231235959Z"]);
    let fields: [&[u8]; 8] = [
        &[VERSION, 3, INTEGER, 1, 2],
        &[INTEGER, 1, serial],
        K::SIGNATURE_ALGORITHM,
        &encode_name(issuer),
        &encode(SEQUENCE, &[&not_before, &not_after]),
        &encode_name(subject),
        &encode(SEQUENCE, &[K::KEY_ALGORITHM, &encode_bits(&key.public_bytes())]),
        &encode(EXTENSIONS, &[&encode(SEQUENCE, &[&encode(SEQUENCE, extension)])]),
    ];
    let signed = encode(SEQUENCE, &fields);
    let signature = encode_bits(&issuer_key.signature_of(&signed));
    encode(SEQUENCE, &[&signed, K::SIGNATURE_ALGORITHM, &signature])
}

/// Encodes a DER value whose content is the concatenation of `parts`.
fn encode(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let length = if let Ok(short @ ..0x80) = u8::try_from(content.len()) {
        vec![short]
    } else {
        let digits = content.len().to_be_bytes().into_iter().skip_while(|byte| *byte == 0);
        let count = digits.clone().map(|_| 1).sum::<u8>();
        std::iter::once(0x80 | count).chain(digits).collect()
    };
    [vec![tag], length, content].concat()
}

fn encode_pem(label: &str, der: &[u8]) -> String {
    let lines: Vec<String> = der.chunks(48).map(|line| BASE64.encode(line)).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}

#[cfg(test)]
#[cfg(feature = "tls")]
mod tests {
    use std::sync::Arc;

    use rustls::client::WebPkiServerVerifier;
    use rustls::client::danger::ServerCertVerifier as _;
    use rustls::pki_types::pem::PemObject as _;
    use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};

    use super::*;
    use crate::sample::{addresses, plan};

    #[test]
    fn a_self_signed_certificate_matches_its_key() {
        let key = p256::ecdsa::SigningKey::from_slice(&[7; 32]).unwrap();
        let [(_, pem), _, (_, der)] = describe_self_signed(&key);
        let certificate = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        assert_eq!(hex::encode(&certificate), der);
        let parsed = rustls::server::ParsedCertificate::try_from(&certificate).unwrap();
        assert!(parsed.subject_public_key_info().ends_with(&key.public_bytes()));
    }

    #[test]
    fn the_certificate_is_valid_for_the_addresses_of_the_network_only() {
        let addresses = addresses(&plan("devnode", 12, 0));
        let tls = describe_certificate(KeySeed::Public(1), &addresses);
        let pem = |name: &str| tls[name].as_str().unwrap().as_bytes();
        let certificate = CertificateDer::from_pem_slice(pem("certificate")).unwrap();
        let mut roots = rustls::RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(pem("ca")).unwrap()).unwrap();
        let provider = Arc::new(rustls::crypto::ring::default_provider());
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
