//! The table `inet overlay_ports`, which moves connections off the source ports that are published. It exists only while there is
//! a [`PortClash`].
//!
//! The sysctl `ip_local_reserved_ports` would not do: it holds for TCP and UDP at once, and not for what the host masquerades.

use std::fmt::Write as _;

use anyhow::Result;
use overlay_abi::OWN_REPLY_PRIORITY;
use overlay_core::datapath::reconcile::host_access::PortClash;

use super::{nfnetlink, nft};
use crate::repairs;

const TABLE: &str = "overlay_ports";
/// The counter of the connections that got another port.
const MOVED: &str = "moved";

/// The bridges of Docker and Podman. Their own masquerading, which comes later, would keep a container's source port.
const BRIDGES: [&str; 4] = ["docker*", "br-*", "podman*", "cni-podman*"];

/// The parameters of the table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourcePorts {
    /// Without any, there is no table.
    pub clashes: Vec<PortClash>,
    /// The UDP port of VXLAN, whose packets get no replies to their source ports.
    pub data_port: u16,
}

/// The table as the agent has written it.
#[derive(Default)]
pub(super) struct SourcePortTable(Option<(SourcePorts, Option<String>)>);

impl SourcePortTable {
    /// Writes or removes the table, unless the kernel has it as `wanted`.
    pub(super) fn apply(&mut self, wanted: &SourcePorts) -> Result<()> {
        if wanted.clashes.is_empty() {
            self.0 = None;
            return remove();
        }
        if self.0 != Some((wanted.clone(), nft::table(TABLE)?)) {
            if self.0.as_ref().is_some_and(|(applied, _)| applied == wanted) {
                repairs::report(format!("the nftables table inet {TABLE}"));
            }
            nft::apply(&rules(wanted))?;
            self.0 = Some((wanted.clone(), nft::table(TABLE)?));
        }
        Ok(())
    }
}

/// Whether the kernel has the table. This starts no program.
pub(super) fn exists() -> bool {
    nfnetlink::counted_packets(TABLE, MOVED).is_some()
}

pub(super) fn remove() -> Result<()> {
    if exists() { nft::apply(&format!("delete table inet {TABLE}")) } else { Ok(()) }
}

/// On the loopback device, the kernel undoes the NAT before the mesh sees a reply. So those replies get a priority that tells.
fn rules(SourcePorts { clashes, data_port }: &SourcePorts) -> String {
    let (mut of_host, mut of_bridges) = (String::new(), String::new());
    for PortClash { protocol, published, free } in clashes {
        let ports = Vec::from_iter(published.iter().map(ToString::to_string)).join(", ");
        let clashing = format!("{protocol} sport {{ {ports} }}");
        let _ = writeln!(of_host, "{clashing} fib saddr type local counter name {MOVED} snat to :{free}");
        let _ = writeln!(of_bridges, "{clashing} counter name {MOVED} masquerade to :{free}");
    }
    let [to_bridges, from_bridges] = [("oifname", "return"), ("iifname", "goto from_bridges")]
        .map(|(key, verdict)| BRIDGES.map(|name| format!("{key} \"{name}\" {verdict}")).join("\n"));
    format!(
        "table inet {TABLE}
        delete table inet {TABLE}
        table inet {TABLE} {{
            comment \"keeps connections off Overlay's published ports; overlayd replaces this table\"
            counter {MOVED} {{ comment \"connections that got another source port\"; }}
            chain from_bridges {{
                {of_bridges}
            }}
            chain own_replies {{
                type filter hook postrouting priority filter
                oifname \"lo\" ct direction reply ct status snat meta priority set {OWN_REPLY_PRIORITY}
            }}
            chain source_nat {{
                type nat hook postrouting priority srcnat - 1
                udp dport {data_port} return
                {of_host}
                {to_bridges}
                {from_bridges}
            }}
        }}"
    )
}
