//! What the programs know of networks with multicast.

use crate::{Address, Mac};

/// Names and sizes of the maps.
pub mod map {
    use crate::pinned::{Pinned, pinned_maps};

    pinned_maps! {
        /// [`crate::NeighbourKey`] to [`super::Group`]. A network has multicast if it has the group [`super::EVERYBODY`].
        GROUPS.counted(GROUPS_SIZE);
        /// The set of [`super::SharedKey`], with the value 1 (`u8`).
        SHARED.counted(SHARED_SIZE);
    }

    /// Groups of the networks that have an endpoint on this node.
    pub const GROUPS_SIZE: u32 = 4096;
    /// Shared addresses of those networks, and endpoints that may use them.
    pub const SHARED_SIZE: u32 = 4096;
}

/// The group of a network's containers. They get broadcasts, and the groups of the link.
pub const EVERYBODY: Address = Address::v4([255; 4]);
/// The group of all its endpoints, also those of hosts. They get ARP and Neighbour Discovery about shared addresses.
pub const NEIGHBOURS: Address = Address::v4([0; 4]);

/// How many endpoints of this node get a group's packets at most, and how many peers.
pub const MAX_RECEIVERS: usize = 256;

/// Those who get a copy of a group's packets. The agent replaces it as a whole, so a change costs the others no packet.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct Group {
    /// How many of `devices` count.
    pub device_count: u16,
    /// How many of `peers` count.
    pub peer_count: u16,
    /// 1 if further endpoints have no room.
    pub lacks_devices: u16,
    /// 1 if further peers have no room.
    pub lacks_peers: u16,
    /// How many copies one sender may cause on this node in a second; 0 for any number.
    pub rate: u32,
    /// The indexes of the host devices of this node's endpoints.
    pub devices: [u32; MAX_RECEIVERS],
    /// The VTEPs of the peers.
    pub peers: [Address; MAX_RECEIVERS],
}

const _: () = assert!(size_of::<Group>() == 12 + 20 * MAX_RECEIVERS);

impl Default for Group {
    fn default() -> Self {
        let (device_count, peer_count, lacks_devices, lacks_peers, rate) = Default::default();
        let (devices, peers) = ([0; MAX_RECEIVERS], [Address::NONE; MAX_RECEIVERS]);
        Self { device_count, peer_count, lacks_devices, lacks_peers, rate, devices, peers }
    }
}

// SAFETY: `repr(C)`, `Copy`, without implicit padding, and any bytes are a valid value.
#[cfg(feature = "user")]
unsafe impl aya::Pod for Group {}

/// The Ethernet type, for local experiments (IEEE 802), that an endpoint's report of IGMP or MLD gets on its way to the gateway device.
/// The agent reads only the MAC addresses of such a frame.
pub const REPORT_TYPE: u16 = 0x88b5;

shared! {
    /// An endpoint that may use a shared address.
    SharedKey: 28 {
        /// The network's VNI.
        vni: u32 = 0,
        /// The address.
        address: Address = 4,
        /// The endpoint's MAC address. The key with all zero says that the address is shared.
        mac: Mac = 20,
        /// Zero.
        padding: [u8; 2] = 26,
    }
}
