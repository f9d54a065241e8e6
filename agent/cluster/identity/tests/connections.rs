//! TLS handshakes between two members, over a stream in memory.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use overlay_api::model::Level;
use overlay_core::cluster::intent::{CaKeys, Cluster, GossipKeys, Intent};
use rcgen::{CertificateParams, Issuer, KeyPair};
use rustls::pki_types::ServerName;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::*;
use crate::identity::provider::provider;

fn credentials(authority: &Authority, n: u8, manager: bool) -> Arc<Credentials> {
    let node = NodeId::from_bytes([n; 16]);
    let request = CertificateRequest::new(node).unwrap();
    let signed = authority.sign(request.csr(), node, manager, HOUR).unwrap();
    Credentials::new(request.complete(signed.chain, authority.cert().to_owned()).unwrap()).unwrap()
}

/// Connects two members. Returns the certificate that the client got from the server, and the one that the server got
/// from the client, or why either side refused the connection.
async fn connect(
    client: &Credentials,
    server: &Credentials,
    name: ServerName<'static>,
) -> (io::Result<NodeCertificate>, io::Result<NodeCertificate>) {
    let (near, far) = tokio::io::duplex(1 << 16);
    let connector = TlsConnector::from(client.client_config());
    let acceptor = TlsAcceptor::from(server.server_config(ClientCertificate::Required));
    let (connected, accepted) = tokio::join!(connector.connect(name, near), acceptor.accept(far));
    let shown = |certificates: Option<&[CertificateDer<'_>]>| {
        NodeCertificate::parse(&certificates.unwrap()[0]).unwrap()
    };
    (
        connected.map(|stream| shown(stream.get_ref().1.peer_certificates())),
        accepted.map(|stream| shown(stream.get_ref().1.peer_certificates())),
    )
}

#[test]
fn gossip_shows_the_former_certificate_while_its_ca_is_trusted() {
    let [old, new] = [(); 2].map(|()| Authority::new("test").unwrap());
    let both = Identity { ca: [new.cert(), old.cert()].concat(), ..identity(&new, true) };
    let credentials = Credentials::with_former(both, Some(&identity(&old, false))).unwrap();
    let shows_former = || !Arc::ptr_eq(&credentials.gossip_client_config(), &credentials.client_config());
    credentials.renew(identity(&new, true)).unwrap();
    assert!(shows_former());
    credentials.update_trust(&intent_trusting(&new, None)).unwrap();
    assert!(!shows_former());
}

fn intent_removing(n: u8) -> Intent {
    Intent { removed: BTreeSet::from([NodeId::from_bytes([n; 16])]), ..Intent::default() }
}

fn intent_trusting(ca: &Authority, next: Option<&Authority>) -> Intent {
    let cluster = Cluster {
        id: "00".to_owned(),
        epoch: 1,
        ca_cert: ca.cert().to_owned(),
        next_ca_cert: next.map(|next| next.cert().to_owned()),
        old_ca_cert: None,
        ca_generation: 1,
        gossip: GossipKeys::default(),
        cert_lifetime: HOUR,
        worker_ports: None,
        later_options: Default::default(),
        level: Level::BASE,
        encryption: Default::default(),
    };
    Intent { cluster: Some(cluster), ..Intent::default() }
}

#[tokio::test]
async fn members_accept_each_other_and_recognise_managers() {
    let authority = Authority::new("test").unwrap();
    let (worker, manager) = (credentials(&authority, 1, false), credentials(&authority, 2, true));
    let (seen, shown) = connect(&worker, &manager, manager_name()).await;
    assert!(seen.unwrap().manager && !shown.unwrap().manager);
    connect(&manager, &worker, server_name()).await.0.unwrap();
    let error = connect(&manager, &worker, manager_name()).await.0.unwrap_err();
    assert!(error.to_string().contains("not valid for name \"manager.overlay\""), "{error}");
}

#[tokio::test]
async fn a_removed_node_is_rejected_by_clients_and_servers() {
    let authority = Authority::new("test").unwrap();
    let (one, other) = (credentials(&authority, 1, false), credentials(&authority, 2, true));
    one.update_trust(&intent_removing(2)).unwrap();
    let error = connect(&one, &other, server_name()).await.0.unwrap_err();
    assert!(error.to_string().contains("Revoked"), "{error}");
    let error = connect(&other, &one, server_name()).await.1.unwrap_err();
    assert!(error.to_string().contains("Revoked"), "{error}");
}

#[tokio::test]
async fn both_cas_are_trusted_during_a_rotation() {
    let [first, second] = [(); 2].map(|()| Authority::new("test").unwrap());
    let (old, new) = (credentials(&first, 1, true), credentials(&second, 2, true));
    assert!(connect(&old, &new, server_name()).await.0.is_err());
    for credentials in [&old, &new] {
        credentials.update_trust(&intent_trusting(&first, Some(&second))).unwrap();
    }
    for (client, server) in [(&old, &new), (&new, &old)] {
        let (seen, shown) = connect(client, server, server_name()).await;
        assert!(seen.is_ok() && shown.is_ok());
    }
}

#[tokio::test]
async fn renewing_the_certificate_keeps_a_ca_that_was_added_meanwhile() {
    let [first, second] = [(); 2].map(|()| Authority::new("test").unwrap());
    let (old, new) = (credentials(&first, 1, true), credentials(&second, 2, true));
    new.update_trust(&intent_trusting(&first, Some(&second))).unwrap();
    let renewed = credentials(&first, 1, true);
    old.update_trust(&intent_trusting(&first, Some(&second))).unwrap();
    old.renew(renewed.current().identity.clone()).unwrap();
    connect(&old, &new, server_name()).await.0.unwrap();
}

#[tokio::test]
async fn a_renewed_certificate_is_used_for_the_next_connection() {
    let authority = Authority::new("test").unwrap();
    let (one, other) = (credentials(&authority, 1, false), credentials(&authority, 2, true));
    let before = connect(&one, &other, server_name()).await;
    assert!(!before.1.unwrap().manager);
    let promoted = credentials(&authority, 1, true);
    one.renew(promoted.current().identity.clone()).unwrap();
    let after = connect(&one, &other, server_name()).await;
    assert!(after.1.unwrap().manager);
    let (_, back) = tokio::join!(connect(&one, &other, server_name()), connect(&other, &one, manager_name()));
    assert!(back.0.unwrap().manager, "a server uses the new certificate as well");
}

#[tokio::test]
async fn an_expired_certificate_is_rejected_by_clients_and_servers() {
    let authority = Authority::new("test").unwrap();
    let member = credentials(&authority, 1, true);
    let late = Credentials::new(expired(&authority, NodeId::from_bytes([2; 16]))).unwrap();
    let error = connect(&member, &late, server_name()).await.0.unwrap_err();
    assert!(error.to_string().contains("expired"), "{error}");
    let error = connect(&late, &member, server_name()).await.1.unwrap_err();
    assert!(error.to_string().contains("expired"), "{error}");
}

#[tokio::test]
async fn a_certificate_of_another_ca_is_rejected_by_clients_and_servers() {
    let [ours, theirs] = [(); 2].map(|()| Authority::new("test").unwrap());
    let (member, stranger) = (credentials(&ours, 1, true), credentials(&theirs, 2, true));
    stranger.update_trust(&intent_trusting(&ours, None)).unwrap();
    assert!(connect(&member, &stranger, server_name()).await.0.is_err());
    assert!(connect(&stranger, &member, server_name()).await.1.is_err());
}

#[tokio::test]
async fn a_certificate_without_its_key_is_rejected_by_clients_servers_and_joiners() {
    let authority = Authority::new("test").unwrap();
    let (member, owner) = (credentials(&authority, 1, true), identity(&authority, true));
    let joiner = joining_client_config(authority.digest().unwrap()).unwrap();
    for (holder, is_owner) in [(&owner, true), (&identity(&authority, true), false)] {
        let key = provider().key_provider.load_private_key(holder.private_key().unwrap()).unwrap();
        let shown = Arc::new(SingleCertAndKey::from(CertifiedKey::new(owner.decoded_chain().unwrap(), key)));
        let mut client = (*member.client_config()).clone();
        let mut server = (*member.server_config(ClientCertificate::Optional)).clone();
        (client.client_auth_cert_resolver, server.cert_resolver) = (shown.clone(), shown);
        let server = Arc::new(server);
        for (client, server) in [
            (member.client_config(), server.clone()),
            (joiner.clone(), server),
            (Arc::new(client), member.server_config(ClientCertificate::Required)),
        ] {
            let (near, far) = tokio::io::duplex(1 << 16);
            let connecting = TlsConnector::from(client).connect(server_name(), near);
            let (connected, accepted) = tokio::join!(connecting, TlsAcceptor::from(server).accept(far));
            match connected.and(accepted) {
                Ok(_) => assert!(is_owner),
                Err(error) => assert!(!is_owner && error.to_string().contains("BadSignature"), "{error}"),
            }
        }
    }
}

/// Nothing renews a CA. It is a trust anchor, whose validity is no input of the check (RFC 5280, section 6.1.1).
#[tokio::test]
async fn a_cluster_outlives_the_certificate_of_its_ca() {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Constrained(0));
    params.not_after = rcgen::date_time_ymd(2021, 1, 1);
    let cert = params.self_signed(&key).unwrap().pem();
    let authority = Authority::from(CaKeys { cert, key: key.serialize_pem().into() });
    let [worker, manager] = [1, 2].map(|n| credentials(&authority, n, n == 2));
    let (connected, accepted) = connect(&worker, &manager, manager_name()).await;
    connected.and(accepted).unwrap();

    let (near, far) = tokio::io::duplex(1 << 16);
    let joining = TlsConnector::from(joining_client_config(authority.digest().unwrap()).unwrap());
    let acceptor = TlsAcceptor::from(manager.server_config(ClientCertificate::Optional));
    tokio::try_join!(joining.connect(manager_name(), near), acceptor.accept(far)).unwrap();
}

/// An identity whose certificate has expired.
fn expired(authority: &Authority, node: NodeId) -> Identity {
    let ca = authority.keys();
    let issuer = Issuer::from_ca_cert_pem(&ca.cert, KeyPair::from_pem(&ca.key.0).unwrap()).unwrap();
    let names = [node_name(node), SERVER_NAME.to_owned(), MANAGER_NAME.to_owned()];
    let mut params = CertificateParams::new(names).unwrap();
    params.not_before = rcgen::date_time_ymd(2020, 1, 1);
    params.not_after = rcgen::date_time_ymd(2021, 1, 1);
    params.use_authority_key_identifier_extension = true;
    let key = KeyPair::generate().unwrap();
    let chain = params.signed_by(&key, &issuer).unwrap().pem() + authority.cert();
    Identity { node, chain, key: key.serialize_pem(), ca: authority.cert().to_owned() }
}
