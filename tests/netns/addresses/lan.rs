//! Addresses that a node announces by ARP and Neighbour Discovery.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::Protocol;
use overlay_api::routes;
use overlay_harness::client::Conversation;
use overlay_harness::conversations::{LongConversations, ShortConversations};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::traffic::Ping;
use overlay_harness::{Lab, Node, Topology, eventually};

use super::{Site, front, others, targets, wait_for_finding, wait_for_holder, wait_until_served};
use crate::services::mesh::wait_for_backends;
use crate::steps::{TIMEOUT, expect_error};

pub(super) const IPS: [&str; 2] = ["198.51.100.50", "2001:db8::50"];
pub(super) const CREATE: [&str; 5] = ["address", "create", "front", IPS[0], IPS[1]];

#[test]
fn an_address_answers_everybody_and_a_drain_or_a_restart_loses_nothing() {
    Lab::run(Topology::of(3), |lab| {
        let ([n1, ..], mut site) = (lab.nodes::<3>(), Site::start(lab)?);
        n1.ctl(&CREATE)?;
        let holder = wait_for_holder(lab, n1, "new", None)?;
        for node in others(lab, holder) {
            site.add_backend(lab, node)?;
        }
        let client = site.external.client();
        let hosts = lab.all_nodes().iter().map(|node| node.netns());
        for from in hosts.chain([client, &site.backends[0].0.netns]) {
            wait_until_served(from, &IPS)?;
            IPS.iter().try_for_each(|ip| Ping::to(ip.parse()?).all_answered(from))?;
        }
        let (short, long) = (
            ShortConversations::start(client, &targets(&IPS)),
            LongConversations::start(client, &targets(&IPS), 2)?,
        );
        let before = front(n1)?.moved_at;

        holder.stop()?;
        site.external.router().ip("neighbour flush dev eth0")?;
        long.wait_for_answers(20)?;
        holder.start()?;
        holder.wait_ready(READY_TIMEOUT)?;
        ensure!(
            wait_for_holder(lab, n1, "new", None)?.name() == holder.name() && front(n1)?.moved_at == before
        );

        n1.ctl(&["node", "update", holder.name(), "--availability", "drain"])?;
        let next = wait_for_holder(lab, n1, "handed-over", Some(holder))?;
        long.wait_for_answers(20)?;
        lab.disconnect(holder)?;
        long.wait_for_answers(20)?;
        let failed = Vec::from_iter(short.stop()?.into_iter().filter(|it| it.answer.is_err()));
        ensure!(failed.is_empty() && long.stop().iter().all(|it| it.succeeded()), "{failed:#?}");

        lab.reconnect(holder)?;
        eventually("the managers answer", 2 * TIMEOUT, || n1.ctl(&["address", "rm", "front"]))?;
        eventually("the host has no trace of it", TIMEOUT, || {
            let left = next.netns().ip("route show table all")? + &next.netns().ip("address")?;
            ensure!(
                !left.contains(IPS[0]) && !left.contains(IPS[1]) && !left.contains("ff02::1:ff00:50"),
                "{left}"
            );
            Ok(())
        })?;
        Ping::to(IPS[0].parse()?).none_answered(client)
    });
}

/// Once the holder is drained, the Maglev table no longer leads to its backend.
#[test]
fn connections_to_the_holders_own_backend_get_their_grace_period() {
    Lab::run(Topology::of(3), |lab| {
        let (nodes @ [n1, ..], mut site) = (lab.nodes::<3>(), Site::start(lab)?);
        n1.ctl(&["service", "update", "web", "--stop-grace-period", "600"])?;
        n1.ctl(&CREATE)?;
        nodes.iter().try_for_each(|node| site.add_backend(lab, node))?;
        let (client, targets) = (site.external.client(), targets(&IPS));
        let mut serving = Vec::from(nodes.map(Node::name));
        let mut holder = wait_for_holder(lab, n1, "new", None)?;
        for shuts_down in [false, true] {
            wait_for_backends(&site.external, &targets, &serving)?;
            let open = |&(protocol, target): &(Protocol, SocketAddr)| {
                eventually("a client has the holder's backend", TIMEOUT, || {
                    let mut conversation = client.run(|| Conversation::open(protocol, target, TIMEOUT))?;
                    ensure!(conversation.ask(b"before")? == holder.name());
                    Ok(conversation)
                })
            };
            let tcp = targets.iter().filter(|(protocol, _)| *protocol == Protocol::Tcp);
            let idle = tcp.map(open).collect::<Result<Vec<_>>>()?;
            if shuts_down {
                // The command would wait out the grace period.
                holder.ask(&routes::PREPARE_SHUTDOWN.request())?;
            } else {
                n1.ctl(&["node", "update", holder.name(), "--availability", "drain", "--wait"])?;
            }
            let next = wait_for_holder(lab, n1, "handed-over", Some(holder))?;
            serving.retain(|name| *name != holder.name());
            wait_for_backends(&site.external, &targets, &serving)?;
            for mut conversation in idle {
                ensure!(conversation.ask(b"after")? == holder.name());
            }
            holder = next;
        }
        Ok(())
    });
}

/// With two nodes, the survivor has no witness but the LAN.
#[test]
fn connections_and_downloads_outlast_the_holder_and_nothing_moves_back() {
    for nodes in [3, 2] {
        Lab::run(Topology::of(nodes), |lab| {
            let (n1, mut site) = (&lab.all_nodes()[0], Site::start(lab)?);
            n1.ctl(&CREATE)?;
            let holder = wait_for_holder(lab, n1, "new", None)?;
            let survivor = others(lab, holder)[0];
            site.add_backend(lab, survivor)?;
            let client = site.external.client();
            wait_until_served(client, &IPS)?;
            let downloads = downloads(&site)?;

            lab.disconnect(holder)?;
            let next = wait_for_holder(lab, survivor, "node-failed", Some(holder))?;
            for (mut client, mut server) in downloads {
                server.write_all(b"more")?;
                client.read_exact(&mut [0; 4])?;
            }
            wait_until_served(client, &IPS)?;

            lab.reconnect(holder)?;
            ensure!(wait_for_holder(lab, holder, "node-failed", Some(holder))?.name() == next.name());
            site.external.router().ip("neighbour flush dev eth0")?;
            wait_until_served(client, &IPS)
        });
    }
}

/// Both ends of a connection to each address, in which the client will send nothing.
fn downloads(site: &Site) -> Result<Vec<(TcpStream, TcpStream)>> {
    let open = |ip: &&str| {
        let connect = || site.external.client().run(|| Ok(TcpStream::connect((*ip, 8082))?));
        let mut client = eventually("the port is open", TIMEOUT, connect)?;
        client.set_read_timeout(Some(2 * TIMEOUT))?;
        client.write_all(b"?")?;
        // Health checks connect too, and send nothing.
        let is_download = |server: &TcpStream| { server }.read(&mut [0]).is_ok_and(|length| length == 1);
        Ok((client, site.backends[0].2.incoming().flatten().find(is_download).context("no connection")?))
    };
    IPS.iter().map(open).collect()
}

#[test]
fn an_address_that_cannot_work_is_refused_or_named() {
    Lab::run(Topology::of(2), |lab| {
        let ([n1, n2], site) = (lab.nodes(), Site::start(lab)?);
        for (ip, words) in [
            ("198.51.100.254", "is in use"),
            ("2001:db8::fe", "is in use"),
            ("198.51.100.255", "the subnet itself"),
            ("203.0.113.9", "has a NIC in the subnet"),
            ("198.51.100.2", "belongs to the node n2"),
            ("10.77.0.9", "belongs to the network blue"),
            ("224.0.0.1", "no address of a host"),
        ] {
            expect_error(n1, &["address", "create", "front", ip], &[words])?;
        }
        expect_error(n2, &CREATE, &["worker"])?;

        let file = lab.folder().join("address.yaml");
        let apply = ["apply", "--prune", "-f", file.to_str().unwrap()];
        std::fs::write(&file, "name: edge\naddresses:\n  front: {ips: 198.51.100.254}")?;
        expect_error(n1, &apply, &["address.yaml: line 3", "is in use"])?;
        std::fs::write(
            &file,
            format!("name: edge\naddresses:\n  front: {{ips: {}, constraints: node.hostname==n2}}", IPS[0]),
        )?;
        ensure!(n1.ctl(&apply)?.contains("address front: created"));
        ensure!(wait_for_holder(lab, n1, "new", None)?.name() == "n2");
        std::fs::write(&file, n1.ctl(&["export", "--name", "edge"])?)?;
        ensure!(n1.ctl(&apply)?.contains("address front: unchanged"));

        site.external.router().ip(&format!("address add {}/32 dev eth0", IPS[0]))?;
        wait_for_finding(n1, "address_contested", IPS[0])?;
        site.external.router().ip(&format!("address delete {}/32 dev eth0", IPS[0]))?;
        lab.disconnect(n2)?;
        wait_for_finding(n1, "address_unannounced", "n2 does not answer")
    });
}

#[test]
fn a_machine_with_only_the_ipv6_address_is_named() {
    Lab::run(Topology::of(1), |lab| {
        let [n1] = lab.nodes();
        let site = Site::start(lab)?;
        n1.ctl(&CREATE)?;
        wait_for_holder(lab, n1, "new", None)?;
        site.external.router().ip(&format!("address add {}/128 dev eth0 nodad", IPS[1]))?;
        wait_for_finding(n1, "address_contested", IPS[1])
    });
}
