use overlay_api::model::Seconds;
use overlay_core::cluster::intent::State;

use super::*;
use crate::follower::testing::initial;
use crate::identity::{Authority, Identity};

const HOUR: Duration = Duration::from_secs(3600);

/// A cluster of one node, whose certificates are valid for an hour.
struct Case {
    authority: Authority,
    state: State,
}

impl Case {
    fn new() -> Self {
        let mut state = initial();
        let authority = Authority::from(state.secrets.ca.clone().unwrap());
        state.intent.cluster.as_mut().unwrap().cert_lifetime = Seconds(3600);
        Self { authority, state }
    }

    fn identity(&self, manager: bool) -> Identity {
        let node = self.state.intent.managers().next().unwrap().id;
        let request = CertificateRequest::new(node).unwrap();
        let signed = self.authority.sign(request.csr(), node, manager, Seconds(3600)).unwrap();
        request.complete(signed.chain, self.authority.cert().to_owned()).unwrap()
    }

    /// What has to be done when a manager's certificate expires after `left`.
    fn due(&self, left: Duration, jitter: f64) -> DueAction {
        self.due_for(&self.identity(true), left, jitter)
    }

    fn due_for(&self, identity: &Identity, left: Duration, jitter: f64) -> DueAction {
        let certificate = identity.certificate().unwrap();
        let intent = &self.state.intent;
        let (cluster, node) = (intent.cluster.as_ref().unwrap(), &intent.nodes[&certificate.node]);
        due_action(&certificate, cluster, node, certificate.expires_at - left, jitter)
    }
}

#[test]
fn a_certificate_is_renewed_when_a_third_of_its_lifetime_is_left() {
    let case = Case::new();
    assert_eq!(case.due(HOUR, 0.0), DueAction::Wait(HOUR * 2 / 3));
    assert_eq!(case.due(HOUR, 1.0), DueAction::Wait(HOUR * 7 / 12));
    assert_eq!(case.due(HOUR / 3, 0.0), DueAction::Renew("it expires soon"));
    assert_eq!(case.due(Duration::ZERO, 0.0), DueAction::Renew("it expires soon"));
}

#[test]
fn a_certificate_that_has_expired_or_is_not_valid_yet_is_renewed() {
    let case = Case::new();
    assert!(matches!(case.due(HOUR * 24, 0.0), DueAction::Wait(_)), "a clock may be behind by a day");
    assert_eq!(case.due(HOUR * 26, 0.0), OUT_OF_DATE);
    let certificate = case.identity(true).certificate().unwrap();
    let intent = &case.state.intent;
    let (cluster, node) = (intent.cluster.as_ref().unwrap(), &intent.nodes[&certificate.node]);
    assert_eq!(due_action(&certificate, cluster, node, certificate.expires_at + HOUR, 0.0), OUT_OF_DATE);
}

#[test]
fn a_certificate_for_another_role_is_renewed() {
    let case = Case::new();
    let of_a_worker = case.due_for(&case.identity(false), HOUR, 0.0);
    assert_eq!(of_a_worker, DueAction::Renew("the node's role has changed"));
}

#[test]
fn a_certificate_of_the_previous_ca_is_renewed_and_the_new_issuer_reported() {
    let mut case = Case::new();
    let old = case.identity(true);
    let next = Authority::new("next").unwrap();
    overlay_core::cluster::intent::apply(&mut case.state, &Command::AddCa(next.keys().clone())).unwrap();
    assert_eq!(case.due_for(&old, HOUR, 0.0), DueAction::Wait(HOUR * 2 / 3));
    // A manager may sign with the next CA before this node knows that it has taken over.
    let before = std::mem::replace(&mut case.authority, next);
    assert!(matches!(case.due(HOUR, 0.0), DueAction::Wait(_)));

    let cert = case.authority.cert().to_owned();
    overlay_core::cluster::intent::apply(&mut case.state, &Command::UseCa { cert: cert.clone() }).unwrap();
    assert_eq!(case.due_for(&old, HOUR, 0.0), DueAction::Renew("another CA signs now"));
    assert_eq!(case.due(HOUR, 0.0), DueAction::ReportIssuer(cert.clone()));
    let node = case.state.intent.managers().next().unwrap().id;
    overlay_core::cluster::intent::apply(
        &mut case.state,
        &Command::SetCertificateIssuer { node, issuer: cert },
    )
    .unwrap();
    assert!(matches!(case.due(HOUR, 0.0), DueAction::Wait(_)));
    overlay_core::cluster::intent::apply(
        &mut case.state,
        &Command::DropCa { cert: before.cert().to_owned() },
    )
    .unwrap();
    assert_eq!(case.due_for(&old, HOUR, 0.0), DueAction::Renew("another CA signs now"));
}
