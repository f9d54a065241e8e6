//! Flows to a virtual address that move from one backend to another.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

use anyhow::{Result, ensure};
use overlay_harness::{Lab, Topology, eventually, fails_with, is_unanswered};

use super::{Container, create_service, policy, wait_for_connections};
use crate::dual_stack::{bind, connect_from, mapped};
use crate::steps::{TIMEOUT, create_network};

const MOMENT: Duration = Duration::from_millis(300);

#[test]
fn a_flow_is_judged_for_the_backend_that_it_has_now() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1, n2])?;
        let vips = create_service(n1, "db", &["--stop-grace-period", "0s"])?;
        policy(
            n1,
            "create | api | --for | tag.role=api | --in | none | --out | tag.role=old | --out | tag.role=new",
        )?;
        policy(n1, "create | old | --for | tag.role=old | --in | tag.role=api port 82/udp")?;
        let api = Container::start(lab, n1, "api", &[])?;
        let backend = |node, name| -> Result<_> {
            let container = Container::start(lab, node, name, &["--service", "db"])?;
            Ok((bind(&container.netns, 82, MOMENT)?, container))
        };
        let client = bind(&api.netns, 0, MOMENT)?;
        let send = || vips.iter().try_for_each(|vip| client.send_to(b"?", mapped(*vip, 82)).map(drop));
        // The port is the same each time, so that the SYN looks like a repeated one.
        let connect_to = |vip: &IpAddr| connect_from(&api.netns, 20_000, mapped(*vip, 80), MOMENT).map(drop);
        let no_syn_arrives = || {
            vips.iter().try_for_each(|vip| {
                ensure!(is_unanswered(connect_to(vip))?, "a backend of {vip} has answered");
                Ok(())
            })
        };
        let senders_at = |server: &UdpSocket| {
            eventually("the streams arrive", 2 * TIMEOUT, || {
                send()?;
                let senders = std::iter::from_fn(|| Some(server.recv_from(&mut [0; 8]).ok()?.1));
                let senders = BTreeSet::from_iter(senders);
                ensure!(senders.len() == vips.len(), "only from {senders:?}");
                Ok(senders)
            })
        };

        let (old, _old) = backend(n2, "old")?;
        senders_at(&old)?;
        no_syn_arrives()?;

        let (vault, _vault) = backend(n2, "vault")?;
        n1.ctl(&["service", "drain", "db.old", "--wait"])?;
        eventually("the streams have left their backend", 2 * TIMEOUT, || {
            while old.recv(&mut [0; 8]).is_ok() {}
            send()?;
            fails_with(ErrorKind::WouldBlock, old.recv(&mut [0; 8]))
        })?;
        no_syn_arrives()?;
        send()?;
        fails_with(ErrorKind::WouldBlock, vault.recv(&mut [0; 8]))?;
        wait_for_connections(
            n1,
            &["tag.role=api service=db 80 denied", "tag.role=api service=db 82/udp denied"],
        )?;

        let (new, _new) = backend(n1, "new")?;
        n1.ctl(&["service", "drain", "db.vault", "--wait"])?;
        let senders = senders_at(&new)?;
        for vip in &vips {
            eventually("the SYN arrives", TIMEOUT, || connect_to(vip))?;
        }

        // The verdict for the new backend does not let the former one in.
        for sender in senders {
            old.send_to(b"old", sender)?;
            fails_with(ErrorKind::WouldBlock, client.recv(&mut [0; 8]))?;
            new.send_to(b"new", sender)?;
            eventually("the reply arrives", TIMEOUT, || Ok(client.recv(&mut [0; 8])?))?;
        }
        Ok(())
    });
}
