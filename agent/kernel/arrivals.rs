//! Sees whether TCP segments for a port arrive at this host, whatever its firewall then does with them. A packet socket gets its
//! copy before netfilter does (packet(7)).

use std::io;
use std::mem::MaybeUninit;

use libc::{BPF_ABS, BPF_B, BPF_H, BPF_IND, BPF_JEQ, BPF_JMP, BPF_LD, BPF_LDX, BPF_MSH, BPF_RET};
use overlay_api::model::UnderlayFamily;
use socket2::{Domain, Protocol, SockFilter, Socket, Type};

/// Watches one port on all interfaces.
pub struct Arrivals(Socket);

impl Arrivals {
    /// Begins to watch.
    ///
    /// # Errors
    /// The kernel refuses.
    pub fn watch(family: UnderlayFamily, port: u16) -> io::Result<Self> {
        let step =
            |code: u32, skipped_if_false, value| SockFilter::new(code as u16, 0, skipped_if_false, value);
        // The index register gets the length of the IP header.
        let (ethertype, protocol_at, header_length) = match family {
            UnderlayFamily::V4 => (libc::ETH_P_IP, 9, step(BPF_LDX | BPF_B | BPF_MSH, 0, 0)),
            UnderlayFamily::V6 => (libc::ETH_P_IPV6, 6, step(BPF_LDX, 0, 40)),
        };
        let filter = [
            header_length,
            step(BPF_LD | BPF_B | BPF_ABS, 0, protocol_at),
            step(BPF_JMP | BPF_JEQ, 3, libc::IPPROTO_TCP.cast_unsigned()),
            step(BPF_LD | BPF_H | BPF_IND, 0, 2),
            step(BPF_JMP | BPF_JEQ, 1, port.into()),
            step(BPF_RET, 0, 1),
            step(BPF_RET, 0, 0),
        ];
        let protocol = Protocol::from(i32::from((ethertype as u16).to_be()));
        let arrivals = Self(Socket::new(Domain::PACKET, Type::DGRAM.nonblocking(), Some(protocol))?);
        arrivals.0.attach_filter(&filter)?;
        // These packets have come before the filter.
        while arrivals.take_one() {}
        Ok(arrivals)
    }

    /// Takes a segment that has arrived, and returns whether there was one.
    pub fn take_one(&self) -> bool {
        self.0.recv(&mut [MaybeUninit::uninit()]).is_ok()
    }
}
