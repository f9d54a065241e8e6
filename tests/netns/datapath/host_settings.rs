//! Other programs overwrite the settings that the agent has made on its host.

use std::process::Command;

use anyhow::ensure;
use overlay_harness::{Lab, Topology, Tunnel, eventually};

use super::encryption::form_encrypted;
use crate::services::mesh::create_service;
use crate::steps::{TIMEOUT, create_network};

#[test]
fn the_agent_keeps_what_it_has_set() {
    Lab::run(Topology::of(1), |lab| {
        let [n1] = lab.nodes();
        let tunnels = Tunnel::on_all(lab)?;
        n1.netns().sysctl("net.ipv6.conf.all.forwarding", "0")?;
        n1.netns().sysctl("net.ipv6.conf.eth0.accept_ra", "1")?;
        form_encrypted(&[n1])?;
        create_network(n1, "blue", &[], &[n1])?;
        create_service(n1, "web", 8080)?;
        let _endpoint = lab.attach(n1, "blue", "a", &[])?;
        let rp_filter = format!("net.ipv4.conf.{}.rp_filter", tunnels[0].device());
        let settings = [
            (&*rp_filter, "2", "1"),
            ("net.ipv4.conf.lo.accept_local", "1", "0"),
            ("net.ipv4.conf.lo.route_localnet", "1", "0"),
            ("net.ipv4.conf.overlay0.forwarding", "1", "0"),
            ("net.ipv6.conf.eth0.accept_ra", "2", "1"),
        ];
        let wait_for_all = || {
            settings.iter().try_for_each(|(name, needed, _)| {
                eventually(&format!("{name} is {needed}"), 2 * TIMEOUT, || {
                    let value = n1.netns().output(Command::new("sysctl").args(["-n", name]))?;
                    ensure!(value.trim() == *needed, "it is {value}");
                    Ok(())
                })
            })
        };
        wait_for_all()?;
        settings.iter().try_for_each(|(name, _, other)| n1.netns().sysctl(name, other))?;
        wait_for_all()
    });
}
