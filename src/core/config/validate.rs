//! The checks that a configuration must pass in addition to its types.

use overlay_api::model::{HostAddress, Name, Seconds, check_ifname};

use super::{Config, ConfigError, FlowTimeouts};

/// The veth prefixes of Docker, Calico and Cilium. The agent recognizes its own veth devices by their names and removes
/// those that it no longer needs, so its prefix must differ.
const FOREIGN_PREFIXES: [&str; 3] = ["veth", "cali", "lxc"];
/// The maximum length of a Unix socket's path: the size of `sun_path` without the final NUL (unix(7)).
const SOCKET_PATH_MAX: usize = 107;
/// The maximum length of the zone. The longest name in it is `tasks.SERVICE.NETWORK`.
const ZONE_MAX: usize = 253 - "tasks...".len() - 2 * Name::MAX;

impl Config {
    /// The shortest time of silence after which an ephemeral worker may be removed.
    pub const MIN_EPHEMERAL_TIMEOUT: Seconds = Seconds(10);

    /// Checks all values.
    ///
    /// # Errors
    /// Returns the first error.
    pub fn validate(&self) -> Result<(), ConfigError> {
        self.check_ports()?;
        self.check_devices()?;
        self.check_unpublished()?;
        self.check_veth_prefix()?;
        self.check_paths()?;
        self.check_zone()?;
        self.check_dashboard_hosts()?;
        self.idle.validate()?;
        if let Some(flows) = self.max_flows.filter(|flows| !Self::MAX_FLOWS_RANGE.contains(flows)) {
            return Err(ConfigError::MaxFlows { flows });
        }
        if self.ephemeral_timeout < Self::MIN_EPHEMERAL_TIMEOUT.0 {
            return Err(ConfigError::EphemeralTimeout { seconds: self.ephemeral_timeout });
        }
        match self.advertise_addr.as_ref().and_then(HostAddress::as_ip) {
            Some(addr) if addr.is_unspecified() || addr.is_multicast() => {
                Err(ConfigError::AdvertiseAddr { addr })
            }
            _ => Ok(()),
        }
    }

    fn check_ports(&self) -> Result<(), ConfigError> {
        let data = ("data_port", self.data_port);
        let gossip = ("gossip_port", self.gossip_port);
        let api = ("api_port", self.api_port);
        let optional = [("health_listen", self.health_listen), ("dashboard_listen", self.dashboard_listen)];
        let optional = optional.into_iter().filter_map(|(key, addr)| Some((key, addr?.port())));
        let tcp: Vec<_> = [gossip, api].into_iter().chain(optional).collect();
        // A conflict of the tunnel's port with another one matters only to an encrypted cluster, and is found then.
        if let Some((key, _)) =
            [data, ("tunnel_port", self.tunnel_port)].iter().chain(&tcp).find(|(_, port)| *port == 0)
        {
            return Err(ConfigError::PortZero { key });
        }
        let tcp_pairs = (0..tcp.len()).flat_map(|second| (0..second).map(move |first| (first, second)));
        let tcp_pairs = tcp_pairs.map(|(first, second)| (tcp[first], tcp[second], "TCP"));
        for (first, second, protocol) in [(data, gossip, "UDP")].into_iter().chain(tcp_pairs) {
            if first.1 == second.1 {
                return Err(ConfigError::SamePort {
                    first: first.0,
                    second: second.0,
                    port: first.1,
                    protocol,
                });
            }
        }
        Ok(())
    }

    fn check_devices(&self) -> Result<(), ConfigError> {
        for (key, name) in [
            ("vxlan_device", &self.vxlan_device),
            ("gateway_device", &self.gateway_device),
            ("tunnel_device", &self.tunnel_device),
        ] {
            check_ifname(name)
                .map_err(|invalid| ConfigError::InterfaceName { key, what: invalid.to_string() })?;
        }
        if self.vxlan_device == self.gateway_device {
            let what = format!("{:?} is already the vxlan_device", self.gateway_device);
            return Err(ConfigError::InterfaceName { key: "gateway_device", what });
        }
        if [&self.vxlan_device, &self.gateway_device].contains(&&self.tunnel_device) {
            let what = format!("{:?} is already the vxlan_device or the gateway_device", self.tunnel_device);
            return Err(ConfigError::InterfaceName { key: "tunnel_device", what });
        }
        Ok(())
    }

    fn check_unpublished(&self) -> Result<(), ConfigError> {
        let key = "unpublished_devices";
        for name in &self.unpublished_devices {
            // The "*" stands for any rest of the name, also for one that makes it valid.
            check_ifname(name.strip_suffix('*').filter(|start| !start.is_empty()).unwrap_or(name))
                .map_err(|invalid| ConfigError::InterfaceName { key, what: invalid.to_string() })?;
        }
        Ok(())
    }

    fn check_veth_prefix(&self) -> Result<(), ConfigError> {
        let prefix = &self.veth_prefix;
        let refuse = |why| Err(ConfigError::VethPrefix { prefix: prefix.clone(), why });
        if prefix.is_empty() || prefix.len() > 4 {
            return refuse(
                "it must have 1 to 4 bytes, because 11 of the 15 bytes of a device name are for the endpoint's id",
            );
        }
        if check_ifname(&format!("{prefix}0")).is_err() {
            return refuse("an interface name can't start with it");
        }
        if FOREIGN_PREFIXES.contains(&prefix.as_str()) {
            return refuse("other software uses this prefix");
        }
        Ok(())
    }

    /// A name in the zone must fit into a domain name, which has at most 253 characters (RFC 1035, section 2.3.4).
    fn check_zone(&self) -> Result<(), ConfigError> {
        let is_valid = |label: &str| {
            !label.is_empty()
                && label.len() <= Name::MAX
                && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        };
        if self.dns_zone.len() > ZONE_MAX || !self.dns_zone.split('.').all(is_valid) {
            return Err(ConfigError::Zone { zone: self.dns_zone.clone() });
        }
        Ok(())
    }

    fn check_dashboard_hosts(&self) -> Result<(), ConfigError> {
        match self
            .dashboard_hosts
            .iter()
            .find(|host| !host.trim_end_matches('.').split('.').all(|label| label.parse::<Name>().is_ok()))
        {
            Some(host) => Err(ConfigError::DashboardHost { host: host.clone() }),
            None => Ok(()),
        }
    }

    fn check_paths(&self) -> Result<(), ConfigError> {
        for (key, path) in [
            ("state_dir", &self.state_dir),
            ("socket", &self.socket),
            ("bpf_dir", &self.bpf_dir),
            ("join_token_file", &self.join_token_file),
            ("resolv_conf", &self.resolv_conf),
            ("docker_api_socket", &self.docker_api_path()),
        ] {
            if path.as_os_str().is_empty() {
                return Err(ConfigError::Empty { key });
            }
        }
        for (key, name) in [
            ("hostname", &self.hostname),
            ("socket_group", &self.socket_group),
            ("docker_api_group", &self.docker_api_group),
        ] {
            if name.as_deref() == Some("") {
                return Err(ConfigError::Empty { key });
            }
        }
        for path in std::iter::once(&self.socket).chain(&self.docker_api_socket) {
            let length = path.as_os_str().len();
            if length > SOCKET_PATH_MAX {
                return Err(ConfigError::SocketPath { path: path.clone(), length });
            }
        }
        Ok(())
    }
}

impl FlowTimeouts {
    /// Rejects timeouts of 0, which would end a flow before its first reply.
    fn validate(&self) -> Result<(), ConfigError> {
        let times = [
            ("idle.tcp_syn", self.tcp_syn),
            ("idle.tcp_established", self.tcp_established),
            ("idle.tcp_fin", self.tcp_fin),
            ("idle.tcp_rst", self.tcp_rst),
            ("idle.udp", self.udp),
            ("idle.udp_stream", self.udp_stream),
        ];
        match times.into_iter().find(|(_, seconds)| *seconds == 0) {
            Some((key, _)) => Err(ConfigError::ZeroFlowTimeout { key }),
            None => Ok(()),
        }
    }
}
