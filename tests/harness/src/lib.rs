//! The lab that tests run in: each machine is a network namespace with a real agent in it.
//!
//! [`Lab::run`] builds a lab, passes it to the test and removes it, also after a panic. If a run is killed, the next
//! run removes its leftovers. The harness uses `overlayctl`, the local API, signals and packets, as an operator does; only
//! [`Verified`] knows the inside of the agent. When a test fails, the harness saves logs, device states and captured packets.
//!
//! | module | contents |
//! |---|---|
//! | [`lab`] | [`Lab`]: the nodes, the underlay between them, and the endpoints |
//! | [`node`] | [`Node`]: one machine; starts and stops its agent and runs `overlayctl` |
//! | [`machine`] | [`Machine`]: a node with files and processes of its own, on which systemd and container runtimes run |
//! | [`netns`] | [`Netns`]: a network namespace, and running code and programs inside it |
//! | [`traffic`] | one-off transfers by ping, UDP and TCP that compare the received bytes |
//! | [`server`], [`client`] | a server that acts as a service's backend, and a client that checks its replies |
//! | [`conversations`] | many clients that send requests while a test causes a failure |
//! | [`dns`] | a DNS client |
//! | [`external`] | [`ExternalNetwork`]: a client outside of the cluster, behind a router |
//! | [`probe`] | continuous UDP and TCP traffic that counts losses while a test causes a failure |
//! | [`probe_mesh`] | [`ProbeMesh`]: probes between all pairs of a set of endpoints |
//! | [`Cable`] | a cable between two TAP or TUN devices, such as a VPN |
//! | [`Tunnel`] | WireGuard for the nodes of an encrypted cluster |
//! | [`ForeignProgram`] | another software's BPF program on a node |
//! | [`Home`] | a router with NAT, and hosts behind it |
//! | [`capture`] | packet captures by `tcpdump`, and a VXLAN parser |
//! | [`socket`] | binding to a port that was just closed, and receiving despite signals |
//! | [`release()`] | the programs of an earlier release |
//! | [`world`] | [`World`]: hosts and networks as people have them |
//! | [`Verified`] | BPF programs that one test passes on to a later one |
//! | [`is_unanswered`] | tells silence from an attempt that went wrong |
//! | [`wait`] | [`eventually`]: wait for a condition instead of a fixed time |

mod acme;
mod admission;
pub mod binaries;
mod cable;
pub mod capture;
pub mod client;
pub mod command;
pub mod conversations;
pub mod dns;
mod evidence;
pub mod external;
pub mod firewall;
pub mod firewalld;
pub mod fleet;
mod foreign_program;
mod goodput;
mod home;
mod ipsec;
mod kernel_release;
pub mod lab;
mod local_api;
pub mod machine;
pub mod netns;
mod netns_files;
pub mod node;
mod panics;
mod power;
pub mod probe;
pub mod probe_mesh;
mod release;
pub mod server;
pub mod socket;
mod sweep;
pub mod traffic;
mod tunnel;
mod unanswered;
mod underlay;
mod verified;
pub mod wait;
pub mod world;

pub use acme::Pebble;
pub use cable::Cable;
pub use capture::Capture;
pub use external::ExternalNetwork;
pub use foreign_program::ForeignProgram;
pub use goodput::goodput;
pub use home::{Home, move_behind_ipv6_router};
pub use lab::{Lab, LabEndpoint, Topology};
pub use machine::{Disk, Machine, System};
pub use netns::Netns;
pub use node::Node;
pub use probe_mesh::ProbeMesh;
pub use release::{LAST_RELEASE, release};
pub use server::EchoServer;
pub use sweep::sweep;
pub use tunnel::Tunnel;
pub use unanswered::{fails_with, is_unanswered};
pub use underlay::second_address;
pub use verified::{Verified, pinned_maps};
pub use wait::eventually;
pub use world::World;
