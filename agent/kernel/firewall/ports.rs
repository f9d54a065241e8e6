//! Finds the agent's ports that the host's firewall closes. In a cluster, the other nodes try them instead.

use anyhow::Result;
use overlay_api::model::Protocol::{self, Tcp, Udp};
use overlay_api::text::{Hinted, list};
use overlay_core::config::Config;
use overlay_core::datapath::firewall::{Arrival, Family};

use super::table::{Table, TableOwner};
use super::{firewalld, ruleset};

/// Names the closed ports, and how to open them. `outside` are the devices that lead to the outside, for IPv4 and for IPv6.
/// Blocks.
///
/// # Errors
/// The rules cannot be read.
pub fn closed_ports(config: &Config, outside: &[Option<String>; 2]) -> Result<Vec<Hinted>> {
    let (family, device) = match outside {
        [Some(device), _] => (Family::V4, device),
        [None, Some(device)] => (Family::V6, device),
        [None, None] => return Ok(Vec::new()),
    };
    let of_table = |table: &Table| {
        let is_closed =
            |&(protocol, port): &_| table.rules.closes(Arrival { device, family, protocol, port });
        // Containers' packets need either the tunnel's port or the data port.
        let tunnel = is_closed(&(Udp, config.data_port)).then_some((Udp, config.tunnel_port));
        let ports = [(Tcp, config.api_port), (Tcp, config.gossip_port), (Udp, config.gossip_port)];
        let closed: Vec<_> = ports.into_iter().chain(tunnel).filter(is_closed).collect();
        (!closed.is_empty()).then(|| describe(table, &closed, config))
    };
    let tables = ruleset::read(&config.vxlan_device, &mut Vec::new())?;
    Ok(tables
        .iter()
        .filter(|table| table.family.is_none_or(|it| it == family))
        .filter_map(of_table)
        .collect())
}

fn describe(table: &Table, closed: &[(Protocol, u16)], config: &Config) -> Hinted {
    let each = |form: fn(String) -> String| {
        closed.iter().map(move |(protocol, port)| form(format!("{port}/{protocol}")))
    };
    let cure = match &table.source {
        TableOwner::Nftables { name, .. } if firewalld::is_its_table(name) => {
            let flags: String = each(|port| format!(" --add-port={port}")).collect();
            format!("run `firewall-cmd --permanent{flags} && firewall-cmd --reload`")
        }
        _ if ["ufw-user-input", "ufw6-user-input"].iter().any(|chain| table.rules.has_chain(chain)) => {
            format!("run `{}`", Vec::from_iter(each(|port| format!("ufw allow {port}"))).join(" && "))
        }
        _ => "accept these ports there, at least from the other nodes".to_owned(),
    };
    let in_clear = closed.contains(&(Udp, config.tunnel_port)).then(|| {
        format!(
            "; a cluster without encryption needs {}/udp in place of {}/udp",
            config.data_port, config.tunnel_port
        )
    });
    let ports = list(&Vec::from_iter(each(|port| port)), closed.len());
    Hinted::new(format!("{} drops {ports}", table.name()), cure + &in_clear.unwrap_or_default())
}
