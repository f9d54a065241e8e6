//! The default check takes an overloaded backend for healthy and costs it little, but finds a frozen one.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use overlay_api::BackendState;
use overlay_api::model::HealthState;
use overlay_harness::{Lab, Netns, Node, Topology};
use socket2::{Domain, Socket, Type};

use super::commands::inspect_service;
use super::health::expect_backend;
use crate::steps::create_network;

const PORT: u16 = 80;
/// Each backend manages 10 connections a second, and three get 45.
const TURN: Duration = Duration::from_millis(100);
const ARRIVAL: Duration = Duration::from_micros(22_222);
const PATIENCE: Duration = Duration::from_secs(3);
const LOAD_TIME: Duration = Duration::from_secs(20);

#[test]
fn overloaded_backends_stay_healthy_and_a_frozen_one_does_not() {
    Lab::run(Topology::of(1).without_capture(), |lab| {
        let [node] = lab.nodes();
        lab.form_cluster()?;
        create_network(node, "blue", &[], &[node])?;
        node.ctl(&["service", "create", "web", "--network", "blue", "--publish", "8080:80"])?;
        let client = lab.attach(node, "blue", "client", &[])?;
        let start = |names: [&str; 3], flags| -> Result<Vec<Backend>> {
            names.into_iter().map(|name| Backend::start(lab, node, name, flags)).collect()
        };
        let backends = start(["a", "b", "c"], &["--service", "web", "--wait-healthy"][..])?;
        let controls = start(["x", "y", "z"], &[])?;
        let vips = inspect_service(node, "web")?.service.vips;
        let vip = Vec::from_iter(vips.iter().map(|vip| vip.address).filter(IpAddr::is_ipv4));
        let in_turn = Vec::from_iter(controls.iter().map(|backend| backend.address));

        let answered = [&AtomicUsize::new(0), &AtomicUsize::new(0)];
        thread::scope(|scope| {
            let clients = [(&vip, answered[0]), (&in_turn, answered[1])];
            let clients = clients.map(|(to, count)| scope.spawn(|| load(&client.netns, to, count)));
            while !clients.iter().all(thread::ScopedJoinHandle::is_finished) {
                for row in inspect_service(node, "web")?.backends {
                    ensure!(
                        row.health.as_ref().is_some_and(|it| it.state == HealthState::Healthy),
                        "{row:?}"
                    );
                }
                sleep(TURN * 3);
            }
            clients.into_iter().try_for_each(|client| client.join().expect("no panic"))
        })?;
        let [answered, control] = answered.map(|count| count.load(Relaxed));
        let checks: usize = backends.iter().map(|backend| backend.state.checks.load(Relaxed)).sum();
        eprintln!("the service answered {answered} and {checks} checks, and round robin {control}");
        ensure!(answered * 100 >= control * 95, "{answered} instead of {control}, with {checks} checks");

        backends[0].state.is_frozen.store(true, Relaxed);
        let to = SocketAddr::new(backends[0].address, PORT);
        let connect = || TcpStream::connect_timeout(&to, TURN).ok();
        let _waiting = client.netns.run(|| Ok([(); 20].map(|()| connect())))?;
        expect_backend(node, "a", BackendState::Unhealthy, "TCP port 80 accepts no connection in time")
    });
}

/// Asks these addresses in turn, and counts the answers.
fn load(client: &Netns, to: &[IpAddr], answered: &AtomicUsize) -> Result<()> {
    let ask = |to: SocketAddr| {
        let mut stream = TcpStream::connect_timeout(&to, PATIENCE)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.write_all(b"?")?;
        stream.read_exact(&mut [0])
    };
    client.run(|| {
        let start = Instant::now();
        thread::scope(|scope| {
            for (number, address) in
                (0..).zip(to.iter().cycle()).take_while(|(n, _)| ARRIVAL * *n < LOAD_TIME)
            {
                sleep((ARRIVAL * number).saturating_sub(start.elapsed()));
                scope.spawn(move || {
                    answered.fetch_add(ask(SocketAddr::new(*address, PORT)).is_ok().into(), Relaxed)
                });
            }
        });
        Ok(())
    })
}

/// A program with a backlog of 8 that spends a turn on each connection, whatever it gets there.
pub(super) struct Backend {
    pub(super) address: IpAddr,
    state: Arc<BackendShared>,
}

#[derive(Default)]
struct BackendShared {
    is_frozen: AtomicBool,
    /// The connections without a request.
    checks: AtomicUsize,
}

impl Backend {
    pub(super) fn start(lab: &Lab, node: &Node, name: &str, flags: &[&str]) -> Result<Self> {
        let netns = lab.namespace(name)?;
        let socket = netns.run(|| Ok(Socket::new(Domain::IPV4, Type::STREAM, None)?))?;
        socket.bind(&SocketAddr::from((Ipv4Addr::UNSPECIFIED, PORT)).into())?;
        socket.listen(8)?;
        // The thread notices in time that the backend is dropped.
        socket.set_read_timeout(Some(TURN))?;
        let (listener, state) = (TcpListener::from(socket), Arc::new(BackendShared::default()));
        let shared = Arc::downgrade(&state);
        thread::spawn(move || {
            while let Some(state) = shared.upgrade() {
                if state.is_frozen.load(Relaxed) {
                    sleep(TURN);
                } else if let Ok((mut stream, _)) = listener.accept() {
                    sleep(TURN);
                    let is_check = matches!(stream.read(&mut [0]), Ok(0));
                    state.checks.fetch_add(is_check.into(), Relaxed);
                    drop(stream.write_all(b"!"));
                }
            }
        });
        let row = node.attach(&netns, "blue", name, flags)?;
        Ok(Self { address: row.endpoint.addresses().next().expect("an address"), state })
    }
}
