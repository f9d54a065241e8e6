//! The routing rules in an endpoint's namespace, which send replies out of the interface that the request came from.
//!
//! Each interface with a gateway has a routing table with a default route. A pair of rules leads there: the first one uses the
//! main table for destinations with a more specific route than the default route, and the second one that table for the rest.
//! Kernels without policy routing (`CONFIG_IP_MULTIPLE_TABLES`) keep only the main table. [`super::path_mtu`] adds further rules, and
//! [`super::rules_on_demand`] decides whether a namespace gets any.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;

use netlink_packet_route::route::RouteHeader;
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleFlags, RuleMessage, RulePortRange};
use netlink_packet_route::{AddressFamily, IpProtocol};
use overlay_api::model::PortRange;

use super::{Netlink, is_errno, to_io_error};

/// The number of an interface's own routing table is this plus its index. Tables that people number by hand are far below.
const FIRST_TABLE: u32 = 0x6f76_0000;
pub(super) const MAIN_TABLE: u32 = RouteHeader::RT_TABLE_MAIN as u32;

/// The priority of the rule for the main table (ip-rule(8)).
const MAIN_PRIORITY: u32 = 32_766;
/// The priorities of our rules.
const SOURCE_SPECIFIC: u32 = 28_534;
const SOURCE_DEFAULT: u32 = SOURCE_SPECIFIC + 1;
const UDP_SPECIFIC: u32 = SOURCE_SPECIFIC + 2;
/// All of them.
pub(super) const PRIORITIES: RangeInclusive<u32> = SOURCE_SPECIFIC..=Publisher::Overlay as u32;

/// Who publishes a UDP port. If both do, the runtime has its replies.
#[derive(Clone, Copy)]
pub(super) enum Publisher {
    Runtime = UDP_SPECIFIC as isize + 1,
    Overlay,
}

/// The routing table of the interface with this index.
pub(super) const fn table_of(index: u32) -> u32 {
    FIRST_TABLE + index
}

pub(super) const fn family_of(address: IpAddr) -> AddressFamily {
    if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 }
}

impl Netlink {
    /// Whether a rule leads to the table of the interface with this index.
    pub(super) fn has_rules(&self, index: u32) -> bool {
        let table = [RuleAttribute::Table(table_of(index))];
        [AddressFamily::Inet, AddressFamily::Inet6].into_iter().any(|family| self.has_rule(family, &table))
    }

    fn has_rule(&self, family: AddressFamily, attributes: &[RuleAttribute]) -> bool {
        // A kernel without policy routing has no rules.
        let rules = self.dump_rules(family).unwrap_or_default();
        rules.iter().any(|rule| attributes.iter().all(|attribute| rule.attributes.contains(attribute)))
    }

    /// Routes packets from `source` by the table of an interface. Returns false if the kernel cannot do that, or if the packets would
    /// leave past a VPN.
    pub(super) async fn route_source(&self, source: IpAddr, index: u32) -> io::Result<bool> {
        let last = to_table(from_source(source, SOURCE_DEFAULT), table_of(index));
        if self.has_rule(family_of(source), &last.attributes) {
            return Ok(true);
        }
        if self.dump_rules(family_of(source)).unwrap_or_default().iter().any(takes_all_behind_ours) {
            return Ok(false);
        }
        // Those of an earlier endpoint with the same address stay when their interface is removed.
        for priority in [SOURCE_SPECIFIC, SOURCE_DEFAULT] {
            while self.handle.rule().del(from_source(source, priority)).execute().await.is_ok() {}
        }
        Ok(self.add_rule(specific(from_source(source, SOURCE_SPECIFIC))).await?
            && self.add_rule(last).await?)
    }

    /// Routes packets from exactly these UDP ports by the table of an interface, if their socket is bound to no address.
    /// `gateway` tells the address family.
    pub(super) async fn route_udp_ports(
        &self,
        ports: &BTreeSet<PortRange>,
        publisher: Publisher,
        gateway: IpAddr,
        index: u32,
    ) -> io::Result<()> {
        let priority = RuleAttribute::Priority(publisher as u32);
        let table = table_of(index);
        if !ports.is_empty() && !self.add_rule(specific(unbound_udp(gateway, UDP_SPECIFIC))).await? {
            return Ok(());
        }
        // The kernel takes no range that ends at 65535.
        let range =
            |ports: &PortRange| RulePortRange { start: ports.first(), end: ports.last().min(u16::MAX - 1) };
        let wanted = ports.iter().map(range).filter(|range| range.start <= range.end);
        let wanted: Vec<_> = wanted.map(RuleAttribute::SourcePortRange).collect();
        for ports in &wanted {
            let mut rule = to_table(unbound_udp(gateway, publisher as u32), table);
            rule.attributes.push(ports.clone());
            self.add_rule(rule).await?;
        }
        let rules = self.dump_rules(family_of(gateway)).unwrap_or_default();
        for rule in rules {
            let has = |attribute: &RuleAttribute| rule.attributes.contains(attribute);
            if has(&priority) && has(&RuleAttribute::Table(table)) && !wanted.iter().any(has) {
                self.handle.rule().del(rule).execute().await.map_err(to_io_error)?;
            }
        }
        Ok(())
    }

    /// Adds a rule unless it exists. Returns false if the kernel has no rules.
    pub(super) async fn add_rule(&self, rule: RuleMessage) -> io::Result<bool> {
        let mut request = self.handle.rule().add();
        *request.message_mut() = rule;
        match request.execute().await.map_err(to_io_error) {
            Err(error) if is_errno(&error, libc::EOPNOTSUPP) || is_errno(&error, libc::EAFNOSUPPORT) => {
                Ok(false)
            }
            Err(error) if !is_errno(&error, libc::EEXIST) => Err(error),
            _ => Ok(true),
        }
    }
}

/// Whether a rule of somebody else leads all packets to another table, and would come after ours. `wg-quick` names no priority, so in
/// a namespace without rules, its rule is the last before the main table's. It spares only the VPN's own packets, by their mark.
fn takes_all_behind_ours(RuleMessage { header, attributes, .. }: &RuleMessage) -> bool {
    let is_behind = |attribute: &RuleAttribute| matches!(attribute, RuleAttribute::Priority(it) if it > PRIORITIES.end() && *it < MAIN_PRIORITY);
    let selects = |attribute: &RuleAttribute| {
        !matches!(
            attribute,
            RuleAttribute::Priority(_)
                | RuleAttribute::Table(_)
                | RuleAttribute::Protocol(_)
                | RuleAttribute::SuppressPrefixLen(_)
        )
    };
    attributes.iter().any(is_behind)
        && !attributes.contains(&RuleAttribute::Table(MAIN_TABLE))
        && (header.flags.contains(RuleFlags::Invert) || !attributes.iter().any(selects))
}

fn from_source(source: IpAddr, priority: u32) -> RuleMessage {
    let mut rule = RuleMessage::default();
    (rule.header.family, rule.header.src_len) = match source {
        IpAddr::V4(_) => (AddressFamily::Inet, 32),
        IpAddr::V6(_) => (AddressFamily::Inet6, 128),
    };
    rule.header.action = RuleAction::ToTable;
    rule.attributes = vec![RuleAttribute::Source(source), RuleAttribute::Priority(priority)];
    rule
}

/// A rule for UDP packets that have no source address yet. IPv6 cannot ask for that, so its rule applies to all.
fn unbound_udp(gateway: IpAddr, priority: u32) -> RuleMessage {
    let mut rule = from_source(Ipv4Addr::UNSPECIFIED.into(), priority);
    if gateway.is_ipv6() {
        rule.header.family = AddressFamily::Inet6;
        rule.header.src_len = 0;
        rule.attributes = vec![RuleAttribute::Priority(priority)];
    }
    rule.attributes.push(RuleAttribute::IpProtocol(IpProtocol::Udp));
    rule
}

fn specific(rule: RuleMessage) -> RuleMessage {
    let mut rule = to_table(rule, MAIN_TABLE);
    rule.attributes.push(RuleAttribute::SuppressPrefixLen(0));
    rule
}

pub(super) fn to_table(mut rule: RuleMessage, table: u32) -> RuleMessage {
    rule.attributes.push(RuleAttribute::Table(table));
    rule
}
