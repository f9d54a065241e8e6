//! What happens between two attempts to give an endpoint its addresses: a pause, a review of the quarantine, or a request for a grant.

use std::collections::BTreeSet;
use std::time::Duration;

use ipnet::IpNet;
use overlay_api::{ApiError, ErrorCode};
use overlay_core::cluster::intent::{Command, GrantBlock, IntentError, Reply};
use overlay_core::cluster::model::NetnsRef;
use overlay_core::membership::held_by_dead_nodes;
use overlayd_cluster::follower::ProposeError;
use overlayd_kernel::netlink::Netlink;
use tokio::sync::MutexGuard;
use tokio::time::{Instant, sleep, timeout_at};

use crate::error::internal;
use crate::localapi::{Context, consistency};
use crate::node::state::MemberHandle;
use crate::policies::quarantine::review_now;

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

/// How long a request tries to do without an address in quarantine. The plugins of the runtimes wait 10 s for its answer.
const QUARANTINE_TIMEOUT: Duration = Duration::from_secs(8);

/// The attempts of one request.
pub(super) struct Attempts<'a> {
    context: &'a Context,
    member: &'a MemberHandle,
    deadline: Instant,
    grant_lock: Option<GrantLock<'a>>,
    grants: usize,
    /// Whether it has given its turn away once.
    has_yielded: bool,
    quarantine_deadline: Instant,
    /// The subnets in which this node gets no other address than those in quarantine.
    pub(super) exhausted: BTreeSet<IpNet>,
}

impl<'a> Attempts<'a> {
    pub(super) fn new(context: &'a Context, member: &'a MemberHandle) -> Self {
        let now = Instant::now();
        Self {
            context,
            member,
            deadline: now + RETRY_TIMEOUT,
            grant_lock: None,
            grants: 0,
            has_yielded: false,
            quarantine_deadline: now + QUARANTINE_TIMEOUT,
            exhausted: BTreeSet::new(),
        }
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

    /// Gets the grant. If the node has addresses in quarantine, a failure only lets the next attempt take one of these.
    pub(super) async fn get_grant(&mut self, command: Command) -> Result<(), ApiError> {
        let Some(subnet) = self.subnet_with_quarantine(&command) else {
            return self.ask_managers(command).await;
        };
        let outcome = timeout_at(self.quarantine_deadline, self.get_clean_address(command)).await;
        if !matches!(outcome, Ok(Ok(()))) {
            self.exhausted.insert(subnet);
        }
        Ok(())
    }

    /// The subnet in which the command asks for any address, if the quarantine withholds some there.
    fn subnet_with_quarantine(&self, command: &Command) -> Option<IpNet> {
        let &Command::GrantBlock(GrantBlock { network, subnet, address: None, .. }) = command else {
            return None;
        };
        let state = self.context.state();
        let withholds =
            state.with_quarantine(|quarantine, known| quarantine.withholds(known, network, subnet))?;
        (withholds && !self.exhausted.contains(&subnet)).then_some(subnet)
    }

    /// The review comes first, so that the nodes of a healthy cluster ask for no more blocks than they use.
    async fn get_clean_address(&mut self, command: Command) -> Result<(), ApiError> {
        if self.grant_lock.is_some() && review_now(&self.context.state()).await {
            return Ok(());
        }
        // Any number of new blocks may be in quarantine too, so only the time limits these requests.
        self.grants = 0;
        self.ask_managers(command).await
    }

    /// The first call only waits for its turn, because another request may be getting the same grant.
    async fn ask_managers(&mut self, command: Command) -> Result<(), ApiError> {
        match &mut self.grant_lock {
            None => {
                let before = self.member.intent();
                let turn = lock_grants(self.context).await?;
                // A new block serves many requests. If each kept its turn until it is done, they would attach one by one.
                let yields = self.member.intent().grants != before.grants
                    && !std::mem::replace(&mut self.has_yielded, true);
                self.grant_lock = (!yields).then_some(turn);
            }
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
    let granted = member.log.propose(command).await.map_err(|error| explain(member, error));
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

/// Adds to the refusal of a grant that dead nodes have the addresses, if they do. The managers' state does not show that.
fn explain(member: &MemberHandle, error: ProposeError) -> ApiError {
    let ProposeError::Refused(IntentError::SubnetExhausted { network, subnet }) = &error else {
        return error.into();
    };
    let held = held_by_dead_nodes(&member.intent(), &member.snapshot().view, network, *subnet);
    let error = ApiError::from(error);
    match held {
        Some(held) => ApiError::new(error.code, format!("{}: {}", error.error, held.cause)).hint(held.hint),
        None => error,
    }
}
