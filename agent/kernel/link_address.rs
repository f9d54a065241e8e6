//! Builds the addresses of packet sockets (packet(7)).

use socket2::{SockAddr, SockAddrStorage};

/// Returns the address of `mac` on the device with this index, for packets of one ethertype. `bind` ignores the MAC address.
pub(crate) fn link_address(device: u32, ethertype: u16, mac: [u8; 6]) -> SockAddr {
    let mut storage = SockAddrStorage::zeroed();
    // SAFETY: the storage has room for an address of any family, and zeros are a valid one of this.
    let link = unsafe { storage.view_as::<libc::sockaddr_ll>() };
    link.sll_family = libc::AF_PACKET as u16;
    link.sll_protocol = ethertype.to_be();
    link.sll_ifindex = device.cast_signed();
    link.sll_halen = 6;
    link.sll_addr[..6].copy_from_slice(&mac);
    // SAFETY: the storage holds an address of this length.
    unsafe { SockAddr::new(storage, size_of::<libc::sockaddr_ll>() as libc::socklen_t) }
}
