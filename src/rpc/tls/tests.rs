use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use trialnet_model::definition::query::{Operation, Request};
use trialnet_model::definition::spec::Addresses;
use trialnet_template::Variables;
use trialnet_template::tls::describe_certificate;
use trialnet_testutil::{HANG_GUARD, node_addresses};

use super::*;
use crate::Client;

const OWN_CA: Option<&str> = Some("{{ tls.ca }}");

/// Returns the variables of a network whose certificate is valid for `node.invalid` and 127.0.0.1.
fn variables(seed: u64) -> Variables {
    let mut addresses = Addresses::default();
    let node = node_addresses([127, 99, 0, 1].into(), "node.invalid");
    addresses.nodes.insert("validator-0".into(), node);
    let certificate = describe_certificate(&addresses, |name| Sha256::digest(format!("{seed} {name}")).into());
    Variables::default().with("tls", &certificate)
}

/// Answers one HTTPS request with `7`, using the certificate in `variables`.
fn serve_once(variables: &Variables) -> SocketAddr {
    let pem = |template| variables.render(template).unwrap().into_bytes();
    let certificate = CertificateDer::from_pem_slice(&pem("{{ tls.certificate }}")).unwrap();
    let key = PrivateKeyDer::from_pem_slice(&pem("{{ tls.private_key }}")).unwrap();
    let config = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate], key);
    let connection = ServerConnection::new(Arc::new(config.unwrap())).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        let mut stream = StreamOwned::new(connection, listener.accept()?.0);
        for line in BufReader::new(&mut stream).lines() {
            if line?.is_empty() {
                break;
            }
        }
        stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\n7")
    });
    address
}

fn request(ca: Option<&str>, server_name: Option<&str>) -> Request {
    let tls = Tls {
        ca: ca.map(str::to_owned),
        server_name: server_name.map(str::to_owned),
        insecure_skip_verify: false,
    };
    Request {
        tls: Some(Box::new(tls)),
        ..Request::get("rpc", "/")
    }
}

async fn send(request: &Request) -> Result<Value, RpcError> {
    let variables = variables(1);
    let connection = Client::default().connect(serve_once(&variables).into(), HANG_GUARD);
    connection.send(request, &variables).await
}

#[tokio::test]
async fn a_trusted_certificate_is_accepted_for_the_address_or_the_server_name() {
    assert_eq!(send(&request(OWN_CA, None)).await.unwrap(), 7);
    assert_eq!(send(&request(OWN_CA, Some("Node.invalid"))).await.unwrap(), 7);
}

#[tokio::test]
async fn an_unknown_certificate_is_accepted_only_if_the_request_opts_out() {
    let mut request = request(None, None);
    assert!(send(&request).await.unwrap_err().to_failure().0.is_infrastructure());
    request.tls.as_mut().unwrap().insecure_skip_verify = true;
    assert_eq!(send(&request).await.unwrap(), 7);
}

#[tokio::test]
async fn a_failed_verification_is_an_infrastructure_error_that_names_the_fix() {
    let other_ca = variables(2).render("{{ tls.ca }}").unwrap();
    let grpc = Operation::Grpc {
        method: "a.B/C".to_owned(),
        body: Value::Null,
        descriptors: None,
    };
    for (mut request, fix) in [
        (request(Some(&other_ca), None), "set `tls.ca`"),
        (request(Some("ca.pem"), None), "PEM format"),
        (request(OWN_CA, Some("other.invalid")), "set `tls.server_name`"),
        (request(OWN_CA, Some("127.0.0.2")), "not a DNS name"),
    ] {
        for operation in [request.operation.clone(), grpc.clone()] {
            request.operation = operation;
            let (cause, detail) = send(&request).await.unwrap_err().to_failure();
            assert!(
                cause.is_infrastructure() && detail.contains(fix),
                "{request}: {cause:?}: {detail}"
            );
        }
    }
}
