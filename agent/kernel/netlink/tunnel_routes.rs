//! Leads packets of the host's network stack into the tunnel: those of the VXLAN device, and the agent's own to and from nodes
//! behind NAT. Rules choose a table of Overlay's own for them. The BPF programs need no route.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::{Context as _, Result};
use ipnet::IpNet;
use netlink_packet_route::AddressFamily;
use netlink_packet_route::route::{RouteAttribute, RouteMessage, RouteMetric, RouteProtocol, RouteType};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use overlay_api::model::{Nat, UnderlayFamily};
use rtnetlink::RouteMessageBuilder;

use super::{Netlink, to_io_error};

/// The table's number is this plus the data port, in which the agents of one host differ.
const FIRST_TABLE: u32 = 0x6f77_0000;
/// The priority of the rules, before those of Tailscale and of clouds.
const PRIORITY: u32 = 2853;
/// The metrics of the routes into the tunnel, and of the one that stays if its device goes.
const INTO_TUNNEL: u32 = 1;
const LAST_RESORT: u32 = 2;

/// What leads into the tunnel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TunnelRoutes {
    /// The index of its device, if that is up.
    pub device: Option<u32>,
    /// The address of this node that the host has.
    pub source: IpAddr,
    /// The mark of the VXLAN device's packets.
    pub mark: u32,
    /// Whether some node is behind NAT.
    pub has_nat: bool,
    /// Whether this one is.
    pub is_behind_nat: bool,
    /// The MTUs of the paths to peers, where they are smaller than the tunnel's.
    pub narrow_paths: BTreeMap<IpAddr, u16>,
}

impl Netlink {
    /// Makes the rules and the table as wanted, or removes them. Returns whether any was missing.
    ///
    /// # Errors
    /// The kernel refuses.
    pub async fn set_tunnel_routes(&self, data_port: u16, wanted: Option<&TunnelRoutes>) -> Result<bool> {
        let (table, mut was_missing) = (FIRST_TABLE + u32::from(data_port), false);
        for family in [AddressFamily::Inet, AddressFamily::Inet6] {
            let wanted = wanted.filter(|wanted| wanted.source.is_ipv4() == (family == AddressFamily::Inet));
            let routes = wanted.map(|wanted| wanted.routes(table)).transpose()?.unwrap_or_default();
            // A kernel without this family or without rules has nothing to remove, and refuses additions.
            let existing = self.dump_table(family, table).unwrap_or_default();
            let existing: Vec<_> =
                existing.into_iter().filter(|it| it.header.address_family == family).collect();
            for route in routes.iter().filter(|route| !existing.iter().any(|it| is_route(it, route))) {
                let request = self.handle.route().add(route.clone()).replace();
                request.execute().await.map_err(to_io_error).context("adding a route")?;
                was_missing = true;
            }
            for route in
                existing.into_iter().filter(|it| !routes.iter().any(|route| place(it) == place(route)))
            {
                self.handle
                    .route()
                    .del(route)
                    .execute()
                    .await
                    .map_err(to_io_error)
                    .context("removing a route")?;
            }
            let rules = wanted.map(|wanted| wanted.rules(family, table)).unwrap_or_default();
            let mut existing = self.dump_rules(family).unwrap_or_default();
            existing.retain(|rule| rule.attributes.contains(&RuleAttribute::Table(table)));
            for rule in rules.iter().filter(|rule| !existing.iter().any(|it| is_rule(it, rule))) {
                let is_added = self.add_rule(rule.clone()).await.context("adding a rule")?;
                anyhow::ensure!(is_added, "the kernel has no routing rules (CONFIG_IP_MULTIPLE_TABLES)");
                was_missing = true;
            }
            for rule in existing.into_iter().filter(|it| !rules.iter().any(|rule| is_rule(it, rule))) {
                self.handle
                    .rule()
                    .del(rule)
                    .execute()
                    .await
                    .map_err(to_io_error)
                    .context("removing a rule")?;
            }
        }
        Ok(was_missing)
    }
}

impl TunnelRoutes {
    fn routes(&self, table: u32) -> Result<Vec<RouteMessage>> {
        let any =
            if self.source.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let to = |address, length| {
            anyhow::Ok(
                RouteMessageBuilder::<IpAddr>::new().destination_prefix(address, length)?.table_id(table),
            )
        };
        let mut routes = vec![to(any, 0)?.kind(RouteType::Unreachable).priority(LAST_RESORT).build()];
        let Some(device) = self.device else { return Ok(routes) };
        let into_tunnel = |address, length| {
            anyhow::Ok(
                to(address, length)?
                    .output_interface(device)
                    .pref_source(self.source)?
                    .priority(INTO_TUNNEL)
                    .build(),
            )
        };
        routes.push(into_tunnel(any, 0)?);
        for (peer, mtu) in &self.narrow_paths {
            let mut route = into_tunnel(*peer, IpNet::from(*peer).prefix_len())?;
            route.attributes.push(RouteAttribute::Metrics(vec![RouteMetric::Mtu((*mtu).into())]));
            routes.push(route);
        }
        Ok(routes)
    }

    fn rules(&self, family: AddressFamily, table: u32) -> Vec<RuleMessage> {
        let rule = |selector, source_length, destination_length| {
            let mut rule = RuleMessage::default();
            (rule.header.family, rule.header.action) = (family, RuleAction::ToTable);
            (rule.header.src_len, rule.header.dst_len) = (source_length, destination_length);
            // systemd-networkd removes all rules of others but the kernel's.
            let protocol = RuleAttribute::Protocol(RouteProtocol::Kernel);
            rule.attributes =
                vec![selector, RuleAttribute::Priority(PRIORITY), RuleAttribute::Table(table), protocol];
            rule
        };
        let (own, granted) = (IpNet::from(self.source), Nat::subnet(UnderlayFamily::of(self.source)));
        let marked = rule(RuleAttribute::FwMark(self.mark), 0, 0);
        let to_nat =
            self.has_nat.then(|| rule(RuleAttribute::Destination(granted.addr()), 0, granted.prefix_len()));
        let from_nat =
            self.is_behind_nat.then(|| rule(RuleAttribute::Source(own.addr()), own.prefix_len(), 0));
        [marked].into_iter().chain(to_nat).chain(from_nat).collect()
    }
}

/// What tells the routes of a table apart: the destination, which the kernel leaves out for a default route, and the metric.
fn place(route: &RouteMessage) -> Vec<&RouteAttribute> {
    let is_default = route.header.destination_prefix_length == 0;
    let destination =
        route.attributes.iter().find(|it| matches!(it, RouteAttribute::Destination(_)) && !is_default);
    destination
        .into_iter()
        .chain(route.attributes.iter().find(|it| matches!(it, RouteAttribute::Priority(_))))
        .collect()
}

fn is_route(existing: &RouteMessage, wanted: &RouteMessage) -> bool {
    let mut rest = wanted.attributes.iter().filter(|it| !matches!(it, RouteAttribute::Destination(_)));
    place(existing) == place(wanted) && rest.all(|attribute| existing.attributes.contains(attribute))
}

fn is_rule(existing: &RuleMessage, wanted: &RuleMessage) -> bool {
    wanted.attributes.iter().all(|attribute| existing.attributes.contains(attribute))
}
