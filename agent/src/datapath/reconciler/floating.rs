//! The reconciler's step for floating addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use anyhow::Result;
use overlay_core::cluster::intent::Intent;
use overlay_core::datapath::reconcile::floating::{DesiredFloating, FloatingEntry, Lan};

use super::{Pass, ReconcileInput, Reconciler};

const ROUTES_STEP: &str = "set the routes of the floating IPs";

/// What the host has, as far as floating addresses depend on it.
#[derive(Default)]
pub struct Surroundings {
    /// The entries in the data path.
    pub entries: BTreeMap<IpAddr, FloatingEntry>,
    /// The IP addresses that the BGP daemon has a route for. They are read only until the routes have been set.
    pub for_bgp: BTreeSet<IpAddr>,
    /// The card for each floating IP address that is on a LAN.
    pub lans: BTreeMap<IpAddr, Lan>,
    /// The addresses of the host's devices.
    pub own: BTreeSet<IpAddr>,
    /// Whether a published port has a backend that takes clients.
    pub has_backend: bool,
}

impl Reconciler {
    /// Looks at what the floating addresses of this intent depend on.
    ///
    /// # Errors
    /// The kernel fails.
    pub async fn surroundings(&mut self, intent: &Intent) -> Result<Surroundings> {
        let entries = self.data_path.observe_floating()?;
        self.interfaces().await?;
        let Some(interfaces) = &self.interfaces else { anyhow::bail!("the interfaces are unknown") };
        let ips = intent.floating.values().flat_map(|address| &address.ips);
        let has_backend =
            self.services.tables.as_ref().or(self.left.services.as_ref()).is_some_and(|tables| {
                let published = BTreeSet::from_iter(tables.ports.values().map(|port| port.service));
                tables
                    .backends
                    .values()
                    .any(|it| it.accepts && !it.vip_only && published.contains(&it.service))
            });
        let lans = ips.filter_map(|ip| Some((*ip, interfaces.lan_of(*ip, &self.config)?))).collect();
        let for_bgp = if self.floating.is_none() { self.netlink.routes_for_bgp() } else { BTreeSet::new() };
        Ok(Surroundings { entries, for_bgp, lans, own: interfaces.addresses(), has_backend })
    }

    /// Runs after the services, so that an address is served before it is announced.
    pub(super) async fn floating(&mut self, input: &ReconcileInput<'_>, pass: &mut Pass) -> Result<()> {
        let desired = input.floating;
        if self.floating.as_ref() == Some(desired) && *desired == DesiredFloating::default() {
            return Ok(());
        }
        // An agent that starts has yet to hear of a move that the data path has followed without it.
        if !input.complete && desired.is_behind(&self.data_path.observe_candidates()?) {
            return Ok(());
        }
        let observed = self.data_path.observe_floating()?;
        for ip in BTreeSet::from_iter(observed.keys().chain(desired.entries.keys())) {
            let before = observed.get(ip);
            // A program may have heard a rival since the election.
            let rival =
                |wanted: &FloatingEntry| before.filter(|it| it.answers_on == wanted.answers_on)?.rival;
            let wanted =
                desired.entries.get(ip).map(|wanted| FloatingEntry { rival: rival(wanted), ..*wanted });
            if before != wanted.as_ref() {
                pass.record(&format!("write the floating IP {ip}"), self.data_path.set_floating(*ip, wanted));
            }
        }
        pass.record(&"write the egress IPs", self.data_path.set_egress_ips(&desired.egress_ips));
        self.takeovers(input, pass);
        if self.is_resync() || self.floating.as_ref() != Some(desired) {
            let set = self.netlink.set_floating(desired).await;
            self.floating = set.is_ok().then(|| desired.clone());
            pass.record(&ROUTES_STEP, set);
        }
        self.follow_moves(input, observed.into_keys()).await
    }
}
