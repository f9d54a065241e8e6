//! Lists the devices, addresses, routes, rules and neighbours of a namespace.

use std::io;

use netlink_packet_route::address::AddressMessage;
use netlink_packet_route::link::{LinkAttribute, LinkMessage};
use netlink_packet_route::neighbour::NeighbourMessage;
use netlink_packet_route::route::{RouteAttribute, RouteMessage, RouteType};
use netlink_packet_route::rule::RuleMessage;
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage as Message};

use super::Netlink;

impl Netlink {
    pub(super) fn dump_links(&self) -> io::Result<Vec<LinkMessage>> {
        let request = Message::GetLink(LinkMessage::default());
        self.dump(request, |message| if let Message::NewLink(link) = message { Some(link) } else { None })
    }

    /// The ports of the bridge or bond with this index.
    pub(super) fn dump_ports(&self, controller: u32) -> io::Result<Vec<LinkMessage>> {
        let mut query = LinkMessage::default();
        query.attributes.push(LinkAttribute::Controller(controller));
        let request = Message::GetLink(query);
        self.dump(request, |message| if let Message::NewLink(link) = message { Some(link) } else { None })
    }

    pub(super) fn dump_addresses(&self) -> io::Result<Vec<AddressMessage>> {
        let request = Message::GetAddress(AddressMessage::default());
        self.dump(request, |message| if let Message::NewAddress(it) = message { Some(it) } else { None })
    }

    /// The routes of one family, or of all for `Unspec`. With a `table`, the kernel leaves out the others, where a router may have a
    /// million.
    pub(super) fn dump_routes(
        &self,
        family: AddressFamily,
        table: Option<u8>,
    ) -> io::Result<Vec<RouteMessage>> {
        let mut query = RouteMessage::default();
        query.header.address_family = family;
        query.header.table = table.unwrap_or(libc::RT_TABLE_UNSPEC);
        let request = Message::GetRoute(query);
        self.dump(request, |message| if let Message::NewRoute(route) = message { Some(route) } else { None })
    }

    /// The routes of a table with any number.
    pub(super) fn dump_table(&self, family: AddressFamily, table: u32) -> io::Result<Vec<RouteMessage>> {
        let mut query = RouteMessage::default();
        query.header.address_family = family;
        query.attributes.push(RouteAttribute::Table(table));
        let request = Message::GetRoute(query);
        self.dump(request, |message| if let Message::NewRoute(route) = message { Some(route) } else { None })
    }

    /// The routes of one type in all tables.
    pub(super) fn dump_routes_of_type(
        &self,
        family: AddressFamily,
        kind: RouteType,
    ) -> io::Result<Vec<RouteMessage>> {
        let mut query = RouteMessage::default();
        query.header.address_family = family;
        query.header.kind = kind;
        let request = Message::GetRoute(query);
        self.dump(request, |message| if let Message::NewRoute(route) = message { Some(route) } else { None })
    }

    pub(super) fn dump_neighbours(&self) -> io::Result<Vec<NeighbourMessage>> {
        let request = Message::GetNeighbour(NeighbourMessage::default());
        self.dump(request, |message| if let Message::NewNeighbour(it) = message { Some(it) } else { None })
    }

    pub(super) fn dump_rules(&self, family: AddressFamily) -> io::Result<Vec<RuleMessage>> {
        let mut query = RuleMessage::default();
        query.header.family = family;
        let request = Message::GetRule(query);
        self.dump(request, |message| if let Message::NewRule(rule) = message { Some(rule) } else { None })
    }

    fn dump<T>(&self, request: Message, unwrap: fn(Message) -> Option<T>) -> io::Result<Vec<T>> {
        // A socket carries one dump at a time.
        let messages = self.dumps.lock().list(request)?;
        Ok(messages.into_iter().filter_map(unwrap).collect())
    }
}
