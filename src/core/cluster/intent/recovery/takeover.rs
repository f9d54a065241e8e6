//! Makes a worker the manager from its own replica, after all managers and the CA's key are lost.
//!
//! The other nodes' replicas add nothing. They can only stop the takeover, and each node follows only when its operator says so.

use overlay_api::model::NodeId;
use overlay_api::{ApiError, ErrorCode, RecoveryReport};

use super::{Recovered, recover, report_projects_of};
use crate::cluster::intent::{Command, Intent, IntentError, Revision, Secrets, State, Transition, apply};

/// What another member has answered to a worker that is about to take over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Testimony {
    /// It reaches no managers with a majority, and its replica has this revision.
    Replica(Revision),
    /// It reaches managers with a majority.
    HasManagers,
    /// Its certificate is from a CA of this cluster that the worker does not know.
    OtherCa,
    /// It knows that the worker was removed.
    Removed,
}

/// Checks that no other member knows better than the worker's `replica`.
///
/// # Errors
/// A member contradicts. The hint says how to go on if that member is wrong.
pub fn check_takeover(replica: &Intent, testimonies: &[(NodeId, Testimony)]) -> Result<(), ApiError> {
    let mut newest = None;
    for (node, testimony) in testimonies {
        let (cause, hint) = match *testimony {
            Testimony::Replica(revision) => {
                newest = newest.max(Some((revision, *node)));
                continue;
            }
            Testimony::HasManagers => ("still reaches the managers", "let this node reach them too"),
            Testimony::OtherCa => (
                "has a certificate from a newer CA, so the cluster may have a new manager already",
                "run `overlayctl cluster recover` on that manager, which prints the command for this node",
            ),
            Testimony::Removed => ("knows that this node was removed", "run the command on another worker"),
        };
        return Err(objection(replica, *node, cause, hint));
    }
    match newest.filter(|(revision, _)| *revision > Revision::of(replica)) {
        Some((_, node)) => {
            Err(objection(replica, node, "has changes that this node lacks", "run the command there"))
        }
        None => Ok(()),
    }
}

fn objection(replica: &Intent, node: NodeId, cause: &str, hint: &str) -> ApiError {
    let name = replica.unique_name(node);
    ApiError::new(ErrorCode::Conflict, format!("{name} {cause}"))
        .hint(format!("{hint}; to overrule {name}, stop its agent, and run the command here again"))
}

/// Returns the first state of a new epoch, in which `me` is the only manager and the CA in `secrets` signs, and what is lost.
///
/// The state is that of a rotation of the CA: the former CAs stay trusted until each member has a new certificate. The gossip key
/// stays too, because the nodes that do not follow yet would not get a new one.
///
/// # Errors
/// The node is no member or cannot be a manager, or `secrets` has no CA.
pub fn take_over(
    replica: &Intent,
    me: NodeId,
    secrets: Secrets,
    now: u64,
) -> Result<(State, RecoveryReport), IntentError> {
    let Recovered { mut intent, epoch, mut report, .. } = recover(replica, me, &[], now);
    let (cluster, ca) =
        intent.cluster.as_mut().zip(secrets.ca.as_ref()).ok_or(IntentError::NotInitialized)?;
    // A rotation may have been under way, so the nodes' certificates may be from several CAs.
    cluster.old_ca_cert = Some(cluster.trusted().collect());
    cluster.next_ca_cert = None;
    cluster.ca_cert.clone_from(&ca.cert);
    cluster.ca_generation += 1;
    let issuer = ca.cert.clone();
    intent.nodes.values_mut().for_each(|node| node.manager = false);
    let mut state = State { intent, secrets, ..State::default() };
    apply(&mut state, &Transition::Promote(me).into())?;
    apply(&mut state, &Command::SetCertificateIssuer { node: me, issuer })?;
    apply(&mut state, &Command::ForceNewCluster { node: me, epoch })?;
    replica.managers().for_each(|lost| report_projects_of(replica, lost, &mut report));
    Ok((state, report))
}

/// Checks that the node `me` may replace its `replica` with the intent of a manager that has taken over.
///
/// # Errors
/// The intent is another cluster's, is from no later recovery, or lacks the node.
pub fn check_successor(replica: &Intent, me: NodeId, successor: &Intent) -> Result<(), ApiError> {
    let refuse = |cause, hint| Err(ApiError::new(ErrorCode::Conflict, cause).hint(hint));
    let [own, theirs] = [replica, successor].map(|intent| intent.cluster.as_ref().map(|cluster| &cluster.id));
    if own != theirs {
        refuse(
            "that manager belongs to another cluster",
            "run `overlayctl cluster recover` on a node of this one",
        )
    } else if Revision::of(successor).epoch <= Revision::of(replica).epoch {
        refuse(
            "this node follows a recovery that is not older than that manager's",
            "use the command of the latest `overlayctl cluster recover`",
        )
    } else if !successor.nodes.contains_key(&me) {
        refuse(
            "that manager does not list this node",
            "run `overlayctl cluster leave --force`, and join again",
        )
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use overlay_api::model::Level;

    use super::*;
    use crate::cluster::intent::CaKeys;
    use crate::cluster::model::Node;
    use crate::fixtures::{cluster, create, encrypted, network, node_id, set_zone};

    const NOW: u64 = 1_800_000_000;

    fn taken_over(replica: &Intent, n: u8, cert: &str) -> Result<State, IntentError> {
        let ca = Some(CaKeys { cert: cert.to_owned(), key: String::new().into() });
        take_over(replica, node_id(n), Secrets { ca, ..Secrets::default() }, NOW).map(|(state, _)| state)
    }

    #[test]
    fn only_the_roles_the_epoch_and_the_ca_change() {
        for mut replica in [cluster(3), encrypted(3)] {
            network(&mut replica, create(1, "blue", &["10.1.0.0/24"])).unwrap();
            set_zone(&mut replica, 3, "a");
            let state = taken_over(&replica, 2, "new").unwrap();
            let certs = [&state.secrets.ca, &state.secrets.next_ca].map(|keys| Some(keys.clone()?.cert));
            let trust = state.intent.cluster.clone().unwrap();
            assert_eq!(certs, [Some(trust.ca_cert), trust.next_ca_cert]);
            let mut expected = Intent { version: state.intent.version, ..replica };
            let cluster = expected.cluster.as_mut().unwrap();
            cluster.old_ca_cert = Some(std::mem::replace(&mut cluster.ca_cert, "new".to_owned()));
            (cluster.epoch, cluster.ca_generation) = (NOW, 2);
            expected.nodes.get_mut(&node_id(1)).unwrap().manager = false;
            let me = expected.nodes.get_mut(&node_id(2)).unwrap();
            (me.manager, me.ca_generation) = (true, 2);
            assert_eq!(state.intent, expected);
        }
        assert!(taken_over(&cluster(3), 4, "new").is_err());
    }

    #[test]
    fn a_worker_that_takes_over_is_no_longer_ephemeral() {
        let mut replica = cluster(3);
        replica.cluster.as_mut().unwrap().level = Level::SEVENTH;
        let labels = &mut replica.nodes.get_mut(&node_id(2)).unwrap().labels;
        labels.insert(Node::EPHEMERAL_LABEL.to_owned(), "5m".to_owned());
        let me = &taken_over(&replica, 2, "new").unwrap().intent.nodes[&node_id(2)].clone();
        assert!(me.manager && me.ephemeral.is_none() && me.labels.is_empty(), "{me:?}");
    }

    #[test]
    fn all_former_cas_stay_trusted_until_no_member_needs_them() {
        let mut replica = taken_over(&cluster(3), 2, "<second>").unwrap().intent;
        replica.cluster.as_mut().unwrap().next_ca_cert = Some("<next>".to_owned());
        let mut state = taken_over(&replica, 3, "<third>").unwrap();
        let cert = state.intent.cluster.as_ref().unwrap().old_ca_cert.clone().unwrap();
        assert!(replica.cluster.unwrap().trusted().all(|former| cert.contains(former)));
        for n in [1, 2] {
            assert!(apply(&mut state, &Command::DropCa { cert: cert.clone() }).is_err());
            apply(&mut state, &Command::RemoveNode { id: node_id(n), force: true }).unwrap();
        }
        apply(&mut state, &Command::DropCa { cert }).unwrap();
        assert!(state.intent.cluster.unwrap().trusted().eq(["<third>"]));
    }

    #[test]
    fn any_member_that_knows_better_stops_a_takeover() {
        let replica = cluster(4);
        let own = Revision::of(&replica);
        let at = |version| Testimony::Replica(Revision { version, ..own });
        let check = |third, fourth| check_takeover(&replica, &[(node_id(3), third), (node_id(4), fourth)]);
        assert!(check_takeover(&replica, &[]).is_ok() && check(at(own.version), at(0)).is_ok());
        for testimony in [Testimony::HasManagers, Testimony::OtherCa, Testimony::Removed, at(own.version + 2)]
        {
            let refusal = check(testimony, at(own.version + 1)).unwrap_err();
            assert!(refusal.error.starts_with(&replica.hostname(node_id(3))), "{refusal:?}");
        }
    }

    #[test]
    fn a_node_follows_only_a_later_recovery_of_its_cluster_that_lists_it() {
        let replica = cluster(3);
        let mut successor = taken_over(&replica, 2, "new").unwrap().intent;
        assert!(check_successor(&replica, node_id(3), &successor).is_ok());
        assert!(check_successor(&replica, node_id(4), &successor).is_err());
        assert!(check_successor(&successor, node_id(3), &replica).is_err());
        assert!(check_successor(&successor, node_id(3), &successor).is_err());
        successor.cluster.as_mut().unwrap().id.push('0');
        assert!(check_successor(&replica, node_id(3), &successor).is_err());
    }
}
