//! What the programs know of floating addresses.

use crate::{Address, Mac};

/// Names and sizes of the maps.
pub mod map {
    use crate::pinned::{Pinned, pinned_maps};

    pinned_maps! {
        /// [`crate::VtepKey`] with a floating address to [`super::Floating`].
        FLOATING;
        /// The number of an exit (`u32`) to [`super::Exit`].
        EXITS;
        /// A number from [`crate::node_local::FIRST_GUEST`] on (`u32`) to [`super::Guest`]. The programs write it (LRU).
        GUESTS;
    }

    /// IP addresses. During a change, the former ones are there, too.
    pub const FLOATING_SIZE: u32 = 64;
    /// Endpoints of all nodes that leave through this one.
    pub const GUESTS_SIZE: u32 = 8192;
}

/// The MAC address that stands for the exit with this number. A packet on its way out is from this address to
/// [`crate::HOST_MAC`]. One on its way back has it at both ends, because the VXLAN device drops what comes from its own address.
#[inline(always)]
pub const fn exit_mac(exit: u32) -> Mac {
    let [a, b, c, d] = exit.to_be_bytes();
    [0x02, 0x6e, a, b, c, d]
}

/// The number of the exit that has this MAC address.
#[inline(always)]
pub const fn exit_of(mac: Mac) -> Option<u32> {
    match mac {
        [0x02, 0x6e, a, b, c, d] => Some(u32::from_be_bytes([a, b, c, d])),
        _ => None,
    }
}

shared! {
    /// One IP address of a floating address.
    Floating: 32 {
        /// The VTEP of the node that has it, which may be this one. With BGP, it is [`Address::NONE`].
        holder: Address = 0,
        /// The index of the device on which this node answers ARP or Neighbour Discovery for it, or 0.
        device: u32 = 16,
        /// That device's MAC address.
        mac: Mac = 20,
        /// The programs write the MAC address of another machine here that announces the address. Then they no longer answer.
        rival: Mac = 26,
    }

    /// A floating address as the source of what containers send to the outside.
    Exit: 20 {
        /// The VTEP of the node that has it, which may be this one.
        holder: Address = 0,
        /// 1 if it has an IPv4 address.
        has_v4: u16 = 16,
        /// 1 if it has an IPv6 address.
        has_v6: u16 = 18,
    }

    /// An endpoint that leaves through an exit of this node.
    Guest: 24 {
        /// The VTEP of its node.
        vtep: Address = 0,
        /// The index of its host device there.
        ifindex: u32 = 16,
        /// The number of the exit.
        exit: u32 = 20,
    }
}
