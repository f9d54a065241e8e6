//! Three nodes with an application, and its clients.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use overlay_harness::client::ExpectedSource;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{EchoServer, ExternalNetwork, Lab, LabEndpoint, Netns, Node, eventually};

use super::clients::Clients;
use crate::services::blips::vip_of;
use crate::services::mesh::{
    RunningBackend, TARGET_PORT, attach_backend, cluster_with_client, create_service,
};

pub(super) const PUBLISHED: u16 = 8080;
/// Clients are well if none has failed for this time.
pub(super) const CALM: Duration = Duration::from_secs(4);

/// A network namespace.
#[derive(Debug, Clone, Copy)]
#[cfg_attr(not(feature = "long"), expect(dead_code, reason = "only the long tests have faults everywhere"))]
pub(super) enum Place {
    N1,
    N2,
    N3,
    Switch,
    Router,
    /// A client on n1.
    App,
    /// The backends of `web`, on n2 and n3.
    Web1,
    Web2,
    /// A server on n3 that is no backend.
    Db,
}

pub(super) struct Site<'a> {
    pub(super) lab: &'a Lab,
    pub(super) clients: Clients,
    pub(super) external: ExternalNetwork,
    app: LabEndpoint,
    webs: [RunningBackend; 2],
    db: LabEndpoint,
    /// What commands may use.
    variables: Vec<(String, String)>,
    _servers: [EchoServer; 2],
}

impl<'a> Site<'a> {
    /// Returns when all clients are well.
    pub(super) fn start(lab: &'a Lab) -> Result<Self> {
        let (nodes @ [n1, n2, n3], external) = (lab.nodes(), cluster_with_client(lab)?);
        create_service(n1, "web", PUBLISHED)?;
        let webs =
            [attach_backend(lab, n2, "web", "web1", "1")?, attach_backend(lab, n3, "web", "web2", "1")?];
        let (app, db) = (lab.attach(n1, "blue", "app", &[])?, lab.attach(n3, "blue", "db", &[])?);
        let servers = [
            EchoServer::start(&db.netns, "db", TARGET_PORT)?,
            EchoServer::start(external.client(), "outside", TARGET_PORT)?,
        ];
        let (vip, outside) = (vip_of(n1, "web")?, external.address(false));

        let mut variables = vec![("VIP".to_owned(), vip.to_string())];
        for endpoint in [&app, &webs[0].endpoint, &webs[1].endpoint, &db] {
            let name = endpoint.row.endpoint.name.as_str().to_uppercase();
            let veth = endpoint.row.local.as_ref().context("it is not local")?.host_ifname.clone();
            variables.extend([(format!("VETH_{name}"), veth), (name, endpoint.ip4().to_string())]);
        }
        variables.extend(nodes.map(|node: &Node| {
            (format!("BPF_{}", node.name().to_uppercase()), node.bpf_dir().display().to_string())
        }));

        let mut clients = Clients::default();
        let ways = [
            ("app", &app.netns, vip, ExpectedSource::Client),
            ("app", &app.netns, db.ip4(), ExpectedSource::Client),
            ("app", &app.netns, outside, ExpectedSource::Address(n1.addr())),
            ("db", &db.netns, outside, ExpectedSource::Address(n3.addr())),
        ];
        let published = nodes
            .map(|node| ("outside", external.client(), (node.addr(), PUBLISHED), ExpectedSource::Client));
        for (name, from, target, source) in ways
            .map(|(name, from, to, source)| (name, from, (to, TARGET_PORT), source))
            .into_iter()
            .chain(published)
        {
            clients.add(name, from, target.into(), source);
        }
        let site = Self { lab, clients, external, app, webs, db, variables, _servers: servers };
        site.wait_until_well()?;
        Ok(site)
    }

    pub(super) fn netns(&self, place: Place) -> Result<&Netns> {
        let [n1, n2, n3] = self.lab.nodes();
        Ok(match place {
            Place::N1 => n1.netns(),
            Place::N2 => n2.netns(),
            Place::N3 => n3.netns(),
            Place::Switch => self.lab.switch()?,
            Place::Router => self.external.router(),
            Place::App => &self.app.netns,
            Place::Web1 => &self.webs[0].endpoint.netns,
            Place::Web2 => &self.webs[1].endpoint.netns,
            Place::Db => &self.db.netns,
        })
    }

    /// Runs a shell command. It can use `$VIP`, and for example `$DB`, `$VETH_DB` and `$BPF_N1`.
    pub(super) fn run(&self, place: Place, script: &str) -> Result<()> {
        self.netns(place)?
            .output(Command::new("sh").args(["-ec", script]).envs(self.variables.clone()))
            .map(drop)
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
