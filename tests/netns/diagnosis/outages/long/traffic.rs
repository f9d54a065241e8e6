//! The kinds of clients, each with the servers that it needs. A fault gets only the clients that its story has, so that `doctor`
//! cannot find it by the harm to others.

use std::io::{self, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::ExpectedSource;
use overlay_harness::dns::DnsClient;

use super::servers::{BROKEN, FILE_SIZE, Program, UNKNOWN, send_file, serve_tcp};
use crate::diagnosis::outages::site::{Place, Site};
use crate::services::blips::vip_of;
use crate::services::mesh::TARGET_PORT;

/// The port of the service `files` on the nodes, and that of the file server outside.
pub(super) const FILES_PORT: u16 = 8081;
const GAME_PORT: u16 = 8082;

/// The pause between two downloads or look-ups of one client.
const PAUSE: Duration = Duration::from_millis(500);
/// How long such a client waits for the next byte.
const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Traffic {
    /// See [`Site::add_requests`].
    Requests,
    /// Clients outside download from the service `files`.
    Downloads,
    /// `app` downloads from the service `files`.
    DownloadsInside,
    /// `app` downloads from a server outside.
    DownloadsFromOutside,
    /// `app` looks up names outside. The router is the hosts' resolver.
    LookUps,
    /// `app` and clients outside ask the service `game`, which has only a UDP port. The datagrams have fragments.
    Datagrams,
    /// All of these.
    Everything,
}

impl Traffic {
    pub(super) fn start(self, site: &mut Site<'_>) -> Result<()> {
        let has = |part| self == part || self == Self::Everything;
        let [n1, n2, _] = site.lab.nodes();
        if has(Self::Requests) {
            site.add_requests()?;
        }
        if has(Self::Downloads) || has(Self::DownloadsInside) {
            let port = format!("{FILES_PORT}:{TARGET_PORT}");
            n1.ctl(&["service", "create", "files", "--network", "blue", "--publish", &port])?;
            site.add_container(Place::Files1, n2, &["--service", "files"], |netns| {
                Program::Files.start(netns)
            })?;
        }
        if has(Self::Downloads) {
            for node in site.lab.all_nodes() {
                add_downloads(site, Place::Outside, (node.addr(), FILES_PORT).into());
            }
        }
        if has(Self::DownloadsInside) {
            add_downloads(site, Place::App, (vip_of(n1, "files")?, TARGET_PORT).into());
        }
        if has(Self::DownloadsFromOutside) {
            site.serve(Place::Outside, FILES_PORT, |netns| serve_tcp(netns, FILES_PORT, send_file))?;
            add_downloads(site, Place::App, (site.external.address(false), FILES_PORT).into());
        }
        if has(Self::LookUps) {
            add_look_ups(site)?;
        }
        if has(Self::Datagrams) {
            add_datagrams(site)?;
        }
        Ok(())
    }
}

fn add_downloads(site: &mut Site<'_>, from: Place, server: SocketAddr) {
    let netns = site.netns(from).clone();
    site.clients.add(format!("{from:?} from {server}"), &netns, PAUSE, move || {
        let mut stream = TcpStream::connect_timeout(&server, TIMEOUT).context("no connection")?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(b"?")?;
        let size = io::copy(&mut stream, &mut io::sink()).context("downloading")?;
        ensure!(size == FILE_SIZE as u64, "the download has ended after {size} bytes");
        Ok(())
    });
}

fn add_look_ups(site: &mut Site<'_>) -> Result<()> {
    site.serve(Place::Router, Program::Resolver.port(), |netns| Program::Resolver.start(netns))?;
    for node in site.lab.all_nodes() {
        std::fs::write(node.resolv_conf(), "nameserver 198.51.100.254\n")?;
    }
    let subnets = site.lab.all_nodes()[0].network("blue")?.network.subnets;
    let gateway = SocketAddr::new(subnets[0].gateway, 53);
    let app = site.netns(Place::App).clone();
    for word in ["shop", BROKEN, UNKNOWN] {
        let from = app.clone();
        let count = AtomicU32::new(0);
        site.clients.add(format!("App looks up {word}"), &app, PAUSE, move || {
            // No cache has a new name.
            let name = format!("www.{word}{}.example.", count.fetch_add(1, Ordering::Relaxed));
            DnsClient::new(&from, gateway, TIMEOUT)?.addresses(&name).map(drop)
        });
    }
    Ok(())
}

fn add_datagrams(site: &mut Site<'_>) -> Result<()> {
    let [n1, n2, n3] = site.lab.nodes();
    let port = format!("{GAME_PORT}:{TARGET_PORT}/udp");
    n1.ctl(&["service", "create", "game", "--network", "blue", "--publish", &port])?;
    for (place, node) in [(Place::Game1, n2), (Place::Game2, n3)] {
        site.add_container(place, node, &["--service", "game"], |netns| Program::Echo.start(netns))?;
    }
    let vip = vip_of(n1, "game")?;
    site.add_echo(Place::App, Protocol::Udp, (vip, TARGET_PORT).into(), ExpectedSource::Client);
    site.add_echo(Place::Outside, Protocol::Udp, (n1.addr(), GAME_PORT).into(), ExpectedSource::Client);
    Ok(())
}
