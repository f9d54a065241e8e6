//! What happens between two attempts to give an endpoint its addresses: a pause, or a request for a grant.

use std::collections::BTreeSet;
use std::time::Duration;

use overlay_api::model::NetnsRef;
use overlay_api::{ApiError, ErrorCode};
use overlay_core::cluster::intent::{Command, Reply};
use overlayd_kernel::netlink::Netlink;
use tokio::sync::MutexGuard;
use tokio::time::{Instant, sleep};

use crate::error::internal;
use crate::localapi::{Context, consistency};
use crate::node::state::MemberHandle;

/// The lock that allows a request to ask for grants. One request has it at a time.
type GrantLock<'a> = MutexGuard<'a, Option<(Instant, ApiError)>>;

/// The maximum number of grants for an endpoint: one for each address family, one for the MAC address, and one more
/// because another endpoint may take the last address of a granted block.
const MAX_GRANTS: usize = 4;

/// The time during which an attachment is retried if another node still has the name or the address. The other node may
/// have given it up just now.
const RETRY_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval between these attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The attempts of one request.
pub(super) struct Attempts<'a> {
    context: &'a Context,
    member: &'a MemberHandle,
    deadline: Instant,
    grant_lock: Option<GrantLock<'a>>,
    grants: usize,
}

impl<'a> Attempts<'a> {
    pub(super) fn new(context: &'a Context, member: &'a MemberHandle) -> Self {
        Self { context, member, deadline: Instant::now() + RETRY_TIMEOUT, grant_lock: None, grants: 0 }
    }

    /// Waits after an error that may pass, or returns it if the time is up.
    pub(super) async fn pause(&mut self, error: ApiError) -> Result<(), ApiError> {
        if Instant::now() > self.deadline {
            return Err(error);
        }
        self.grant_lock = None;
        sleep(RETRY_INTERVAL).await;
        Ok(())
    }

    /// Gets the grant. The first call only waits for its turn, because another request may be getting the same.
    pub(super) async fn get_grant(&mut self, command: Command) -> Result<(), ApiError> {
        match &mut self.grant_lock {
            None => self.grant_lock = Some(lock_grants(self.context).await?),
            Some(grant_lock) if self.grants < MAX_GRANTS => {
                request_grant(self.member, command, grant_lock).await?;
                self.grants += 1;
            }
            Some(_) => {
                return Err(ApiError::new(
                    ErrorCode::Unavailable,
                    "no addresses are available for the endpoint",
                )
                .hint("other endpoints used all addresses of each new grant; try again"));
            }
        }
        Ok(())
    }
}

/// The names of the interfaces in a namespace. Each attempt reads them anew.
pub(super) async fn interfaces_in(netns: &NetnsRef) -> Result<BTreeSet<String>, ApiError> {
    let ifnames = match netns.is_reservation() {
        true => BTreeSet::new(),
        false => Netlink::interfaces_in(netns).await.map_err(internal)?,
    };
    // That may have blocked for long, on a lock of the kernel. Here the server drops the request if its client has gone.
    tokio::task::yield_now().await;
    Ok(ifnames)
}

/// Waits until no other request asks for grants. If many containers start together, the first request gets a block of
/// addresses, and the others try to use it. If the managers did not answer the first request, all requests that waited
/// fail with the same error.
async fn lock_grants(context: &Context) -> Result<GrantLock<'_>, ApiError> {
    let since = Instant::now();
    let grant_lock = context.grant_lock.lock().await;
    match &*grant_lock {
        Some((at, error)) if *at >= since => Err(error.clone()),
        _ => Ok(grant_lock),
    }
}

/// Proposes a command that grants addresses, and waits until the grant has arrived here.
async fn request_grant(
    member: &MemberHandle,
    command: Command,
    grant_lock: &mut GrantLock<'_>,
) -> Result<(), ApiError> {
    let granted = member.log.propose(command).await.map_err(ApiError::from);
    if let Err(error) = &granted
        && error.code == ErrorCode::Unavailable
    {
        **grant_lock = Some((Instant::now(), error.clone()));
    }
    let Reply::Block(block) = granted? else {
        return Err(internal(anyhow::anyhow!("the manager's answer is not a block of addresses")));
    };
    consistency::wait_for_intent(member, |intent| {
        intent.grants.values().any(|grants| grants.blocks.contains(&block))
    })
    .await;
    Ok(())
}
