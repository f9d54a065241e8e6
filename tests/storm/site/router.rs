//! The router before the cluster. A hook changes its routes, and it follows what the nodes announce by BGP.
//!
//! No BGP daemon runs. The router reads the routing table from which a daemon would take the routes.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::Result;
use overlay_harness::Netns;

use crate::model::{Addresses, Family, Floating, Host};

/// The routing table in which a node keeps the addresses that it announces by BGP.
const BGP_TABLE: &str = "table 2853";

/// Leads the prefixes, one of each family, to a host.
pub(crate) fn route(router: &Netns, prefixes: &[String; 2], host: Host) -> Result<()> {
    let via = host.addresses().texts();
    router.ip_batch(
        &[0, 1].map(|family| format!("route replace {} via {}\n", prefixes[family], via[family])).concat(),
    )
}

/// Returns the host to which the router sends the IPv4 address.
pub(crate) fn next_hop(router: &Netns, addresses: Addresses) -> Result<Option<Host>> {
    let route = router.ip(&format!("route show {}", addresses.get(Family::V4)))?;
    Ok(Host::ALL
        .into_iter()
        .find(|host| route.contains(&format!("via {} ", host.addresses().get(Family::V4)))))
}

/// Writes the `address_hook` of a host. Like a cloud's API, it is out of reach while the host has no link.
pub(super) fn write_hook(folder: &Path, router: &Netns, host: Host) -> Result<PathBuf> {
    let (path, [v4, v6]) = (folder.join(format!("hook-{host}")), host.addresses().texts());
    let script = format!(
        "#!/bin/sh
         ip link show eth0 | grep -q LOWER_UP || exit 75
         case $2 in *:*) family=-6 via={v6} ;; *) family=-4 via={v4} ;; esac
         ip=\"nsenter --net={router} ip $family\"
         if [ $1 = claim ]; then $ip route replace $2 via $via; else $ip route show $2 | grep -q \"via $via \"; fi\n",
        router = router.path().display()
    );
    fs::write(&path, script)?;
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
    Ok(path)
}

/// Returns the hosts that announce the floating IP by BGP. A host without a link or without power announces nothing.
pub(crate) fn bgp_announcers(hosts: &[Netns]) -> BTreeSet<Host> {
    let address = Floating::Bgp.addresses().get(Family::V4).to_string();
    let announces = |netns: &Netns| {
        netns.ip("-4 route show table all").is_ok_and(|routes| {
            routes.lines().any(|line| line.contains(&address) && line.contains(BGP_TABLE))
                && !routes.contains("dev eth0 linkdown")
        })
    };
    Host::ALL.into_iter().filter(|host| announces(&hosts[*host as usize])).collect()
}

/// Keeps the route of the floating IP on a host that announces it. The route stays with its host as long as it can.
pub(crate) fn follow_bgp(router: &Netns, announcers: &BTreeSet<Host>) -> Result<()> {
    let addresses = Floating::Bgp.addresses();
    match (next_hop(router, addresses)?, announcers.last()) {
        (Some(current), _) if announcers.contains(&current) => Ok(()),
        (_, Some(next)) => route(router, &addresses.texts(), *next),
        (Some(_), None) => {
            router.ip_batch(&addresses.texts().map(|address| format!("route del {address}\n")).concat())
        }
        (None, None) => Ok(()),
    }
}
