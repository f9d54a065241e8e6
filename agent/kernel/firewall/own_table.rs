//! The agent's own table, which masquerades and limits endpoints' connections, and the settings that let the host forward them.
//!
//! The host sees each endpoint under a node-local address (see [`overlay_abi::node_local`]), which never leaves it.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use ipnet::IpNet;
use overlay_abi::floating::egress_mac;
use overlay_abi::{KEEPS_PORT, SCREENED_PRIORITY, node_local};
use overlay_api::model::PortRange;
use overlay_core::containers::exposure::IFNAME_PREFIX;
use overlay_core::datapath::reconcile::host_access::HostAccess;
use tracing::warn;

use super::features::{self, CONNECTION_COUNT, Feature, RATE, REVERSE_PATH, ZONES};
use super::forwarding::Devices;
use super::nft::family;
use super::{Egress, exposed, nfnetlink, nft};
use crate::{conntrack, repairs};

/// The node-local addresses.
pub(super) const INSIDE: [IpNet; 2] = [
    IpNet::new_assert(IpAddr::V4(Ipv4Addr::new(node_local::V4_PREFIX, 0, 0, 0)), 8),
    IpNet::new_assert(IpAddr::V6(Ipv6Addr::from_octets(node_local::V6_PREFIX.0)), 96),
];

/// The node-local addresses of egress clients.
const EGRESS_CLIENTS: [&str; 2] = ["240.128.0.0/9", "fd6f:7665:726c:6179::80:0/105"];
const _: () = assert!(node_local::FIRST_EGRESS_CLIENT == 0x80_0000);

/// Whether the host forwards packets.
const FORWARD4: &str = "/proc/sys/net/ipv4/ip_forward";
const FORWARD6: &str = "/proc/sys/net/ipv6/conf/all/forwarding";

/// The folder with the IPv6 settings of each device.
const DEVICES6: &str = "/proc/sys/net/ipv6/conf";

/// The name of the table with the rules.
pub(super) const TABLE: &str = "overlay";
/// The sets of devices of which the host forwards nothing, for IPv4 and for IPv6.
const CLOSED: [&str; 2] = ["closed4", "closed6"];
/// The devices of container networks that need no bridge: CNI's `ptp`, Calico, Cilium and Flannel.
const OF_CONTAINERS: [&str; 7] = ["veth*", "cali*", "vxlan.calico", "tunl0", "lxc*", "cilium*", "flannel*"];
/// The set of devices whose `accept_ra` the agent has raised. No rule uses it: `remove` does.
const RAISED: &str = "accept_ra";
/// The part of the host's connection table that the open connections of one endpoint can fill.
const SHARE: u32 = 4;
/// The zone of conntrack for egress clients' connections from a published port. Any number that the host does not use would do.
const ZONE: u16 = 0x6f76;
/// The part that its closed TCP connections can fill.
const CLOSED_SHARE: u32 = 2;
/// The size of the connection table if the kernel does not tell.
const DEFAULT_CONNECTIONS: u32 = 65_536;
/// How long the kernel remembers a closed TCP connection, in seconds, if it does not tell.
const DEFAULT_TIME_WAIT: u32 = 120;
/// The counter of the connections that were refused because an endpoint had too many.
const REFUSED: &str = "refused";

/// A host that has lost its programs gets the segments of direct routing. Their hop limit keeps it from forwarding them, and this keeps it
/// from quoting them to its router. The tests are for TCP without SYN, so `traceroute` still works.
const QUOTES: &str = "chain quotes {
    type filter hook output priority filter
    icmp type time-exceeded @th,136,8 6 @th,328,8 & 2 == 0 drop
    icmpv6 type time-exceeded @th,112,8 6 @th,488,8 & 2 == 0 drop
}";

/// The settings of the host's network stack that the agent has made.
#[derive(Debug, Default)]
pub(super) struct OwnTable {
    /// The parameters of the table, and its text as the kernel had it then.
    applied: Option<(HostAccess, Option<String>)>,
    devices: Devices,
    /// Where `devices` outlast both the table and the agent.
    file: PathBuf,
    /// Whether the last write of that file has failed.
    is_unsaved: bool,
    /// The features that the table does without, because the kernel lacks them.
    missing: Vec<Feature>,
}

impl OwnTable {
    pub(super) fn new(file: PathBuf) -> Self {
        Self { file, ..Self::default() }
    }

    /// Makes the settings that the kernel does not have. `devices` are all that the host has.
    ///
    /// # Errors
    /// The kernel refuses a setting, or `nft` is not installed.
    pub(super) fn apply(&mut self, egress: &Egress, devices: &BTreeSet<String>) -> Result<()> {
        let Egress { access, lan_bridges, .. } = egress;
        let rules = nft::table(TABLE)?;
        if self.applied.is_none() {
            self.devices = of_earlier_agents(rules.as_deref(), &self.file)?;
        }
        // If somebody switches forwarding off later, the host may have other containers by then.
        let is_new = self.applied.is_none() && rules.is_none();
        let others = devices.iter().filter(|device| is_new && **device != access.device).cloned().collect();
        let to_enable = self.close(&others);
        let has_closed_more = self.close_bridges(lan_bridges);
        self.report_repairs(rules.as_ref(), &to_enable);
        if to_enable.contains(&FORWARD6) {
            self.devices.raised.extend(devices_with_accept_ra("1")?);
        }
        // A reload of the firewall may bring back the table as it was when somebody saved the rules.
        if !to_enable.is_empty() || has_closed_more || self.applied != Some((access.clone(), rules.clone())) {
            self.write(access)?;
            self.save();
            if let Some(Err(error)) = rules.is_none().then(conntrack::forget_untranslated) {
                warn!(%error, "cannot forget the connections that began without the table; they may hang");
            }
            let rules =
                nft::table(TABLE)?.context("another program has removed the agent's table at once")?;
            self.applied = Some((access.clone(), Some(rules)));
        }
        self.lowered().iter().try_for_each(|device| set_accept_ra(device, "2"))?;
        for setting in to_enable {
            fs::write(setting, "1").with_context(|| format!("writing {setting}"))?;
        }
        Ok(())
    }

    /// A failure does not count as one of the table, which would keep containers from starting.
    fn save(&mut self) {
        let error = self.devices.save(&self.file).err();
        if let Some(error) = error.as_ref().filter(|_| !self.is_unsaved) {
            warn!(%error, file = %self.file.display(), "cannot note which devices the host must not route for");
        }
        self.is_unsaved = error.is_some();
    }

    /// Repeats a write of the file that has failed.
    pub(super) fn retry_save(&mut self) {
        if self.is_unsaved {
            self.save();
        }
    }

    fn report_repairs(&self, rules: Option<&String>, to_enable: &[&str]) {
        let Some((_, applied)) = &self.applied else { return };
        if applied.as_ref() != rules {
            repairs::report(format!("the nftables table inet {TABLE}"));
        }
        let lowered = self.lowered().into_iter().map(|device| format!("{DEVICES6}/{device}/accept_ra"));
        for path in to_enable.iter().map(ToString::to_string).chain(lowered) {
            repairs::report(format!(
                "the setting {}",
                path.trim_start_matches("/proc/sys/").replace('/', ".")
            ));
        }
    }

    fn write(&mut self, access: &HostAccess) -> Result<()> {
        let Err(error) = nft::apply(&self.rules(access)) else { return Ok(()) };
        let missing = features::missing(nft::accepts)?;
        if missing == self.missing {
            return Err(error);
        }
        for feature in &missing {
            let effect = match *feature {
                ZONES => "a server that sends first may leave from another port than its published one",
                REVERSE_PATH => "machines behind the default route cannot enter an exposed network",
                _ => "one container can fill the host's table of connections",
            };
            warn!(option = feature.option, "the kernel lacks a feature, so {effect}");
        }
        self.missing = missing;
        nft::apply(&self.rules(access))
    }

    /// Whether somebody has switched forwarding off, or has undone `accept_ra`.
    pub(super) fn has_lost_settings(&self) -> bool {
        [FORWARD4, FORWARD6].into_iter().any(is_off) || !self.lowered().is_empty()
    }

    /// The devices that lack their raised `accept_ra`. One with 0 is meant to take no advertisements by now.
    fn lowered(&self) -> Vec<&String> {
        self.devices.raised.iter().filter(|device| has_accept_ra(device, "1")).collect()
    }

    /// Returns the settings that still keep the host from forwarding packets between endpoints and the outside. The
    /// rules must keep it from forwarding anything for these devices, once the settings are enabled.
    fn close(&mut self, devices: &BTreeSet<String>) -> Vec<&'static str> {
        let mut to_enable = Vec::new();
        for (setting, closed) in [FORWARD4, FORWARD6].into_iter().zip(&mut self.devices.closed) {
            if is_off(setting) {
                closed.extend(devices.iter().cloned());
                to_enable.push(setting);
            }
        }
        to_enable
    }

    /// Closes bridges that have got a NIC, in the families for which the host is no router. Returns whether one was open.
    fn close_bridges(&mut self, bridges: &BTreeSet<String>) -> bool {
        let mut was_open = false;
        for closed in self.devices.closed.iter_mut().filter(|closed| !closed.is_empty()) {
            was_open |= !bridges.is_subset(closed);
            closed.extend(bridges.iter().cloned());
        }
        was_open
    }

    /// The count of connections leaves out those that are closed, which also take a slot in the host's table for a while. So
    /// an endpoint may open only as many at once, and then as many as the kernel forgets.
    ///
    /// Without an egress IP, the host's own packets pass no filter chain. The kernel calls a chain of type `nat` only for the
    /// first packet of a connection. `leaving` drops the packets that it would not translate.
    fn rules(&self, access: &HostAccess) -> String {
        let device = &access.device;
        let [inside4, inside6] = INSIDE.map(|net| net.to_string());
        let connections = conntrack_setting("max").unwrap_or(DEFAULT_CONNECTIONS);
        let limit = connections / SHARE;
        let burst = connections / CLOSED_SHARE;
        let time_wait = conntrack_setting("tcp_timeout_time_wait").unwrap_or(DEFAULT_TIME_WAIT);
        let rate = (burst / time_wait.max(1)).max(1);
        let Devices { closed: [closed4, closed6], raised } = &self.devices;
        let [closed4, closed6, raised] = [closed4, closed6, raised].map(|devices| {
            let names: Vec<String> = devices.iter().map(|device| format!("\"{device}\"")).collect();
            if names.is_empty() { String::new() } else { format!("elements = {{ {} }}", names.join(", ")) }
        });
        let masquerade = |family: &str, inside: &str| {
            let leaving = format!("{family} saddr {inside} oifname != \"{device}\"");
            let by_port = source_ports(access)
                .map(|(test, ports)| format!("{leaving} {test} masquerade to :{ports}\n"));
            let kept = format!("{leaving} meta l4proto udp @ll,48,8 {KEEPS_PORT} masquerade");
            format!("{kept}\n{}{leaving} masquerade", String::from_iter(by_port))
        };
        let refuse = |feature, change: &str, set: &str, test: String| {
            let rule = |version, family| {
                format!("{change} @{set}{version} {{ {family} saddr {test} }} counter name {REFUSED} drop\n")
            };
            if self.missing.contains(&feature) { String::new() } else { rule(4, "ip") + &rule(6, "ip6") }
        };
        let too_many = refuse(CONNECTION_COUNT, "add", "connections", format!("ct count over {limit}"));
        let too_fast =
            refuse(RATE, "update", "opened", format!("limit rate over {rate}/second burst {burst} packets"));
        let [clients4, clients6] = EGRESS_CLIENTS;
        let to_egress_ips = to_egress_ips(access);
        let from_egress_ips = from_egress_ips(access);
        let exposed = exposed::chains(access, !self.missing.contains(&REVERSE_PATH));
        let bridged = self.bridged();
        let later_devices = self.later_devices();
        let own_zone = self.own_zone(access);
        let quotes = if access.routes_directly { QUOTES } else { "" };
        format!(
            "table inet {TABLE}
            delete table inet {TABLE}
            table inet {TABLE} {{
                comment \"Overlay's endpoints and this host; overlayd replaces this table\"
                set closed4 {{ type ifname; {closed4}; }}
                set closed6 {{ type ifname; {closed6}; }}
                set {RAISED} {{ type ifname; {raised}; }}
                set connections4 {{ type ipv4_addr; size 65535; flags dynamic; }}
                set connections6 {{ type ipv6_addr; size 65535; flags dynamic; }}
                set opened4 {{ type ipv4_addr; size 65535; flags dynamic,timeout; timeout 10m; }}
                set opened6 {{ type ipv6_addr; size 65535; flags dynamic,timeout; timeout 10m; }}
                counter {REFUSED} {{ comment \"connections of endpoints that had too many\"; }}
                chain from_endpoints {{
                    type nat hook prerouting priority -199
                    iifname != \"{device}\" accept
                    {too_many}
                    meta l4proto != tcp accept
                    {too_fast}
                }}
                {own_zone}
                {quotes}
                chain leaving {{
                    ct state invalid,untracked drop
                    ct direction original ct status snat return
                    ct direction reply ct status dnat return
                    ct status confirmed drop
                }}
                {exposed}
                chain bridged {{
                    {bridged}
                }}
                chain forward {{
                    type filter hook forward priority filter - 5
                    oifname \"{IFNAME_PREFIX}*\" ct direction original goto exposed
                    iifname \"{IFNAME_PREFIX}*\" ct direction reply goto from_exposed
                    iifname \"{device}\" ct state invalid drop
                    ip saddr {inside4} oifname != \"{device}\" jump leaving
                    ip6 saddr {inside6} oifname != \"{device}\" jump leaving
                    ct status dnat accept
                    oifname \"{device}\" ct direction original drop
                    iifname \"{device}\" accept
                    ct state established,related accept
                    meta iifkind \"bridge\" jump bridged
                    meta nfproto ipv4 iifname @closed4 drop
                    meta nfproto ipv6 iifname @closed6 drop
                    {later_devices}
                }}
                {to_egress_ips}
                chain from_guests {{
                    type nat hook input priority 0
                    ip saddr {clients4} drop
                    ip6 saddr {clients6} drop
                }}
                chain exits {{
                    type nat hook postrouting priority srcnat - 10
                    {from_egress_ips}
                    ip saddr {clients4} drop
                    ip6 saddr {clients6} drop
                }}
                chain source_nat {{
                    type nat hook postrouting priority srcnat
                    oifname \"{IFNAME_PREFIX}*\" masquerade
                    {masquerade4}
                    {masquerade6}
                }}
            }}",
            masquerade4 = masquerade("ip", &inside4),
            masquerade6 = masquerade("ip6", &inside6),
        )
    }

    /// Returns the chain that gives the connections from a published port a zone of their own. The kernel's NAT prefers the port that an
    /// earlier connection from the same source has got (`find_appropriate_src`), but looks for that only in the same zone.
    ///
    /// Only the answers to egress clients pass the NAT. So each local endpoint has a zone for both directions, numbered like its address,
    /// and the connections of its predecessor do not hold the port.
    fn own_zone(&self, HostAccess { device, publishes_udp, .. }: &HostAccess) -> String {
        if !publishes_udp || self.missing.contains(&ZONES) {
            return String::new();
        }
        let [clients4, clients6] = EGRESS_CLIENTS;
        format!(
            "chain zones {{
                ip saddr {clients4} ct original zone set {ZONE} accept
                ip6 saddr {clients6} ct original zone set {ZONE} accept
                meta nfproto ipv4 ct zone set @nh,112,16
                meta nfproto ipv6 ct zone set @nh,176,16
            }}
            chain from_published_ports {{
                type filter hook prerouting priority raw
                iifname \"{device}\" meta l4proto udp @ll,48,8 {KEEPS_PORT} goto zones
            }}"
        )
    }

    /// Returns the rules that accept frames within a closed bridge. With `bridge-nf-call-iptables`, the frames between a bridge's ports
    /// pass the chain `forward`, such as those of virtual machines. The host has always carried these, so they pass although the bridge
    /// is closed.
    fn bridged(&self) -> String {
        let rule = |device: &String| format!("iifname \"{device}\" oifname \"{device}\" accept\n");
        self.devices.closed[0].union(&self.devices.closed[1]).map(rule).collect()
    }

    /// Returns the rules for the devices that have come since the agent enabled forwarding. A runtime of containers or virtual machines
    /// would have enabled it for its own devices, so only these pass.
    fn later_devices(&self) -> String {
        let guests = OF_CONTAINERS.map(|name| format!("iifname \"{name}\" accept\n")).concat();
        let families = ["ipv4", "ipv6"].into_iter().zip(&self.devices.closed);
        let closed = families.filter(|(_, closed)| !closed.is_empty());
        let others: String = closed.map(|(family, _)| format!("meta nfproto {family} drop\n")).collect();
        format!("meta iifkind \"bridge\" accept\n{guests}{others}")
    }
}

/// The chains that let only replies come in to egress IPs. The data path has taken what is for published ports by then.
/// It has not in `prerouting`: with `bridge-nf-call-iptables`, a packet passes that hook before it reaches a bridge's programs.
///
/// The host delivers packets for such an IPv6 address, and forwards those for an IPv4 address to loopback, unless it translates them.
/// It does not translate a segment that conntrack calls invalid, and would answer that with a reset.
fn to_egress_ips(HostAccess { device, egress_ips, .. }: &HostAccess) -> String {
    if egress_ips.is_empty() {
        return String::new();
    }
    let rule = |ip: &IpAddr| {
        format!("ct direction original ct original {0} daddr {ip} drop\n{0} daddr {ip} drop\n", family(*ip))
    };
    let rules = String::from_iter(egress_ips.keys().map(rule));
    format!(
        "chain to_exits {{
            iifname {{ \"lo\", \"{device}\" }} accept
            meta priority {SCREENED_PRIORITY} accept
            {rules}
        }}
        chain exits_input {{
            type filter hook input priority filter - 10
            goto to_exits
        }}
        chain exits_forward {{
            type filter hook forward priority filter - 10
            oifname \"lo\" goto to_exits
            ct status dnat goto to_exits
        }}"
    )
}

/// The rules that give egress clients their egress IP, which the data path names by the source MAC address. They read its bits:
/// `ether saddr` matches no packet that leaves by a device without Ethernet headers, such as a VPN.
fn from_egress_ips(access: &HostAccess) -> String {
    let mut rules = String::new();
    for (&ip, egress_ip) in &access.egress_ips {
        let (family, mut mac) = (family(ip), egress_mac(egress_ip.0.get()));
        let from = |mac: [u8; 6]| {
            let (clients, device) = (EGRESS_CLIENTS[usize::from(ip.is_ipv6())], &access.device);
            let mac = mac.map(|byte| format!("{byte:02x}")).concat();
            format!("{family} saddr {clients} oifname != \"{device}\" @ll,48,48 0x{mac}")
        };
        let (clients, host) = (from(mac), if ip.is_ipv4() { ip.to_string() } else { format!("[{ip}]") });
        for (test, ports) in source_ports(access) {
            rules += &format!("{clients} {test} snat {family} to {host}:{ports}\n");
        }
        mac[0] = KEEPS_PORT;
        rules += &format!("{clients} snat {family} to {ip}\n{} snat {family} to {ip}\n", from(mac));
    }
    rules
}

/// The tests for TCP and UDP, in their order, each with the source ports that its connections may get.
fn source_ports(access: &HostAccess) -> impl Iterator<Item = (String, PortRange)> {
    let by_port =
        access.port_rules.iter().map(|rule| (format!("{} sport {}", rule.protocol, rule.from), rule.to));
    let others = [("tcp", access.tcp_ports), ("udp", access.udp_ports)];
    by_port.chain(others.map(|(protocol, ports)| (format!("meta l4proto {protocol}"), ports)))
}

/// A kernel without IPv6 has no setting for it.
fn is_off(setting: &str) -> bool {
    fs::read_to_string(setting).is_ok_and(|value| value.trim() == "0")
}

/// Whether the kernel has the table. This starts no program.
pub(super) fn exists() -> bool {
    nfnetlink::counted_packets(TABLE, REFUSED).is_some()
}

/// Removes the table, and switches packet forwarding off again as [`super::remove`] describes.
pub(super) fn remove(devices: &BTreeSet<String>, file: &Path) -> Result<()> {
    let rules = nft::table(TABLE)?;
    let Devices { closed, raised } = of_earlier_agents(rules.as_deref(), file)?;
    for (setting, closed) in [FORWARD4, FORWARD6].into_iter().zip(closed) {
        if !closed.is_empty() && devices.is_subset(&closed) {
            fs::write(setting, "0").with_context(|| format!("writing {setting}"))?;
            if setting == FORWARD6 {
                let raised = &raised & &devices_with_accept_ra("2")?;
                raised.iter().try_for_each(|device| set_accept_ra(device, "1"))?;
            }
        }
    }
    if rules.is_some() {
        nft::apply(&format!("delete table inet {TABLE}"))?;
    }
    overlay_files::remove(file).with_context(|| format!("removing {}", file.display()))
}

/// What the table with this text and the file say together. Either may be missing.
fn of_earlier_agents(rules: Option<&str>, file: &Path) -> Result<Devices> {
    let set = |name| elements(rules.unwrap_or_default(), name);
    let mut devices = Devices { closed: [set(CLOSED[0])?, set(CLOSED[1])?], raised: set(RAISED)? };
    if let Err(error) = devices.add_saved(file) {
        warn!(%error, file = %file.display(), "cannot read which devices the host must not route for");
    }
    Ok(devices)
}

fn devices_with_accept_ra(wanted: &str) -> Result<BTreeSet<String>> {
    let devices =
        fs::read_dir(DEVICES6)?.flatten().filter_map(|device| device.file_name().into_string().ok());
    Ok(devices.filter(|device| has_accept_ra(device, wanted)).collect())
}

fn has_accept_ra(device: &str, wanted: &str) -> bool {
    fs::read_to_string(format!("{DEVICES6}/{device}/accept_ra")).is_ok_and(|value| value.trim() == wanted)
}

/// A device that is gone meanwhile needs no setting.
fn set_accept_ra(device: &str, value: &str) -> Result<()> {
    let setting = format!("{DEVICES6}/{device}/accept_ra");
    match fs::write(&setting, value) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        result => result.with_context(|| format!("writing {setting}")),
    }
}

fn conntrack_setting(name: &str) -> Option<u32> {
    fs::read_to_string(format!("/proc/sys/net/netfilter/nf_conntrack_{name}")).ok()?.trim().parse().ok()
}

/// The number of connections to the host and the outside that were refused since the rules were last changed, because an endpoint
/// had too many.
pub fn refused_connections() -> u64 {
    nfnetlink::counted_packets(TABLE, REFUSED).unwrap_or_default()
}

/// The names in a set, if the table with this text has it.
fn elements(table: &str, set: &str) -> Result<BTreeSet<String>> {
    if !table.contains(&format!("set {set} {{")) {
        return Ok(BTreeSet::new());
    }
    let text = nft::set(TABLE, set)?;
    let elements = text.split_once("elements = {").map_or("", |(_, names)| names);
    Ok(elements.split('"').skip(1).step_by(2).map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;
    use std::process::Command;

    use overlay_api::model::Protocol;
    use overlay_core::addresses::EgressIpId;
    use overlay_core::containers::exposure::Entrance;
    use overlay_core::datapath::reconcile::host_access::PortRule;

    use super::*;

    /// `nft` looks up names such as `ipv6-icmp` in `/etc/protocols`, which a minimal host lacks.
    #[test]
    #[ignore = "needs root"]
    fn the_rules_need_no_names_from_the_hosts_files() {
        let ports = "1024-65535".parse().unwrap();
        let addresses = ["192.0.2.9", "2001:db8::9"].map(|text| text.parse::<IpAddr>().unwrap());
        let access = HostAccess {
            device: "overlay0".to_owned(),
            mtu: 1450,
            tcp_ports: ports,
            udp_ports: ports,
            publishes_udp: true,
            routes_directly: false,
            port_rules: vec![PortRule { protocol: Protocol::Udp, from: ports, to: ports }],
            egress_ips: addresses.map(|address| (address, EgressIpId(NonZeroU32::MIN))).into(),
            routed: addresses
                .map(|address| ("exposed0".to_owned(), Entrance { net: address.into(), device: None }))
                .into(),
        };
        let without_etc = r#"mount -t tmpfs none /etc && echo "$0" | nft -f -"#;
        let output = Command::new("unshare")
            .args(["--mount", "--net", "sh", "-c", without_etc])
            .arg(OwnTable::default().rules(&access))
            .output()
            .unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}
