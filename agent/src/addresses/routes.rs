//! Keeps testing the host's default routes, and their routers.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use overlay_core::cluster::facts::Ability;
use overlayd_kernel::netlink::{Netlink, NextHop, OutsideRoute};
use overlayd_kernel::process::tasks;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

/// The pause between two looks at a route. A router that is silent is asked each time.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// The urgency of the router tests, which sets their interval.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Urgency {
    #[default]
    Standby,
    Announcing,
    /// An address is about to move because of the results.
    Moving,
}

/// The results for IPv4 and IPv6.
#[derive(Clone, Copy, Default)]
pub(super) struct Routes([Family; 2]);

#[derive(Clone, Copy, Default)]
struct Family {
    state: RouteState,
    has_worked: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum RouteState {
    #[default]
    Untested,
    Missing,
    Silent,
    /// The route works. The value is the router's device index and MAC address, if the router can be probed.
    Works(Option<(u32, [u8; 6])>),
}

/// Tests the default routes in the background, until it is dropped.
pub(super) struct RouteWatch {
    shared: Arc<Shared>,
    task: JoinSet<()>,
}

struct Shared {
    routes: Mutex<Routes>,
    urgency: Mutex<Urgency>,
    news: Arc<Notify>,
}

impl Urgency {
    /// The pause between two questions to a router that answers. They are broadcasts, and a LAN may have 1,000 nodes.
    const fn interval(self) -> Duration {
        match self {
            Self::Standby => Duration::from_secs(15),
            Self::Announcing => Duration::from_secs(2),
            Self::Moving => Duration::ZERO,
        }
    }
}

impl Routes {
    /// Whether the families of these addresses have been tested.
    pub(super) fn are_tested(&self, ips: &BTreeSet<IpAddr>) -> bool {
        ips.iter().all(|ip| self.family(*ip).state != RouteState::Untested)
    }

    /// Returns the working default routes for the families of `ips`.
    pub(super) fn working(&self, ips: &BTreeSet<IpAddr>) -> BTreeSet<Ability> {
        self.select(ips, |family| family.state.works())
    }

    /// Returns the default routes for the families of `ips` that have stopped working.
    pub(super) fn lost(&self, ips: &BTreeSet<IpAddr>) -> BTreeSet<Ability> {
        self.select(ips, |family| family.has_worked && !family.state.works())
    }

    /// The MAC address of the router for the family of `ip`, if it answers on this device.
    pub(super) fn router_on(&self, device: u32, ip: IpAddr) -> Option<[u8; 6]> {
        match self.family(ip).state {
            RouteState::Works(Some((on, mac))) if on == device => Some(mac),
            _ => None,
        }
    }

    fn family(&self, ip: IpAddr) -> Family {
        self.0[usize::from(ip.is_ipv6())]
    }

    fn select(&self, ips: &BTreeSet<IpAddr>, counts: impl Fn(Family) -> bool) -> BTreeSet<Ability> {
        ips.iter().copied().filter(|ip| counts(self.family(*ip))).map(Ability::route_for).collect()
    }
}

impl RouteState {
    const fn works(self) -> bool {
        matches!(self, Self::Works(_))
    }
}

impl RouteWatch {
    /// Creates a watch whose tests do not run yet. `news` is notified when the results change.
    pub(super) fn new(news: Arc<Notify>) -> Self {
        let shared = Shared { routes: Mutex::default(), urgency: Mutex::default(), news };
        Self { shared: Arc::new(shared), task: JoinSet::new() }
    }

    pub(super) fn routes(&self) -> Routes {
        *self.shared.routes.lock()
    }

    /// Starts the tests, unless they run.
    pub(super) fn keep_running(&mut self, urgency: Urgency) {
        *self.shared.urgency.lock() = urgency;
        drop(self.task.try_join_next());
        if self.task.is_empty() {
            let shared = Arc::clone(&self.shared);
            self.task.spawn(tasks::finite("route tests", async move {
                match Netlink::open() {
                    Ok(netlink) => {
                        tokio::join!(shared.watch(&netlink, false), shared.watch(&netlink, true));
                    }
                    Err(error) => warn!(error = format!("{error:#}"), "cannot test the default routes"),
                }
            }));
        }
    }
}

impl Shared {
    async fn watch(&self, netlink: &Netlink, ipv6: bool) {
        let mut answered: Option<(NextHop, Instant)> = None;
        loop {
            let before = self.routes.lock().0[usize::from(ipv6)].state;
            let interval = self.urgency.lock().interval();
            let is_fresh = |router| answered.is_some_and(|(it, at)| it == router && at.elapsed() < interval);
            let state = match netlink.outside_route(ipv6).await {
                None => before,
                Some(OutsideRoute::Missing) => RouteState::Missing,
                Some(OutsideRoute::Direct) => RouteState::Works(None),
                Some(OutsideRoute::Via(router)) if before.works() && is_fresh(router) => before,
                Some(OutsideRoute::Via(router)) => {
                    let state = ask(router).await;
                    answered = Some((router, Instant::now()));
                    // The route is there, so only an earlier silence speaks against it.
                    state.unwrap_or(if before == RouteState::Silent {
                        before
                    } else {
                        RouteState::Works(None)
                    })
                }
            };
            if state != before {
                self.report(ipv6, state);
            }
            sleep(LOOK_INTERVAL).await;
        }
    }

    fn report(&self, ipv6: bool, state: RouteState) {
        let family = &mut self.routes.lock().0[usize::from(ipv6)];
        if family.has_worked && family.state.works() != state.works() {
            info!(ipv6, works = state.works(), "the way out for floating IPs has changed");
        }
        family.state = state;
        family.has_worked |= state.works();
        self.news.notify_one();
    }
}

/// Probes a router up to twice. Returns `None` if it cannot be probed.
async fn ask(router: NextHop) -> Option<RouteState> {
    for _ in 0..2 {
        if let Some(mac) = router.first_answer().await?.first() {
            return Some(RouteState::Works(Some((router.device, mac.bytes()))));
        }
    }
    Some(RouteState::Silent)
}
