//! Makes this worker the manager after all managers are lost, or lets this node trust the worker that has taken over.

use overlay_api::model::Role;
use overlay_api::{ApiError, ClusterJoined, ClusterRecovered, ClusterTrust, ErrorCode, RecoveryReport};
use overlay_core::cluster::intent::check_takeover;
use overlayd_cluster::follower::ProposeError;
use overlayd_cluster::identity::{CaDigest, Token};
use overlayd_cluster::managers::{Inquiry, Succession, become_manager};
use overlayd_cluster::peers::Exclusion;

use super::managers;
use super::recovery::{own_description, wait_for_election};
use crate::error::{internal, not_member};
use crate::localapi::Context;
use crate::node::state::MemberHandle;

/// On the node that has taken over, this changes nothing, and names the nodes that do not follow yet.
pub(crate) async fn recover(context: Context) -> Result<ClusterRecovered, ApiError> {
    let _entering = context.entering.lock().await;
    let member = context.member()?;
    member.check_is_node()?;
    let is_manager = member.intent().is_manager(member.node);
    let report = if is_manager { None } else { Some(take_over(&context, &member).await?) };
    let member = context.member()?;
    member.role.started().await;
    wait_for_election(&member).await;
    member.log.read().await.map_err(|error| {
        ApiError::from(error).hint(
            "if this manager still has its log, run `overlayctl cluster init --force-new-cluster`; otherwise stop its agent, \
             and run this command on a worker",
        )
    })?;
    let token = managers::token(&context, &member, Role::Worker).await?;
    let intent = member.intent();
    let generation = intent.cluster.as_ref().ok_or_else(not_member)?.ca_generation;
    let waiting_for = intent.nodes.values().filter(|node| node.ca_generation < generation);
    Ok(ClusterRecovered {
        trust: ClusterTrust {
            ca: token.token.parse::<Token>().map_err(internal)?.ca.to_string(),
            manager: token.manager,
        },
        waiting_for: waiting_for.map(|node| node.id).collect(),
        report,
    })
}

async fn take_over(context: &Context, member: &MemberHandle) -> Result<RecoveryReport, ApiError> {
    let refuse = |cause: String, hint| Err(ApiError::new(ErrorCode::Conflict, cause).hint(hint));
    match member.log.read().await {
        Ok(_) => {
            let hint = "to make this node a manager too, run `overlayctl node promote` on one of them";
            return refuse("the managers answer, so nothing is lost".to_owned(), hint);
        }
        Err(ProposeError::Unavailable { cause }) => {
            let hint = "if it still has its log, run `overlayctl cluster init --force-new-cluster` there; otherwise stop its agent, \
                        and run this command again";
            return refuse(format!("a manager is left: {cause}"), hint);
        }
        // A manager's address may have gone to a new cluster.
        Err(ProposeError::Unreachable { .. } | ProposeError::Excluded(Exclusion::OtherCluster { .. })) => {}
        Err(error) => return Err(error.into()),
    }
    let intent = member.intent();
    let node = own_description(member, &intent)?;
    let inquiry = Inquiry::hold(&context.identity(&intent)?, &node, &intent, None).await?;
    check_takeover(&intent, &inquiry.testimonies)?;
    context.restart_with(Vec::new(), move |store| become_manager(store, &node)).await
}

pub(crate) async fn trust(context: Context, request: ClusterTrust) -> Result<ClusterJoined, ApiError> {
    let ca = CaDigest::parse(&request.ca).ok_or_else(|| {
        ApiError::new(ErrorCode::Invalid, "the digest of a CA has 64 hexadecimal digits")
            .hint("copy the whole command that `overlayctl cluster recover` prints")
    })?;
    let _entering = context.entering.lock().await;
    let member = context.member()?;
    member.check_is_node()?;
    let intent = member.intent();
    if !intent.cluster.as_ref().is_some_and(|cluster| ca.is_of_pem(&cluster.ca_cert)) {
        let succession = Succession::fetch(context.identity(&intent)?, &intent, request.manager, ca).await?;
        context.restart_with(vec![request.manager], move |store| Ok(succession.store(store)?)).await?;
    }
    let member = context.member()?;
    wait_for_election(&member).await;
    member.log.read().await?;
    let role = if member.intent().is_manager(member.node) { Role::Manager } else { Role::Worker };
    Ok(ClusterJoined { node: member.node, role })
}
