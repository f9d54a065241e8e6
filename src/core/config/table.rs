//! The table of the agent's settings. A row gives the field, its key in the file, its default, its flag and its line in
//! `docs/reference/settings.md`. [`super::setting`] explains the form of a row, and `validate.rs` checks the values.
//!
//! All ports, paths and interface names can be changed, because any of them may conflict with other software on the host.

use std::net::SocketAddr;
use std::path::PathBuf;

use overlay_api::model::{HostAddress, LabelPrefixes, ManagerAddress, ManagerHost, PortRange};

use super::mesh_hook::MeshHook;
use super::setting::{settings, settings_with_flags};
use super::time;

settings_with_flags! {
    /// The agent's configuration. Every key has a default.
    pub struct Config {
        /// The node's name in lists and messages.
        hostname: String, default "the host's name",
            flag("NAME", "The node's name for people [default: the machine's host name]");
        /// The directory for data that survives a restart: the node's identity, the cluster's state, and the attachments.
        state_dir: PathBuf = "/var/lib/overlay".into(), flag("DIR", "The directory for state that must survive a restart");
        /// The Unix socket of the local API: HTTP with JSON.
        socket: PathBuf = "/run/overlay/overlayd.sock".into(), flag("FILE", "The Unix socket of the local API");
        /// The group whose members may use `socket`. Root may always use it.
        socket_group: String, default "the group of `/run/docker.sock` when the agent starts";
        /// The Unix socket on which [proxies](../how-to/proxy.md) find the containers of all hosts. With
        /// `socket = "DIR/NAME.sock"`, the default is `DIR/NAME-docker/docker.sock`.
        docker_api_socket: PathBuf, default "`/run/overlay-docker/docker.sock`";
        /// The group whose members may use `docker_api_socket` besides root. Without a group, Docker's group and
        /// [the containers that mount the socket](../explanation/security.md#local-users) may.
        docker_api_group: String;
        /// The starts of the labels that travel from this node's containers to the other nodes, and that proxies see.
        label_prefixes: LabelPrefixes = LabelPrefixes::default();
        /// The directory for pinned BPF programs, links and maps. It is on a mounted bpffs, and the agent creates it if it is
        /// missing.
        bpf_dir: PathBuf = "/sys/fs/bpf/overlay".into(), flag("DIR", "A directory on bpffs for the pinned data path");
        /// The port for VXLAN packets, UDP. Give it the same value on all nodes.
        data_port: u16 = 4789, flag("PORT", "The VXLAN port, UDP");
        /// The port of the gossip protocol, UDP and TCP.
        gossip_port: u16 = 7946, flag("PORT", "The gossip port, UDP and TCP");
        /// The port of the API between the nodes, TCP.
        api_port: u16 = ManagerAddress::DEFAULT_PORT, flag("PORT", "The manager API's port, TCP");
        /// The port of WireGuard in an encrypted cluster, UDP.
        tunnel_port: u16 = 7945;
        /// [This node's address](../how-to/choose-addresses.md) for the other nodes, or the interface that has it.
        /// `cluster init` and `cluster join` use it unless they get another one.
        advertise_addr: HostAddress, default "the source address of the route to the manager, or of the default route",
            flag(
                "ADDR",
                "This node's address for the other nodes, or the interface that has it",
                env = "OVERLAY_ADVERTISE_ADDR"
            );
        /// The managers through which this node [joins a cluster by itself](../how-to/automate.md#join-at-boot-with-cloud-init), unless it has ever been
        /// in one. A member asks them when it reaches none of its own managers. Each is an address or a DNS name.
        join_managers: Vec<ManagerHost> = Vec::new(),
            flag(
                "ADDR[:PORT]",
                "Managers through which the node joins by itself, unless it has ever been in a cluster; separated by commas",
                env = "OVERLAY_JOIN_MANAGERS",
                value_delimiter = ','
            );
        /// The file with the token for `join_managers`. If it has the whole output of `cluster init` or `cluster join-token`, which
        /// names a manager, the node also joins without `join_managers`.
        join_token_file: PathBuf = "/etc/overlay/join-token".into(), flag("FILE", "The file with the token for that");
        /// `--listen-addr` for `join_managers`: the address of an interface, if a router or a cloud translates `advertise_addr`
        /// to it.
        join_listen_addr: HostAddress;
        /// Whether this node joins as an [ephemeral worker](../how-to/automate.md#ephemeral-workers), which the managers remove
        /// when it is gone. It counts when the node joins.
        ephemeral: bool = false,
            flag(
                "BOOL",
                "Join as a worker that the managers remove when it is gone",
                env = "OVERLAY_EPHEMERAL"
            );
        /// The time of silence after which the managers remove this node if it joins as an ephemeral worker, in seconds. It is at
        /// least 10.
        #[serde(deserialize_with = "time::seconds")]
        ephemeral_timeout: u32 = 300;
        /// The name of the VXLAN device, at most 15 bytes. The host and its firewall see the endpoints behind this device.
        vxlan_device: String = "overlay0".into();
        /// The name of the TAP device that carries the endpoints' DNS queries to the agent, at most 15 bytes.
        gateway_device: String = "overlay-gw".into();
        /// The name of the WireGuard device in an encrypted cluster, at most 15 bytes.
        tunnel_device: String = "overlay-wg".into();
        /// The start of the names of the endpoints' devices on the host, 1 to 4 letters.
        veth_prefix: String = "ovl".into();
        /// The domain of the names of endpoints and services. Give it the same value on all nodes.
        dns_zone: String = "overlay.internal".into();
        /// The seconds for which containers may remember the answer to a DNS query.
        #[serde(deserialize_with = "time::seconds")]
        dns_ttl: u32 = 1;
        /// The file that names the resolvers for all domains other than `dns_zone`.
        resolv_conf: PathBuf = "/etc/resolv.conf".into();
        /// The seconds for which the other nodes show this node as `Restarting` after its agent was stopped properly. A node whose
        /// agent is away for so long loses its floating IPs.
        #[serde(deserialize_with = "time::seconds")]
        restart_hold: u16 = 120;
        /// How many copies of [broadcasts and multicasts](../how-to/multicast.md#limits) one container may cause on this node in a
        /// second. 0 is no limit.
        multicast_rate: u32 = 100_000;
        /// The program that moves [floating IPs](../how-to/floating-address.md#in-a-cloud) to this host.
        address_hook: PathBuf;
        /// The address and port of the [health check for load balancers](../how-to/load-balancer.md), such as `"0.0.0.0:7947"`.
        health_listen: SocketAddr;
        /// The address and port of the [dashboard and the metrics](../how-to/dashboard.md), such as `"0.0.0.0:7948"`.
        dashboard_listen: SocketAddr;
        /// The names under which the dashboard and the metrics may be asked for, besides IP addresses, `localhost` and the
        /// node's host name.
        dashboard_hosts: Vec<String> = Vec::new();
        /// The hook that forwards clients' packets for published ports: `xdp`, `tc`, or `auto`.
        mesh_hook: MeshHook = MeshHook::Auto,
            flag("HOOK", "The hook that forwards clients' packets for published ports: auto, xdp or tc");
        /// Whether `mesh_hook = "auto"` uses [XDP on a bond](../how-to/tuning.md#xdp-on-a-bond). Linux then refuses some changes of the bond.
        xdp_on_bonds: bool = false;
        /// Whether containers' TCP crosses a LAN [without VXLAN](../how-to/tuning.md#direct-routing), to nodes that have this setting too.
        direct_routing: bool = false;
        /// Whether established connections take the fast path. [Turn it off](../how-to/tuning.md#the-cache) only to rule it out as a cause.
        packet_cache: bool = true;
        /// The devices behind which clients cannot use published ports: names, or starts of names such as `docker*`.
        unpublished_devices: Vec<String> = Vec::new();
        /// The log level: `error`, `warn`, `info`, `debug`, `trace` or `off`, also as syslog spells them. Or a filter such as
        /// `info,overlayd::gossip=debug`. A filter that selects nothing is refused.
        log: String = "info".into(),
            flag("FILTER", "The log level: error, warn, info, debug, trace, or overlayd=debug and so on");
        /// A fixed size for the flow table, from 1,024 to 16,777,216 flows. A connection has two flows of about 165 bytes each.
        max_flows: u32, default "the table grows to a [limit](limits.md) that depends on the memory";
        /// Has no effect, and causes a warning.
        egress_ports: PortRange;
        /// The [idle timeouts](#idle-timeouts) of flows.
        idle: FlowTimeouts = FlowTimeouts::default();
    }
}

settings! {
    /// How many seconds the data path keeps a flow without packets, for each state of the flow. The defaults are those of
    /// Linux's connection tracking (`nf_conntrack_tcp_timeout_*`, `nf_conntrack_udp_timeout*`). They are longer than RFC
    /// 5382 and RFC 4787 require.
    #[derive(Copy)]
    pub struct FlowTimeouts {
        /// TCP, after a SYN without a reply.
        #[serde(deserialize_with = "time::seconds")]
        tcp_syn: u32 = 60;
        /// TCP, after the connection is established, also if one side has closed it.
        #[serde(deserialize_with = "time::seconds")]
        tcp_established: u32 = 5 * 24 * 3600;
        /// TCP, after both sides have closed the connection, or after a FIN to a client that does not answer.
        #[serde(deserialize_with = "time::seconds")]
        tcp_fin: u32 = 120;
        /// TCP, after a reset.
        #[serde(deserialize_with = "time::seconds")]
        tcp_rst: u32 = 10;
        /// UDP, after a single packet.
        #[serde(deserialize_with = "time::seconds")]
        udp: u32 = 30;
        /// UDP, after several packets.
        #[serde(deserialize_with = "time::seconds")]
        udp_stream: u32 = 120;
    }
}
