//! Overlay beside stand-ins for Calico.

use std::net::IpAddr;
use std::os::unix::fs::symlink;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use overlay_api::EncryptionState;
use overlay_core::datapath::tunnel::UNUSED_ADDRESS;
use overlay_harness::traffic::Ping;
use overlay_harness::{ExternalNetwork, Home, Lab, Node, Topology, Tunnel, eventually};
use serde_json::{Value, json};

use super::installer::Running;
use super::runtime::{Container, Runtime};
use crate::datapath::encryption::joining::join;
use crate::datapath::encryption::{form_encrypted, wait_for_state};
use crate::diagnosis::doctor::{expect_finding, expect_quiet};
use crate::steps::{TIMEOUT, create_network, expect_error};

const FINDING: &str = "calico_takes_address";

/// Returns the IPv4 address that the method `first-found` chooses. None of the lab's devices has a name that Calico skips.
fn first_found(node: &Node) -> Result<IpAddr> {
    let devices: Vec<Value> = serde_json::from_str(&node.netns().ip("-json -4 address")?)?;
    let addresses = devices.iter().rev().flat_map(|device| device["addr_info"].as_array()).flatten();
    let mut addresses = addresses.filter_map(|it| it["local"].as_str()?.parse::<std::net::Ipv4Addr>().ok());
    Ok(addresses.find(|it| !it.is_loopback() && !it.is_link_local()).context("no address")?.into())
}

/// Starts a process with the name and the environment of Calico's.
fn start_calico(lab: &Lab, node: &Node, method: &str) -> Result<Running> {
    let program = lab.folder().join("calico-node");
    if !program.exists() {
        symlink("/bin/sleep", &program)?;
    }
    let mut command = Command::new(program);
    command.arg("600").envs([("IP", "autodetect"), ("IP_AUTODETECTION_METHOD", method)]);
    node.netns().start(&mut command).map(Running)
}

#[test]
fn calico_keeps_the_nodes_address_or_the_user_is_told() {
    Lab::run(Topology::of(2), |lab| {
        let nodes @ [n1, n2] = lab.nodes();
        let (tunnels, _external) = (Tunnel::on_all(lab)?, ExternalNetwork::of(lab)?);
        let home = Home::new(lab, 100, true)?;
        home.take_in(lab, n2.name(), n2.netns(), 10)?;
        let token = form_encrypted(&[n1])?;
        ensure!(first_found(n1)? == n1.addr(), "Calico takes {}", first_found(n1)?);

        // This is the device as 0.5.0 leaves it.
        n1.stop()?;
        let device = tunnels[0].device();
        n1.netns().ip(&format!("address add 241.0.0.0/32 dev {device} scope host"))?;
        n1.netns().ip(&format!("address delete {UNUSED_ADDRESS}/32 dev {device}"))?;
        ensure!(first_found(n1)? != n1.addr(), "the stand-in does not take the tunnel's address");
        n1.start()?;
        eventually("Calico finds the node's address again", TIMEOUT, || {
            ensure!(first_found(n1)? == n1.addr(), "it takes {}", first_found(n1)?);
            Ok(())
        })?;

        join(n2, &token, n1.addr())?;
        wait_for_state(&nodes, EncryptionState::On)?;
        create_network(n1, "blue", &[], &nodes)?;
        let calico = start_calico(lab, n1, "first-found")?;
        expect_error(n1, &["network", "expose", "blue"], &["Calico would take", "IP_AUTODETECTION_METHOD"])?;
        ensure!(first_found(n1)? == n1.addr(), "the refused command has left an address");
        expect_quiet(n1)?;
        drop(calico);

        let _with_another_method = start_calico(lab, n1, "kubernetes-internal-ip")?;
        n1.ctl(&["network", "expose", "blue"])?;
        expect_quiet(n1)?;
        let _defaults = [start_calico(lab, n1, "")?, start_calico(lab, n2, "")?];
        let taken = [first_found(n1)?.to_string(), first_found(n2)?.to_string()];
        expect_finding(n1, FINDING, &nodes, &[&taken[0], &taken[1]]).map(drop)
    });
}

#[test]
fn a_pod_gets_a_second_interface_whatever_the_pod_networks_result_lists() {
    Lab::run(Topology::of(1), |lab| {
        lab.form_cluster()?;
        let [n1] = lab.nodes();
        create_network(n1, "mynet", &[], &[n1])?;
        let annotations = "io.kubernetes.cri.pod-annotations";
        let options = json!({ "podNamespaces": ["shop"], "capabilities": { annotations: true } });
        let runtime = Runtime::new(lab, n1, "0.3.1", &options)?;
        let other = lab.attach(n1, "mynet", "other", &[])?;
        for (name, interfaces) in [
            ("calico-3-31", json!([{ "name": "cali1" }, { "name": "eth0", "sandbox": "/run/netns/pod" }])),
            ("calico-3-30", json!([{ "name": "cali1" }])),
            ("azure", json!([{ "name": "eth0" }])),
        ] {
            let pod = Container {
                arguments: format!("K8S_POD_NAMESPACE=shop;K8S_POD_NAME={name}"),
                capabilities: json!({ annotations: { "overlay.network": "mynet" } }),
                ..Container::new(lab, name)?
            };
            pod.netns.ip_batch(
                "link add eth0 up type veth peer name cali1\nlink set cali1 up\naddress add 10.244.0.2/32 dev eth0\n\
                 route add 169.254.1.1 dev eth0\nroute add default via 169.254.1.1\n",
            )?;
            let result =
                json!({ "interfaces": interfaces, "ips": [{ "version": "4", "address": "10.244.0.2/32" }] });
            let output = runtime.start("ADD", runtime.plugin(), Some(&pod), &result)?.wait_with_output()?;
            ensure!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stdout));
            eventually("the pod reaches a container", TIMEOUT, || {
                Ping::to(other.ip4()).all_answered(&pod.netns)
            })?;
            let route = pod.netns.ip("route get 192.0.2.99")?;
            ensure!(route.contains("dev eth0"), "{name}: {route}");
        }
        Ok(())
    });
}
