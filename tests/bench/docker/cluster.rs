//! Two machines with Docker, either in a cluster of Overlay or in a swarm. Neither has anything of the other installed.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use overlay_harness::{Lab, Machine, Netns, System, Topology, eventually};

use crate::paths::{GuardedNetwork, NetworkPath};

/// The network in which containers reach each other directly.
pub(super) const NETWORK: &str = "bench";

const TIMEOUT: Duration = Duration::from_secs(60);
const CONTAINER: &str = "busybox sleep infinity";

pub(super) struct Cluster {
    /// They are dropped before their lab.
    machines: [Machine; 2],
    lab: Lab,
}

impl Cluster {
    /// Starts machines with Overlay's programs from a folder.
    pub(super) fn overlay(programs: &Path, is_encrypted: bool) -> Result<Self> {
        let cluster = Self::boot()?;
        for machine in &cluster.machines {
            machine.install_programs(programs, "")?;
            if is_encrypted {
                machine.provide_wireguard()?;
            }
        }
        Machine::form_cluster_with(
            &cluster.machines.each_ref(),
            if is_encrypted { "--encrypt" } else { "" },
        )?;
        cluster.create_network(NETWORK, "10.88.0.0/16")?;
        Ok(cluster)
    }

    pub(super) fn swarm() -> Result<Self> {
        let cluster = Self::boot()?;
        let [manager, worker] = &cluster.machines;
        manager.run(&format!("docker swarm init --advertise-addr {}", manager.address()))?;
        let token = manager.run("docker swarm join-token --quiet worker")?;
        worker.run(&format!("docker swarm join --token {} {}", token.trim(), manager.address()))?;
        manager.run(&format!("docker network create --driver overlay --attachable {NETWORK}"))?;
        Ok(cluster)
    }

    fn boot() -> Result<Self> {
        let lab = Lab::new(Topology::back_to_back())?;
        Ok(Self { machines: Machine::boot_all(&lab, System::Sid)?, lab })
    }

    /// Runs a shell command on the first machine.
    pub(super) fn run(&self, line: &str) -> Result<String> {
        self.machines[0].run(line)
    }

    /// Two containers that talk directly.
    pub(super) fn direct(&self, name: &'static str) -> Result<NetworkPath> {
        self.path(name, NETWORK, &self.start(1, NETWORK, "")?)
    }

    /// A client and a service of Overlay, with a policy at both ends.
    pub(super) fn guarded_service(&self, name: &'static str) -> Result<NetworkPath> {
        let (network, rule) = (GuardedNetwork::NAME, GuardedNetwork::RULE);
        let address = GuardedNetwork::virtual_address(1);
        self.create_network(network, GuardedNetwork::SUBNET)?;
        self.run(&format!(
            "overlayctl policy create {network} --for network={network} --in '{rule}' --out '{rule}' --wait
            overlayctl service create web --network {network} --vip {address} --health none"
        ))?;
        let backend = self.start(1, network, "--label overlay.service=web")?;
        Ok(self.path(name, network, &backend)?.through((address, 0)))
    }

    /// A client and a service of Swarm, in a new network.
    pub(super) fn swarm_service(&self, name: &'static str, is_encrypted: bool) -> Result<NetworkPath> {
        let (network, options) = if is_encrypted { ("encrypted", "--opt encrypted") } else { ("clear", "") };
        let service = format!("web-{network}");
        self.run(&format!(
            "docker network create --driver overlay --attachable {options} {network}
            docker service create --detach --no-resolve-image --name {service} --network {network} \
                --constraint node.role==worker {CONTAINER}"
        ))?;
        let backend = eventually("the service has a container", TIMEOUT, || {
            let ids = self.machines[1].run(&format!("docker ps --quiet --filter name={service}"))?;
            Ok(ids.lines().next().context("it has none")?.to_owned())
        })?;
        let format = "{{(index .Endpoint.VirtualIPs 0).Addr}}";
        let subnet = self.run(&format!("docker service inspect --format '{format}' {service}"))?;
        let address: IpAddr =
            subnet.split_once('/').context("the service has no virtual address")?.0.parse()?;
        Ok(self.path(name, network, &backend)?.through((address, 0)))
    }

    /// Creates a network of Overlay.
    fn create_network(&self, name: &str, subnet: &str) -> Result<()> {
        self.run(&format!("overlayctl network create {name} --subnet {subnet}"))?;
        let inspect = format!("docker network inspect {name}");
        let wait =
            |machine: &Machine| eventually("Docker has the network", TIMEOUT, || machine.run(&inspect));
        self.machines.iter().try_for_each(|machine| wait(machine).map(drop))
    }

    /// Starts a container, and returns its id.
    fn start(&self, machine: usize, network: &str, flags: &str) -> Result<String> {
        let line = format!("docker run --detach --network {network} {flags} {CONTAINER}");
        Ok(self.machines[machine].run(&line)?.get(..12).context("Docker printed no id")?.to_owned())
    }

    /// The path from a new container on the first machine to this one on the second.
    fn path(&self, name: &'static str, network: &str, server: &str) -> Result<NetworkPath> {
        let [near, far] = &self.machines;
        let format = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}";
        let address = far.run(&format!("docker inspect --format '{format}' {server}"))?.trim().parse()?;
        let client = self.start(0, network, "")?;
        let ends: [Netns; 2] = [near.container(&self.lab, &client)?, far.container(&self.lab, server)?];
        Ok(NetworkPath::in_lab(name, &self.lab, ends, address))
    }
}
