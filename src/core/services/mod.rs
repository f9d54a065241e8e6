//! Which services there are, and which of their backends get clients.
//!
//! | module | content |
//! |---|---|
//! | [`declared`] | services that the labels of containers declare |
//! | [`backends`] | a container as one backend: its primary endpoint, and the ports that it is fit for |
//! | [`health`] | whether a backend is able to serve clients |
//! | [`families`] | published ports that are open only for IPv4, or only for IPv6 |
//! | [`host_ports`] | which nodes serve the ports with `mode=host` |
//! | [`stand_in`] | a service that hides the replacement of containers from those who know them by an alias |
//! | [`outdated`] | containers of an earlier release, which get clients only if no current one serves |
//! | [`outliers`] | which backends are out on a suspicion, and the limit on their number |
//! | [`weights`] | a backend's share of new clients |
//! | [`status`] | whether a backend gets clients, from all of the above |
//! | [`preference`] | which backends a node prefers: its own, or the nearest |
//! | [`lb`] | load balancing: Maglev tables, and the allocation of slots and regions in the BPF arrays |
//! | [`manifest`] | files that describe networks and services: reading, planning the changes, export |
//! | [`yaml`] | YAML for stack files and manifests, and its limits |

pub mod backends;
pub mod declared;
pub mod families;
pub mod health;
pub mod host_ports;
pub mod lb;
pub mod manifest;
pub mod outdated;
pub mod outliers;
pub mod preference;
pub mod stand_in;
pub mod status;
pub mod weights;
pub mod yaml;
