//! The checks that a configuration must pass in addition to its types.

use std::fmt::Display;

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
        self.check_veth_prefix()?;
        self.check_paths()?;
        self.check_zone()?;
        self.check_dashboard_hosts()?;
        self.idle.validate()?;
        if let Some(flows) = self.max_flows.filter(|flows| !Self::MAX_FLOWS_RANGE.contains(flows)) {
            let (least, most) = Self::MAX_FLOWS_RANGE.into_inner();
            let hint = "a flow takes about 165 bytes; without max_flows, the host's memory decides";
            return refuse(format!("max_flows is {flows}: it must be from {least} to {most}"), hint);
        }
        let (seconds, least) = (self.ephemeral_timeout, Self::MIN_EPHEMERAL_TIMEOUT);
        if seconds < least.0 {
            let hint = "give a time that is longer than a reboot, such as \"5m\"";
            return refuse(format!("ephemeral_timeout is {seconds}s: it must be at least {least}"), hint);
        }
        match self.advertise_addr.as_ref().and_then(HostAddress::as_ip) {
            Some(addr) if addr.is_unspecified() || addr.is_multicast() => refuse(
                format!("advertise_addr is {addr}, which other nodes can't reach"),
                "use the address of an interface of this machine that the other nodes can reach",
            ),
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
            let hint = format!("give {key} a port, or leave the setting out");
            return refuse(format!("{key} is 0: a port is from 1 to 65535"), hint);
        }
        let tcp_pairs = (0..tcp.len()).flat_map(|second| (0..second).map(move |first| (first, second)));
        let tcp_pairs = tcp_pairs.map(|(first, second)| (tcp[first], tcp[second], "TCP"));
        for ((first, port), (second, other), protocol) in [(data, gossip, "UDP")].into_iter().chain(tcp_pairs)
        {
            if port == other {
                let hint = format!("give {second} another port");
                return refuse(format!("{first} and {second} are both {protocol} port {port}"), hint);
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
            check_ifname(name).map_err(|invalid| wrong_device(key, invalid))?;
        }
        if self.vxlan_device == self.gateway_device {
            let what = format!("{:?} is already the vxlan_device", self.gateway_device);
            return Err(wrong_device("gateway_device", what));
        }
        if [&self.vxlan_device, &self.gateway_device].contains(&&self.tunnel_device) {
            let what = format!("{:?} is already the vxlan_device or the gateway_device", self.tunnel_device);
            return Err(wrong_device("tunnel_device", what));
        }
        for name in &self.unpublished_devices {
            // The "*" stands for any rest of the name, also for one that makes it valid.
            let start = name.strip_suffix('*').filter(|start| !start.is_empty()).unwrap_or(name);
            check_ifname(start).map_err(|invalid| wrong_device("unpublished_devices", invalid))?;
        }
        Ok(())
    }

    fn check_veth_prefix(&self) -> Result<(), ConfigError> {
        let prefix = &self.veth_prefix;
        let hint = "choose 1 to 4 letters that no other software uses, like \"ovl\"";
        let refuse = |why| refuse(format!("veth_prefix is {prefix:?}: {why}"), hint);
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
            let hint = "use letters, digits and '-', in parts that dots separate, and at most 119 characters";
            let zone = &self.dns_zone;
            return refuse(format!("dns_zone is {zone:?}, which is not a domain name, or is too long"), hint);
        }
        Ok(())
    }

    fn check_dashboard_hosts(&self) -> Result<(), ConfigError> {
        let is_name =
            |host: &str| host.trim_end_matches('.').split('.').all(|label| label.parse::<Name>().is_ok());
        let Some(host) = self.dashboard_hosts.iter().find(|host| !is_name(host)) else { return Ok(()) };
        let hint = "write it like \"n1.example.org\", without a port; IP addresses need no entry";
        refuse(format!("dashboard_hosts has {host:?}, which is not a host name"), hint)
    }

    fn check_paths(&self) -> Result<(), ConfigError> {
        let are_empty = [
            ("state_dir", self.state_dir.as_os_str().is_empty()),
            ("socket", self.socket.as_os_str().is_empty()),
            ("bpf_dir", self.bpf_dir.as_os_str().is_empty()),
            ("join_token_file", self.join_token_file.as_os_str().is_empty()),
            ("resolv_conf", self.resolv_conf.as_os_str().is_empty()),
            ("docker_api_socket", self.docker_api_path().as_os_str().is_empty()),
            ("hostname", self.hostname.as_deref() == Some("")),
            ("socket_group", self.socket_group.as_deref() == Some("")),
            ("docker_api_group", self.docker_api_group.as_deref() == Some("")),
        ];
        if let Some((key, _)) = are_empty.into_iter().find(|(_, is_empty)| *is_empty) {
            return refuse(
                format!("{key} is empty"),
                format!("give {key} a value, or leave the setting out"),
            );
        }
        for path in std::iter::once(&self.socket).chain(&self.docker_api_socket) {
            let (length, path) = (path.as_os_str().len(), path.display());
            if length > SOCKET_PATH_MAX {
                let cause = format!(
                    "the socket's path {path} has {length} bytes, but the kernel accepts at most 107"
                );
                return refuse(cause, "choose a shorter path");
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
        let Some((key, _)) = times.into_iter().find(|(_, seconds)| *seconds == 0) else { return Ok(()) };
        let hint = "give it at least 1 second, or leave the setting out";
        refuse(format!("{key} is 0: a flow would end before its first reply"), hint)
    }
}

fn refuse(cause: String, hint: impl Into<String>) -> Result<(), ConfigError> {
    Err(ConfigError::new(cause, hint))
}

fn wrong_device(key: &str, why: impl Display) -> ConfigError {
    ConfigError::new(format!("{key}: {why}"), format!("correct the name, or leave {key} out"))
}
