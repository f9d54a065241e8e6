//! Faults of a host's resolver, neighbours and routes, and of a container's addresses. Clients show that each does harm, and
//! `doctor` is quiet before it and after its cure.

#[cfg(feature = "long")]
mod long;

use std::fs;
use std::net::{SocketAddr, UdpSocket};
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use overlay_api::Severity;
use overlay_harness::dns::{DnsClient, Dnsmasq};
use overlay_harness::traffic::Ping;
use overlay_harness::{Lab, Node, Topology, eventually};

use super::doctor::{expect_finding, expect_quiet};
use crate::hints::follow;
use crate::steps::{TIMEOUT, attach_each, create_network};

#[test]
fn failed_lookups_and_a_changed_mac_address_are_named() {
    Lab::run(Topology::of(1), |lab| {
        let [n1] = lab.nodes();
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1])?;
        let [app] = attach_each(lab, "blue", [n1])?;
        let gateway = SocketAddr::from(([10, 77, 0, 1], 53));
        let client = DnsClient::new(&app.netns, gateway, Duration::from_secs(5))?;
        let failures = |domain: &str, names: usize| {
            (0..names).filter(|number| client.addresses(&format!("host{number}.{domain}")).is_err()).count()
        };
        // It refuses all other names.
        let resolver = |answered: &str| {
            let options = [
                "--listen-address=127.0.0.1",
                "--local=/absent.test/",
                &format!("--address=/{answered}/192.0.2.9"),
            ];
            let resolver = Dnsmasq::start(n1.netns(), options)?;
            eventually("the resolver answers", TIMEOUT, || client.addresses("host0.good.test"))
                .map(|_| resolver)
        };
        fs::write(n1.resolv_conf(), "nameserver 127.0.0.1\n")?;
        let faulty = resolver("good.test")?;
        ensure!(
            [failures("good.test", 5), failures("absent.test", 5), failures("broken.example", 3)]
                == [0, 0, 3]
        );
        expect_quiet(n1)?;
        ensure!(failures("test", 7) == 7);
        let words = ["127.0.0.1", "10 of the 20 names", "REFUSED", "host0.test"];
        ensure!(expect_finding(n1, "lookups_fail", &[n1], &words)?.severity == Severity::Error);
        drop(faulty);
        expect_slow_resolver(n1)?;
        expect_finding(n1, "resolver_dead", &[n1], &["127.0.0.1"])?;
        let _mended = resolver("test/example")?;
        expect_quiet(n1)?;

        let ping = || Ping::to(gateway.ip()).all_answered(&app.netns);
        eventually("the container reaches its gateway", TIMEOUT, ping)?;
        app.netns.ip("link set eth0 address 02:00:5e:10:00:07")?;
        let words = ["02:00:5e:10:00:07", &app.row.endpoint.mac.to_string()];
        Ping::to(gateway.ip()).none_answered(&app.netns)?;
        follow(n1, &expect_finding(n1, "interface_changed", &[n1], &words)?.hint)?;
        eventually("the container reaches its gateway again", TIMEOUT, ping)?;
        expect_quiet(n1)
    });
}

/// Runs a resolver that answers after 3.5 seconds, until `doctor` has said so.
fn expect_slow_resolver(node: &Node) -> Result<()> {
    let socket = &eventually("the port is free", TIMEOUT, || {
        node.netns().run(|| Ok(UdpSocket::bind("127.0.0.1:53")?))
    })?;
    socket.set_read_timeout(Some(Duration::from_millis(100)))?;
    thread::scope(|scope| {
        let doctor = scope.spawn(|| expect_finding(node, "resolver_slow", &[node], &["has replied after"]));
        while !doctor.is_finished() {
            let mut message = [0; 512];
            let Ok((length, client)) = socket.recv_from(&mut message) else { continue };
            // The flags for a response, and for a server that offers recursion.
            message[2] |= 0x80;
            message[3] = 0x80;
            scope.spawn(move || {
                thread::sleep(Duration::from_millis(3500));
                socket.send_to(&message[..length], client)
            });
        }
        doctor.join().expect("doctor does not panic").map(drop)
    })
}
