//! Packets that enter and leave the VXLAN tunnels, and those that leave the overlay.
//!
//! | module | does |
//! |---|---|
//! | `encap` | sends a packet to a peer |
//! | `decap` | checks a packet from a peer |
//! | `translate` | carries TCP through the tunnel without VXLAN |
//! | `agreement` | finds out with which peers that works |
//! | `direct_routing` | carries TCP across a LAN without VXLAN |
//! | `route_probe` | finds out for which endpoints that works |
//! | `echo` | replies to peers that test whether VXLAN reaches this node |
//! | `host` | exchanges packets between endpoints and the host's network stack |
//! | `route_out` | sends a packet out of the overlay, to a host or to this host itself |
//! | `wireguard` | guards the tunnel of an encrypted cluster, and keeps VXLAN inside of it |

mod agreement;
pub mod decap;
pub mod direct_routing;
pub mod echo;
pub mod encap;
pub mod host;
pub mod route_out;
pub mod route_probe;
pub mod translate;
pub mod wireguard;
