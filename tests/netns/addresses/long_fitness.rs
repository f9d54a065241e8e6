//! Addresses on LANs beside the cluster's own, and in a cloud whose API fails.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use overlay_api::model::Protocol;
use overlay_api::{DoctorRequest, FloatingRow, routes};
use overlay_harness::client::is_closed;
use overlay_harness::conversations::ShortConversations;
use overlay_harness::{Lab, Netns, Node, Topology, eventually};

use super::egress::{LABEL, Partner};
use super::hook::{IP, install_hook};
use super::lan::{CREATE, IPS};
use super::operator::wait_until_sound;
use super::{Site, front, others, targets, wait_for_finding, wait_for_holder, wait_until_served};
use crate::steps::{TIMEOUT, expect_error};

const OFFICE_IP: &str = "192.168.1.50";

/// Makes a LAN with the subnet 192.168.1.0/24 and without a router. The nodes have second cards there. Returns a client on it, which
/// has the address that ends in `client`.
fn add_lan(lab: &Lab, name: &str, nodes: &[&Node], client: u8) -> Result<Netns> {
    let switch = lab.switch()?;
    let netns = lab.namespace(name)?;
    switch.ip(&format!("link add {name} up type bridge forward_delay 0 mcast_snooping 0"))?;
    let plug = |host: &Netns, port: &str, number: &str| {
        switch.ip(&format!("link add {port} master {name} up type veth peer name eth1 netns {host}"))?;
        host.ip_batch(&format!("address add 192.168.1.{number}/24 dev eth1\nlink set eth1 up\n"))
    };
    plug(&netns, &format!("{name}-client"), &client.to_string())?;
    for node in nodes {
        plug(node.netns(), &format!("{}-2", node.name()), &node.name()[1..])?;
    }
    Ok(netns)
}

fn wait_until_on(at: &Node, node: &Node) -> Result<()> {
    eventually(&format!("{} has the address", node.name()), 3 * TIMEOUT, || {
        let row = front(at)?;
        ensure!(row.nodes == [node.name()], "{row:?}");
        Ok(())
    })
}

#[test]
fn a_worker_on_another_lan_with_the_same_subnet_gets_no_address() {
    Lab::run(Topology::of(3), |lab| {
        let [n1, n2, n3] = lab.nodes();
        let office = add_lan(lab, "office", &[n1, n2], 3)?;
        let _home = add_lan(lab, "home", &[n3], 1)?;
        let mut site = Site::start(lab)?;
        site.add_backend(lab, n1)?;
        let ips = Vec::from_iter((50..58).map(|last| format!("192.168.1.{last}")));
        for (number, ip) in ips.iter().enumerate() {
            n1.ctl(&["address", "create", &format!("a{number}"), ip])?;
        }
        let ips = Vec::from_iter(ips.iter().map(String::as_str));
        wait_until_served(&office, &ips)?;
        wait_until_sound(n1)?;
        let rows: Vec<FloatingRow> = n1.ctl_json(&["address", "ls"])?;
        ensure!(rows.iter().all(|row| row.reason.is_some_and(|it| it.as_str() == "new")), "{rows:#?}");
        expect_error(n3, &["address", "move", "a0", "n3"], &["another LAN with the same subnet"])?;

        lab.switch()?.ip("link set n2-2 down")?;
        wait_for_finding(n1, "address_without_standby", "n2 has no link")?;
        wait_until_served(&office, &ips)?;
        lab.switch()?.ip("link set n1-2 down")?;
        wait_for_finding(n3, "address_impaired", "n1 has no link")?;
        lab.switch()?.ip("link set n2-2 up")?;
        wait_until_served(&office, &ips)
    });
}

#[test]
fn two_hosts_fail_over_on_a_lan_without_their_router() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        let office = add_lan(lab, "office", &[n1, n2], 9)?;
        let mut site = Site::start(lab)?;
        n1.ctl(&["address", "create", "front", OFFICE_IP])?;
        let holder = wait_for_holder(lab, n1, "new", None)?;
        let survivor = others(lab, holder)[0];
        site.add_backend(lab, survivor)?;
        wait_until_served(&office, &[OFFICE_IP])?;
        wait_until_sound(n1)?;

        // In the other order, the holder could still hand the address over.
        lab.disconnect(holder)?;
        lab.switch()?.ip(&format!("link set {}-2 down", holder.name()))?;
        wait_for_holder(lab, survivor, "node-failed", Some(holder))?;
        wait_until_served(&office, &[OFFICE_IP])
    });
}

#[test]
fn egress_leaves_a_holder_without_a_route_and_doctor_names_one_that_it_cannot_leave() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        let site = Site::start(lab)?;
        let partner = Partner::start(lab, &site.external, IPS)?;
        n1.ctl(&[&CREATE[..], &["--constraint", "node.hostname==n1"]].concat())?;
        let caller = lab.attach(n2, "blue", "caller", &LABEL)?;
        partner.comes_to_serve(&caller.netns)?;

        n1.netns().ip("route delete default")?;
        eventually("doctor blames the holder for the failed connections", 6 * TIMEOUT, || {
            ensure!(is_closed(&caller.netns, Protocol::Tcp, (site.external.address(false), 443).into())?);
            let findings = n2.ask(&routes::DOCTOR.request(&DoctorRequest::default()))?.findings;
            let mut evidence =
                findings.iter().filter(|it| it.kind == "address_impaired").flat_map(|it| &it.evidence);
            ensure!(evidence.any(|line| line.contains("connections to the outside fail")), "{findings:#?}");
            ensure!(findings.iter().all(|it| it.place.nodes == ["n1"]), "{findings:#?}");
            Ok(())
        })?;
        n1.ctl(&["address", "update", "front", "--constraint-rm", "node.hostname==n1"])?;
        wait_until_on(n1, n2)?;
        partner.comes_to_serve(&caller.netns)
    });
}

#[test]
fn an_api_that_fails_costs_no_request_even_if_the_holder_is_drained() {
    Lab::run(Topology::of(3), |lab| {
        lab.all_nodes().iter().try_for_each(|node| install_hook(lab, node))?;
        let [n1, ..] = lab.nodes::<3>();
        let mut site = Site::start(lab)?;
        fs::write(lab.folder().join("router"), site.external.router().path().as_os_str().as_encoded_bytes())?;
        n1.ctl(&["address", "create", "front", IP, "--announce", "hook"])?;
        let holder = wait_for_holder(lab, n1, "new", None)?;
        let standby = others(lab, holder)[0];
        site.add_backend(lab, standby)?;
        wait_until_served(site.external.client(), &[IP])?;
        let before = front(n1)?.moved_at;

        let clients = ShortConversations::start(site.external.client(), &targets(&[IP]));
        let broken = Vec::from_iter(
            lab.all_nodes().iter().map(|it| lab.folder().join(format!("broken-{}", it.name()))),
        );
        broken.iter().try_for_each(|file| fs::write(file, ""))?;
        eventually("all nodes have tried", 6 * TIMEOUT, || {
            ensure!(front(n1)?.obstacles.len() == 3);
            Ok(())
        })?;
        wait_for_finding(n1, "address_impaired", "address_hook that fails")?;
        expect_error(n1, &["address", "move", "front", standby.name()], &["its address_hook has failed"])?;
        n1.ctl(&["node", "update", holder.name(), "--availability", "drain"])?;
        let start = Instant::now();
        while start.elapsed() < Duration::from_secs(5) {
            let row = front(n1)?;
            ensure!(row.nodes == [holder.name()] && row.moved_at == before, "{row:?}");
            std::thread::sleep(Duration::from_millis(300));
        }
        let failed = Vec::from_iter(clients.stop()?.into_iter().filter(|it| it.answer.is_err()));
        ensure!(failed.is_empty(), "{failed:#?}");

        broken.iter().try_for_each(fs::remove_file)?;
        eventually("the address moves", 6 * TIMEOUT, || {
            wait_for_holder(lab, n1, "handed-over", Some(holder))
        })?;
        wait_until_served(site.external.client(), &[IP])
    });
}
