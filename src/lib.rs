//! The pure core of Overlay. It computes what the network should look like, and changes nothing itself.
//!
//! No module here uses the clock, the kernel, sockets or the layout of BPF maps. Time and randomness come in as
//! arguments, and decisions go out as values. The agent (`overlayd`) carries them out.
//!
//! | module | content |
//! |---|---|
//! | [`model`] | networks, endpoints, services and nodes; an invalid value can't be built |
//! | [`config`] | the agent's configuration: keys, defaults and validation |
//! | [`api`] | the JSON API between the agent and its clients, `overlayctl` and plugins |
//! | [`codec`] | the encoding of what nodes store and send to each other |
//! | [`intent`] | the state that users asked for: commands, `apply()`, address allocation |
//! | [`attach`] | attaching an endpoint: all checks, and the choice of values that the user left out |
//! | [`address`] | whether a host is its node, a clone, or has a new address |
//! | [`backends`] | a container as one backend: its primary endpoint, and the ports that it is fit for |
//! | [`dashboard`] | the history of traffic, and the sums over all nodes that the dashboard shows |
//! | [`declared`] | services that the labels of containers declare |
//! | [`docker_api`] | the containers of all nodes, as Docker's API shows them to proxies |
//! | [`doctor`] | what is wrong in a cluster: findings, from what the nodes observe |
//! | [`error`] | the error that a user sees |
//! | [`events`] | drops, flows, DNS queries and changes of the cluster, with names |
//! | [`facts`] | what each node announces about itself, its encoding and its merge rule |
//! | [`firewall`] | what the host's firewall does to endpoints' packets, and where the agent's rules belong |
//! | [`flows`] | the entries of a node's flow table: their backends, and filters |
//! | [`health`] | whether a backend is able to serve clients |
//! | [`hex`] | hexadecimal text |
//! | [`lb`] | load balancing: Maglev tables, and the allocation of slots and regions in the BPF arrays |
//! | [`manifest`] | files that describe networks and services: reading, planning the changes, export |
//! | [`names`] | what the names that containers look up lead to |
//! | [`preference`] | which backends a node prefers: its own, or the nearest |
//! | [`reachability`] | whether VXLAN packets reach the other nodes |
//! | [`reconcile`] | the desired state of the kernel, and the steps from the observed state to it |
//! | [`redact`] | what an archive for a bug report must not have |
//! | [`removal`] | whether a network may be removed |
//! | [`stack`] | the conversion of Swarm's stack files into Compose files |
//! | [`trace`] | the way of one packet, and why it ends where it does |
//! | [`traffic`] | the traffic counters of services |
//! | [`tunnel`] | the WireGuard device of an encrypted cluster: its peers, and where they are |
//! | [`yaml`] | YAML for stack files and manifests, and its limits |
#![forbid(unsafe_code)]

pub mod address;
pub mod api;
pub mod attach;
pub mod backends;
pub mod codec;
pub mod config;
pub mod dashboard;
pub mod declared;
pub mod docker_api;
pub mod doctor;
pub mod error;
pub mod events;
pub mod facts;
pub mod firewall;
pub mod flows;
pub mod health;
pub mod hex;
pub mod intent;
pub mod lb;
pub mod manifest;
pub mod model;
pub mod names;
pub mod preference;
pub mod reachability;
pub mod reconcile;
pub mod redact;
pub mod removal;
pub mod stack;
pub mod trace;
pub mod traffic;
pub mod tunnel;
pub mod yaml;

#[cfg(test)]
mod fixtures;
