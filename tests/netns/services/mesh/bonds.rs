//! XDP on a bond and on a VLAN. `scripts/kernels` provides four igb NICs, with one cable from eth0 to eth2, and one from eth1 to eth3.

use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use aya::maps::{Map, MapData, PerCpuArray, loaded_maps};
use overlay_harness::client::ask_often;
use overlay_harness::{ExternalNetwork, Lab, Netns, Node, Topology, command, eventually};

use super::{attach_backend, create_service, targets};
use crate::hints::follow;
use crate::steps::{TIMEOUT, create_network};

/// The node's NIC and the switch's NIC of each cable.
const CABLES: [(&str, &str); 2] = [("eth0", "eth2"), ("eth1", "eth3")];
const LACP: &str = "802.3ad lacp_rate fast xmit_hash_policy layer3+4";

#[test]
fn xdp_forwards_on_a_bond_whose_members_fail_and_are_added() {
    Lab::run(Topology::of(2).without_capture().config("xdp_on_bonds = true\n"), |lab| {
        let nodes @ [n1, n2] = lab.nodes();
        let (host, switch) = (n2.netns(), lab.switch()?);
        let external = ExternalNetwork::of(lab)?;
        host.ip("link del eth0")?;
        for (netns, nic) in CABLES.into_iter().flat_map(|(near, far)| [(host, near), (switch, far)]) {
            command::output(Command::new("ip").args(["link", "set", nic, "netns", netns.name()]))?;
        }
        create_bond(switch, LACP, CABLES.map(|(_, far)| far))?;
        switch.ip("link set bond0 master br0")?;
        connect(n2, LACP)?;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        create_service(n1, "web", 8080)?;
        // In an emulator, the manager misses requests while the kernel verifies the programs for the first port.
        eventually("the manager answers", 3 * TIMEOUT, || {
            n1.ctl(&["service", "update", "web", "--stop-grace-period", "1s"])
        })?;
        let _backend = attach_backend(lab, n1, "web", "a", "1")?;
        let serves = |when: &str, in_xdp: bool| wait_for_answers(&external, n2, when, in_xdp);
        let set_cable = |(near, far): (&str, &str), state: &str| {
            host.ip(&format!("link set {near} {state}"))?;
            switch.ip(&format!("link set {far} {state}"))
        };

        let hint = wait_for_hook(n2, "tc", "bond0 may restart for XDP")?;
        ensure!(!has_xdp(host)?, "the bond has got XDP beside clients");
        follow(n1, &hint)?;
        wait_for_hook(n2, "xdp", "Linux may refuse")?;
        n1.ctl(&["node", "update", "n2", "--availability", "active"])?;
        serves("with LACP", true)?;
        set_cable(CABLES[0], "down")?;
        serves("after a member has failed", true)?;
        host.ip_batch("link set eth0 nomaster\nlink set eth0 master bond0")?;
        set_cable(CABLES[0], "up")?;
        set_cable(CABLES[1], "down")?;
        serves("through a member that was added", true)?;

        host.ip("link add odd master bond0 type veth peer name far")?;
        wait_for_hook(n2, "tc", "the driver of odd, veth,")?;
        serves("beside a member with another driver", false)?;
        host.ip("link del odd")?;
        wait_for_hook(n2, "xdp", "bond0 is a bond")?;

        // The agent misses the time without a bond, and must not take the new one for the one that had XDP.
        n2.freeze(true)?;
        host.ip("link del bond0")?;
        switch.ip_batch("link del bond0\nlink set eth2 master br0 up\nlink set eth3 master br0 up")?;
        connect(n2, "active-backup primary eth0")?;
        n2.freeze(false)?;
        wait_for_hook(n2, "tc", "bond0 may restart for XDP")?;
        ensure!(!has_xdp(host)?, "a new bond has got XDP beside clients");

        // As after a boot.
        n2.stop()?;
        ensure!(n2.run_agent(&["cleanup", "--keep-state"])?.0, "cleanup has failed");
        n2.start()?;
        wait_for_hook(n2, "xdp", "bond0 is a bond")?;
        serves("with a backup", true)?;
        n2.stop()?;
        set_cable(CABLES[0], "down")?;
        serves("after a failover without the agent", true)?;

        // The reason for the setting, and the way out that `status` names.
        let error = host.ip("link set bond0 mtu 9000").err().context("XDP has allowed jumbo frames")?;
        ensure!(format!("{error:#}").contains("Invalid argument"), "{error:#}");
        let config = std::fs::read_to_string(n2.config())?;
        std::fs::write(n2.config(), format!("mesh_hook = \"tc\"\n{config}"))?;
        n2.start()?;
        eventually("the bond takes jumbo frames", 3 * TIMEOUT, || {
            host.ip("link set bond0 mtu 9000").map(drop)
        })
    });
}

#[test]
fn xdp_forwards_on_a_vlan_whose_nic_keeps_the_tag() {
    Lab::run(Topology::of(2).without_capture(), |lab| {
        let nodes @ [n1, n2] = lab.nodes();
        let (host, switch, (near, far)) = (n2.netns(), lab.switch()?, CABLES[0]);
        let external = ExternalNetwork::of(lab)?;
        host.ip("link del eth0")?;
        for (netns, nic) in [(host, near), (switch, far)] {
            command::output(Command::new("ip").args(["link", "set", nic, "netns", netns.name()]))?;
            netns
                .ip_batch(&format!("link set {nic} up\nlink add link {nic} name vlan7 up type vlan id 7"))?;
        }
        switch.ip("link set vlan7 master br0")?;
        add_addresses(n2, "vlan7")?;
        let config = std::fs::read_to_string(n2.config())?;
        std::fs::write(n2.config(), format!("mesh_hook = \"xdp\"\n{config}"))?;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        create_service(n1, "web", 8080)?;
        wait_for_hook(n1, "tc", "veth")?;
        wait_for_hook(n2, "tc", "`ethtool -K eth0 rxvlan off`")?;
        let _backend = attach_backend(lab, n1, "web", "a", "1")?;
        wait_for_answers(&external, n2, "while the NIC removes the tag", false)?;
        host.output(Command::new("ethtool").args(["-K", near, "rxvlan", "off"]))?;
        wait_for_hook(n2, "xdp", "mesh_hook is set to xdp")?;
        wait_for_answers(&external, n2, "with the tag", true)
    });
}

fn create_bond(netns: &Netns, mode: &str, [one, two]: [&str; 2]) -> Result<()> {
    netns.ip_batch(&format!(
        "link add bond0 type bond miimon 100 mode {mode}
         link set {one} master bond0
         link set {two} master bond0
         link set bond0 up"
    ))
}

/// Bonds the node's NICs, and gives the bond the node's addresses and routes.
fn connect(node: &Node, mode: &str) -> Result<()> {
    create_bond(node.netns(), mode, CABLES.map(|(near, _)| near))?;
    add_addresses(node, "bond0")
}

fn add_addresses(node: &Node, device: &str) -> Result<()> {
    let [v4, v6] = [false, true].map(|ipv6| node.address(ipv6));
    node.netns().ip_batch(&format!(
        "address add {v4}/24 dev {device}
         address add {v6}/64 dev {device} nodad
         route add default via 198.51.100.254
         route add default via 2001:db8::fe"
    ))
}

fn has_xdp(host: &Netns) -> Result<bool> {
    Ok(host.ip("link show bond0")?.contains("prog/xdp"))
}

/// Waits until the mesh runs at this hook for this reason, and returns the whole reason.
fn wait_for_hook(node: &Node, hook: &str, reason: &str) -> Result<String> {
    eventually(&format!("the mesh runs in {hook}: {reason}"), 3 * TIMEOUT, || {
        let mesh = node.status()?.mesh.context("there is no mesh")?;
        ensure!(mesh.hook == hook && mesh.why.contains(reason), "{mesh:?}");
        Ok(mesh.why)
    })
}

/// Waits until clients of each protocol and address family get answers through the node, by XDP or without it.
fn wait_for_answers(external: &ExternalNetwork, node: &Node, when: &str, in_xdp: bool) -> Result<()> {
    for (protocol, target) in targets(&[node], 8080) {
        eventually(&format!("{protocol} to {target} is answered {when}"), TIMEOUT, || {
            let before = xdp_counts()?;
            ask_often(external.client(), protocol, target, 16)?;
            let after = xdp_counts()?;
            let [sent, lost] = [0, 1].map(|n| after[n].saturating_sub(before[n]));
            let is_expected = if in_xdp { sent >= 8 } else { sent == 0 };
            ensure!(is_expected && lost == 0, "XDP sent {sent} packets, and lost {lost}");
            println!("{when}: XDP sent {sent} packets of {protocol} to {target}");
            Ok(())
        })?;
    }
    Ok(())
}

/// The packets that XDP has sent and lost on the whole machine, which runs only this lab. igb has no such counters.
fn xdp_counts() -> Result<[u64; 2]> {
    let mut sums = [0; 2];
    for info in loaded_maps().flatten().filter(|it| it.name_as_str() == Some(overlay_abi::map::XDP_SENT)) {
        let map = Map::PerCpuArray(MapData::from_id(info.id())?);
        for cpu in PerCpuArray::<_, overlay_abi::XdpSent>::try_from(map)?.get(&0, 0)?.iter() {
            sums = [sums[0] + cpu.packets, sums[1] + cpu.lost];
        }
    }
    Ok(sums)
}
