//! What steps work with: three hosts that run applications, under load.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use overlay_harness::{ExternalNetwork, Lab, Machine, System, eventually};

use crate::application::{self, Application, BLOG, CHAT, ORDERS, SHOP, STORE};
use crate::bystanders::Bystanders;
use crate::intruder::Intruder;
use crate::load::requests::ask_for_page;
use crate::load::{HEALTH_PORT, Load};
use crate::package::Build;
use crate::partner::Partner;
use crate::progress;

/// How long the rehearsal waits for a condition, on a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// The operator's own line in the settings, which an upgrade must keep.
pub(crate) const OWN_SETTING: &str = "restart_hold = 150";

/// A free address of the hosts' LAN.
pub(crate) const FLOATING_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(198, 51, 100, 50));

/// The host to which the database of a project with a past has moved.
pub(crate) const MOVED_TO: &str = "n2";

/// The cluster with which steps begin.
pub(crate) struct Scene {
    build: Build,
    /// The first hosts are managers, and the others workers.
    managers: usize,
    applications: &'static [&'static Application],
    /// Whether clients and a partner know only a floating address.
    is_floating: bool,
    is_encrypted: bool,
    /// Whether the project has a spare, a database that has moved, and bystanders.
    has_past: bool,
}

pub(crate) static FORMER: Scene = Scene {
    build: Build::Former,
    managers: 3,
    applications: &[&SHOP],
    is_floating: false,
    is_encrypted: false,
    has_past: false,
};
pub(crate) static FORMER_ENCRYPTED: Scene = Scene { is_encrypted: true, ..FORMER };
pub(crate) static FORMER_PROJECT: Scene =
    Scene { applications: &[&STORE], is_floating: true, has_past: true, ..FORMER_ENCRYPTED };
pub(crate) static UPGRADED: Scene = Scene { build: Build::Current, ..FORMER };
pub(crate) static FLOATING: Scene = Scene { is_floating: true, ..UPGRADED };
pub(crate) static SIDE_BY_SIDE: Scene = Scene { managers: 1, applications: &[&BLOG, &CHAT], ..UPGRADED };
pub(crate) static ON_MANAGERS: Scene = Scene { managers: 3, ..SIDE_BY_SIDE };
pub(crate) static FROM_LAPTOP: Scene = Scene { applications: &[&STORE], ..SIDE_BY_SIDE };
pub(crate) static WITH_DATA: Scene = Scene { applications: &[&ORDERS], ..SIDE_BY_SIDE };

pub(crate) struct Stage<'a> {
    pub(crate) lab: &'a Lab,
    pub(crate) load: Load,
    pub(crate) hosts: [Machine; 3],
    /// A further host behind a router, which no client outside reaches.
    pub(crate) home_worker: Option<Machine>,
    /// The operator's own machine, if an application is deployed from there.
    pub(crate) laptop: Option<Machine>,
    pub(crate) outside: ExternalNetwork,
    pub(crate) intruder: Option<Intruder>,
    pub(crate) partner: Option<Partner>,
    pub(crate) bystanders: Option<Arc<Bystanders>>,
    applications: &'static [&'static Application],
    /// How many old copies of its volume the database has left on other hosts.
    pub(crate) old_copies: usize,
    /// How often steps have changed the cluster.
    pub(crate) changes: u16,
}

impl<'a> Stage<'a> {
    /// Installs a build on new machines, deploys the applications, and starts the load.
    pub(crate) fn set_up(lab: &'a Lab, scene: &Scene) -> Result<Self> {
        progress("making the packages");
        scene.build.package()?;
        Build::Current.package()?;

        progress("starting three machines");
        let outside = ExternalNetwork::of(lab)?;
        let hosts = Machine::boot_all(lab, System::Sid)?;
        thread::scope(|scope| {
            let threads = hosts.each_ref().map(|host| scope.spawn(|| prepare(host, scene.build)));
            threads.into_iter().try_for_each(|thread| thread.join().expect("installing does not panic"))
        })?;

        progress("forming a cluster");
        if scene.is_encrypted {
            hosts.iter().try_for_each(Machine::provide_wireguard)?;
        }
        Machine::form_cluster_with(&hosts.each_ref(), if scene.is_encrypted { "--encrypt" } else { "" })?;
        for host in &hosts[1..scene.managers] {
            hosts[0].run(&format!("overlayctl node promote {}", host.name()))?;
        }

        let needs_laptop = scene.applications.iter().any(|application| application.needs_laptop());
        let laptop = needs_laptop.then(|| Machine::boot(&lab.all_nodes()[3], System::Sid)).transpose()?;
        if let Some(laptop) = &laptop {
            laptop.become_laptop_for(&hosts)?;
            scene.build.install_client(laptop)?;
        }
        for application in scene.applications {
            progress(&format!("deploying {}", application.name));
            match laptop.as_ref().filter(|_| application.needs_laptop()) {
                Some(laptop) => application.deploy_from(laptop, scene.has_past)?,
                None => application.deploy(&hosts)?,
            }
            wait_for_port(&outside, &hosts, application.port, |address| ask_for_page(application, address))?;
        }
        if let Some(laptop) = laptop.as_ref().filter(|_| scene.has_past) {
            ensure!(STORE.database(&hosts)?.0.name() != MOVED_TO, "the database is on {MOVED_TO} already");
            STORE.on_laptop(laptop, &format!("overlayctl compose move db {MOVED_TO}"))?;
        }
        let partner =
            scene.is_floating.then(|| float(lab, &hosts, scene.applications[0], &outside)).transpose()?;
        let bystanders = scene.has_past.then(|| Bystanders::start(lab, &hosts)).transpose()?;
        let mut load = Load::start(
            outside.client(),
            &hosts,
            scene.is_floating.then_some(FLOATING_ADDRESS),
            scene.applications,
        )?;
        if scene.has_past {
            // The pause of the move belongs to no step. The rows from before it must outlast all steps.
            let lost = load.finish_step(&hosts)?.lost_rows;
            ensure!(lost.is_empty(), "the move has lost {lost:?}");
        }
        let applications = scene.applications;
        Ok(Self {
            lab,
            load,
            hosts,
            home_worker: None,
            laptop,
            outside,
            intruder: None,
            partner,
            bystanders: bystanders.map(Arc::new),
            applications,
            old_copies: scene.has_past.into(),
            changes: 0,
        })
    }

    /// Waits until all agents are ready, and each host knows the applications' containers as backends.
    pub(crate) fn wait_until_whole(&self) -> Result<()> {
        self.hosts.iter().try_for_each(Machine::wait_ready)?;
        self.applications.iter().try_for_each(|application| {
            application.wait_for_servers(&self.hosts, application.webs.len())?;
            application.wait_for_database(&self.hosts)
        })
    }

    /// The place of the host that has the floating address.
    pub(crate) fn holder(&self) -> Result<usize> {
        let rows: serde_json::Value =
            serde_json::from_str(&self.hosts[0].run("overlayctl address ls --format json")?)?;
        self.hosts
            .iter()
            .position(|host| rows[0]["nodes"][0] == host.name())
            .with_context(|| format!("no holder in {rows}"))
    }

    /// Waits until a client outside succeeds with `attempt` at this port of each host.
    pub(crate) fn wait_for_port<T: Send>(
        &self,
        port: u16,
        attempt: impl Fn(SocketAddr) -> Result<T> + Sync,
    ) -> Result<()> {
        wait_for_port(&self.outside, &self.hosts, port, attempt)
    }
}

pub(crate) fn prepare(host: &Machine, build: Build) -> Result<()> {
    build.install(host)?;
    host.run(&format!(r#"echo 'health_listen = "[::]:{HEALTH_PORT}"' >>/etc/overlay/overlayd.toml"#))?;
    host.run(&format!("echo '{OWN_SETTING}' >>/etc/overlay/overlayd.toml; systemctl restart overlayd"))?;
    application::import_image(host)
}

fn float(
    lab: &Lab,
    hosts: &[Machine],
    application: &Application,
    outside: &ExternalNetwork,
) -> Result<Partner> {
    progress("creating a floating address");
    lab.stop_flooding()?;
    hosts[0].run(&format!("overlayctl address create front {FLOATING_ADDRESS}"))?;
    let partner = Partner::start(hosts, &application.network(), outside)?;
    partner.expect_one_source(hosts).map(|()| partner)
}

fn wait_for_port<T: Send>(
    outside: &ExternalNetwork,
    hosts: &[Machine],
    port: u16,
    attempt: impl Fn(SocketAddr) -> Result<T> + Sync,
) -> Result<()> {
    hosts.iter().try_for_each(|host| {
        let address = SocketAddr::new(host.address().parse()?, port);
        let attempt = || outside.client().run(|| attempt(address)).context(address);
        eventually("the port is as expected", TIMEOUT, attempt).map(drop)
    })
}
