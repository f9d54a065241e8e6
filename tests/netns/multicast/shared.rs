//! Addresses that containers pass among themselves.

use std::net::{IpAddr, Ipv4Addr};

use anyhow::{Result, ensure};
use overlay_api::Diagnosis;
use overlay_api::model::Protocol;
use overlay_harness::client::{Conversation, is_closed};
use overlay_harness::{EchoServer, Lab, LabEndpoint, Netns, Topology, eventually};
use socket2::{Domain, Socket, Type};

use super::{drops, start};
use crate::steps::{TIMEOUT, expect_error, wait_for_endpoints};

pub(super) const IPS: [&str; 2] = ["10.77.0.250", "fd77::fa"];
pub(super) const FLAGS: [&str; 3] =
    ["--multicast", "--shared-address=10.77.0.250=lb", "--shared-address=fd77::fa=lb"];

/// Adds or deletes the addresses. The kernel announces its addresses when it gets the same MAC address again.
fn set(verb: &str, endpoint: &LabEndpoint) -> Result<()> {
    let (device, netns) = (&endpoint.row.local.as_ref().unwrap().ifname, &endpoint.netns);
    netns.sysctl(&format!("net.ipv4.conf.{device}.arp_notify"), "1")?;
    netns.sysctl(&format!("net.ipv6.conf.{device}.ndisc_notify"), "1")?;
    let [v4, v6] = IPS;
    netns.ip_batch(&format!(
        "address {verb} {v4}/32 dev {device}\naddress {verb} {v6}/128 dev {device} nodad\nlink set {device} address {}\n",
        endpoint.row.endpoint.mac
    ))
}

/// A client that has heard no announcement asks the former holder for at least 15 s.
pub(super) fn comes_to_answer(client: &Netns, holder: &str) -> Result<()> {
    IPS.iter().try_for_each(|ip| {
        eventually(&format!("{holder} answers {client} at {ip}"), TIMEOUT, || {
            let target = (ip.parse::<IpAddr>()?, 80).into();
            let reply =
                client.run(|| Conversation::open(Protocol::Tcp, target, TIMEOUT / 10))?.ask(b"who")?;
            ensure!(reply == holder, "{reply} answers");
            Ok(())
        })
    })
}

#[test]
fn backends_pass_an_address_on_without_agents_and_nobody_else_takes_it() {
    Lab::run(Topology::of(3), |lab| {
        let ([n1, n2, n3], [near, far, thief]) = (lab.nodes(), start(lab, &FLAGS, [0, 2, 2])?);
        n1.ctl(&["service", "create", "lb", "--network", "blue"])?;
        let one = lab.attach(n1, "blue", "one", &["--service", "lb"])?;
        let other = lab.attach(n2, "blue", "other", &["--service", "lb"])?;
        let _servers = [(&one, "one"), (&other, "other"), (&thief, "thief")]
            .map(|(it, name)| EchoServer::start(&it.netns, name, 80).unwrap());
        n3.ctl(&["network", "expose", "blue"])?;
        n1.ctl(&[
            "policy",
            "create",
            "near",
            "--for",
            "name=c0",
            "--in",
            "service=lb",
            "--out",
            "service=lb",
            "--wait",
        ])?;
        let clients = [&near.netns, &far.netns, n3.netns()];

        set("add", &thief)?;
        for ip in IPS {
            ensure!(
                is_closed(&far.netns, Protocol::Tcp, (ip.parse::<IpAddr>()?, 80).into())?,
                "the thief has {ip}"
            );
        }
        ensure!(drops(n3, "spoofed_neighbour")? > 0);
        for (holder, name) in [(&other, "other"), (&one, "one")] {
            set("add", holder)?;
            clients.iter().try_for_each(|client| comes_to_answer(client, name))?;
            let traced = n1.ctl(&["trace", "c0", "10.77.0.250:80"])?;
            ensure!(traced.contains(name) && !traced.contains("not asked"), "{traced}");
            set("delete", holder)?;
        }
        ensure!(n1.ctl(&["policy", "check", "c0", "10.77.0.250:80"])?.contains("service=lb"));
        expect_error(n1, &["trace", "c1", "10.77.0.255:80/udp"], &["follows no broadcast"])?;
        [n1, n2, n3].iter().try_for_each(|node| node.kill())?;
        set("add", &other)?;
        clients.iter().try_for_each(|client| comes_to_answer(client, "other"))
    });
}

/// The sockets are those of keepalived: with the group for IPv4, and as for `unicast_peer` for IPv6.
#[test]
fn doctor_names_a_policy_that_splits_vrrp_and_its_hint_mends_it() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        start(lab, &FLAGS, [])?;
        n1.ctl(&["service", "create", "lb", "--network", "blue"])?;
        let one = lab.attach(n1, "blue", "one", &["--service", "lb"])?;
        let _other = lab.attach(n2, "blue", "other", &["--service", "lb"])?;
        wait_for_endpoints(&[n1, n2], &["blue/one", "blue/other"])?;
        n1.ctl(&["policy", "create", "lb", "--for=service=lb", "--in=none", "--out=none", "--wait"])?;
        let hint = || {
            let diagnosis: Diagnosis =
                serde_json::from_slice(&n1.ctl_output(&["doctor", "-o", "json"])?.stdout)?;
            anyhow::Ok(diagnosis.findings.into_iter().find(|it| it.kind == "vrrp_denied").map(|it| it.hint))
        };
        ensure!(hint()?.is_none(), "no container uses VRRP yet");

        let _sockets = one.netns.run(|| {
            let open = |domain| Socket::new(domain, Type::RAW, Some(112.into()));
            let sockets = [open(Domain::IPV4)?, open(Domain::IPV6)?];
            sockets[0].join_multicast_v4(&[224, 0, 0, 18].into(), &Ipv4Addr::UNSPECIFIED)?;
            Ok(sockets)
        })?;
        let cure = [
            ["--in-add", "service=lb port ip/112"],
            ["--out-add", "224.0.0.18 port ip/112"],
            ["--out-add", "service=lb port ip/112"],
        ];
        let flags = cure.map(|[flag, rule]| format!("{flag} '{rule}'")).join(" ");
        let found = hint()?.unwrap_or_default();
        ensure!(found.contains(&format!("`overlayctl policy update lb {flags}`")), "{found}");
        n1.ctl(&[&["policy", "update", "lb", "--wait"], cure.as_flattened()].concat())?;
        ensure!(hint()?.is_none());
        Ok(())
    });
}

#[test]
fn only_a_free_address_can_be_shared_and_then_nothing_else_gets_it() {
    Lab::run(Topology::of(1), |lab| {
        let ([node], [taken]) = (lab.nodes(), start(lab, &FLAGS, [0])?);
        let update =
            |flag: &str, words: &[&str]| expect_error(node, &["network", "update", "blue", flag], words);
        update(
            &format!("--shared-address-add={}=lb", taken.ip4()),
            &["set aside for the containers of n1", "choose a free"],
        )?;
        update("--shared-address-add=10.78.0.1=lb", &["in none of its subnets"])?;
        update("--shared-address-rm=10.77.0.9", &["is no shared address"])?;
        update("--multicast=false", &["only a network with multicast"])?;
        let create = ["service", "create", "web", "--network", "blue", "--vip", IPS[0]];
        expect_error(node, &create, &["a shared address"])?;
        let refused = lab.attach(node, "blue", "fixed", &["--ip", IPS[0]]).map(drop).unwrap_err();
        ensure!(format!("{refused:#}").contains("shared by the backends of lb"), "{refused:#}");
        let moved = [
            "network",
            "update",
            "blue",
            "--shared-address-rm",
            IPS[0],
            "--shared-address-add",
            "10.77.0.251=typo",
        ];
        ensure!(node.ctl_stderr(&moved)?.contains("has no service typo"));
        node.ctl(&create).map(drop)
    });
}
