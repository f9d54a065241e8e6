//! An attacker with root access to a worker makes its agent announce the MAC address of another node's endpoint.

use std::net::SocketAddr;

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::Protocol;
use overlay_core::cluster::model::Attachment;
use overlay_harness::client::ask_often;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{EchoServer, Lab, Node, Topology, eventually};
use overlayd_cluster::store::{Key, Store};

use crate::steps::{TIMEOUT, attach_each, create_network, wait_for_ping};

const PORT: u16 = 80;
const CONNECTIONS: usize = 50;

#[test]
fn a_compromised_worker_cannot_take_over_another_nodes_endpoint() {
    Lab::run(Topology::of(3), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, n2, n3] = nodes;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        // When two nodes announce the same address, the node with the lower id normally wins. So the attacker gets the
        // lower id.
        let (attacker, owner) = if n2.status()?.node < n3.status()?.node { (n2, n3) } else { (n3, n2) };
        let [client, victim] = attach_each(lab, "blue", [n1, owner])?;
        let accomplice = lab.attach(attacker, "blue", "accomplice", &["--forward"])?;
        wait_for_ping(&client, &accomplice)?;
        let _servers = [
            EchoServer::start(&victim.netns, "victim", PORT)?,
            EchoServer::start(&accomplice.netns, "attacker", PORT)?,
        ];

        let mac = victim.row.endpoint.mac;
        attacker.stop()?;
        change_attachments(attacker, |attachment| attachment.endpoint.mac = mac)?;
        accomplice.netns.ip(&format!("link set eth0 address {mac}"))?;
        accomplice.netns.ip(&format!("address add {}/32 dev eth0", victim.ip4()))?;
        // The data path drops ARP requests from the stolen address, so the attacker needs a static neighbour entry to
        // answer the client.
        let (own, neighbour) = (client.ip4(), client.row.endpoint.mac);
        accomplice.netns.ip(&format!("neighbour replace {own} lladdr {neighbour} dev eth0"))?;
        attacker.start()?;
        attacker.wait_ready(READY_TIMEOUT)?;
        // When the client's node knows this endpoint, it also knows everything that was announced before.
        let later = lab.attach(attacker, "blue", "later", &[])?;
        wait_for_ping(&client, &later)?;

        let target = SocketAddr::new(victim.ip4(), PORT);
        let answered = ask_often(&client.netns, Protocol::Tcp, target, CONNECTIONS)?;
        ensure!(answered.keys().eq(["victim"]), "connections to the victim reached {answered:?}");
        eventually(
            "the client's node reports the attacker, the claimed address and its real owner",
            TIMEOUT,
            || {
                let refused = n1.status()?.refused;
                let [claim] = &refused[..] else { anyhow::bail!("{refused:?}") };
                let holder = format!("blue/{} on {}", owner.name(), owner.name());
                ensure!(claim.hostname == attacker.name() && claim.holder == Some(holder), "{claim:?}");
                ensure!(claim.claim.contains(&mac.to_string()), "{claim:?}");
                Ok(())
            },
        )
    });
}

/// Changes the attachments in the store of a node whose agent is stopped.
fn change_attachments(node: &Node, change: impl Fn(&mut Attachment)) -> Result<()> {
    let store = Store::open(&node.state_dir())?;
    let mut attachments: Vec<Attachment> = store.get(Key::Attachments)?.context("no attachments")?;
    attachments.iter_mut().for_each(change);
    Ok(store.put(Key::Attachments, &attachments)?)
}
