use std::time::{Duration, SystemTime};

use overlay_api::model::Seconds;
use rustls::pki_types::CertificateDer;

use super::*;

const NODE: NodeId = NodeId::from_bytes([7; 16]);
const HOUR: Seconds = Seconds(3600);

fn identity(authority: &Authority, manager: bool) -> Identity {
    let request = CertificateRequest::new(NODE).unwrap();
    let signed = authority.sign(request.csr(), NODE, manager, HOUR).unwrap();
    request.complete(signed.chain, authority.cert().to_owned()).unwrap()
}

#[test]
fn a_certificate_names_its_node_and_role() {
    let authority = Authority::new("test").unwrap();
    for manager in [false, true] {
        let identity = identity(&authority, manager);
        assert_eq!(identity.chain.matches("BEGIN CERTIFICATE").count(), 2);
        let certificate = identity.certificate().unwrap();
        assert_eq!((certificate.node, certificate.manager), (NODE, manager));
        let left = certificate.expires_at.duration_since(SystemTime::now()).unwrap();
        assert!(left <= Duration::from_secs(3600), "{left:?}");
        assert!(!format!("{identity:?}{authority:?}").contains("PRIVATE"));
    }
}

#[test]
fn the_issuer_of_a_certificate_is_found() {
    let [first, second] = [(); 2].map(|()| Authority::new("test").unwrap());
    let certificate = identity(&second, false).certificate().unwrap();
    assert_eq!(certificate.find_issuer([first.cert(), second.cert()].into_iter()), Some(second.cert()));
    assert_eq!(certificate.find_issuer([first.cert()].into_iter()), None);
}

#[test]
fn a_ca_certificate_does_not_identify_a_node() {
    let authority = Authority::new("test").unwrap();
    assert_eq!(
        NodeCertificate::parse(&CertificateDer::from_pem_slice(authority.cert().as_bytes()).unwrap()),
        None
    );
}

#[test]
fn malformed_requests_and_those_of_other_nodes_are_not_signed() {
    let authority = Authority::new("test").unwrap();
    let request = CertificateRequest::new(NodeId::from_bytes([8; 16])).unwrap();
    let outcome = authority.sign(request.csr(), NODE, false, HOUR);
    assert!(matches!(outcome, Err(IdentityError::NotTheNode { expected: NODE })));
    for nonsense in [
        "",
        "x",
        authority.cert(),
        "-----BEGIN CERTIFICATE REQUEST-----\nAAAA\n-----END CERTIFICATE REQUEST-----\n",
    ] {
        assert!(authority.sign(nonsense, NODE, false, HOUR).is_err(), "{nonsense}");
    }
}

#[test]
fn a_certificate_does_not_match_the_key_of_another_request() {
    let authority = Authority::new("test").unwrap();
    let signed = authority.sign(CertificateRequest::new(NODE).unwrap().csr(), NODE, false, HOUR).unwrap();
    let other = CertificateRequest::new(NODE).unwrap();
    assert!(other.complete(signed.chain, authority.cert().to_owned()).is_err());
}

mod connections;
