//! The agent's configuration, parsed and validated. It comes from a TOML file, and command-line flags override the
//! file.

mod error;
mod flow_timeouts;
mod log;
mod log_targets;
mod time;
mod validate;

use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::str::FromStr;

use overlay_api::model::{HostAddress, LabelPrefixes, ManagerAddress, PortRange};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use error::ConfigError;
pub use flow_timeouts::FlowTimeouts;
pub use log::LogFilter;
pub use log_targets::LOG_TARGETS;

/// The agent's configuration. Every key has a default. All ports, paths and interface names can be changed, because any
/// of them may conflict with other software on the host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// The node's name in lists and messages. The default is the machine's host name.
    pub hostname: Option<String>,
    /// The directory for data that survives a restart: the node's identity, the cluster's state, and the attachments.
    pub state_dir: PathBuf,
    /// The Unix socket of the local API.
    pub socket: PathBuf,
    /// The group whose members may use the socket. Root may always use it.
    pub socket_group: Option<String>,
    /// The Unix socket of Docker's API for the whole cluster: see [`Config::docker_api_path`].
    pub docker_api_socket: Option<PathBuf>,
    /// The group whose members may use that socket. Without one, everybody may.
    pub docker_api_group: Option<String>,
    /// Which labels of this node's containers travel to the other nodes.
    pub label_prefixes: LabelPrefixes,
    /// The directory for pinned BPF programs, links and maps. It is on a mounted bpffs, and the agent creates it if it
    /// is missing.
    pub bpf_dir: PathBuf,
    /// The port for VXLAN packets, UDP.
    pub data_port: u16,
    /// The port of the gossip protocol, UDP and TCP.
    pub gossip_port: u16,
    /// The port of the manager API, TCP.
    pub api_port: u16,
    /// The port of the tunnel in an encrypted cluster, UDP.
    pub tunnel_port: u16,
    /// The address of this node for the other nodes. `cluster init` and `cluster join` use it unless they get another
    /// one.
    pub advertise_addr: Option<HostAddress>,
    /// The managers through which this node joins a cluster by itself, unless it has ever been in one.
    pub join_managers: Vec<ManagerAddress>,
    /// The file that has the token for this.
    pub join_token_file: PathBuf,
    /// The address of an interface, for this, if a router or a cloud translates `advertise_addr` to it.
    pub join_listen_addr: Option<HostAddress>,
    /// The name of the VXLAN device, at most 15 bytes. The host's firewall sees endpoints' packets to and from the
    /// host and the outside on this device.
    pub vxlan_device: String,
    /// The name of the TAP device behind which the agent serves DNS to endpoints, at most 15 bytes.
    pub gateway_device: String,
    /// The name of the WireGuard device in an encrypted cluster, at most 15 bytes.
    pub tunnel_device: String,
    /// The prefix for the names of the endpoints' veth devices on the host, 1 to 4 bytes.
    pub veth_prefix: String,
    /// The domain that contains the names of endpoints and services. It should be the same on all nodes.
    pub dns_zone: String,
    /// For how many seconds containers may remember the answer to a DNS query.
    #[serde(deserialize_with = "time::seconds")]
    pub dns_ttl: u32,
    /// The file that names the resolvers for all other domains.
    pub resolv_conf: PathBuf,
    /// For how many seconds the other nodes show this one as restarting after its agent was stopped properly. Nodes of earlier
    /// releases keep its endpoints only for this time.
    #[serde(deserialize_with = "time::seconds")]
    pub restart_hold: u16,
    /// Where the agent answers the HTTP health checks of load balancers.
    pub health_listen: Option<SocketAddr>,
    /// Where the agent serves the dashboard and the metrics.
    pub dashboard_listen: Option<SocketAddr>,
    /// The names under which they may be asked for, besides IP addresses, `localhost` and the node's host name.
    pub dashboard_hosts: Vec<String>,
    /// The hook at which the routing mesh runs. The mesh forwards clients' packets for published ports to backends.
    pub mesh_hook: MeshHook,
    /// The devices behind which clients cannot use published ports: names, or starts of names with a `*` at the end.
    pub unpublished_devices: Vec<String>,
    /// The log filter, such as `info` or `overlayd=debug`: see [`LogFilter`].
    pub log: String,
    /// How many flows the flow table holds, within [`Config::MAX_FLOWS_RANGE`]. The default depends on the host's memory.
    pub max_flows: Option<u32>,
    /// A setting of 3b8f79e that has no effect: see [`Config::warnings`].
    pub egress_ports: Option<PortRange>,
    /// The idle timeouts of flows, in seconds.
    pub idle: FlowTimeouts,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            hostname: None,
            state_dir: "/var/lib/overlay".into(),
            socket: "/run/overlay/overlayd.sock".into(),
            socket_group: None,
            docker_api_socket: None,
            docker_api_group: None,
            label_prefixes: LabelPrefixes::default(),
            bpf_dir: "/sys/fs/bpf/overlay".into(),
            data_port: 4789,
            gossip_port: 7946,
            api_port: ManagerAddress::DEFAULT_PORT,
            tunnel_port: 7945,
            advertise_addr: None,
            join_managers: Vec::new(),
            join_token_file: "/etc/overlay/join-token".into(),
            join_listen_addr: None,
            vxlan_device: "overlay0".into(),
            gateway_device: "overlay-gw".into(),
            tunnel_device: "overlay-wg".into(),
            veth_prefix: "ovl".into(),
            dns_zone: "overlay.internal".into(),
            dns_ttl: 1,
            resolv_conf: "/etc/resolv.conf".into(),
            restart_hold: 120,
            health_listen: None,
            dashboard_listen: None,
            dashboard_hosts: Vec::new(),
            mesh_hook: MeshHook::Auto,
            unpublished_devices: Vec::new(),
            log: "info".into(),
            max_flows: None,
            egress_ports: None,
            idle: FlowTimeouts::default(),
        }
    }
}

impl Config {
    /// The values that `max_flows` may have.
    pub const MAX_FLOWS_RANGE: RangeInclusive<u32> = 1024..=16_777_216;

    /// All keys that have an effect, sorted. A key inside of a table has the table's name and a dot in front.
    pub const KEYS: [&'static str; 37] = [
        "advertise_addr",
        "api_port",
        "bpf_dir",
        "dashboard_hosts",
        "dashboard_listen",
        "data_port",
        "dns_ttl",
        "dns_zone",
        "docker_api_group",
        "docker_api_socket",
        "gateway_device",
        "gossip_port",
        "health_listen",
        "hostname",
        "idle.tcp_established",
        "idle.tcp_fin",
        "idle.tcp_rst",
        "idle.tcp_syn",
        "idle.udp",
        "idle.udp_stream",
        "join_listen_addr",
        "join_managers",
        "join_token_file",
        "label_prefixes",
        "log",
        "max_flows",
        "mesh_hook",
        "resolv_conf",
        "restart_hold",
        "socket",
        "socket_group",
        "state_dir",
        "tunnel_device",
        "tunnel_port",
        "unpublished_devices",
        "veth_prefix",
        "vxlan_device",
    ];

    /// Parses the text of a configuration file. Missing keys get their defaults.
    ///
    /// # Errors
    /// Fails at the first error in the text. The message for a syntax or type error shows the line.
    pub fn from_toml(text: &str) -> Result<Self, ConfigError> {
        let malformed = |error: toml::de::Error| ConfigError::Malformed { what: error.to_string() };
        // Unknown keys are checked first, because serde's error for them does not suggest the key that was probably
        // meant.
        let table: toml::Table = toml::from_str(text).map_err(malformed)?;
        if let Some(key) = keys(&table).into_iter().find(|key| !is_known(key)) {
            return Err(ConfigError::UnknownKey { nearest: nearest(&key), key });
        }
        let config: Self = toml::from_str(text).map_err(malformed)?;
        config.validate()?;
        Ok(config)
    }

    /// Returns a line for each setting that is accepted, but has no effect.
    pub fn warnings(&self) -> impl Iterator<Item = &'static str> {
        self.egress_ports.iter().map(|_| {
            "the setting egress_ports has no effect: the host's masquerading chooses the ports; hint: remove it"
        })
    }

    /// The path of the socket of Docker's API. Containers mount its folder, so that has nothing else. An agent with a
    /// `socket` of its own may be one of several on the host, and gets a folder beside that socket.
    pub fn docker_api_path(&self) -> PathBuf {
        match &self.docker_api_socket {
            Some(path) => path.clone(),
            None if self.socket == Self::default().socket => "/run/overlay-docker/docker.sock".into(),
            None => {
                let mut folder = self.socket.with_extension("").into_os_string();
                folder.push("-docker");
                PathBuf::from(folder).join("docker.sock")
            }
        }
    }

    /// Returns whether clients behind a device cannot use published ports.
    pub fn is_unpublished(&self, device: &str) -> bool {
        self.unpublished_devices.iter().any(|name| match name.strip_suffix('*') {
            Some(start) => device.starts_with(start),
            None => device == name,
        })
    }
}

/// The hook at which the routing mesh runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum MeshHook {
    /// XDP if the underlay device is a network card that supports it without slowing down other traffic, otherwise tc.
    #[default]
    Auto,
    /// XDP in the device's driver.
    Xdp,
    /// tc, which every device supports.
    Tc,
}

impl FromStr for MeshHook {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "auto" => Ok(Self::Auto),
            "xdp" => Ok(Self::Xdp),
            "tc" => Ok(Self::Tc),
            _ => Err("a hook is one of auto, xdp, tc".to_owned()),
        }
    }
}

/// The values of command-line flags, which override the configuration file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "each field is documented at Config")]
pub struct Overrides {
    pub hostname: Option<String>,
    pub state_dir: Option<PathBuf>,
    pub socket: Option<PathBuf>,
    pub bpf_dir: Option<PathBuf>,
    pub data_port: Option<u16>,
    pub gossip_port: Option<u16>,
    pub api_port: Option<u16>,
    pub advertise_addr: Option<HostAddress>,
    pub join_managers: Option<Vec<ManagerAddress>>,
    pub join_token_file: Option<PathBuf>,
    pub vxlan_device: Option<String>,
    pub veth_prefix: Option<String>,
    pub mesh_hook: Option<MeshHook>,
    pub log: Option<String>,
}

impl Overrides {
    /// Returns `config` with the values that are set here.
    ///
    /// # Errors
    /// Fails if the result is invalid.
    pub fn apply(self, config: Config) -> Result<Config, ConfigError> {
        let config = Config {
            hostname: self.hostname.or(config.hostname),
            state_dir: self.state_dir.unwrap_or(config.state_dir),
            socket: self.socket.unwrap_or(config.socket),
            bpf_dir: self.bpf_dir.unwrap_or(config.bpf_dir),
            data_port: self.data_port.unwrap_or(config.data_port),
            gossip_port: self.gossip_port.unwrap_or(config.gossip_port),
            api_port: self.api_port.unwrap_or(config.api_port),
            advertise_addr: self.advertise_addr.or(config.advertise_addr),
            join_managers: self.join_managers.unwrap_or(config.join_managers),
            join_token_file: self.join_token_file.unwrap_or(config.join_token_file),
            vxlan_device: self.vxlan_device.unwrap_or(config.vxlan_device),
            veth_prefix: self.veth_prefix.unwrap_or(config.veth_prefix),
            mesh_hook: self.mesh_hook.unwrap_or(config.mesh_hook),
            log: self.log.unwrap_or(config.log),
            ..config
        };
        config.validate()?;
        Ok(config)
    }
}

/// Returns the keys of a table in their order. The key of a nested table's entry has the table's name and a dot in
/// front.
fn keys(table: &toml::Table) -> Vec<String> {
    let keys = table.iter().flat_map(|(key, value)| match value {
        toml::Value::Table(inner) if !inner.is_empty() => {
            inner.keys().map(|inner| format!("{key}.{inner}")).collect()
        }
        _ => vec![key.clone()],
    });
    keys.collect()
}

/// Whether `key` is a known key or the name of a known table. Serde reports values of the wrong type.
fn is_known(key: &str) -> bool {
    let is_table = |known: &str| known.split_once('.').is_some_and(|(table, _)| table == key);
    key == "egress_ports" || Config::KEYS.into_iter().any(|known| known == key || is_table(known))
}

/// Returns the known key that is most similar to `key`, or `None` if no key is similar.
fn nearest(key: &str) -> Option<&'static str> {
    Config::KEYS
        .into_iter()
        .map(|known| (strsim::jaro_winkler(key, known), known))
        .filter(|(likeness, _)| *likeness > 0.8)
        .max_by(|one, other| one.0.total_cmp(&other.0))
        .map(|(_, known)| known)
}

#[cfg(test)]
mod tests;
