//! Hosts whose address is on a bridge that hands its frames to netfilter, as with Proxmox and libvirt.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::{ExpectedSource, is_closed};
use overlay_harness::world::add_virtual_machine;
use overlay_harness::{EchoServer, Lab, Netns, Topology, World, eventually};

use super::egress::LABEL;
use super::lan::{CREATE, IPS};
use super::wait_until_served;
use crate::services::mesh::{attach_backend, create_service};
use crate::steps::{TIMEOUT, carries_large_packets, create_network};

/// A port that is not published.
const OTHER_PORT: u16 = 443;

/// The holder's bridge has the first address of its subnet, like that of a container runtime.
#[test]
fn an_address_on_a_bridge_serves_clients_and_containers_and_virtual_machines_keep_their_lan() {
    Lab::run(Topology::of(2), |lab| {
        let nodes @ [holder, other] = lab.nodes();
        let external = World::FilteredBridge.prepare(lab)?;
        let machine = add_virtual_machine(lab, holder)?;
        lab.stop_flooding()?;
        lab.form_cluster()?;
        create_network(holder, "blue", &[], &nodes)?;
        create_service(holder, "web", 8080)?;
        holder.ctl(&[&CREATE[..], &["--constraint", "node.hostname==n1"]].concat())?;
        let _backend = attach_backend(lab, other, "web", "web", "1")?;
        let caller = lab.attach(other, "blue", "caller", &LABEL)?;
        let _partner = EchoServer::start(external.client(), "partner", OTHER_PORT)?;
        let _of_holder = EchoServer::start(holder.netns(), "holder", OTHER_PORT)?;

        for ip in IPS {
            let ip: IpAddr = ip.parse()?;
            let partner = SocketAddr::new(external.address(ip.is_ipv6()), OTHER_PORT);
            carries_large_packets(&caller.netns, partner, ExpectedSource::Address(ip))?;
            carries_large_packets(external.client(), (ip, 8080).into(), ExpectedSource::Client)?;
            carries_large_packets(&machine, partner, ExpectedSource::Client)?;
            let is_shut = is_closed(external.client(), Protocol::Udp, (ip, OTHER_PORT).into())?;
            ensure!(is_shut, "{ip} leads into the holder");
        }
        wait_until_served(&machine, &IPS)?;
        finds_duplicate(external.router(), IPS[1])
    });
}

/// The machine's duplicate address detection keeps it from using the address.
fn finds_duplicate(machine: &Netns, ip: &str) -> Result<()> {
    machine.ip(&format!("address add {ip}/64 dev eth0"))?;
    eventually("the machine finds that the address is taken", TIMEOUT, || {
        ensure!(machine.ip("-6 address show dadfailed")?.contains(ip), "{}", machine.ip("-6 address")?);
        Ok(())
    })
}
