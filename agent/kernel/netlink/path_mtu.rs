//! Lets all sockets in an endpoint's namespace use the MTU that the kernel has learned for a path.
//!
//! The kernel stores such an MTU at one route: the one that it finds for the source address in the ICMP error. [`super::rules`] would
//! lead it to the interface's own table, while a socket without an address takes the main table. So each rule of the interface that
//! has the main table's default route gets a *shortcut* before it, which takes that route as long as it leads out of this interface.
//!
//! A rule cannot ask for the interface of a route, but it can skip the routes of all interfaces in the default group. So this interface
//! moves to another group. If somebody prefers another default route later, the shortcuts find nothing, and replies keep their way.

use std::collections::BTreeSet;
use std::io;

use anyhow::Result;
use netlink_packet_route::AddressFamily;
use netlink_packet_route::link::LinkAttribute;
use netlink_packet_route::route::{RouteAttribute, RouteMessage};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use rtnetlink::LinkUnspec;

use super::rules::{MAIN_TABLE, PRIORITIES, table_of, to_table};
use super::{Netlink, to_io_error};

/// The group that an interface is in at first (`group` in ip-link(8)).
const DEFAULT_GROUP: u32 = 0;
/// The group of an interface with shortcuts.
const SHORTCUT_GROUP: u32 = 2853;

impl Netlink {
    /// Gives the namespace the shortcuts that its routes and rules call for, and no others.
    pub(super) async fn update_shortcuts(&self) -> Result<()> {
        let routes = self.dump_routes(AddressFamily::Unspec, None)?;
        let default_routes = Vec::from_iter(routes.iter().filter_map(DefaultRoute::read));
        let mut interfaces = BTreeSet::new();
        let mut missing = Vec::new();
        for family in [AddressFamily::Inet, AddressFamily::Inet6] {
            let interface = way_out(&default_routes, family);
            interfaces.extend(interface);
            missing.extend(self.remove_other_shortcuts(family, interface).await?);
        }
        // In this order, no shortcut ever finds the route of another interface.
        self.set_groups_of_interfaces(&interfaces).await?;
        for shortcut in missing {
            self.add_rule(shortcut).await?;
        }
        Ok(())
    }

    /// Leaves only the shortcuts of this interface. Returns those that it lacks.
    async fn remove_other_shortcuts(
        &self,
        family: AddressFamily,
        interface: Option<u32>,
    ) -> io::Result<Vec<RuleMessage>> {
        // A kernel without policy routing has no rules.
        let rules = self.dump_rules(family).unwrap_or_default();
        let ours = || rules.iter().filter_map(|rule| Some((rule, own_priority(rule)?)));
        let leads_to_it = |rule: &RuleMessage| {
            interface.is_some_and(|index| rule.attributes.contains(&RuleAttribute::Table(table_of(index))))
        };
        let wanted = ours().filter(|(rule, _)| leads_to_it(rule));
        let mut missing = Vec::from_iter(wanted.map(|(rule, priority)| shortcut(rule, priority - 1)));
        for (rule, priority) in ours().filter(|(rule, _)| is_shortcut(rule)) {
            let present = shortcut(rule, priority);
            if missing.contains(&present) {
                missing.retain(|wanted| *wanted != present);
            } else {
                self.handle.rule().del(present).execute().await.map_err(to_io_error)?;
            }
        }
        Ok(missing)
    }

    /// Puts these interfaces into the [`SHORTCUT_GROUP`], and no others. A group that the user has chosen serves as well.
    async fn set_groups_of_interfaces(&self, interfaces: &BTreeSet<u32>) -> Result<()> {
        for device in self.devices().await? {
            let group = match (device.group, interfaces.contains(&device.index)) {
                (DEFAULT_GROUP, true) => SHORTCUT_GROUP,
                (SHORTCUT_GROUP, false) => DEFAULT_GROUP,
                _ => continue,
            };
            let link = LinkUnspec::new_with_index(device.index);
            self.set(link.append_extra_attribute(LinkAttribute::Group(group)).build()).await?;
        }
        Ok(())
    }
}

/// A default route in any table.
pub(super) struct DefaultRoute {
    pub(super) family: AddressFamily,
    pub(super) table: u32,
    pub(super) interface: u32,
    pub(super) metric: u32,
}

impl DefaultRoute {
    pub(super) fn read(RouteMessage { header, attributes, .. }: &RouteMessage) -> Option<Self> {
        let mut route =
            Self { family: header.address_family, table: header.table.into(), interface: 0, metric: 0 };
        for attribute in attributes {
            match attribute {
                RouteAttribute::Table(table) => route.table = *table,
                RouteAttribute::Oif(index) => route.interface = *index,
                RouteAttribute::Priority(metric) => route.metric = *metric,
                _ => {}
            }
        }
        (header.destination_prefix_length == 0).then_some(route)
    }
}

/// Of the interfaces with a table of their own, the one that the main table prefers. If there is only one, it needs no route there:
/// a container runtime may add that later.
fn way_out(routes: &[DefaultRoute], family: AddressFamily) -> Option<u32> {
    let in_own_tables = routes.iter().filter(|route| route.table == table_of(route.interface));
    let with_table = BTreeSet::from_iter(in_own_tables.map(|route| route.interface));
    if with_table.len() == 1 {
        return with_table.first().copied();
    }
    let in_main = routes.iter().filter(|route| route.family == family && route.table == MAIN_TABLE);
    let candidates = in_main.filter(|route| with_table.contains(&route.interface));
    candidates.min_by_key(|route| route.metric).map(|route| route.interface)
}

/// The priority of a rule, if it is one of Overlay's.
fn own_priority(rule: &RuleMessage) -> Option<u32> {
    rule.attributes.iter().find_map(|attribute| match attribute {
        RuleAttribute::Priority(priority) if PRIORITIES.contains(priority) => Some(*priority),
        _ => None,
    })
}

fn is_shortcut(rule: &RuleMessage) -> bool {
    rule.attributes.contains(&RuleAttribute::SuppressIfGroup(DEFAULT_GROUP))
}

/// The shortcut for the same packets as `rule`.
fn shortcut(rule: &RuleMessage, priority: u32) -> RuleMessage {
    let selects = |attribute: &&RuleAttribute| {
        matches!(
            attribute,
            RuleAttribute::Source(_) | RuleAttribute::IpProtocol(_) | RuleAttribute::SourcePortRange(_)
        )
    };
    let mut shortcut = RuleMessage::default();
    shortcut.header.family = rule.header.family;
    shortcut.header.src_len = rule.header.src_len;
    shortcut.header.action = RuleAction::ToTable;
    shortcut.attributes.extend(rule.attributes.iter().filter(selects).cloned());
    shortcut
        .attributes
        .extend([RuleAttribute::Priority(priority), RuleAttribute::SuppressIfGroup(DEFAULT_GROUP)]);
    to_table(shortcut, MAIN_TABLE)
}
