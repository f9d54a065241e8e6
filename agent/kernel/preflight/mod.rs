//! Checks for problems that keep the agent from working, before the agent changes anything. Each problem has a cause
//! and a hint.
//!
//! The checks change nothing. Devices and maps that an earlier run of the agent left are not problems.

mod features;
mod machine;

use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use overlay_api::model::Protocol;
use overlay_api::text::Hinted;
use overlay_core::config::Config;

use super::netlink::{Device, Netlink};
use super::ports::{self, PortHolder};

/// How long a port may stay in use after its agent was killed: a child that it was starting has a copy of each socket.
const RELEASE_TIME: Duration = Duration::from_secs(1);

/// Finds all problems for an agent with this configuration. It must run before the agent binds any port.
pub async fn check(config: &Config) -> Vec<Hinted> {
    if check_once(config).await.is_empty() {
        return Vec::new();
    }
    tokio::time::sleep(RELEASE_TIME).await;
    check_once(config).await
}

async fn check_once(config: &Config) -> Vec<Hinted> {
    let mut problems = machine::check();
    let devices = match Netlink::open() {
        Ok(netlink) => {
            if !netlink.supports_vxlan().await {
                problems.push(machine::vxlan_missing());
            }
            netlink.devices().await
        }
        Err(error) => Err(error),
    };
    match devices {
        Ok(devices) => problems.extend(conflicts(config, &devices)),
        Err(error) => problems.push(Hinted::new(
            format!("{error:#}"),
            "the agent needs netlink: check whether a seccomp profile or a sandbox blocks it",
        )),
    }
    problems
}

/// Finds another running agent, or devices and processes that use this agent's names and ports. If another agent runs,
/// only that is reported, because the devices and ports are its own.
fn conflicts(config: &Config, devices: &[Device]) -> Vec<Hinted> {
    if let Some(problem) = other_agent(&config.socket) {
        return vec![problem];
    }
    let mut problems: Vec<Hinted> = devices
        .iter()
        .filter_map(|device| match &device.name {
            name if *name == config.vxlan_device => device.overlay_vxlan_port().err(),
            name if *name == config.gateway_device => device.check_gateway().err(),
            _ => None,
        })
        .collect();
    problems.extend(check_data_port(config, devices));
    problems.extend(check_port(Protocol::Udp, "gossip_port", config.gossip_port));
    problems.extend(check_port(Protocol::Tcp, "gossip_port", config.gossip_port));
    problems.extend(check_port(Protocol::Tcp, "api_port", config.api_port));
    problems
}

fn other_agent(socket: &Path) -> Option<Hinted> {
    let stream = UnixStream::connect(socket).ok()?;
    let process = getsockopt(&stream, PeerCredentials).map_or(0, |peer| peer.pid());
    Some(Hinted::new(
        format!(
            "another overlayd is running: {} answers on {}",
            ports::describe_process(process),
            socket.display()
        ),
        "stop that one, or give this one a socket, a state_dir, ports and device names of its own",
    ))
}

/// Checks the data port, which a device or a process may use. If Overlay's own device is up, it is the user of the
/// port.
fn check_data_port(config: &Config, devices: &[Device]) -> Option<Hinted> {
    let port = config.data_port;
    let mut on_port = devices.iter().filter(|device| device.vxlan.is_some_and(|vxlan| vxlan.port == port));
    let is_ours = |device: &Device| device.name == config.vxlan_device && device.overlay_vxlan_port().is_ok();
    if on_port.clone().any(|device| device.up && is_ours(device)) {
        return None;
    }
    if let Some(other) = on_port.find(|device| device.name != config.vxlan_device) {
        return Some(Hinted::new(
            format!("UDP port {port} is in use by another VXLAN device, {}", other.name),
            "set data_port to another port, the same on every node; or remove the device, unless a pod network such as Calico needs it",
        ));
    }
    let (holder, hint) = match ports::find_holder(Protocol::Udp, port)? {
        PortHolder::Process(process) => (ports::describe_process(process), how_to_stop(process)),
        PortHolder::Unknown => ("a tunnel in another network namespace".to_owned(), LEAVE_SWARM),
    };
    Some(Hinted::new(
        format!("UDP port {port} is in use by {holder}"),
        format!("{hint}, or set data_port to another port, the same on every node"),
    ))
}

/// Checks a port for a process that uses it. `key` is the port's name in the configuration.
fn check_port(protocol: Protocol, key: &str, port: u16) -> Option<Hinted> {
    let (holder, hint) = match ports::find_holder(protocol, port)? {
        PortHolder::Process(process) => (ports::describe_process(process), how_to_stop(process)),
        PortHolder::Unknown => {
            ("a process outside this container".to_owned(), "`ss -lnp` outside names it: stop it")
        }
    };
    Some(Hinted::new(
        format!("{} port {port} is in use by {holder}", protocol.upper()),
        format!("{hint}, or set {key}"),
    ))
}

/// The hint to leave a swarm. Without --force, Docker refuses on a manager, and explains what the swarm would lose.
const LEAVE_SWARM: &str =
    "if this host is in a Docker swarm that no longer needs it, run `docker swarm leave`";

/// Docker uses the ports of Overlay only while the host is in a swarm.
fn how_to_stop(process: i32) -> &'static str {
    match ports::program_of(process).as_deref() {
        Some("dockerd") => LEAVE_SWARM,
        Some("speaker") => "give MetalLB's memberlist another port",
        _ => "stop it",
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, UdpSocket};
    use std::os::fd::AsRawFd as _;
    use std::os::unix::net::UnixListener;

    use nix::sys::socket::{Shutdown, shutdown};
    use overlay_core::datapath::reconcile::links::{LinkAction, Vxlan};

    use super::*;
    use crate::testing::{in_own_netns, ip};

    /// The conflicts with other agents, devices and processes.
    async fn conflict_causes(config: &Config) -> Vec<String> {
        let devices = Netlink::open().unwrap().devices().await.unwrap();
        conflicts(config, &devices).into_iter().map(|problem| problem.cause).collect()
    }

    fn config() -> Config {
        Config { socket: "/no/such/overlayd.sock".into(), ..Config::default() }
    }

    #[test]
    #[ignore = "needs root"]
    fn devices_of_an_earlier_run_are_no_problem() {
        in_own_netns(async || {
            assert_eq!(check(&config()).await, []);
            let vxlan = Vxlan { name: "overlay0".into(), port: 4789, up: true };
            Netlink::open().unwrap().apply(&LinkAction::CreateVxlan(vxlan)).await.unwrap();
            assert_eq!(check(&config()).await, []);
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn the_process_that_uses_a_port_is_named() {
        in_own_netns(async || {
            let _data = UdpSocket::bind("127.0.0.1:4789").unwrap();
            let _gossip = UdpSocket::bind("[::]:7946").unwrap();
            let _gossip_tcp = TcpListener::bind("[::1]:7946").unwrap();
            let _api = TcpListener::bind("0.0.0.0:2377").unwrap();
            let me = ports::describe_process(std::process::id().try_into().unwrap());
            assert!(me.contains("overlayd"), "{me}");
            let expected: Vec<String> = ["UDP port 4789", "UDP port 7946", "TCP port 7946", "TCP port 2377"]
                .map(|port| format!("{port} is in use by {me}"))
                .into();
            // A child of another test has the sockets too, until it runs its program.
            let mut causes = conflict_causes(&config()).await;
            if causes != expected {
                causes = conflict_causes(&config()).await;
            }
            assert_eq!(causes, expected);
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn another_vxlan_device_on_the_data_port_is_named_up_or_down() {
        in_own_netns(async || {
            ip("link add vx7 type vxlan id 7 dstport 4789");
            let expected = ["UDP port 4789 is in use by another VXLAN device, vx7"];
            assert_eq!(conflict_causes(&config()).await, expected);
            ip("link set vx7 up");
            assert_eq!(conflict_causes(&config()).await, expected);
            ip("link set vx7 down");
            assert_eq!(conflict_causes(&Config { data_port: 4790, ..config() }).await, Vec::<String>::new());
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_tunnel_in_another_namespace_is_reported_as_such() {
        in_own_netns(async || {
            let hidden = crate::testing::Netns::new();
            // The device's socket stays in this namespace, as with Docker Swarm's devices.
            ip("link add vx7 type vxlan id 7 dstport 4789");
            let path = hidden.reference().path;
            let thread = path.to_str().unwrap().split('/').nth(4).unwrap().to_owned();
            ip(&format!("link set vx7 netns {thread}"));
            hidden.ip("link set vx7 up").await;
            let [problem] = conflict_causes(&config()).await.try_into().unwrap();
            assert!(problem.starts_with("UDP port 4789 is in use by a tunnel in another"), "{problem}");
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_foreign_device_with_the_vxlan_devices_name_is_a_problem() {
        in_own_netns(async || {
            ip("link add overlay0 type bridge");
            let [problem] = conflict_causes(&config()).await.try_into().unwrap();
            assert!(problem.starts_with("overlay0 exists"), "{problem}");
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn only_the_other_agent_is_reported_if_one_is_running() {
        in_own_netns(async || {
            let folder = tempfile::tempdir().unwrap();
            let config = Config { socket: folder.path().join("overlayd.sock"), ..config() };
            let listener = UnixListener::bind(&config.socket).unwrap();
            let _api = TcpListener::bind("0.0.0.0:2377").unwrap();
            let [problem] = conflict_causes(&config).await.try_into().unwrap();
            assert!(problem.contains(&format!("process {}", std::process::id())), "{problem}");
            // A socket without a listener was left by an agent that was killed. A child that another test starts at this moment
            // may have a copy of the listener.
            shutdown(listener.as_raw_fd(), Shutdown::Both).unwrap();
            drop(listener);
            let [problem] = conflict_causes(&config).await.try_into().unwrap();
            assert!(problem.starts_with("TCP port 2377"), "{problem}");
        });
    }
}
