//! Checks whether this node is in a cluster as `cluster init` or `cluster join` would have made it: `--if-not-exists`.

use std::net::IpAddr;

use overlay_api::http::Extended;
use overlay_api::model::{ClusterOptions, Role};
use overlay_api::{
    ApiError, ClusterInit, ClusterInitialized, ClusterJoin, ClusterJoined, Difference, ErrorCode,
};
use overlay_core::cluster::intent::{EncryptionError, IntentError};
use overlay_core::cluster::model::Node;
use overlay_core::services::manifest::differs;
use overlayd_cluster::identity::Token;
use overlayd_cluster::store::Key;

use super::managers;
use crate::error::not_member;
use crate::localapi::Context;
use crate::node::state::MemberHandle;

pub(crate) async fn init(
    context: Context,
    Extended { base: request, more: options }: Extended<ClusterInit, ClusterOptions>,
) -> Result<ClusterInitialized, ApiError> {
    let member = context.member()?;
    let node = this_node(&member)?;
    let mut differences = addresses(&context, &node, request.advertise_addr, request.listen_addr)?;
    if let Err(error) = check(&Vec::from_iter(difference("its role", role(&node), Some(Role::Manager)))) {
        return Err(
            error.hint("run `cluster init` on a manager only; `overlayctl node promote` makes this node one")
        );
    }
    let lifetime = member.intent().cluster.as_ref().map(|cluster| cluster.cert_lifetime);
    differences.extend(lifetime.and_then(|it| difference("--cert-lifetime", it, request.cert_lifetime)));
    if request.encrypt && !member.intent().encryption().wanted {
        return Err(IntentError::from(EncryptionError::NotEncrypted).into());
    }
    check(&differences)?;
    check_options(options, &member.intent().options())?;
    let token = managers::token(&context, &member, Role::Worker).await?;
    Ok(ClusterInitialized { node: node.id, join_token: token.token, manager: token.manager, recovery: None })
}

pub(crate) async fn join(context: Context, request: ClusterJoin) -> Result<ClusterJoined, ApiError> {
    let token: Token = request.token.parse()?;
    let member = context.member()?;
    let (node, intent) = (this_node(&member)?, member.intent());
    if !intent.cluster.iter().flat_map(|cluster| cluster.trusted()).any(|cert| token.ca.is_of_pem(cert)) {
        let cause = format!(
            "this node is in another cluster than the token's; managers: {}",
            intent.describe_managers()
        );
        let hint = "check the host and the token, which `cluster ca rotate` outdates; if its cluster no longer needs this node, \
             run `overlayctl cluster leave` first";
        return Err(ApiError::new(ErrorCode::Conflict, cause).hint(hint));
    }
    check(&addresses(&context, &node, request.advertise_addr, request.listen_addr)?)?;
    Ok(ClusterJoined { node: node.id, role: role(&node) })
}

fn this_node(member: &MemberHandle) -> Result<Node, ApiError> {
    member.check_is_node()?;
    if let Some(excluded) = member.manager.borrow().excluded {
        return Err(ApiError::new(ErrorCode::Conflict, excluded.to_string()).hint(excluded.hint()));
    }
    member.intent().nodes.get(&member.node).cloned().ok_or_else(not_member)
}

const fn role(node: &Node) -> Role {
    if node.manager { Role::Manager } else { Role::Worker }
}

fn addresses(
    context: &Context,
    node: &Node,
    advertise: Option<IpAddr>,
    listen: Option<IpAddr>,
) -> Result<Vec<Difference>, ApiError> {
    let own = context.store.get(Key::ListenAddr)?.unwrap_or(node.addr);
    let both =
        [difference("--advertise-addr", node.addr, advertise), difference("--listen-addr", own, listen)];
    Ok(both.into_iter().flatten().collect())
}

/// What the request leaves out may have any value.
fn difference<T: Copy + PartialEq + ToString>(
    key: &str,
    present: T,
    wanted: Option<T>,
) -> Option<Difference> {
    let wanted = wanted.filter(|wanted| *wanted != present)?;
    Some(Difference { key: key.to_owned(), from: Some(present.to_string()), to: Some(wanted.to_string()) })
}

fn check_options(wanted: ClusterOptions, present: &ClusterOptions) -> Result<(), ApiError> {
    let differences = wanted.differing_from(present).given().map(|(option, to)| Difference {
        key: format!("--{}", option.flag),
        from: present.with_defaults().given().find(|(it, _)| *it == option).map(|(_, value)| value),
        to: Some(to),
    });
    check(&Vec::from_iter(differences)).map_err(|error| {
        error.hint("give the values that it has, or change them with `overlayctl cluster update`")
    })
}

fn check(differences: &[Difference]) -> Result<(), ApiError> {
    differs("this node is in a cluster", differences).map_err(|error| {
        error.hint("give the values that it has, or leave them out; `overlayctl cluster set-address` changes its address")
    })
}
