//! What becomes of open connections and of new containers while rules and agents change.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::Conversation;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Topology, binaries, fails_with, is_unanswered, socket};

use super::{Container, are_closed, are_open, become_open, create_service, policy, to};
use crate::steps::{TIMEOUT, create_network};

#[test]
fn an_open_connection_lasts_as_long_as_its_rule() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1, n2])?;
        let vips = create_service(n1, "db", &[])?;
        let (db, api) =
            (Container::start(lab, n2, "db", &["--service", "db"])?, Container::start(lab, n1, "api", &[])?);
        let addresses = || db.addresses().into_iter().chain(vips.clone());
        become_open(&to(&api.netns, addresses(), 80))?;
        let open = |port| -> Result<Vec<Conversation>> {
            let all = addresses().flat_map(|to| {
                [Protocol::Tcp, Protocol::Udp].map(|protocol| (protocol, SocketAddr::new(to, port)))
            });
            all.map(|(protocol, to)| api.netns.run(|| Conversation::open(protocol, to, TIMEOUT / 2)))
                .collect()
        };
        let talk =
            |all: &mut [Conversation]| all.iter_mut().try_for_each(|it| it.ask(b"still there?").map(drop));
        let (mut kept, mut withdrawn) = (open(80)?, open(81)?);
        talk(&mut kept).and(talk(&mut withdrawn))?;
        // In these, the server is the next to speak.
        let listener = db.netns.run(|| socket::listen(SocketAddr::new(db.ip4(), 82)))?;
        let mut waiting = Vec::new();
        for address in [db.ip4(), vips[0]] {
            waiting.push((api.netns.run(|| Ok(TcpStream::connect((address, 82))?))?, listener.accept()?.0));
        }

        let rules =
            |way, peer| format!("--{way} | {peer} port 80,80/udp,82 | --{way} | {peer} port 81,81/udp");
        policy(
            n1,
            &format!("create | db | --for | service=db | --out | none | {}", rules("in", "tag.role=api")),
        )?;
        policy(
            n1,
            &format!("create | api | --for | tag.role=api | --in | none | {}", rules("out", "service=db")),
        )?;
        for (mut client, mut server) in waiting {
            server.write_all(b"news")?;
            client.set_read_timeout(Some(TIMEOUT))?;
            client.read_exact(&mut [0; 4])?;
        }
        talk(&mut kept).and(talk(&mut withdrawn))?;

        policy(n1, "update | db | --in-rm | tag.role=api port 81,81/udp | --in-add | tag.role=backup")?;
        talk(&mut kept)?;
        for conversation in withdrawn {
            ensure!(is_unanswered(conversation.waiting(Duration::from_millis(150))?.ask(b"still there?"))?);
        }

        for node in [n1, n2] {
            node.kill()?;
        }
        talk(&mut kept)?;
        are_open(&to(&api.netns, addresses(), 80))?;
        are_closed(&[to(&api.netns, addresses(), 81), to(&db.netns, api.addresses(), 80)].concat())?;
        // The next release has maps of its own.
        if cfg!(feature = "long") {
            n2.install(binaries::overlayd_next()?);
        }
        for node in [n1, n2] {
            node.start()?;
            talk(&mut kept)?;
        }
        for node in [n1, n2] {
            node.wait_ready(READY_TIMEOUT)?;
        }
        policy(n1, "update | api | --out-add | tag.role=cache")?;
        talk(&mut kept)?;
        are_closed(&[to(&api.netns, addresses(), 81), to(&db.netns, api.addresses(), 80)].concat())
    });
}

#[test]
fn a_container_is_closed_from_its_first_packet_also_without_managers_and_after_a_boot() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1, n2])?;
        let (db, api) = (Container::start(lab, n2, "db", &[])?, Container::start(lab, n2, "api", &[])?);
        policy(n1, "create | jobs | --for | tag.role=job | --in | none | --out | tag.role=api")?;
        n1.kill()?;

        let heard = db.netns.run(|| socket::bind_udp(SocketAddr::new(db.ip4(), 99)))?;
        let netns = lab.namespace("job")?;
        let sender = netns.run(|| socket::bind_udp(([0, 0, 0, 0], 0)))?;
        // The job sends all the time, since before it has an interface.
        let while_sending = |work: &(dyn Fn() -> Result<()> + Sync)| {
            std::thread::scope(|scope| {
                let working = scope.spawn(work);
                while !working.is_finished() {
                    drop(sender.send_to(b"let me in", (db.ip4(), 99)));
                    std::thread::sleep(Duration::from_micros(200));
                }
                working.join().unwrap()
            })
        };
        while_sending(&|| n2.attach(&netns, "blue", "job", &["--label", "overlay.tag.role=job"]).map(drop))?;
        are_open(&to(&netns, api.addresses(), 80))?;

        n2.kill()?;
        ensure!(n2.run_agent(&["cleanup", "--keep-state"])?.0);
        while_sending(&|| {
            n2.start()?;
            become_open(&to(&netns, api.addresses(), 80))
        })?;
        are_closed(&to(&netns, db.addresses(), 80))?;
        heard.set_nonblocking(true)?;
        // No packet of the job has reached the database.
        fails_with(ErrorKind::WouldBlock, heard.recv(&mut [0; 16]))
    });
}
