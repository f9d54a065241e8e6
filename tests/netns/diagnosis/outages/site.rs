//! Three nodes with an application, and its clients.

use std::any::Any;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::ExpectedSource;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{EchoServer, ExternalNetwork, Lab, Netns, Node, eventually};

use super::clients::Clients;
use crate::services::blips::vip_of;
use crate::services::mesh::{TARGET_PORT, cluster_with_client};

pub(super) const PUBLISHED: u16 = 8080;
/// Clients are well if none has failed for this time.
const CALM: Duration = Duration::from_secs(4);

/// A network namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(not(feature = "long"), expect(dead_code, reason = "only the long tests have all services"))]
pub(super) enum Place {
    N1,
    N2,
    N3,
    Switch,
    Router,
    /// The machine behind the router. It is a server, and a client with one address for each node.
    Outside,
    /// A client on n1.
    App,
    /// The backends of `web`, on n2 and n3.
    Web1,
    Web2,
    /// A server on n3 that is no backend.
    Db,
    /// The backend of `files`, on n2.
    Files1,
    /// The backends of `game`, on n2 and n3.
    Game1,
    Game2,
}

/// A server that ends when it is dropped.
pub(super) type Running = Box<dyn Any + Send>;

pub(super) struct Site<'a> {
    pub(super) lab: &'a Lab,
    pub(super) clients: Clients,
    pub(super) external: ExternalNetwork,
    places: BTreeMap<Place, Netns>,
    /// What commands may use.
    variables: BTreeMap<String, String>,
    /// The servers, by their places and ports.
    servers: Mutex<BTreeMap<(Place, u16), Running>>,
}

impl<'a> Site<'a> {
    /// Builds the site with the service `web`, and without clients.
    pub(super) fn new(lab: &'a Lab) -> Result<Self> {
        let [n1, n2, n3] = lab.nodes();
        let mut site = Self {
            lab,
            clients: Clients::default(),
            external: cluster_with_client(lab)?,
            places: BTreeMap::new(),
            variables: BTreeMap::new(),
            servers: Mutex::default(),
        };
        site.add_place(Place::Switch, lab.switch()?.clone());
        site.add_place(Place::Router, site.external.router().clone());
        site.add_place(Place::Outside, site.external.client().clone());
        for (place, node) in [(Place::N1, n1), (Place::N2, n2), (Place::N3, n3)] {
            site.add_place(place, node.netns().clone());
            site.set_variable("BPF_", place, node.bpf_dir().display());
        }
        // A backend that fails only one address is not ejected.
        for (node, source) in [(n2, "192.0.2.3"), (n3, "192.0.2.4")] {
            site.external.client().ip_batch(&format!(
                "address add {source}/24 dev eth0\nroute add {} via 192.0.2.1 src {source}\n",
                node.addr()
            ))?;
        }

        let port = format!("{PUBLISHED}:{TARGET_PORT}");
        n1.ctl(&["service", "create", "web", "--network", "blue", "--publish", &port])?;
        site.variables.insert("VIP".to_owned(), vip_of(n1, "web")?.to_string());
        site.add_container(Place::Web1, n2, &["--service", "web"], echo)?;
        site.add_container(Place::Web2, n3, &["--service", "web"], echo)?;
        site.add_container(Place::App, n1, &[], |_| Ok(Box::new(())))?;
        site.add_container(Place::Db, n3, &[], echo)?;
        site.serve(Place::Outside, TARGET_PORT, echo)?;
        Ok(site)
    }

    /// Attaches a container whose server listens already, so that its first check passes.
    pub(super) fn add_container(
        &mut self,
        place: Place,
        node: &Node,
        flags: &[&str],
        server: impl FnOnce(&Netns) -> Result<Running>,
    ) -> Result<()> {
        let name = format!("{place:?}").to_lowercase();
        self.add_place(place, self.lab.namespace(&format!("blue-{name}"))?);
        self.serve(place, TARGET_PORT, server)?;
        let row = node.attach(self.netns(place), "blue", &name, flags)?;
        self.set_variable("", place, row.endpoint.ip4.context("it has no IPv4 address")?);
        self.set_variable("MAC_", place, row.endpoint.mac);
        self.set_variable("VETH_", place, row.local.context("it is not local")?.host_ifname);
        Ok(())
    }

    fn add_place(&mut self, place: Place, netns: Netns) {
        self.set_variable("NETNS_", place, &netns);
        self.places.insert(place, netns);
    }

    fn set_variable(&mut self, prefix: &str, place: Place, value: impl std::fmt::Display) {
        self.variables.insert(format!("{prefix}{place:?}").to_uppercase(), value.to_string());
    }

    /// Ends the server on a port, if there is one, and starts another.
    pub(super) fn serve(
        &self,
        place: Place,
        port: u16,
        server: impl FnOnce(&Netns) -> Result<Running>,
    ) -> Result<()> {
        let mut servers = self.servers.lock().expect("no test panics here");
        servers.remove(&(place, port));
        servers.insert((place, port), server(self.netns(place))?);
        Ok(())
    }

    /// Adds clients that send requests over TCP: between containers, to the outside, and to the published port of each node.
    pub(super) fn add_requests(&mut self) -> Result<()> {
        let nodes @ [n1, _, n3] = self.lab.nodes();
        let outside = self.external.address(false);
        let from_containers = [
            (Place::App, self.variables["VIP"].parse()?, ExpectedSource::Client),
            (Place::App, self.variables["DB"].parse()?, ExpectedSource::Client),
            (Place::App, outside, ExpectedSource::Address(n1.addr())),
            (Place::Db, outside, ExpectedSource::Address(n3.addr())),
        ];
        for (from, to, source) in from_containers {
            self.add_echo(from, Protocol::Tcp, (to, TARGET_PORT).into(), source);
        }
        for node in nodes {
            let target = (node.addr(), PUBLISHED).into();
            self.add_echo(Place::Outside, Protocol::Tcp, target, ExpectedSource::Client);
        }
        Ok(())
    }

    pub(super) fn add_echo(
        &mut self,
        from: Place,
        protocol: Protocol,
        to: SocketAddr,
        source: ExpectedSource,
    ) {
        self.clients.add_echo(&format!("{from:?}"), &self.places[&from], protocol, to, source);
    }

    pub(super) fn netns(&self, place: Place) -> &Netns {
        &self.places[&place]
    }

    /// Runs a shell command. It can use `$VIP`, and for example `$DB`, `$MAC_DB`, `$VETH_DB`, `$NETNS_DB` and `$BPF_N1`.
    pub(super) fn run(&self, place: Place, script: &str) -> Result<()> {
        self.netns(place).output(Command::new("sh").args(["-euc", script]).envs(&self.variables)).map(drop)
    }

    /// Waits until no client has failed for [`CALM`].
    pub(super) fn wait_until_well(&self) -> Result<()> {
        let start = Instant::now();
        eventually("all clients get their answers", 3 * READY_TIMEOUT, || {
            let failures = self.clients.failures_since(Instant::now() - CALM);
            ensure!(start.elapsed() > CALM && failures.is_empty(), "{:?}", failures.first());
            Ok(())
        })
    }
}

pub(super) fn echo(netns: &Netns) -> Result<Running> {
    Ok(Box::new(EchoServer::start(netns, netns.name(), TARGET_PORT)?))
}
