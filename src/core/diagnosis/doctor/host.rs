//! What a node observes of its host and its agent, and which of that is a symptom.

use std::net::IpAddr;
use std::time::Duration;

use overlay_api::model::{Name, Protocol, Seconds, Severity};
use overlay_api::{DockerStatus, FailedAction, FirewallProblem, IgnoredLabels};

use super::text::list;
use crate::cluster::facts::Symptom;

pub(super) const NO_MANAGER: &str = "no_manager";
pub(super) const NO_MAJORITY: &str = "no_majority";
pub(super) const CERTIFICATE_EXPIRES: &str = "certificate_expires";
pub(super) const TUNNEL_MISSING: &str = "tunnel_missing";

const MIB: u64 = 1 << 20;

/// What a node has observed. The default is a healthy member.
#[derive(Debug, Clone, Default)]
pub struct HostObservation {
    /// Why the host is no working member of a cluster, and what to do.
    pub not_member: Option<(String, String)>,
    /// Whether the agent's event loop has not answered.
    pub hangs: bool,
    /// The file system of the state directory.
    pub disk: Option<Disk>,
    /// The node's certificate.
    pub certificate: Option<Certificate>,
    /// Why the node's manager role does not run.
    pub manager_error: Option<String>,
    /// Why the node follows no manager.
    pub no_manager: Option<String>,
    /// Why the managers have no majority.
    pub no_majority: Option<String>,
    /// The host's resolvers, and whether each one has answered. None if they were not asked.
    pub resolvers: Vec<(IpAddr, bool)>,
    /// The kernel's table of tracked connections.
    pub conntrack: Option<Usage>,
    /// How many flows a full table has evicted or refused since the last observation.
    pub lost_flows: u64,
    /// The host's Docker.
    pub docker: Option<DockerStatus>,
    /// The published ports on which processes of the host listen.
    pub held_ports: Vec<HeldPort>,
    /// The changes to the kernel that fail.
    pub failures: Vec<FailedAction>,
    /// Whether the cluster has a tunnel, and this node no working device for it.
    pub lacks_tunnel: bool,
    /// The services whose tables in the kernel are not as they were written.
    pub damaged_tables: Vec<Name>,
    /// The rules of the host's firewall that keep endpoints from the outside.
    pub firewall: Vec<FirewallProblem>,
    /// The containers whose service is not as their labels declare it.
    pub ignored_labels: Vec<IgnoredLabels>,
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

/// A node's certificate.
#[derive(Debug, Clone)]
pub struct Certificate {
    /// The time until its end.
    pub left: Duration,
    /// How long the cluster's certificates last.
    pub lifetime: Duration,
    /// Why it could not be renewed.
    pub error: Option<String>,
}

/// A published port on which a process of the host listens.
#[derive(Debug, Clone)]
pub struct HeldPort {
    /// The service that publishes it.
    pub service: Name,
    /// The port's protocol.
    pub protocol: Protocol,
    /// The port.
    pub port: u16,
    /// The process, for users.
    pub holder: String,
}

/// A symptom without a place, evidence or time.
pub(super) fn symptom(kind: &str, severity: Severity, [text, affected, hint]: [&str; 3]) -> Symptom {
    let [kind, text, affected, hint] = [kind, text, affected, hint].map(str::to_owned);
    Symptom { kind, severity, text, affected, hint, ..Symptom::default() }
}

/// The same symptom with evidence. Without any, there is no symptom.
fn shown_by(evidence: impl IntoIterator<Item = String>, symptom: Symptom) -> Option<Symptom> {
    let evidence: Vec<String> = evidence.into_iter().collect();
    (!evidence.is_empty()).then_some(Symptom { evidence, ..symptom })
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
    /// What is wrong on the host.
    pub fn symptoms(&self) -> Vec<Symptom> {
        let own = [self.membership(), self.event_loop(), self.storage(), self.certificate(), self.managers()];
        let host = [self.resolvers(), self.conntrack(), self.flow_table(), self.docker(), self.kernel()];
        let lists = self.held_ports().chain(self.firewall()).chain(self.labels());
        own.into_iter().chain(host).flatten().chain(lists).collect()
    }

    fn membership(&self) -> Option<Symptom> {
        let (cause, hint) = self.not_member.as_ref()?;
        Some(symptom("not_member", Severity::Error, [cause, "containers here reach no other host", hint]))
    }

    fn event_loop(&self) -> Option<Symptom> {
        let texts = [
            "the agent's event loop does not answer",
            "no change reaches the kernel, and no container can start",
            "run `systemctl restart overlayd` there",
        ];
        self.hangs.then(|| symptom("agent_frozen", Severity::Error, texts))
    }

    /// The disk, or else the manager role, which stops with the disk.
    fn storage(&self) -> Option<Symptom> {
        let role = self.manager_error.iter().map(|cause| format!("the manager role does not run: {cause}"));
        let affected = "the node cannot store changes, so containers may not start; running ones go on";
        let make_room = "delete files there; the agent then goes on by itself";
        let of_disk = self.disk.as_ref().and_then(|Disk { path, space, is_read_only }| {
            let (kind, severity, state, hint) = if *is_read_only {
                (
                    "disk_read_only",
                    Severity::Error,
                    "read-only",
                    "look at `dmesg`; repair the file system and mount it again",
                )
            } else if space.is_nearly_full() && space.free() < MIB {
                ("disk_full", Severity::Error, "full", make_room)
            } else if space.is_nearly_full() && space.free() < 100 * MIB {
                ("disk_full", Severity::Warning, "nearly full", make_room)
            } else {
                return None;
            };
            let text = format!("the disk of the state directory is {state}");
            let space = format!("{path} has {} of {} MiB free", space.free() / MIB, space.size / MIB);
            shown_by(
                [space].into_iter().chain(role.clone()),
                symptom(kind, severity, [&text, affected, hint]),
            )
        });
        let texts = [
            "the manager role does not run",
            "the cluster has one manager less",
            "mend the cause; the agent tries again every few seconds",
        ];
        of_disk.or_else(|| {
            shown_by(self.manager_error.clone(), symptom("manager_stopped", Severity::Error, texts))
        })
    }

    /// A certificate is renewed in the second half of its life.
    fn certificate(&self) -> Option<Symptom> {
        let Certificate { left, lifetime, error } = self.certificate.as_ref()?;
        let (severity, text) = match *left {
            Duration::ZERO => (Severity::Error, "the node's certificate has ended"),
            left if left < *lifetime / 10 || error.is_some() && left < *lifetime / 2 => {
                (Severity::Warning, "the node's certificate is near its end")
            }
            _ => return None,
        };
        let left = format!("it has {} left", Seconds(left.as_secs().try_into().unwrap_or(u32::MAX)));
        let hint =
            "check the clock, and let the node reach a manager; after the end, it must leave and join again";
        let texts = [text, "without a certificate, the other nodes refuse this one", hint];
        shown_by([left].into_iter().chain(error.clone()), symptom(CERTIFICATE_EXPIRES, severity, texts))
    }

    fn managers(&self) -> Option<Symptom> {
        let no_majority = [
            "no majority of the managers answers",
            "the cluster cannot be changed",
            "start the managers; if they are lost for good, run `overlayctl cluster init --force-new-cluster` on one that is left",
        ];
        let no_manager = [
            "no manager can be followed",
            "changes to networks and services do not arrive",
            "run `overlayctl doctor` on a manager, and check that its port is open",
        ];
        shown_by(self.no_majority.clone(), symptom(NO_MAJORITY, Severity::Error, no_majority))
            .or_else(|| shown_by(self.no_manager.clone(), symptom(NO_MANAGER, Severity::Error, no_manager)))
            .filter(|_| self.not_member.is_none())
    }

    fn resolvers(&self) -> Option<Symptom> {
        let dead: Vec<_> =
            self.resolvers.iter().filter(|(_, answers)| !answers).map(|(address, _)| address).collect();
        let (severity, affected) = if dead.len() == self.resolvers.len() {
            (Severity::Error, "containers find no names outside the cluster")
        } else {
            (Severity::Warning, "containers may wait seconds for names outside the cluster")
        };
        let text = format!("the host's resolver {} does not answer", list(&dead));
        let hint = "start that resolver, or name another one in /etc/resolv.conf, or in the file of the setting resolv_conf";
        let evidence = dead.iter().map(|address| format!("no reply from {address} to a DNS query"));
        shown_by(evidence, symptom("resolver_dead", severity, [&text, affected, hint]))
    }

    fn conntrack(&self) -> Option<Symptom> {
        let Usage { used, size } = self.conntrack.filter(|table| table.is_nearly_full())?;
        let texts = [
            "the kernel's table of tracked connections is full",
            "new connections of the host, and of containers to the outside, are dropped",
            "raise the sysctl net.netfilter.nf_conntrack_max; `conntrack -L` shows who fills the table",
        ];
        shown_by([format!("it has {used} of {size} entries")], symptom("table_full", Severity::Error, texts))
    }

    fn flow_table(&self) -> Option<Symptom> {
        let texts = [
            "the flow table is full",
            "clients of services may get no connection, or lose one",
            "raise the setting max_flows; `overlayctl status` there shows whose flows are forgotten",
        ];
        let evidence = (self.lost_flows > 0)
            .then(|| format!("{} flows were just forgotten, or found no place", self.lost_flows));
        shown_by(evidence, symptom("table_full", Severity::Error, texts))
    }

    fn docker(&self) -> Option<Symptom> {
        let affected = "Docker cannot start containers in the cluster's networks";
        match self.docker.as_ref()? {
            DockerStatus::Ready => None,
            DockerStatus::NoDriver => {
                let hint = "run `systemctl enable --now overlayd-docker.socket` there";
                Some(symptom(
                    "docker_driver_away",
                    Severity::Error,
                    ["Docker's network driver does not answer", affected, hint],
                ))
            }
            DockerStatus::Incomplete(cause) => {
                let hint = "mend the cause; `journalctl -u overlayd-docker` has more";
                let texts = ["Docker lacks some of the cluster's networks", affected, hint];
                shown_by([cause.clone()], symptom("docker_incomplete", Severity::Warning, texts))
            }
        }
    }

    fn kernel(&self) -> Option<Symptom> {
        let failed =
            self.failures.iter().map(|failure| format!("cannot {}: {}", failure.action, failure.cause));
        if self.lacks_tunnel {
            let texts = [
                "the tunnel's WireGuard device does not work",
                "once the cluster encrypts, containers there reach no other host",
                "mend the cause; if the host uses wireguard-go, start that",
            ];
            return shown_by(failed, symptom(TUNNEL_MISSING, Severity::Error, texts));
        }
        let damaged = self
            .damaged_tables
            .iter()
            .map(|service| format!("the table of the backends of {service} was changed"));
        let texts = [
            "the kernel does not hold what it should",
            "the containers and services that the evidence names",
            "run `overlayctl doctor --repair`; if a change keeps failing, mend its cause",
        ];
        shown_by(failed.chain(damaged), symptom("kernel_differs", Severity::Error, texts))
    }

    fn held_ports(&self) -> impl Iterator<Item = Symptom> {
        self.held_ports.iter().map(|HeldPort { service, protocol, port, holder }| {
            let text =
                format!("a process of the host listens on port {port}/{protocol}, which {service} publishes");
            let affected = format!("the clients of that process get to {service} instead");
            let hint = "stop the process, or give one of the two another port";
            Symptom {
                service: Some(service.to_string()),
                evidence: vec![format!("it is {holder}")],
                ..symptom("port_held", Severity::Warning, [&text, &affected, hint])
            }
        })
    }

    fn firewall(&self) -> impl Iterator<Item = Symptom> {
        self.firewall.iter().filter_map(|FirewallProblem { cause, hint }| {
            let texts =
                ["the host's firewall keeps containers from the outside", "all containers there", hint];
            shown_by([cause.clone()], symptom("firewall_blocks", Severity::Warning, texts))
        })
    }

    fn labels(&self) -> Option<Symptom> {
        let texts = [
            "the service of a container is not as its labels say",
            "the clients of the ports in the labels",
            "correct the labels, or the service",
        ];
        let endpoints = self.ignored_labels.iter().map(|ignored| ignored.container.clone()).collect();
        let evidence =
            self.ignored_labels.iter().map(|ignored| format!("{}: {}", ignored.container, ignored.cause));
        shown_by(evidence, Symptom { endpoints, ..symptom("labels_ignored", Severity::Warning, texts) })
    }
}
