//! Gives an endpoint's namespace its [routing rules](super::rules) only once its replies could take another way.
//!
//! With the first rule, the kernel gives up its fast route lookup in that namespace, and checks the source of each packet in full
//! (`fib_has_custom_rules`, include/net/ip_fib.h). It never goes back, so removing rules would win nothing, and they stay.
//!
//! A second Ethernet interface calls for the rules, because it comes before its default route does. A VPN calls for them only if it
//! takes the default route of the main table. While the rule of `wg-quick` takes all packets, ours wait: they would come before it.

use std::collections::BTreeSet;
use std::convert::Infallible;

use anyhow::{Context as _, Result};
use netlink_packet_route::AddressFamily;
use overlay_core::datapath::reconcile::links::VethSpec;
use tracing::warn;

use super::inside::InsideWatch;
use super::path_mtu::DefaultRoute;
use super::rules::{MAIN_TABLE, family_of};
use super::{Device, Netlink};

impl Netlink {
    /// Adds the rules of a far end that was just configured, if it needs them. A container runtime may have yet to add its default
    /// route.
    pub(super) async fn add_rules(&self, spec: &VethSpec, far: &Device) -> Result<()> {
        // An interface without a gateway has no rules, and its namespace may be the host's.
        if !spec.gateways.is_empty() && self.has_other_ways(far).await? {
            self.write_rules(spec, far).await?;
        }
        Ok(())
    }

    /// Adapts the rules of a far end to its namespace, and to its published ports.
    pub(super) async fn adapt_rules(&self, spec: &VethSpec, far: &Device) -> Result<()> {
        if !spec.gateways.is_empty() && (self.has_other_ways(far).await? || self.lacks_way_out(spec, far)?) {
            self.write_rules(spec, far).await?;
        }
        Ok(())
    }

    pub(super) async fn update_rules(spec: &VethSpec) -> Result<()> {
        match Self::enter(spec).await? {
            Some((inside, far)) => inside.adapt_rules(spec, &far).await,
            None => Ok(()),
        }
    }

    /// Stands in for an agent that is away: gives these endpoints their rules as soon as they need them.
    ///
    /// # Errors
    /// The process may not watch other namespaces.
    pub async fn add_rules_on_demand(veths: &[VethSpec]) -> Result<Infallible> {
        let watch = InsideWatch::open().context("cannot watch other namespaces")?;
        let host = Self::open()?;
        let mut without_rules = Vec::new();
        for spec in veths.iter().filter(|spec| spec.far_end.ways_out > 0) {
            if let (Ok(netns), Some(index)) = (host.id_of(&spec.netns), Self::add_first_rules(spec).await) {
                without_rules.push((spec, netns, index));
            }
        }
        loop {
            let change = watch.next().await?;
            let mut done = BTreeSet::new();
            for &(spec, netns, index) in &without_rules {
                if change.concerns(netns, index) && Self::add_first_rules(spec).await.is_none() {
                    done.insert((netns, index));
                }
            }
            without_rules.retain(|&(_, netns, index)| !done.contains(&(netns, index)));
        }
    }

    /// Changes no rules that the agent has made. Returns the far end's index if it goes on without rules.
    async fn add_first_rules(spec: &VethSpec) -> Option<u32> {
        let added = async {
            let Some((inside, far)) = Self::enter(spec).await? else { return Ok(None) };
            if !inside.has_rules(far.index) {
                inside.adapt_rules(spec, &far).await?;
            }
            anyhow::Ok((!inside.has_rules(far.index)).then_some(far.index))
        };
        added.await.unwrap_or_else(|error| {
            warn!(netns = %spec.netns.path.display(), error = format!("{error:#}"), "cannot add routing rules");
            None
        })
    }

    /// Returns a client in the endpoint's namespace, and the far end. A container that ends loses its interfaces one after the other,
    /// and its namespace may be gone before the last one.
    async fn enter(spec: &VethSpec) -> Result<Option<(Self, Device)>> {
        let Ok(inside) = Self::open_in(&spec.netns).await else { return Ok(None) };
        let veths = inside.devices().await?.into_iter().filter(Device::is_veth);
        // A container may change either of the two.
        let likeness = |it: &Device| (it.mac == spec.mac.bytes(), it.name == spec.ifname);
        let far = veths.filter(|it| likeness(it) != (false, false)).max_by_key(likeness);
        Ok(far.map(|far| (inside, far)))
    }

    /// Whether packets may leave by another interface, now or before anybody notices.
    async fn has_other_ways(&self, far: &Device) -> Result<bool> {
        let is_second = |it: &Device| it.index != far.index && it.is_ethernet() && (it.up || it.is_veth());
        Ok(!InsideWatch::is_possible()
            || self.has_rules(far.index)
            || self.devices().await?.iter().any(is_second)
            || self.main_default_routes()?.iter().any(|route| route.interface != far.index))
    }

    /// Whether somebody has removed a default route. With rules, the container still answers its clients outside.
    fn lacks_way_out(&self, spec: &VethSpec, far: &Device) -> Result<bool> {
        let routes = self.main_default_routes()?;
        let has_route = |family| routes.iter().any(|route| route.family == family);
        if !far.up || spec.gateways.iter().copied().map(family_of).all(has_route) {
            return Ok(false);
        }
        // An interface that was down has also lost its IPv6 address, and its repair brings the routes back.
        let held = self.addresses_of(far.index)?;
        Ok(spec.addresses.iter().all(|address| held.contains(&address.addr())))
    }

    fn main_default_routes(&self) -> Result<Vec<DefaultRoute>> {
        let routes = self.dump_routes(AddressFamily::Unspec, None)?;
        Ok(routes.iter().filter_map(DefaultRoute::read).filter(|route| route.table == MAIN_TABLE).collect())
    }

    async fn write_rules(&self, spec: &VethSpec, far: &Device) -> Result<()> {
        self.route_replies(spec, far.index).await?;
        self.update_shortcuts().await.context("adding the routing rules for the MTUs of paths")
    }
}
