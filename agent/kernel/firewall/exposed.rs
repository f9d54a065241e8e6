//! The chains of the agent's own table that let other machines into exposed networks.

use overlay_core::containers::exposure::Entrance;
use overlay_core::datapath::reconcile::host_access::HostAccess;

use super::nft::family;

/// Returns the chains `exposed` and `from_exposed`. Anybody can forge a source address, so a packet must also come in where the allowed
/// machines are: on their device, or else on that of the route back to them, if the kernel `can_check_route`.
///
/// `exposed` accepts ICMP errors from any router, if they are about a connection that it has accepted. `from_exposed` ends a stream to a
/// machine that is no longer allowed, and only listens.
pub(super) fn chains(HostAccess { device, routed, .. }: &HostAccess, can_check_route: bool) -> String {
    let (mut requests, mut replies) = (String::new(), String::new());
    for (interface, Entrance { net, device }) in routed {
        let family = family(net.addr());
        replies += &format!("iifname \"{interface}\" {family} daddr {net} accept\n");
        let arrival = match device {
            Some(device) => format!("iifname \"{device}\""),
            None if can_check_route => "fib saddr . iif oif exists".to_owned(),
            None => continue,
        };
        requests += &format!("oifname \"{interface}\" {family} saddr {net} {arrival} accept\n");
    }
    format!(
        "chain exposed {{
            iifname \"{device}\" drop
            ct state related meta l4proto {{ icmp, icmpv6 }} accept
            {requests}
            drop
        }}
        chain from_exposed {{
            {replies}
            drop
        }}"
    )
}
