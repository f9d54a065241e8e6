//! A container as `docker inspect` shows it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use nix::sys::signal::Signal;
use overlay_api::model::{ContainerInfo, ContainerState, ExposedPort, HealthState, Labels, PortRange};
use overlay_core::containers::docker_ports;
use overlay_core::containers::own_data::OwnData;
use serde::Deserialize;
use serde::de::IgnoredAny;

/// More labels could exceed the limit of a request to the agent, and the container would lose its names and its service.
const MAX_SENT_LABEL_BYTES: usize = 128 << 10;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Details {
    pub(crate) id: String,
    pub(crate) name: String,
    /// The id of its image.
    pub(crate) image: String,
    pub(crate) state: ProcessState,
    pub(crate) config: Settings,
    pub(crate) host_config: HostConfig,
    pub(crate) network_settings: NetworkSettings,
    mounts: Option<Vec<Mount>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Mount {
    #[serde(default)]
    source: String,
    destination: String,
    #[serde(rename = "RW")]
    is_writable: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct ProcessState {
    pub(crate) running: bool,
    pub(crate) pid: u32,
    paused: bool,
    health: Option<Health>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Health {
    status: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Settings {
    labels: Option<Labels>,
    /// The keys are like `80/tcp`. Compose passes its setting `expose` on as it is written, such as `80` or `80-82`.
    exposed_ports: Option<BTreeMap<String, IgnoredAny>>,
    /// Like `SIGQUIT`, `QUIT`, `3` or `SIGRTMIN+3`.
    stop_signal: Option<String>,
    /// In seconds; negative for no limit.
    stop_timeout: Option<i64>,
}

impl Settings {
    /// The first real-time signal, as Docker counts.
    const RTMIN: i32 = 34;
    /// Docker's default for the time between the signal to stop and `SIGKILL`.
    const STOP_TIMEOUT: Duration = Duration::from_secs(10);

    /// Whether a signal tells the container to end. Others may tell it to reload its configuration.
    pub(crate) fn is_stopped_by(&self, signal: i32) -> bool {
        let text = self.stop_signal.as_deref().unwrap_or_default().to_ascii_uppercase();
        let name = text.trim_start_matches("SIG");
        let own = match name.strip_prefix("RTMIN+") {
            Some(offset) => offset.parse::<u8>().ok().map(|offset| Self::RTMIN + i32::from(offset)),
            None => name.parse().ok().or_else(|| Some(format!("SIG{name}").parse::<Signal>().ok()? as i32)),
        };
        own == Some(signal) || [libc::SIGTERM, libc::SIGKILL].contains(&signal)
    }

    fn exposed(&self) -> Vec<ExposedPort> {
        let read = |text: &String| {
            let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
            let (ports, protocol) = (ports.parse::<PortRange>().ok()?, protocol.parse().ok()?);
            Some(
                ports
                    .ports()
                    .take(ContainerInfo::MAX_EXPOSED)
                    .map(move |port| ExposedPort { port, protocol }),
            )
        };
        let ports = self.exposed_ports.iter().flat_map(BTreeMap::keys).filter_map(read).flatten();
        Vec::from_iter(ports.collect::<BTreeSet<_>>())
    }

    pub(crate) fn stop_timeout(&self) -> Duration {
        let seconds = self.stop_timeout.and_then(|seconds| u32::try_from(seconds).ok());
        seconds.map_or(Self::STOP_TIMEOUT, |seconds| Duration::from_secs(seconds.into()))
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct NetworkSettings {
    /// By the network's name.
    pub(crate) networks: BTreeMap<String, EndpointSettings>,
    /// The ports that are open, also those whose numbers Docker has chosen.
    ports: Option<PortBindings>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct HostConfig {
    pub(crate) dns: Option<Vec<String>>,
    port_bindings: Option<PortBindings>,
}

/// The keys are like `80/tcp`.
type PortBindings = BTreeMap<String, Option<Vec<PortBinding>>>;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct PortBinding {
    host_ip: String,
    host_port: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct EndpointSettings {
    #[serde(rename = "EndpointID")]
    id: String,
    pub(crate) aliases: Option<Vec<String>>,
    /// All names that Docker's resolver has for the container.
    #[serde(rename = "DNSNames")]
    pub(crate) dns_names: Option<Vec<String>>,
    pub(crate) links: Option<Vec<String>>,
    pub(crate) gw_priority: i64,
    pub(crate) gateway: String,
    #[serde(rename = "IPAddress")]
    pub(crate) ip_address: String,
    #[serde(rename = "GlobalIPv6Address")]
    pub(crate) ipv6_address: String,
}

impl Details {
    pub(crate) fn labels(&self) -> &Labels {
        const NONE: &Labels = &Labels::new();
        self.config.labels.as_ref().unwrap_or(NONE)
    }

    /// The label with the ports that Docker publishes, or is about to.
    pub(crate) fn ports_label(&self) -> Option<(String, String)> {
        let all =
            [&self.host_config.port_bindings, &self.network_settings.ports].into_iter().flatten().flatten();
        docker_ports::label(all.flat_map(|(target, bindings)| {
            let protocol = match target.rsplit('/').next() {
                Some("udp") => libc::IPPROTO_UDP,
                Some("sctp") => libc::IPPROTO_SCTP,
                _ => libc::IPPROTO_TCP,
            } as u8;
            let bindings = bindings.iter().flatten().filter(|it| it.host_port != "0");
            bindings.filter_map(move |it| {
                Some((protocol, it.host_ip.parse().ok(), it.host_port.parse().ok()?, 0))
            })
        }))
    }

    /// Whether Docker has completed the connection with this id.
    pub(crate) fn has_connection(&self, id: &str) -> bool {
        self.network_settings.networks.values().any(|connection| connection.id == id)
    }

    /// What all endpoints of the container have in common. The agent chooses which of the labels travel.
    pub(crate) fn info(&self) -> ContainerInfo {
        let mut info = ContainerInfo {
            id: self.id.clone(),
            state: if self.state.paused { ContainerState::Paused } else { ContainerState::Running },
            health: self.state.health.as_ref().and_then(|health| health.status.parse::<HealthState>().ok()),
            exposed: self.config.exposed(),
            labels: self.labels().clone(),
            ..ContainerInfo::default()
        };
        info.labels.remove(ContainerInfo::OWN_DATA_LABEL);
        info.labels
            .extend(self.own_data().map(|data| (ContainerInfo::OWN_DATA_LABEL.to_owned(), data.to_string())));
        info.limit(MAX_SENT_LABEL_BYTES);
        info
    }

    fn own_data(&self) -> Option<OwnData> {
        let writable = self.mounts.iter().flatten().filter(|mount| mount.is_writable);
        let writable = writable.map(|mount| (mount.source.as_str(), mount.destination.as_str()));
        // A container that has just ended has no such file.
        let mounts = std::fs::read(format!("/proc/{}/mounts", self.state.pid)).ok()?;
        OwnData::of(self.labels(), writable, &String::from_utf8_lossy(&mounts))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ports_are_exposed_however_compose_spells_them() {
        let ports = json!({"ExposedPorts": {"80": {}, "80/tcp": {}, "53-54/udp": {}, "9/sctp": {}}});
        let exposed = serde_json::from_value::<Settings>(ports).unwrap().exposed();
        let texts: Vec<_> = exposed.iter().map(|it| format!("{}/{}", it.port, it.protocol)).collect();
        assert_eq!(texts, ["53/udp", "54/udp", "80/tcp"]);
    }

    #[test]
    fn the_containers_own_signal_stops_it_and_one_to_reload_does_not() {
        for (text, number) in
            [("SIGQUIT", 3), ("quit", 3), ("3", 3), ("SIGWINCH", 28), ("SIGRTMIN+3", 37), ("", 15)]
        {
            let settings: Settings = serde_json::from_value(json!({"StopSignal": text})).unwrap();
            assert!(settings.is_stopped_by(number) && !settings.is_stopped_by(libc::SIGHUP), "{text}");
        }
    }
}
