//! `doctor` finds connections that stall after their handshake, and leaves those alone that only wait.

#[cfg(feature = "long")]
mod long;
#[cfg(feature = "long")]
mod long_routine;
mod programs;

use std::net::{Shutdown, SocketAddr, TcpStream, UdpSocket};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use overlay_api::model::Severity;
use overlay_harness::{ExternalNetwork, Lab, LabEndpoint, Netns, Node, Topology, eventually};

use self::programs::{Clients, ENDLESS, Manner, NOTHING, SMALL, Server, Threads, open};
use super::dashboard::get;
use super::doctor::{examine, expect_finding, expect_quiet};
use crate::services::mesh::{TARGET_PORT, cluster_with_client};
use crate::steps::TIMEOUT;

const PUBLISHED: u16 = 8080;

/// The service `web` with the backends web1 on n1 and web2 on n2, and the container `app` on n1.
struct Site<'a> {
    n1: &'a Node,
    n2: &'a Node,
    external: ExternalNetwork,
    app: LabEndpoint,
    webs: [(LabEndpoint, Server); 2],
}

impl<'a> Site<'a> {
    fn start(lab: &'a Lab) -> Result<Self> {
        let ([n1, n2], external) = (lab.nodes(), cluster_with_client(lab)?);
        n1.ctl(&[
            "service",
            "create",
            "web",
            "--network",
            "blue",
            "--publish",
            &format!("{PUBLISHED}:{TARGET_PORT}"),
        ])?;
        let backend = |node: &Node, name: &str| -> Result<_> {
            let netns = lab.namespace(name)?;
            let server = Server::start(&netns, TARGET_PORT)?;
            let row = node.attach(&netns, "blue", name, &["--service", "web"])?;
            Ok((LabEndpoint { netns, row }, server))
        };
        let (webs, app) = ([backend(n1, "web1")?, backend(n2, "web2")?], lab.attach(n1, "blue", "app", &[])?);
        let site = Self { n1, n2, external, app, webs };
        wait_until_served(&Clients::start(site.external.client(), site.published(), SMALL))?;
        wait_until_served(&Clients::start(&site.app.netns, site.web2(), SMALL))?;
        expect_quiet(n1)?;
        Ok(site)
    }

    fn published(&self) -> SocketAddr {
        SocketAddr::new(self.n1.addr(), PUBLISHED)
    }

    fn web2(&self) -> SocketAddr {
        SocketAddr::new(self.webs[1].0.ip4(), TARGET_PORT)
    }

    /// Unlike `expect_quiet`, this does not wait for a finding to go.
    fn ensure_no_stall(&self) -> Result<()> {
        let (start, findings) = (Instant::now(), examine(self.n1)?.1.findings);
        println!("doctor took {:.1?}", start.elapsed());
        let kinds = ["requests_unanswered", "large_packets_lost", "connections_stall"];
        ensure!(findings.iter().all(|it| !kinds.contains(&it.kind.as_str())), "{findings:#?}");
        Ok(())
    }
}

fn wait_until_served(clients: &Clients) -> Result<()> {
    let [before, _] = clients.counts();
    eventually("the clients get answers", TIMEOUT * 4, || {
        ensure!(clients.counts()[0] >= before + 6, "{:?}", clients.counts());
        Ok(())
    })
}

/// Four each of idle connections, long polls, one-way streams, readers that do not read, and clients that have closed their
/// sending side and do not read.
fn waiting_clients(from: &Netns, to: SocketAddr) -> Result<Vec<TcpStream>> {
    let requests: [&[u8]; 5] = [&[], &[NOTHING], &[NOTHING; 5000], &[ENDLESS], &[ENDLESS]];
    let streams = requests.iter().flat_map(|request| [request; 4]).map(|request| open(from, to, request));
    let streams = streams.collect::<Result<Vec<_>>>()?;
    streams[16..].iter().try_for_each(|stream| stream.shutdown(Shutdown::Write))?;
    Ok(streams)
}

#[test]
fn a_backend_that_never_answers_is_found_and_waiting_clients_are_not() {
    Lab::run(Topology::of(2).config("dashboard_listen = \"0.0.0.0:7948\"\n").without_capture(), |lab| {
        let site = Site::start(lab)?;
        let (n1, n2, server) = (site.n1, site.n2, &site.webs[1].1);
        let waiting = waiting_clients(&site.app.netns, site.web2())?;
        site.ensure_no_stall()?;
        drop(waiting);

        let clients = Clients::start(site.external.client(), site.published(), SMALL);
        server.behave(Manner::WaitsForClose);
        eventually("the other backend makes it certain", TIMEOUT * 4, || {
            let finding =
                expect_finding(n1, "requests_unanswered", &[n2], &["web2", "never answers", "192.0.2.2"])?;
            ensure!(
                finding.severity == Severity::Error && finding.place.service.as_deref() == Some("web"),
                "{finding:#?}"
            );
            Ok(())
        })?;
        eventually("status and the metrics of the other node have it", TIMEOUT * 4, || {
            let metrics = get(n2.netns(), &format!("http://{}:7948/metrics", n1.addr()), &[])?;
            let findings = n1.status()?.findings;
            ensure!(findings.iter().any(|it| it.kind == "requests_unanswered"), "{findings:#?}");
            ensure!(
                metrics.lines().any(|it| it.contains("requests_unanswered") && !it.ends_with(" 0")),
                "{metrics}"
            );
            Ok(())
        })?;
        println!("requests that succeeded and failed: {:?}", clients.counts());
        server.behave(Manner::Answers);
        expect_quiet(n1)
    });
}

#[test]
fn a_backend_that_is_too_slow_for_half_of_its_clients_is_found() {
    Lab::run(Topology::of(2).without_capture(), |lab| {
        let site = Site::start(lab)?;
        site.webs[1].1.behave(Manner::LateEachSecond);
        let _clients = [(); 2].map(|()| Clients::start(site.external.client(), site.published(), SMALL));
        eventually("late answers make it certain", TIMEOUT * 4, || {
            let finding =
                expect_finding(site.n1, "requests_unanswered", &[site.n2], &["web2", "too slowly"])?;
            ensure!(finding.severity == Severity::Error, "{finding:#?}");
            Ok(())
        })
    });
}

#[test]
fn a_udp_buffer_that_overflows_is_found() {
    Lab::run(Topology::of(2).without_capture(), |lab| {
        let site = Site::start(lab)?;
        let to = site.web2();
        let server = site.webs[1].0.netns.run(|| Ok(UdpSocket::bind(to)?))?;
        socket2::SockRef::from(&server).set_recv_buffer_size(4096)?;
        let client = site.app.netns.run(|| Ok(UdpSocket::bind("0.0.0.0:0")?))?;
        let mut sender = Threads::default();
        sender.repeat(&site.app.netns, move || {
            drop(client.send_to(&[0; 500], to));
            sleep(Duration::from_millis(20));
        });
        let finding = expect_finding(site.n1, "kernel_drops", &[site.n2], &["web2", "receive buffer"])?;
        println!("{finding:#?}");
        drop(sender);
        expect_quiet(site.n1)
    });
}
