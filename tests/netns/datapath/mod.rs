//! Packets between endpoints, on the underlays and behind the firewalls that hosts have.

mod backported_tcx;
pub(crate) mod big_tcp;
mod cache;
mod cards;
pub(crate) mod connectivity;
pub(crate) mod data_port_guard;
mod direct_routing;
pub(crate) mod egress;
pub(crate) mod encryption;
pub(crate) mod firewalls;
pub(crate) mod handover;
pub(crate) mod host_settings;
mod host_traffic;
pub(crate) mod on_vpn;
mod path_mtu;
pub(crate) mod reachability;
pub(crate) mod repair;
pub(crate) mod underlay;
pub(crate) mod unusual_packets;
pub(crate) mod vpn;
