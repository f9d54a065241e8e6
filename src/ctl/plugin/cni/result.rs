//! The result of ADD.

use overlay_api::EndpointRow;
use serde_json::{Value, json};

use super::config::{Config, Dns};
use super::request::Container;

/// Returns the result of the plugins before this one, with the endpoint's interface, addresses and routes added.
pub(super) fn with_endpoint(config: &Config, container: &Container, row: &EndpointRow) -> Value {
    let mut result = config.prev_result.clone().unwrap_or_default();
    let Some(local) = &row.local else { return json!(result) };
    result.interfaces.push(json!({ "name": local.host_ifname }));
    let inside = result.interfaces.len();
    result
        .interfaces
        .push(json!({ "name": local.ifname, "mac": row.endpoint.mac, "sandbox": container.netns }));
    for address in &local.addresses {
        let mut ip = json!({ "address": address, "interface": inside });
        if let Some(gateway) = local.gateways.iter().find(|gateway| address.contains(*gateway)) {
            ip["gateway"] = json!(gateway);
        }
        if config.has_ip_versions() {
            ip["version"] = if address.addr().is_ipv4() { "4" } else { "6" }.into();
        }
        result.ips.push(ip);
    }
    for gateway in &local.gateways {
        let everything = if gateway.is_ipv4() { "0.0.0.0/0" } else { "::/0" };
        result.routes.push(json!({ "dst": everything, "gw": gateway }));
    }
    if result.dns == Dns::default() {
        result.dns =
            dns(config, local.resolvers.iter().map(ToString::to_string).collect(), local.search_domains());
    }
    json!(result)
}

/// The runtime's settings for this container come first, then those of the configuration, then Overlay's.
fn dns(config: &Config, resolvers: Vec<String>, search: Vec<String>) -> Dns {
    let (runtime, configured) = (&config.runtime_config.dns, &config.dns);
    let first = |lists: [&Vec<String>; 2], default: Vec<String>| {
        lists.into_iter().find(|list| !list.is_empty()).cloned().unwrap_or(default)
    };
    Dns {
        nameservers: first([&runtime.servers, &configured.nameservers], resolvers),
        domain: configured.domain.clone(),
        search: first([&runtime.searches, &configured.search], search),
        options: first([&runtime.options, &configured.options], Vec::new()),
    }
}
