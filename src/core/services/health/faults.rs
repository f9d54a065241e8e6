//! What a backend's health says about single ports.

use std::collections::BTreeSet;

/// The most ports of one kind that are named. The text must fit into a packet of gossip.
pub(super) const MAX_PORTS: usize = 16;

/// What the default check has found on a backend's ports. These are the backend's own ports, not the published ones.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PortFaults {
    /// Those of the closed TCP ports whose checks time out. That is a suspicion, whereas a refusal is certain.
    pub silent: BTreeSet<u16>,
    /// The UDP ports that refuse datagrams. They change neither the backend's state nor its closed TCP ports.
    pub closed_udp: BTreeSet<u16>,
    /// Those of `closed_udp` that a backend in its start period has not opened yet.
    pub awaited_udp: BTreeSet<u16>,
}
