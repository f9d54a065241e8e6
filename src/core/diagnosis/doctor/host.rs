//! What a node observes when it looks at its host, and which of that is a symptom.

use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use overlay_api::DockerStatus;
use overlay_api::model::{Name, Protocol};
use overlay_api::text::Hinted;

use super::agent::{AgentObservation, kernel_differs};
use super::kinds::{FindingKind, hides};
use super::lookups::SLOW_REPLY;
use super::surroundings::Surroundings;
use super::symptoms::{shown_by, symptom};
use super::text::list;
use crate::cluster::facts::Symptom;
use crate::datapath::firewall::{Closure, ShutPort};

const MIB: u64 = 1 << 20;

/// A node's observations of its host. The default is a healthy host.
#[derive(Debug, Clone, Default)]
pub struct HostObservation {
    /// Whether the agent's event loop has not answered.
    pub hangs: bool,
    /// The file system of the state directory.
    pub disk: Option<Disk>,
    /// The host's resolvers, and how soon each one has answered, if at all. None if they were not asked.
    pub resolvers: Vec<(IpAddr, Option<Duration>)>,
    /// The symptom of the containers' look-ups that fail there.
    pub failed_lookups: Option<Symptom>,
    /// The kernel's table of tracked connections.
    pub conntrack: Option<Usage>,
    /// The nodes in its subnets, the kernel's limit of neighbours, and the family in that sysctl's name.
    pub neighbours: Option<(Usage, &'static str)>,
    /// The symptom of source ports that run out for containers' connections to the outside.
    pub egress_ports: Option<Symptom>,
    /// How many flows a full table has evicted or refused since the last observation.
    pub lost_flows: u64,
    /// The symptoms of its counters.
    pub of_counters: Vec<Symptom>,
    /// The host's Docker.
    pub docker: Option<DockerStatus>,
    /// The published ports on which processes of the host listen.
    pub held_ports: Vec<HeldPort>,
    /// The networks that overlap a subnet of the host's devices, each with that subnet.
    pub overlaps: Vec<(Name, IpNet)>,
    /// The agent's ports that the host's firewall closes, if the host was in no cluster.
    pub closed_ports: Vec<Hinted>,
    /// The published ports that the host's firewall shuts, each with its service.
    pub shut_ports: Vec<(Option<Name>, ShutPort)>,
    /// Whether the published ports still bypass the firewall, because the cluster is below level 8.
    pub bypasses_firewall: bool,
    /// The services whose tables in the kernel are not as they were written.
    pub damaged_tables: Vec<Name>,
    /// What is wrong inside the network namespaces of its endpoints.
    pub of_endpoints: Vec<Symptom>,
    /// The host's routes, neighbours and changes by other programs.
    pub surroundings: Surroundings,
    /// The symptoms of clients' failed connections.
    pub harm: Vec<Symptom>,
}

/// A file system.
#[derive(Debug, Clone)]
pub struct Disk {
    /// The state directory.
    pub path: String,
    /// Its bytes.
    pub space: Usage,
    /// Whether it is mounted read-only.
    pub is_read_only: bool,
}

/// How much of something is used.
#[derive(Debug, Clone, Copy)]
pub struct Usage {
    /// How much is used.
    pub used: u64,
    /// How much there is.
    pub size: u64,
}

/// A published port that a process or a NAT rule of the host uses, too.
#[derive(Debug, Clone)]
pub struct HeldPort {
    /// The service that publishes it.
    pub service: Name,
    /// The port's protocol.
    pub protocol: Protocol,
    /// The port.
    pub port: u16,
    /// The process or the rule, for users.
    pub holder: String,
}

impl Usage {
    const fn free(self) -> u64 {
        self.size.saturating_sub(self.used)
    }

    const fn is_nearly_full(self) -> bool {
        self.size > 0 && self.free() <= self.size / 20
    }
}

impl HostObservation {
    /// Returns the node's symptoms, without those that another one hides.
    pub fn symptoms(&self, agent: &AgentObservation) -> Vec<Symptom> {
        let single = [
            self.event_loop(),
            self.disk(agent),
            self.resolvers(),
            self.slow_resolvers(),
            // A resolver on the host or in its LAN may have lost the same way out.
            self.failed_lookups.clone().filter(|_| self.surroundings.dead_ends[0].is_none()),
            self.conntrack(),
            self.neighbours(),
            self.egress_ports.clone(),
            self.flow_table(),
            self.docker(agent),
            self.tables(),
        ];
        let of_host = single
            .into_iter()
            .flatten()
            .chain(self.of_counters.iter().cloned())
            .chain(self.held_ports())
            .chain(self.shut_ports())
            .chain(self.overlaps())
            .chain(self.surroundings.symptoms())
            .chain(self.closed_ports(agent));
        let all: Vec<Symptom> = agent.symptoms().chain(of_host).collect();
        let shown = all.iter().filter(|effect| !all.iter().any(|cause| hides(&cause.kind, &effect.kind)));
        shown.chain(&self.of_endpoints).chain(&self.harm).cloned().collect()
    }

    fn event_loop(&self) -> Option<Symptom> {
        let texts = [
            "the agent's event loop does not answer",
            "no change reaches the kernel, and no container can start",
            "run `systemctl restart overlayd` there, or in Kubernetes delete the agent's pod",
        ];
        self.hangs.then(|| symptom(FindingKind::AgentFrozen, texts))
    }

    /// Returns the symptom of a full or read-only disk. The manager role stops with the disk, so its error is evidence.
    fn disk(&self, agent: &AgentObservation) -> Option<Symptom> {
        let Disk { path, space, is_read_only } = self.disk.as_ref()?;
        let make_room = "delete files there; the agent then goes on by itself";
        let (kind, is_mild, state, hint) = if *is_read_only {
            let hint = "look at `dmesg`; repair the file system and mount it again";
            (FindingKind::DiskReadOnly, false, "read-only", hint)
        } else if space.is_nearly_full() && space.free() < MIB {
            (FindingKind::DiskFull, false, "full", make_room)
        } else if space.is_nearly_full() && space.free() < 100 * MIB {
            (FindingKind::DiskFull, true, "nearly full", make_room)
        } else {
            return None;
        };
        let text = format!("the disk of the state directory is {state}");
        let affected = "the node cannot store changes, so containers may not start; running ones go on";
        let space = format!("{path} has {} of {} MiB free", space.free() / MIB, space.size / MIB);
        let role = agent.manager_error.iter().map(|cause| format!("the manager role does not run: {cause}"));
        shown_by(
            [space].into_iter().chain(role),
            Symptom { severity: kind.severity_unless(is_mild), ..symptom(kind, [&text, affected, hint]) },
        )
    }

    fn resolvers(&self) -> Option<Symptom> {
        let dead: Vec<_> =
            self.resolvers.iter().filter(|(_, delay)| delay.is_none()).map(|(address, _)| address).collect();
        let kind = FindingKind::ResolverDead;
        let is_mild = dead.len() < self.resolvers.len();
        let affected = if is_mild {
            "containers may wait seconds for names outside the cluster"
        } else {
            "containers find no names outside the cluster"
        };
        let text = format!("the host's resolver {} does not answer", list(&dead));
        let hint = "check that this resolver runs, and that neither load nor a firewall holds it up; or name another one in \
                    /etc/resolv.conf, or in the file of the setting resolv_conf";
        let evidence = dead.iter().map(|address| format!("no reply from {address} to a DNS query"));
        shown_by(
            evidence,
            Symptom { severity: kind.severity_unless(is_mild), ..symptom(kind, [&text, affected, hint]) },
        )
    }

    fn slow_resolvers(&self) -> Option<Symptom> {
        let alive =
            Vec::from_iter(self.resolvers.iter().filter_map(|(address, delay)| Some((address, (*delay)?))));
        let slow = || alive.iter().filter(|(_, delay)| *delay >= SLOW_REPLY);
        let kind = FindingKind::ResolverSlow;
        let texts = [
            &format!("the host's resolver {} answers slowly", list(&Vec::from_iter(slow().map(|it| it.0)))),
            "containers wait for names outside the cluster, and programs with a short timeout fail",
            "look at that resolver's load, and at the servers that it asks; or name another one in /etc/resolv.conf, or in the \
             file of the setting resolv_conf",
        ];
        shown_by(
            slow()
                .map(|(address, delay)| format!("{address} has replied after {:.1} s", delay.as_secs_f32())),
            Symptom { severity: kind.severity_unless(alive.first()?.1 < SLOW_REPLY), ..symptom(kind, texts) },
        )
    }

    fn conntrack(&self) -> Option<Symptom> {
        let Usage { used, size } = self.conntrack.filter(|table| table.is_nearly_full())?;
        let texts = [
            "the kernel's table of tracked connections is full",
            "new connections of the host, and of containers to the outside, are dropped",
            "raise the sysctl net.netfilter.nf_conntrack_max; `conntrack -L` shows who fills the table",
        ];
        shown_by([format!("it has {used} of {size} entries")], symptom(FindingKind::TableFull, texts))
    }

    /// Returns the symptom of a nearly full neighbour table. The containers' neighbours count against the same limit.
    fn neighbours(&self) -> Option<Symptom> {
        let (Usage { used, size }, family) = self.neighbours.filter(|(it, _)| it.used * 10 >= it.size * 7)?;
        let (name, limit) = (format!("net.{family}.neigh.default.gc_thresh"), (used * 8).next_power_of_two());
        let texts = [
            "the other nodes nearly fill the kernel's table of neighbours",
            "once it is full, packets to further hosts and containers are dropped",
            &format!(
                "run `sysctl -w {name}2={} {name}3={limit}` there, and add both to /etc/sysctl.d",
                limit / 2
            ),
        ];
        let evidence = format!("{used} nodes are in its subnet, and the table holds {size} entries");
        shown_by([evidence], symptom(FindingKind::NeighbourLimit, texts))
    }

    fn flow_table(&self) -> Option<Symptom> {
        let texts = [
            "the flow table is full",
            "clients of services may get no connection, or lose one",
            "raise the setting max_flows; `overlayctl status` there shows whose flows are forgotten",
        ];
        let evidence = (self.lost_flows > 0)
            .then(|| format!("{} flows were just forgotten, or found no place", self.lost_flows));
        shown_by(evidence, symptom(FindingKind::TableFull, texts))
    }

    fn docker(&self, agent: &AgentObservation) -> Option<Symptom> {
        if agent.is_docker_down {
            let affected =
                "no container starts or restarts there; those that have outlived Docker keep their clients";
            let hint =
                "run `systemctl restart docker` there; `journalctl -u docker` shows why it has stopped";
            return Some(symptom(FindingKind::DockerDown, ["Docker does not answer", affected, hint]));
        }
        let affected = "Docker cannot start containers in the cluster's networks";
        match self.docker.as_ref()? {
            DockerStatus::Ready => None,
            DockerStatus::NoDriver => {
                let hint = "run `systemctl enable --now overlayd-docker.socket` there";
                Some(symptom(
                    FindingKind::DockerDriverAway,
                    ["Docker's network driver does not answer", affected, hint],
                ))
            }
            DockerStatus::Incomplete(cause) => {
                let hint = "fix the cause; `journalctl -u overlayd-docker` has more";
                let texts = ["Docker lacks some of the cluster's networks", affected, hint];
                shown_by([cause.clone()], symptom(FindingKind::DockerIncomplete, texts))
            }
        }
    }

    fn tables(&self) -> Option<Symptom> {
        let changed = |service| format!("the table of the backends of {service} was changed");
        kernel_differs(self.damaged_tables.iter().map(changed))
    }

    fn closed_ports(&self, agent: &AgentObservation) -> impl Iterator<Item = Symptom> {
        self.closed_ports.iter().filter(|_| agent.is_in_no_cluster).filter_map(
            |Hinted { cause, hint, .. }| {
                let texts =
                    ["the firewall closes Overlay's ports", "other nodes would not reach this one", hint];
                shown_by([cause.clone()], symptom(FindingKind::PortsClosed, texts))
            },
        )
    }

    fn shut_ports(&self) -> impl Iterator<Item = Symptom> {
        self.shut_ports.iter().filter_map(|(service, shut)| {
            let (kind, text, affected) = match shut.closure {
                Closure::Unasked => (FindingKind::DockerUserBypassed, shut.cause(), "all clients get in"),
                Closure::ToAll | Closure::ToIpv4 | Closure::ToStrangers if self.bypasses_firewall => {
                    let text = format!("from level 8 on, {}", shut.cause());
                    (FindingKind::PortWillClose, text, "until the cluster's level rises, all clients get in")
                }
                Closure::ToAll => (FindingKind::PortShut, shut.cause(), "no client gets in there"),
                Closure::ToIpv4 => (FindingKind::PortShut, shut.cause(), "only IPv6 clients get in there"),
                Closure::ToStrangers | Closure::Perhaps => return None,
            };
            let service = service.as_ref().map(Name::to_string);
            let hint = match kind {
                FindingKind::PortWillClose => format!(
                    "run `{}` there, or decide by `overlayctl cluster update --level 8 --firewall obey` or `ignore`",
                    shut.command
                ),
                _ => shut.hint(),
            };
            Some(Symptom { service, ..symptom(kind, [&text, affected, &hint]) })
        })
    }

    fn overlaps(&self) -> impl Iterator<Item = Symptom> {
        let is_harmless =
            |(_, subnet): &&(Name, IpNet)| self.surroundings.routes.iter().all(|(route, _)| route != subnet);
        // Once such a subnet does harm, the symptom of its route says more.
        self.overlaps.iter().filter(is_harmless).map(|(network, subnet)| {
            let text = format!("a device of the host has a part of the subnet of {network}");
            let affected = format!("containers in {network} neither reach that device's subnet, nor start if they are in both");
            let hint = "`ip address` there names the device; if it is a bridge of Docker, remove its network and create it again";
            Symptom {
                network: Some(network.to_string()),
                evidence: vec![format!("the device has {subnet}")],
                ..symptom(FindingKind::SubnetOverlap, [&text, &affected, hint])
            }
        })
    }

    fn held_ports(&self) -> impl Iterator<Item = Symptom> {
        self.held_ports.iter().map(|HeldPort { service, protocol, port, holder }| {
            let text =
                format!("the host has another use for port {port}/{protocol}, which {service} publishes");
            let affected = format!("the clients of {service} on this host if a process has the port, or else those of the other use");
            let hint = "give one of the two another port; a DNAT rule may belong to a container, a pod's hostPort or a NodePort";
            Symptom {
                service: Some(service.to_string()),
                evidence: vec![format!("it is {holder}")],
                ..symptom(FindingKind::PortHeld, [&text, &affected, hint])
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flat_network_gets_a_warning_before_the_table_of_neighbours_is_full() {
        let symptom = |used, size| {
            HostObservation { neighbours: Some((Usage { used, size }, "ipv4")), ..Default::default() }
                .neighbours()
        };
        assert!(symptom(750, 1024).unwrap().hint.contains("net.ipv4.neigh.default.gc_thresh3=8192"));
        assert_eq!([symptom(500, 1024), symptom(1000, 8192)], [None, None]);
    }
}
