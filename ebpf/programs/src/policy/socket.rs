//! Asks a container's kernel about a TCP connection whose flow was evicted or has expired.
//!
//! A segment in the middle of a connection does not show who has opened it. To pass whatever the rules allow in either direction would
//! let in the ACKs of scanners, and revive connections that a new policy denies. But a socket with both addresses and ports proves that
//! the container takes part in the connection, and no peer can make one without a SYN that the rules allow.

use aya_ebpf::bindings::{
    __sk_buff, BPF_TCP_CLOSE_WAIT, BPF_TCP_CLOSING, BPF_TCP_FIN_WAIT1, BPF_TCP_FIN_WAIT2, BPF_TCP_LAST_ACK,
    BPF_TCP_LISTEN, BPF_TCP_SYN_SENT, BPF_TCP_TIME_WAIT,
};
use overlay_abi::policies::{FIRST_CLIENT_PORT, direction};
use overlay_abi::services::{FlowKey, state};

use crate::state::sockets;

/// What a socket tells of its connection: the flow's state, and above it the direction. It is 0 if there is no socket.
#[derive(Clone, Copy)]
pub struct Socket(pub u32);

impl Socket {
    /// Who has opened the connection, as a [`direction`].
    #[inline(always)]
    pub const fn opener(self) -> Option<u8> {
        if self.0 == 0 { None } else { Some((self.0 >> 8) as u8 & 1) }
    }

    /// The state of its flow, in which the container counts as the server.
    #[inline(always)]
    pub const fn state(self) -> u8 {
        self.0 as u8
    }
}

/// Returns the [`Socket`] for a key. `endpoint` is a host device of the container.
///
/// A [global](crate::packet::global) function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn find_socket(skb: *mut __sk_buff, key: *const FlowKey, endpoint: u32) -> u32 {
    // SAFETY: the caller passes a reference. The verifier demands the check for null.
    let Some(key) = (unsafe { key.as_ref() }) else { return 0 };
    let own = (&key.source, key.source_port);
    let state_for = |port| sockets::state::<true>(skb, endpoint, (&key.destination, port), own);
    let found = state_for(key.destination_port);
    let state = match found {
        sockets::NONE | BPF_TCP_LISTEN => return 0,
        BPF_TCP_FIN_WAIT1 | BPF_TCP_FIN_WAIT2 => state::SERVER_CLOSED,
        BPF_TCP_CLOSE_WAIT => state::CLIENT_CLOSED,
        BPF_TCP_TIME_WAIT | BPF_TCP_LAST_ACK | BPF_TCP_CLOSING => state::FIN,
        _ => state::ESTABLISHED,
    };
    // A server may have closed its listening socket, as one does that shuts down. No connection comes from port 0.
    let is_accepted = found != BPF_TCP_SYN_SENT
        && (key.source_port < FIRST_CLIENT_PORT && key.destination_port >= FIRST_CLIENT_PORT
            || state_for(0) == BPF_TCP_LISTEN);
    u32::from(if is_accepted { direction::IN } else { direction::OUT }) << 8 | u32::from(state)
}
