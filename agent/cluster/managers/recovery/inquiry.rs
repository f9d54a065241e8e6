//! Asks the nodes for their replicas of the intent, before a recovery starts a new epoch. It changes nothing on them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::{StreamExt as _, stream};
use overlay_api::RecoveryReport;
use overlay_api::model::NodeId;
use overlay_core::cluster::intent::{Intent, Revision, Testimony, Witness};
use overlay_core::cluster::model::Node;

use super::client::ask;
use super::recall::Recall;
use crate::follower::IntentLog;
use crate::identity::{Identity, IdentityError};
use crate::managers::ManagerRole;
use crate::peers::client::ClientError;
use crate::peers::table::{MEMBER_REPLICA, REPLICA};
use crate::peers::wire::ReplicaResponse;
use crate::peers::{Exclusion, MAX_CONCURRENT};

/// The first round asks the nodes of the old intent, the second one those that their replicas name.
const ROUNDS: usize = 2;
/// The most addresses in the second round. A witness could name any number.
const MAX_NEW_ADDRESSES: usize = 512;

/// What the nodes have answered.
#[derive(Default)]
pub struct Inquiry {
    pub(super) witnesses: Vec<Witness>,
    /// The nodes that the old intent or a witness names and that have not answered, with the reason.
    silent: BTreeMap<NodeId, (Node, String)>,
    /// The witnesses whose managers still have a majority.
    with_managers: BTreeSet<NodeId>,
    /// What a worker must know of the answers before it takes over.
    pub testimonies: Vec<(NodeId, Testimony)>,
}

impl Inquiry {
    /// Asks all nodes of `old`, and those that they know, in the name of `identity`. `me` describes this node, and `own` has
    /// its replica if that counts. The nodes of `old` are heard even if their certificates have expired.
    ///
    /// # Errors
    /// The identity is not usable.
    pub async fn hold(
        identity: &Identity,
        me: &Node,
        old: &Intent,
        own: Option<&dyn IntentLog>,
    ) -> Result<Self, IdentityError> {
        let tls = identity.client_config_excusing(old.nodes.keys().copied().collect())?;
        let route = if identity.certificate()?.manager { REPLICA } else { MEMBER_REPLICA };
        let mut inquiry = Self::default();
        inquiry.witnesses.extend(own.map(|log| Witness {
            node: me.id,
            addr: me.addr,
            intent: Arc::clone(&log.watch().borrow()),
            is_forked: log.fork().is_some(),
        }));
        let mut asked = BTreeSet::from([me.api_addr()]);
        let mut heard = BTreeSet::from([me.id]);
        for _ in 0..ROUNDS {
            let named = inquiry.witnesses.iter().flat_map(|witness| witness.intent.nodes.values());
            let is_open = |node: &&Node| !heard.contains(&node.id) && !old.removed.contains(&node.id);
            let nodes = old.nodes.values().chain(named).filter(is_open);
            let nodes = nodes.filter(|node| asked.insert(node.api_addr()));
            let nodes: Vec<Node> = nodes.take(old.nodes.len() + MAX_NEW_ADDRESSES).cloned().collect();
            let asking = nodes.into_iter().map(|node| {
                let tls = Arc::clone(&tls);
                async move { (ask(&tls, node.api_addr(), route).await, node) }
            });
            let mut answers = stream::iter(asking).buffer_unordered(MAX_CONCURRENT);
            while let Some((answer, node)) = answers.next().await {
                inquiry.testimonies.extend(testimony(&node, &answer));
                let cause = match answer {
                    Ok((id, response)) => {
                        if !old.removed.contains(&id) && heard.insert(id) {
                            inquiry.add(id, &node, response);
                        }
                        "another node has its address".to_owned()
                    }
                    Err(error) => describe(&error),
                };
                inquiry.silent.insert(node.id, (node, cause));
            }
        }
        inquiry.silent.retain(|id, _| !heard.contains(id));
        inquiry.witnesses.sort_by_key(|witness| witness.node);
        Ok(inquiry)
    }

    fn add(&mut self, node: NodeId, asked: &Node, response: ReplicaResponse) {
        let ReplicaResponse { mut intent, has_managers, is_forked } = response;
        // Equal replicas may have their marks from managers of different releases.
        intent.mark = None;
        // Most replicas are equal, and each may have megabytes.
        let known = self.witnesses.iter().find(|witness| *witness.intent == intent);
        let intent = known.map_or_else(|| Arc::new(intent), |known| Arc::clone(&known.intent));
        self.witnesses.push(Witness { node, addr: asked.addr, intent, is_forked });
        if has_managers {
            self.with_managers.insert(node);
        }
    }

    /// Returns the witnesses for the restore of a backup that is `age` seconds old. After a certificate's lifetime, they may
    /// have forgotten a removal, and the backup would let that node renew its certificate. So a node that such a backup has
    /// and a witness lacks counts as removed.
    pub(super) fn witnesses_of_backup(&self, backup: &Intent, age: u64) -> Vec<Witness> {
        let mut witnesses = self.witnesses.clone();
        if backup.cluster.as_ref().is_some_and(|cluster| age > u64::from(cluster.cert_lifetime.0)) {
            for witness in &mut witnesses {
                for id in backup.nodes.keys() {
                    if !witness.intent.nodes.contains_key(id) && !witness.intent.removed.contains(id) {
                        Arc::make_mut(&mut witness.intent).removed.insert(*id);
                    }
                }
            }
        }
        witnesses
    }

    /// Adds what this manager knows of forks. A node may not have noticed its own.
    pub fn note_forks(&mut self, role: &ManagerRole) {
        for witness in &mut self.witnesses {
            witness.is_forked |= role.forked_at(witness.node) == Some(Revision::of(&witness.intent));
        }
    }

    /// Whether most witnesses still have managers. The restore is then a test, or a mistake.
    pub(super) fn has_other_managers(&self) -> bool {
        let has_managers =
            |witness: &&Witness| !witness.is_forked && self.with_managers.contains(&witness.node);
        self.witnesses.iter().filter(has_managers).count() > self.witnesses.len() / 2
    }

    /// Names the nodes that have not answered, and returns whom the manager `me` of the new `intent` has to call.
    pub(super) fn conclude(
        &self,
        me: NodeId,
        intent: &Intent,
        newest: Revision,
        vouched: &BTreeSet<NodeId>,
        report: &mut RecoveryReport,
    ) -> Recall {
        let mut recall = Recall::of_members(me, intent, newest);
        for (node, cause) in self.silent.values().filter(|(node, _)| !intent.removed.contains(&node.id)) {
            if intent.nodes.contains_key(&node.id) || vouched.contains(&node.id) {
                report.unrecovered.push(recall.add_silent(node, cause, intent));
            } else {
                report.add_stranger(&node.display_name());
            }
        }
        if self.has_other_managers() {
            report.unrecovered.push("the other nodes still had managers with a majority".to_owned());
        }
        recall
    }
}

fn testimony(
    asked: &Node,
    answer: &Result<(NodeId, ReplicaResponse), ClientError>,
) -> Option<(NodeId, Testimony)> {
    match answer {
        Ok((id, response)) if response.has_managers => Some((*id, Testimony::HasManagers)),
        Ok((id, response)) => Some((*id, Testimony::Replica(Revision::of(&response.intent)))),
        Err(ClientError::Excluded(Exclusion::Removed)) => Some((asked.id, Testimony::Removed)),
        Err(error @ ClientError::Untrusted(_))
            if error.exclusion(asked.api_addr()) == Some(Exclusion::OtherCa) =>
        {
            Some((asked.id, Testimony::OtherCa))
        }
        Err(_) => None,
    }
}

fn describe(error: &ClientError) -> String {
    match error {
        _ if error.is_out_of_date() => {
            format!("{error}; if the clocks are right, it must leave and join again, because it is no member here")
        }
        ClientError::Excluded(Exclusion::CertificateExpired) => {
            "by its clock, this manager's certificate has expired or is not valid yet; check both clocks".to_owned()
        }
        ClientError::Untrusted(_) | ClientError::Excluded(Exclusion::OtherCa) => {
            "its certificate is from another CA; if the CA was rotated since, its endpoints keep running, and \
             it needs a newer backup or must leave and join again"
                .to_owned()
        }
        _ => format!("it does not answer: {error}"),
    }
}
