//! Rules hold on each way that a packet can take.

use anyhow::Result;
use overlay_harness::traffic::Ping;
use overlay_harness::{EchoServer, ExternalNetwork, Lab, Topology};

use super::{Container, are_closed, are_open, become_open, create_service, policy, to};
use crate::steps::create_network;

#[test]
fn rules_hold_for_addresses_virtual_addresses_published_ports_and_the_outside() {
    Lab::run(Topology::of(2), |lab| {
        lab.form_cluster()?;
        rules_hold(lab)
    });
}

#[cfg(feature = "long")]
#[test]
fn rules_hold_behind_xdp() {
    Lab::run(Topology::of(2).for_xdp(), |lab| {
        lab.form_cluster()?;
        rules_hold(lab)
    });
}

#[cfg(feature = "long")]
#[test]
fn rules_hold_in_an_encrypted_cluster() {
    Lab::run(Topology::of(2), |lab| {
        let _tunnels = overlay_harness::Tunnel::on_all(lab)?;
        crate::datapath::encryption::form_encrypted(&lab.nodes::<2>())?;
        rules_hold(lab)
    });
}

#[test]
fn a_container_in_two_networks_is_the_same_in_both() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1, n2])?;
        n1.ctl(&["network", "create", "back", "--internal"])?;
        let (db, mut apis) = (lab.attach(n1, "back", "db", &[])?, Vec::new());
        let _server = EchoServer::start(&db.netns, "db", 80)?;
        for (node, name) in [(n1, "api1"), (n2, "api2")] {
            let api = Container::start(lab, node, name, &[])?;
            node.attach(&api.netns, "back", &format!("{name}-back"), &[])?;
            apis.push(api);
        }
        let paths = Vec::from_iter(apis.iter().flat_map(|api| to(&api.netns, [db.ip4()], 80)));
        policy(n1, "create | db | --for | name=db | --in | tag.role=api,network=back")?;
        become_open(&paths)?;
        n1.ctl(&["policy", "check", "tag.role=api", "db:80"])?;
        policy(
            n1,
            "update | db | --in-rm | tag.role=api,network=back | --in-add | tag.role!=api | --in-add | network=blue",
        )?;
        are_closed(&paths)
    });
}

fn rules_hold(lab: &Lab) -> Result<()> {
    let ([n1, n2], external) = (lab.nodes(), ExternalNetwork::of(lab)?);
    create_network(n1, "blue", &[], &[n1, n2])?;
    let vips = create_service(n1, "db", &["--publish", "8080:80", "--publish", "8080:80/udp"])?;
    let db = Container::start(lab, n1, "db", &["--service", "db"])?;
    let [api1, api2, other1, other2] = [(n1, "api1"), (n2, "api2"), (n1, "other1"), (n2, "other2")]
        .map(|(node, name)| Container::start(lab, node, name, &[]));
    let (apis, others) = ([api1?, api2?], [other1?, other2?]);
    let _servers = [external.client(), n1.netns(), n2.netns()]
        .into_iter()
        .map(|netns| EchoServer::start(netns, "server", 90))
        .collect::<Result<Vec<_>, _>>()?;

    let of_db = || db.addresses().into_iter().chain(vips.clone());
    let [allowed, other_port, intruders] = [(&apis, 80), (&apis, 81), (&others, 80)]
        .map(|(clients, port)| Vec::from_iter(clients.iter().flat_map(|it| to(&it.netns, of_db(), port))));
    let nodes = [n1, n2].into_iter().flat_map(|node| [node.address(false), node.address(true)]);
    let published = to(external.client(), nodes.clone(), 8080);
    let outside = to(&db.netns, [external.address(false), external.address(true), n2.addr()], 90);
    let host = to(&db.netns, [n1.addr()], 90);
    let to_apis = to(&db.netns, apis.iter().flat_map(Container::addresses), 80);
    // An endpoint that asks a published port is not taken for itself.
    let by_port =
        [to(&apis[0].netns, [n1.addr(), n2.addr()], 8080), to(&apis[1].netns, [n1.addr(), n2.addr()], 8080)]
            .concat();
    let forbidden = [&other_port[..], &intruders, &published, &by_port, &outside, &host, &to_apis].concat();
    become_open(&[&allowed[..], &forbidden].concat())?;

    policy(n1, "create | db | --for | service=db | --in | tag.role=api port 80,80/udp | --out | none")?;
    are_open(&allowed)?;
    are_closed(&forbidden)?;
    Ping::to(db.ip4()).none_answered(&apis[1].netns)?;

    policy(
        n1,
        "update | db | --in-add | outside port 80,80/udp | --in-add | tag.role=api port icmp | --out-add | host",
    )?;
    are_open(&[&published[..], &by_port, &host].concat())?;
    db.addresses().into_iter().try_for_each(|address| Ping::to(address).all_answered(&apis[1].netns))?;
    are_closed(&[&intruders[..], &outside].concat())?;
    policy(
        n1,
        "update | db | --out-add | 192.0.2.0/24 port 90,90/udp | --out-add | 2001:db8::/32 except 2001:db8:1::/64",
    )?;
    are_open(&outside[..1])?;
    are_closed(&outside[1..])?;

    // The client's end alone decides, also where only its node knows the backend.
    policy(n1, "rm | db")?;
    policy(n1, "create | api | --for | tag.role=api | --out | service=db port 80,80/udp")?;
    policy(n1, "create | other | --for | network=blue,tag.role!=api|db | --out | tag.role=api")?;
    are_open(&[&allowed[..], &published, &outside, &to_apis].concat())?;
    are_closed(&[&other_port[..], &intruders, &by_port].concat())
}
