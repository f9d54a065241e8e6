//! While a backend is held, new clients wait for its successor: on its own node, and on another one.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use overlay_api::HoldAction::{Adopt, Begin, GiveUp, Release, Renew};
use overlay_api::model::{EndpointId, Name, Protocol};
use overlay_api::{HoldAction, HoldRequest, HoldState, routes};
use overlay_harness::client::Conversation;
use overlay_harness::{EchoServer, Lab, Netns, Node, Topology, eventually};

use crate::services::blips::vip_of;
use crate::services::mesh::{TARGET_PORT, attach_backend, cluster_with_client, create_service};
use crate::steps::TIMEOUT;

const PORT: u16 = 8080;
const PATIENCE: Duration = Duration::from_secs(40);

fn change(node: &Node, action: HoldAction, endpoint: EndpointId) -> Result<HoldState> {
    let mut request = HoldRequest::new(Name::fit("lab"), action);
    request.endpoints = vec![endpoint];
    node.ask(&routes::CHANGE_HOLD.request(&request))
}

/// The name of the server that answers.
fn ask(&(from, target): &(&Netns, SocketAddr)) -> Result<String> {
    let answer = from.run(|| Conversation::open(Protocol::Tcp, target, PATIENCE)?.ask(b"?"));
    answer.with_context(|| format!("from {} to {target}", from.name()))
}

/// Renews the hold until its node has dropped so many more SYNs.
fn await_syns(node: &Node, endpoint: EndpointId, number: usize) -> Result<()> {
    let dropped = || -> Result<u64> { Ok(node.status()?.drops.get("held").map_or(0, |it| it.packets)) };
    let before = dropped()?;
    eventually("the clients' SYNs are dropped", TIMEOUT, || {
        ensure!(change(node, Renew, endpoint)?.is_active && dropped()? >= before + number as u64);
        Ok(())
    })
}

#[test]
fn clients_wait_for_the_successor_of_a_held_backend() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        let external = cluster_with_client(lab)?;
        create_service(n1, "db", PORT)?;
        let apps = [lab.attach(n1, "blue", "app1", &[])?, lab.attach(n2, "blue", "app2", &[])?];
        let old = attach_backend(lab, n2, "db", "old", "1")?;
        let (id, ip4, ip6) = (old.endpoint.row.endpoint.id, old.endpoint.ip4(), old.endpoint.ip6());
        let inside = [ip4, ip6, vip_of(n1, "db")?].map(|address| SocketAddr::new(address, TARGET_PORT));
        let mut ways = Vec::from_iter(apps.iter().flat_map(|app| inside.map(|target| (&app.netns, target))));
        let published = [n1, n2].map(|node| (external.client(), SocketAddr::new(node.addr(), PORT)));
        ways.extend(published);
        for way in &ways {
            eventually("the backend answers", TIMEOUT, || ask(way))?;
        }

        // Only a request counts as open, and connections go on.
        let listener = old.endpoint.netns.run(|| Ok(TcpListener::bind("0.0.0.0:81")?))?;
        let mut client = apps[0].netns.run(|| Ok(TcpStream::connect((ip4, 81))?))?;
        let mut pooled = apps[0].netns.run(|| Conversation::open(Protocol::Tcp, inside[0], TIMEOUT))?;
        client.write_all(b"?")?;
        let has_requests = |number| {
            eventually(&format!("{number} requests are open"), TIMEOUT, || {
                let state = change(n2, Renew, id)?;
                ensure!(state.is_active && state.open_requests == number, "{state:?}");
                Ok(())
            })
        };
        change(n2, Begin, id)?;
        has_requests(1)?;
        let (mut server, _) = listener.accept()?;
        server.write_all(b"!")?;
        client.read_exact(&mut [0])?;
        has_requests(0)?;
        ensure!(pooled.ask(b"?")? == "old");

        n2.ctl(&["endpoint", "detach", "old"])?;
        let successor = lab.namespace("blue-new")?;
        let (ip4, ip6) = (ip4.to_string(), ip6.to_string());
        let (new, _server) = thread::scope(|scope| {
            let clients = Vec::from_iter(ways.iter().map(|way| scope.spawn(|| ask(way))));
            await_syns(n2, id, ways.len())?;
            ensure!(change(n1, Adopt, id)?.is_active && change(n2, GiveUp, id)?.is_active);
            eventually("the addresses have moved", TIMEOUT, || {
                ensure!(change(n2, Renew, id)?.is_active && change(n1, Renew, id)?.has_addresses);
                Ok(())
            })?;
            change(n2, Release, id)?;
            // The successor would refuse these SYNs, because it does not listen yet.
            let new =
                n1.attach(&successor, "blue", "new", &["--service", "db", "--ip", &ip4, "--ip6", &ip6])?;
            await_syns(n1, id, ways.len())?;
            let server = EchoServer::start(&successor, "new", TARGET_PORT)?;
            eventually("the successor passes its check", TIMEOUT, || {
                let own = n1.ask(&routes::LIST_LOCAL_ENDPOINTS.request())?;
                ensure!(change(n1, Renew, id)?.is_active && own.iter().all(|it| it.endpoint.is_healthy()));
                Ok(())
            })?;
            change(n1, Release, id)?;
            for client in clients {
                ensure!(client.join().expect("asking does not panic")? == "new");
            }
            Ok::<_, anyhow::Error>((new.endpoint.id, server))
        })?;

        // Without a hold, a service without a backend refuses its clients. So it does again when nobody renews the hold.
        change(n1, Begin, new)?;
        n1.ctl(&["endpoint", "detach", "new"])?;
        let error = ask(&published[1]).err().context("a backend that is gone has answered")?;
        ensure!(format!("{error:#}").contains("refused"), "{error:#}");
        ensure!(!change(n1, Renew, new)?.is_active);
        Ok(())
    });
}

#[test]
fn a_hold_ends_although_its_agent_has_died() {
    Lab::run(Topology::of(1), |lab| {
        let [n1] = lab.nodes();
        let external = cluster_with_client(lab)?;
        create_service(n1, "db", PORT)?;
        let backend = attach_backend(lab, n1, "db", "db1", "1")?;
        let way = (external.client(), SocketAddr::new(n1.addr(), PORT));
        eventually("the backend answers", TIMEOUT, || ask(&way))?;
        let began = std::time::Instant::now();
        change(n1, Begin, backend.endpoint.row.endpoint.id)?;
        n1.kill()?;
        ensure!(ask(&way)? == "db1" && began.elapsed() >= HoldRequest::LEASE.duration());
        n1.start()
    });
}
