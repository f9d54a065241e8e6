//! `policy learn`, `policy suggest` and `apply`.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};

use anyhow::ensure;
use overlay_api::model::Protocol;
use overlay_harness::client::Conversation;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{EchoServer, ExternalNetwork, Lab, Topology, eventually, fails_with, socket};

use super::names::{cluster_with_internet, look_up, site};
use super::{Container, are_closed, are_open, become_open, create_service, policy, to, wait_for_connections};
use crate::steps::{TIMEOUT, create_network, expect_error};

#[test]
fn a_suggestion_allows_what_was_seen_and_nothing_else() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        let internet = cluster_with_internet(lab)?;
        create_service(n1, "web", &["--publish", "8080:80", "--publish", "8080:80/udp"])?;
        let vips = create_service(n1, "db", &[])?;
        let web = Container::start(lab, n1, "web1", &["--service", "web"])?;
        let db = Container::start(lab, n2, "db", &["--service", "db"])?;
        let idle = Container::start(lab, n1, "idle", &[])?;
        let needed = [
            to(internet.external.client(), [n2.addr()], 8080),
            to(&web.netns, vips.clone(), 80),
            to(&web.netns, [site(11)], 90),
        ]
        .concat();
        let others = [
            to(&web.netns, db.addresses(), 81),
            to(&web.netns, [site(13)], 90),
            to(&idle.netns, vips.clone(), 80),
            to(&db.netns, [web.ip4()], 80),
        ]
        .concat();
        become_open(&[&needed[..], &others].concat())?;

        expect_error(n1, &["policy", "suggest", "network=blue"], &["no policy watches", "policy learn"])?;
        let warned = n1.ctl_stderr(&["policy", "learn", "service=wbe"])?;
        ensure!(warned.contains("matches no running container; did you mean service=web?"), "{warned}");
        policy(n1, "rm | wbe")?;
        ensure!(policy(n1, "learn | network=blue")?.trim() == "blue");
        look_up(&web, "api.example.com")?;
        look_up(&web, "nobody.example.com")?;
        are_open(&needed)?;
        let seen = [
            "outside service=web 80 allowed",
            "outside service=web 80/udp allowed",
            "service=web dns:api.example.com 90 allowed",
            "service=web dns:api.example.com 90/udp allowed",
            "service=web service=db 80 allowed",
            "service=web service=db 80/udp allowed",
        ];
        let found = wait_for_connections(n1, &seen)?;
        ensure!(found.len() == seen.len(), "{found:#?}");
        wait_for_connections(n2, &seen[4..])?;
        for node in [n2, n1] {
            node.stop()?;
            node.start()?;
            node.wait_ready(READY_TIMEOUT)?;
        }

        let file = lab.folder().join("policies.yaml");
        let apply = |mode: &str| {
            std::fs::write(&file, n1.ctl(&["policy", "suggest", "network=blue", "--mode", mode])?)?;
            n1.ctl(&["apply", "--wait", "-f", &file.to_string_lossy()])
        };
        apply("enforce")?;
        are_open(&needed)?;
        are_closed(&others)?;
        wait_for_connections(n1, &["tag.role=idle service=db 80 denied"])?;
        // A replica is known at once, and what was denied is not suggested.
        apply("enforce")?;
        let replica = Container::start(lab, n2, "web2", &["--service", "web"])?;
        are_open(&to(&replica.netns, vips, 80))?;
        are_closed(&others)?;

        apply("audit")?;
        are_open(&others)?;
        wait_for_connections(n1, &["tag.role=idle service=db 80 would-deny", seen[4]])?;
        std::fs::write(&file, n1.ctl(&["export"])?)?;
        let report = n1.ctl(&["apply", "-f", &file.to_string_lossy()])?;
        ensure!(report.contains("policy db-blue: unchanged") && !report.contains(": changed"), "{report}");
        Ok(())
    });
}

#[test]
fn a_suggestion_has_the_clients_and_servers_that_have_really_talked() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        let external = ExternalNetwork::of(lab)?;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1, n2])?;
        let vips = create_service(n1, "db", &["--publish", "8080:80", "--publish", "8080:80/udp"])?;
        let db = Container::start(lab, n2, "db", &["--service", "db"])?;
        let web = Container::start(lab, n1, "web1", &[])?;
        let _on_node = EchoServer::start(n1.netns(), "n1", 90)?;
        let _syslog = external.client().run(|| socket::bind_udp((external.address(false), 514)))?;
        let needed = [to(external.client(), [n1.addr()], 8080), to(&web.netns, [n1.addr()], 90)].concat();
        let stranger = to(external.router(), [n1.addr()], 8080);
        become_open(&[&needed[..], &stranger].concat())?;
        let mut pool = eventually("the pool connects", TIMEOUT, || {
            web.netns.run(|| Conversation::open(Protocol::Tcp, (vips[0], 81).into(), TIMEOUT))
        })?;

        let client = external.address(false);
        policy(
            n1,
            &format!(
                "create | db-blue | --for | service=db,network=blue | --in | {client} | --in | tag.role=web"
            ),
        )?;
        policy(n1, "learn | network=blue")?;
        are_open(&needed)?;
        are_closed(&stranger)?;
        let closed = [vips[0], db.ip6(), n1.addr(), client].map(|address| SocketAddr::new(address, 99));
        web.netns.run(|| {
            for server in closed {
                fails_with(ErrorKind::ConnectionRefused, TcpStream::connect_timeout(&server, TIMEOUT))?;
                fails_with(
                    ErrorKind::ConnectionRefused,
                    Conversation::open(Protocol::Udp, server, TIMEOUT)?.ask(b"?"),
                )?;
            }
            // Nobody has this address.
            fails_with(
                ErrorKind::TimedOut,
                TcpStream::connect_timeout(&(site(77), 99).into(), TIMEOUT / 100),
            )?;
            Ok(socket::bind_udp(([0, 0, 0, 0], 0))?.send_to(b"one way", (client, 514))?)
        })?;

        let expected = [
            format!("{{to: {}, ports: [90, 90/udp]}}", n1.addr()),
            format!("{{to: {client}, ports: [514/udp]}}"),
            format!("{{from: {client}, ports: [80, 80/udp]}}"),
            "{to: service=db, ports: [81]}".to_owned(),
            "{from: tag.role=web, ports: [81]}".to_owned(),
        ];
        let suggest = || {
            eventually("the suggestion has what has worked", TIMEOUT, || {
                let text = n1.ctl(&["policy", "suggest", "network=blue"])?;
                let has_all = expected.iter().all(|rule| text.contains(rule));
                ensure!(has_all && text.matches("ports:").count() == expected.len(), "{text}");
                Ok(text)
            })
        };
        wait_for_connections(n1, &["outside service=db 80 allowed", "outside service=db 80 denied"])?;
        let text = suggest()?;
        let file = lab.folder().join("policies.yaml");
        std::fs::write(&file, &text)?;
        n1.ctl(&["apply", "--wait", "-f", &file.to_string_lossy()])?;

        pool.ask(b"still there?")?;
        let replica = Container::start(lab, n2, "web2", &[])?;
        are_open(&[needed, to(&replica.netns, [n1.addr()], 90)].concat())?;
        are_closed(&stranger)?;
        ensure!(suggest()? == text);
        Ok(())
    });
}
