//! The reconciler's step for floating addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use anyhow::Result;
use overlay_core::cluster::intent::Intent;
use overlay_core::datapath::moves::Moves;
use overlay_core::datapath::reconcile::floating::{DesiredFloating, FloatingEntry, Lan};

use super::moves::follow_moves;
use super::takeovers::Takeovers;
use super::{Kernel, Pass, ReconcileInput};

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

/// The floating IPs, as the passes have left them.
#[derive(Default)]
pub(super) struct FloatingIps {
    /// The addresses whose routes are there.
    routed: Option<DesiredFloating>,
    /// Whether those lead to the host's input chains.
    is_screened: bool,
    takeovers: Takeovers,
    moves: Moves,
}

impl FloatingIps {
    pub(super) fn has_routes_for(&self, desired: &DesiredFloating) -> bool {
        self.routed.as_ref() == Some(desired)
    }

    pub(super) async fn surroundings(
        &self,
        kernel: &mut Kernel,
        intent: &Intent,
        has_backend: bool,
    ) -> Result<Surroundings> {
        let entries = kernel.data_path.observe_floating()?;
        kernel.interfaces().await?;
        let Some(interfaces) = &kernel.interfaces else { anyhow::bail!("the interfaces are unknown") };
        let ips = intent.floating.values().flat_map(|address| &address.ips);
        let lans = ips.filter_map(|ip| Some((*ip, interfaces.lan_of(*ip, &kernel.config)?))).collect();
        let for_bgp = if self.routed.is_none() { kernel.netlink.routes_for_bgp() } else { BTreeSet::new() };
        Ok(Surroundings { entries, for_bgp, lans, own: interfaces.addresses(), has_backend })
    }

    /// Runs after the services, so that an address is served before it is announced.
    pub(super) async fn apply(
        &mut self,
        kernel: &mut Kernel,
        input: &ReconcileInput<'_>,
        screens: bool,
        pass: &mut Pass,
    ) -> Result<()> {
        let desired = input.floating;
        if self.has_routes_for(desired) && *desired == DesiredFloating::default() {
            return Ok(());
        }
        // An agent that starts has yet to hear of a move that the data path has followed without it.
        if !input.complete && desired.is_behind(&kernel.data_path.observe_candidates()?) {
            return Ok(());
        }
        let observed = kernel.data_path.observe_floating()?;
        for ip in BTreeSet::from_iter(observed.keys().chain(desired.entries.keys())) {
            let before = observed.get(ip);
            // A program may have heard a rival since the election.
            let rival =
                |wanted: &FloatingEntry| before.filter(|it| it.answers_on == wanted.answers_on)?.rival;
            let wanted =
                desired.entries.get(ip).map(|wanted| FloatingEntry { rival: rival(wanted), ..*wanted });
            if before != wanted.as_ref() {
                pass.record(
                    &format!("write the floating IP {ip}"),
                    kernel.data_path.set_floating(*ip, wanted),
                );
            }
        }
        pass.record(&"write the egress IPs", kernel.data_path.set_egress_ips(&desired.egress_ips));
        self.takeovers.apply(kernel, input, pass);
        if pass.is_resync || !self.has_routes_for(desired) || self.is_screened != screens {
            // The node's own address comes first, because those of bridges and of exposed networks come and go.
            let own = input
                .underlay
                .map(|it| it.vtep)
                .into_iter()
                .chain(kernel.host_addresses().await?.into_keys());
            let own = own.filter(|ip| screens && !desired.entries.contains_key(ip));
            let mut own = own.filter_map(|ip| if let IpAddr::V4(ip) = ip { Some(ip) } else { None });
            let source = own.find(|ip| !ip.is_loopback() && !ip.is_link_local());
            let set = kernel.netlink.set_floating(desired, source).await;
            self.is_screened = screens;
            self.routed = set.is_ok().then(|| desired.clone());
            pass.record(&ROUTES_STEP, set);
        }
        follow_moves(&mut self.moves, kernel, input, observed.into_keys()).await
    }
}
