//! A kernel that has tcx and calls itself 5.14, as that of RHEL 9.4, beside a program that ends each packet's way, as Cilium's does.

use std::process::Command;

use anyhow::{Result, ensure};
use aya::programs::{SchedClassifier, TcAttachType};
use overlay_harness::client::ask_often;
use overlay_harness::{ForeignProgram, Lab, Node, Topology, Tunnel, World, eventually};

use super::encryption::form_encrypted;
use crate::services::mesh::{attach_backend, create_service, targets};
use crate::steps::{TIMEOUT, create_network};

const PORT: u16 = 8080;

/// Returns the names of the programs in a device's tcx, and whether the device has a filter with a program.
fn programs(node: &Node, device: &str) -> Result<(Vec<String>, bool)> {
    let (_, links) = node.netns().run(|| Ok(SchedClassifier::query_tcx(device, TcAttachType::Ingress)?))?;
    let filters =
        node.netns().output(Command::new("tc").args(["filter", "show", "dev", device, "ingress"]))?;
    let names = links.iter().map(|info| String::from_utf8_lossy(info.name()).into_owned());
    Ok((names.collect(), filters.contains("direct-action")))
}

#[test]
fn filters_become_links_when_another_program_comes_before_them() {
    if SchedClassifier::query_tcx("lo", TcAttachType::Ingress).is_err() {
        return println!("this kernel has no tcx");
    }
    Lab::run(Topology::of(2), |lab| {
        let nodes @ [n1, n2] = lab.nodes();
        let (external, tunnels) = (World::RedHatVersion.prepare(lab)?, Tunnel::on_all(lab)?);
        form_encrypted(&nodes)?;
        create_network(n1, "blue", &[], &nodes)?;
        create_service(n1, "web", PORT)?;
        let _backend = attach_backend(lab, n2, "web", "a", "1")?;
        let serves = || {
            targets(&[n1], PORT).into_iter().try_for_each(|(protocol, target)| {
                eventually("the port answers", 3 * TIMEOUT, || {
                    ask_often(external.client(), protocol, target, 2)
                })
                .map(drop)
            })
        };
        serves()?;

        let devices = [(n1, "eth0"), (n2, tunnels[1].device())];
        let mut foreign = Vec::new();
        for (node, device) in devices {
            // An agent of 0.5.0 could replace these.
            let before = programs(node, device)?;
            ensure!(before == (Vec::new(), true), "{device}: {before:?}");
            foreign.push(ForeignProgram::attach(node.netns(), device, "ends_chain")?);
        }
        let come_first = || {
            devices.into_iter().try_for_each(|(node, device)| {
                eventually("Overlay's programs come first", 3 * TIMEOUT, || {
                    let (links, has_filters) = programs(node, device)?;
                    let is_last = links.len() > 1 && links.last().is_some_and(|name| name == "ends_chain");
                    ensure!(is_last && !has_filters, "{device}: {links:?}, filters: {has_filters}");
                    Ok(())
                })
            })
        };
        come_first()?;
        serves()?;

        n2.stop()?;
        n2.start()?;
        n2.wait_ready(3 * TIMEOUT)?;
        come_first()?;
        serves()?;

        n1.stop()?;
        let (is_clean, said) = n1.run_agent(&["cleanup"])?;
        ensure!(is_clean, "{said}");
        eventually("only the other program is left", TIMEOUT, || {
            let left = programs(n1, "eth0")?;
            ensure!(left == (vec!["ends_chain".to_owned()], false), "{left:?}");
            Ok(())
        })
    });
}
