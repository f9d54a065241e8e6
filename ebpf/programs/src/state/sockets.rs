//! Looks for a socket in the network namespace of an endpoint, or of the host.

use aya_ebpf::bindings::{__sk_buff, BPF_F_NO_PREALLOC, bpf_sock};
use aya_ebpf::cty::c_void;
use aya_ebpf::helpers::{bpf_sk_lookup_udp, bpf_sk_release, bpf_skc_lookup_tcp};
use aya_ebpf::macros::map;
use aya_ebpf::maps::lpm_trie::{Key, LpmTrie};
use overlay_abi::Address;
use overlay_abi::map::ENDPOINTS_SIZE;
use overlay_packet::ip;

/// In place of a socket's state.
pub const NONE: u32 = 0;
/// In place of a namespace's id: the host's own (`BPF_F_CURRENT_NETNS`).
const HOST_NAMESPACE: u64 = u64::MAX;

/// Unlike a hash map, a trie takes memory only for the entries that it has.
#[map]
static NAMESPACES: LpmTrie<u32, u32> = LpmTrie::with_max_entries(ENDPOINTS_SIZE, BPF_F_NO_PREALLOC);

/// The state (`BPF_TCP_*`) of the socket that would get a packet from one address and port to another, or [`NONE`]. `endpoint` is the
/// index of the host device. A UDP socket is established if it is connected.
///
/// No function may call this for both protocols: the verifier lets no instruction read both kinds of sockets.
#[inline(always)]
pub fn state<const TCP: bool>(
    skb: *mut __sk_buff,
    endpoint: u32,
    from: (&Address, u16),
    to: (&Address, u16),
) -> u32 {
    // SAFETY: the lookup has taken a reference to the socket.
    find(skb.cast(), !TCP, namespace(endpoint), from, to, |socket| unsafe {
        (&raw const (*socket).state).read_volatile()
    })
    .unwrap_or(NONE)
}

/// Whether a socket of an endpoint would get such a packet.
#[inline(always)]
pub fn exists(
    skb: *mut __sk_buff,
    endpoint: u32,
    protocol: u8,
    from: (&Address, u16),
    to: (&Address, u16),
) -> bool {
    find(skb.cast(), protocol == ip::protocol::UDP, namespace(endpoint), from, to, |_| ()).is_some()
}

#[inline(always)]
fn namespace(endpoint: u32) -> u64 {
    NAMESPACES.get(Key::new(u32::BITS, endpoint)).map_or(HOST_NAMESPACE, |id| u64::from(*id))
}

/// Whether a socket of the host would get a packet from one address and port to another. `ctx` is the context of tc or of XDP.
#[inline(always)]
pub fn exists_on_host(ctx: *mut c_void, is_udp: bool, from: (&Address, u16), to: (&Address, u16)) -> bool {
    find(ctx, is_udp, HOST_NAMESPACE, from, to, |_| ()).is_some()
}

#[inline(always)]
fn find<T>(
    ctx: *mut c_void,
    is_udp: bool,
    namespace: u64,
    (source, source_port): (&Address, u16),
    (destination, destination_port): (&Address, u16),
    read: impl FnOnce(*mut bpf_sock) -> T,
) -> Option<T> {
    let ([a, b, c, d], [e, f, g, h]) = (*source.as_words(), *destination.as_words());
    let ports = (u32::from(source_port) << 16 | u32::from(destination_port)).to_be();
    // This is a `struct bpf_sock_tuple`, whose length tells the address family.
    let mut tuple = [a, b, c, d, e, f, g, h, ports];
    let length = if source.is_v4() {
        (tuple[0], tuple[1], tuple[2]) = (d, h, ports);
        12
    } else {
        36
    };
    // SAFETY: the context is valid, and the tuple has this length. The lookup takes a reference to the socket.
    unsafe {
        let socket: *mut bpf_sock = if is_udp {
            bpf_sk_lookup_udp(ctx, tuple.as_mut_ptr().cast(), length, namespace, 0)
        } else {
            bpf_skc_lookup_tcp(ctx, tuple.as_mut_ptr().cast(), length, namespace, 0)
        };
        if socket.is_null() {
            return None;
        }
        let value = read(socket);
        bpf_sk_release(socket.cast());
        Some(value)
    }
}
