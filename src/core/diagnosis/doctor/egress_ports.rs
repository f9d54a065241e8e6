//! The symptom of a host that has no source ports left for containers' connections to a server outside.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use overlay_api::model::{PortRange, Protocol};

use super::kinds::FindingKind;
use super::symptoms::{shown_by, symptom};
use crate::cluster::facts::Symptom;
use crate::datapath::reconcile::host_access::HostAccess;

/// The percentages of ports in use at which the kernel sometimes, and mostly, finds no free one. It tries only some of the ports
/// for a new connection.
const SCARCE: u64 = 90;
const EXHAUSTED: u64 = 97;

/// How many servers the evidence names.
const MAX_SHOWN: usize = 3;

/// The connections that need different source ports: those from one address to one port of one server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PortPool {
    /// The address that the server sees: a floating one, or the host's.
    pub source: IpAddr,
    /// The protocol.
    pub protocol: Protocol,
    /// The server.
    pub server: SocketAddr,
}

/// Whether a host with `tracked` connections can be short of ports at all.
pub fn may_lack_ports(tracked: u64, access: &HostAccess) -> bool {
    [access.tcp_ports, access.udp_ports].into_iter().any(|range| percent(tracked, range) >= SCARCE)
}

/// The symptom, if the ports of a pool are nearly all `in_use`.
pub fn lack_of_ports(in_use: &BTreeMap<PortPool, u64>, access: &HostAccess) -> Option<Symptom> {
    let range =
        |pool: &PortPool| if pool.protocol == Protocol::Tcp { access.tcp_ports } else { access.udp_ports };
    let share = |pool: &PortPool| percent(in_use[pool], range(pool));
    let mut scarce = Vec::from_iter(in_use.keys().filter(|pool| share(pool) >= SCARCE));
    scarce.sort_by_key(|pool| std::cmp::Reverse(share(pool)));
    let worst = *scarce.first()?;
    let PortPool { source, protocol, server } = worst;
    let is_mild = share(worst) < EXHAUSTED;
    let state = if is_mild { "are running out" } else { "have run out" };
    let texts = [
        &format!("the egress ports of {source} towards {server}/{protocol} {state}"),
        "new connections of containers to that server fail or are late; closed ones keep their ports for two minutes",
        "let the programs reuse their connections, or spread them over several floating IPs with `--egress`; \
         the ports are the largest range that no service publishes, so `overlayctl service ls` may show what narrows it",
    ];
    let evidence = scarce.iter().take(MAX_SHOWN).map(|pool| {
        let PortPool { source, protocol, server } = pool;
        format!(
            "{} of the ports {} are in use from {source} to {server}/{protocol}",
            in_use[*pool],
            range(pool)
        )
    });
    let kind = FindingKind::EgressPortsExhausted;
    shown_by(evidence, Symptom { severity: kind.severity_unless(is_mild), ..symptom(kind, texts) })
}

fn percent(count: u64, range: PortRange) -> u64 {
    100 * count / (u64::from(range.last() - range.first()) + 1)
}

#[cfg(test)]
mod tests {
    use overlay_api::model::Severity;

    use super::*;

    #[test]
    fn ports_count_for_each_server_and_protocol() {
        let access = HostAccess {
            device: String::new(),
            mtu: 1500,
            tcp_ports: PortRange::new(1024, 2023).unwrap(),
            udp_ports: PortRange::UNPRIVILEGED,
            publishes_udp: false,
            routes_directly: false,
            port_rules: Vec::new(),
            egress_ips: BTreeMap::new(),
            routed: Default::default(),
        };
        let pool = |protocol, port| PortPool {
            source: [198, 51, 100, 50].into(),
            protocol,
            server: ([192, 0, 2, 2], port).into(),
        };
        let severity = |used| {
            let others = [(pool(Protocol::Tcp, 80), 800), (pool(Protocol::Udp, 443), 1000)];
            let in_use = others.into_iter().chain([(pool(Protocol::Tcp, 443), used)]).collect();
            lack_of_ports(&in_use, &access).map(|symptom| symptom.severity)
        };
        assert_eq!([899, 900, 1000].map(severity), [None, Some(Severity::Warning), Some(Severity::Error)]);
        assert_eq!([899, 900].map(|tracked| may_lack_ports(tracked, &access)), [false, true]);
    }
}
