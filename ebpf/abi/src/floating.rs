//! What the programs know of floating addresses.

use crate::{Address, Mac};

/// Names and sizes of the maps.
pub mod map {
    use crate::pinned::{Pinned, pinned_maps};

    pinned_maps! {
        /// [`crate::VtepKey`] with a floating address to [`super::Floating`].
        FLOATING;
    }

    /// IP addresses. During a change, the former ones are there, too.
    pub const FLOATING_SIZE: u32 = 64;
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
}
