//! The template variable `tls`: a certificate for all addresses of a network, with its key and its issuer.
//!
//! `rcgen` would do this in fewer lines, but needs C code, which the static agent must not have.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use der::asn1::{BitString, Ia5String, OctetString, OctetStringRef, UtcTime};
use der::oid::db::{rfc5912, rfc8410};
use der::pem::{self, LineEnding};
use der::{DateTime, Encode, Sequence};
use ed25519_consensus::SigningKey;
use p256::ecdsa::signature::Signer as _;
use p256::pkcs8::{AssociatedOid, EncodePrivateKey as _, PrivateKeyInfoRef};
use serde_json::{Value, json};
use trialnet_model::definition::spec::Addresses;
use x509_cert::Version;
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, SubjectAltName};
use x509_cert::name::Name;
use x509_cert::spki::{AlgorithmIdentifierOwned, AlgorithmIdentifierRef, SubjectPublicKeyInfoOwned};
use x509_cert::time::{Time, Validity};

/// The common name of the certificate authority.
const ISSUER: &str = "trialnet CA";
/// The common name of the certificate that the nodes share.
const SUBJECT: &str = "trialnet node";

/// Returns `ca`, `certificate` and `private_key` in PEM format. The certificate is valid for `localhost`, and for each
/// host name and IP address in `addresses`. `derive_secret` returns the private key for a common name.
pub fn describe_certificate(addresses: &Addresses, derive_secret: impl Fn(&str) -> [u8; 32]) -> Value {
    let issuer = SigningKey::from(derive_secret(ISSUER));
    let key = SigningKey::from(derive_secret(SUBJECT));
    encode_certificate(addresses, &issuer, &key).expect("every field has a valid encoding")
}

fn encode_certificate(addresses: &Addresses, issuer: &SigningKey, key: &SigningKey) -> der::Result<Value> {
    let ca = issue((ISSUER, issuer), 1, (ISSUER, issuer), basic_constraints(true)?)?;
    let names = to_extension(&list_names(addresses), false)?;
    let certificate = issue((ISSUER, issuer), 2, (SUBJECT, key), names)?;
    // RFC 8410, section 7.
    let private = OctetStringRef::new(key.as_bytes())?.to_der()?;
    let algorithm = AlgorithmIdentifierRef {
        oid: rfc8410::ID_ED_25519,
        parameters: None,
    };
    let private = PrivateKeyInfoRef::new(algorithm, OctetStringRef::new(&private)?);
    Ok(json!({
        "ca": encode_pem("CERTIFICATE", &ca)?,
        "certificate": encode_pem("CERTIFICATE", &certificate)?,
        "private_key": encode_pem("PRIVATE KEY", &private.to_der()?)?,
    }))
}

/// Returns `certificate` and `private_key` in PEM format, and the certificate's `der` encoding in hex. Equal keys give
/// equal certificates (RFC 6979).
pub(crate) fn describe_self_signed(key: &p256::ecdsa::SigningKey) -> [(&'static str, String); 3] {
    encode_self_signed(key).expect("every field has a valid encoding")
}

fn encode_self_signed(key: &p256::ecdsa::SigningKey) -> p256::pkcs8::Result<[(&'static str, String); 3]> {
    let certificate = issue((SUBJECT, key), 1, (SUBJECT, key), basic_constraints(false)?)?;
    let private_key = p256::SecretKey::from(key).to_pkcs8_der()?;
    Ok([
        ("certificate", encode_pem("CERTIFICATE", &certificate)?),
        ("private_key", encode_pem("PRIVATE KEY", private_key.as_bytes())?),
        ("der", hex::encode(certificate)),
    ])
}

/// Returns `localhost`, and the host names and IP addresses of the nodes and their proxies.
fn list_names(addresses: &Addresses) -> SubjectAltName {
    let mut hosts = BTreeSet::from(["localhost".to_owned(), Ipv4Addr::LOCALHOST.to_string()]);
    hosts.extend(addresses.links.values().map(|proxy| proxy.ip().to_string()));
    for node in addresses.nodes.values() {
        hosts.insert(node.host.clone());
        hosts.extend(node.advertised.values().map(|proxy| proxy.ip().to_string()));
    }
    let names = hosts.iter().filter_map(|host| match host.parse::<IpAddr>() {
        Ok(ip) => Some(ip.into()),
        Err(_) => Ia5String::new(host).ok().map(GeneralName::DnsName),
    });
    SubjectAltName(names.collect())
}

/// A private key that can sign certificates.
trait CertificateKey {
    const SIGNATURE_ALGORITHM: AlgorithmIdentifierOwned;
    fn describe_public_key(&self) -> der::Result<SubjectPublicKeyInfoOwned>;
    fn signature_of(&self, message: &[u8]) -> Vec<u8>;
}

impl CertificateKey for SigningKey {
    const SIGNATURE_ALGORITHM: AlgorithmIdentifierOwned = AlgorithmIdentifierOwned {
        oid: rfc8410::ID_ED_25519,
        parameters: None,
    };

    fn describe_public_key(&self) -> der::Result<SubjectPublicKeyInfoOwned> {
        Ok(SubjectPublicKeyInfoOwned {
            algorithm: Self::SIGNATURE_ALGORITHM,
            subject_public_key: BitString::from_bytes(self.verification_key().as_bytes())?,
        })
    }

    fn signature_of(&self, message: &[u8]) -> Vec<u8> {
        self.sign(message).to_bytes().to_vec()
    }
}

impl CertificateKey for p256::ecdsa::SigningKey {
    const SIGNATURE_ALGORITHM: AlgorithmIdentifierOwned = AlgorithmIdentifierOwned {
        oid: rfc5912::ECDSA_WITH_SHA_256,
        parameters: None,
    };

    fn describe_public_key(&self) -> der::Result<SubjectPublicKeyInfoOwned> {
        Ok(SubjectPublicKeyInfoOwned {
            algorithm: AlgorithmIdentifierOwned {
                oid: rfc5912::ID_EC_PUBLIC_KEY,
                parameters: Some(rfc5912::SECP_256_R_1.into()),
            },
            subject_public_key: BitString::from_bytes(self.verifying_key().to_sec1_point(false).as_bytes())?,
        })
    }

    fn signature_of(&self, message: &[u8]) -> Vec<u8> {
        let signature: p256::ecdsa::Signature = self.sign(message);
        signature.to_der().as_bytes().to_vec()
    }
}

/// The signed part of a certificate (RFC 5280, section 4.1). The type in `x509_cert` has private fields, and its
/// builder cannot sign with `ed25519_consensus`.
#[derive(Sequence)]
struct TbsCertificate {
    #[asn1(context_specific = "0")]
    version: Version,
    serial_number: u8,
    signature: AlgorithmIdentifierOwned,
    issuer: Name,
    validity: Validity,
    subject: Name,
    subject_public_key_info: SubjectPublicKeyInfoOwned,
    #[asn1(context_specific = "3")]
    extensions: Vec<Extension>,
}

#[derive(Sequence)]
struct Certificate {
    tbs_certificate: TbsCertificate,
    signature_algorithm: AlgorithmIdentifierOwned,
    signature: BitString,
}

/// Returns the DER encoding of a certificate that never expires, for the key of `subject`.
fn issue<K: CertificateKey>(
    (issuer, issuer_key): (&str, &K),
    serial: u8,
    (subject, key): (&str, &K),
    extension: Extension,
) -> der::Result<Vec<u8>> {
    let not_before = UtcTime::from_date_time(DateTime::new(2000, 1, 1, 0, 0, 0)?)?;
    let tbs_certificate = TbsCertificate {
        version: Version::V3,
        serial_number: serial,
        signature: K::SIGNATURE_ALGORITHM,
        issuer: format!("CN={issuer}").parse()?,
        validity: Validity::new(not_before.into(), Time::INFINITY),
        subject: format!("CN={subject}").parse()?,
        subject_public_key_info: key.describe_public_key()?,
        extensions: vec![extension],
    };
    let certificate = Certificate {
        signature: BitString::from_bytes(&issuer_key.signature_of(&tbs_certificate.to_der()?))?,
        signature_algorithm: K::SIGNATURE_ALGORITHM,
        tbs_certificate,
    };
    certificate.to_der()
}

/// Returns the extension that says whether a certificate is that of a certificate authority.
fn basic_constraints(ca: bool) -> der::Result<Extension> {
    let path_len_constraint = None;
    to_extension(
        &BasicConstraints {
            ca,
            path_len_constraint,
        },
        true,
    )
}

fn to_extension<T: AssociatedOid + Encode>(value: &T, critical: bool) -> der::Result<Extension> {
    Ok(Extension {
        extn_id: T::OID,
        critical,
        extn_value: OctetString::new(value.to_der()?)?,
    })
}

fn encode_pem(label: &str, der: &[u8]) -> der::Result<String> {
    Ok(pem::encode_string(label, LineEnding::LF, der)?)
}

#[cfg(test)]
mod tests {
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
                from: name.clone(),
                to: "node-1".into(),
                port: "p2p".into(),
            };
            addresses.links.insert(link, ([127, 77, 0, number], 26656).into());
            let ip = IpAddr::from([127, 99, 0, number]);
            addresses.nodes.insert(name, node_addresses(ip, &ip.to_string()));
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
