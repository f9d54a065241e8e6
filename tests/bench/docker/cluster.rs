//! Two machines with Docker, in a cluster of Overlay and in a swarm.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use overlay_api::EndpointRow;
use overlay_harness::traffic::Ping;
use overlay_harness::{Lab, Machine, Netns, System, eventually};

use crate::paths::NetworkPath;

/// The names of Docker's networks. Only the first machine has the bridge.
pub(super) const BRIDGE: &str = "on-bridge";
pub(super) const OVERLAY: &str = "on-overlay";
pub(super) const SWARM: &str = "on-swarm";

const TIMEOUT: Duration = Duration::from_secs(30);

/// Swarm cannot change its port for gossip. It gets other ports for the rest.
const SETTINGS: &str = "gossip_port = 7947";
const SWARM_API_PORT: u16 = 2378;
const SWARM_DATA_PORT: u16 = 4790;

pub(super) struct Cluster<'a> {
    lab: &'a Lab,
    machines: [Machine; 2],
}

impl<'a> Cluster<'a> {
    /// Starts the machines with the programs in a folder.
    pub(super) fn start(lab: &'a Lab, programs: &Path) -> Result<Self> {
        let machines = Machine::boot_all(lab, System::Sid)?;
        machines.iter().try_for_each(|machine| machine.install_programs(programs, SETTINGS))?;
        Machine::form_cluster(&machines.each_ref())?;
        let [manager, worker] = &machines;
        let addresses = |machine: &Machine| {
            format!(
                "--advertise-addr {0}:{SWARM_API_PORT} --listen-addr {0}:{SWARM_API_PORT}",
                machine.address()
            )
        };
        manager
            .run(&format!("docker swarm init {} --data-path-port {SWARM_DATA_PORT}", addresses(manager)))?;
        let token = manager.run("docker swarm join-token --quiet worker")?;
        worker.run(&format!(
            "docker swarm join {} --token {} {}:{SWARM_API_PORT}",
            addresses(worker),
            token.trim(),
            manager.address()
        ))?;
        manager.run(&format!(
            "docker network create {BRIDGE}
            docker network create --driver overlay --attachable {SWARM}
            overlayctl network create {OVERLAY} --subnet 10.88.0.0/16"
        ))?;
        for machine in &machines {
            eventually("Docker has the network", TIMEOUT, || {
                machine.run(&format!("docker network inspect {OVERLAY}"))
            })?;
        }
        Ok(Self { lab, machines })
    }

    /// Runs a shell command on the first machine.
    pub(super) fn run(&self, line: &str) -> Result<()> {
        self.machines[0].run(line).map(drop)
    }

    /// Starts a container on each machine, with these further flags of `docker run`.
    pub(super) fn containers(&self, name: &'static str, network: &str, flags: &str) -> Result<NetworkPath> {
        self.path(name, |machine| {
            let id = machine
                .run(&format!("docker run --detach --network {network} {flags} busybox sleep infinity"))?;
            let id = id.get(..12).context("Docker printed no id")?;
            let format = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}";
            let address = machine.run(&format!("docker inspect --format '{format}' {id}"))?;
            Ok((machine.container(self.lab, id)?, address.trim().parse()?))
        })
    }

    /// Attaches a namespace to Overlay's network on each machine. That of a container without a network has no rules.
    pub(super) fn namespaces(&self, name: &'static str) -> Result<NetworkPath> {
        self.path(name, |machine| {
            let row = machine.run(&format!(
                "docker run --detach --network none --name {name} busybox sleep infinity >/dev/null
                overlayctl endpoint attach --network {OVERLAY} --name {name}-$(hostname) --container {name} --format json"
            ))?;
            let address = serde_json::from_str::<EndpointRow>(&row)?.endpoint.ip4.context("no address")?;
            Ok((machine.container(self.lab, name)?, address.into()))
        })
    }

    fn path(
        &self,
        name: &'static str,
        end: impl Fn(&Machine) -> Result<(Netns, IpAddr)>,
    ) -> Result<NetworkPath> {
        let ((client, _), (server, address)) = (end(&self.machines[0])?, end(&self.machines[1])?);
        eventually(&format!("the path {name}"), TIMEOUT, || Ping::to(address).all_answered(&client))?;
        let nodes = self.machines.each_ref().map(|machine| machine.netns().clone());
        Ok(NetworkPath::new(name, nodes, [client, server], address))
    }
}
