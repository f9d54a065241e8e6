//! CHECK: whether a container still has what ADD gave it.

use overlay_api::{EndpointInterface, EndpointRow};

use super::config::Outcome;

/// Describes the first thing that is wrong. `returned` is the result of ADD, without routes that later plugins removed.
pub(super) fn fault(
    row: &EndpointRow,
    interface: &EndpointInterface,
    returned: Option<&Outcome>,
) -> Option<String> {
    let (endpoint, local) = (&row.endpoint, row.local.as_ref()?);
    let ifname = &local.ifname;
    if let Some(returned) = returned.map(Outcome::addresses)
        && let Some(address) = endpoint.addresses().find(|address| !returned.contains(address))
    {
        return Some(format!("it has the address {address}, which ADD did not return"));
    }
    if !interface.up {
        return Some(format!("{ifname} is down"));
    }
    if interface.mac != Some(endpoint.mac) {
        return Some(format!("{ifname} does not have the MAC address {}", endpoint.mac));
    }
    if let Some(address) = local.addresses.iter().find(|address| !interface.addresses.contains(address)) {
        return Some(format!("{ifname} does not have the address {address}"));
    }
    // In a container with several networks, only one of them provides the default route.
    let mut gateways =
        local.gateways.iter().filter(|gateway| returned.is_none_or(|it| it.has_route(**gateway)));
    gateways
        .find(|gateway| !interface.default_gateways.iter().any(|other| other.is_ipv4() == gateway.is_ipv4()))
        .map(|gateway| format!("the default route through {gateway} is missing"))
}
