//! Services: who gets clients, on virtual addresses and published ports.

pub(crate) mod blips;
pub(crate) mod collisions;
pub(crate) mod commands;
mod dead_clients;
pub(crate) mod dead_udp;
mod declared;
pub(crate) mod flows;
pub(crate) mod full_table;
pub(crate) mod health;
pub(crate) mod holds;
mod ipv6_options;
#[cfg(feature = "long")]
pub(crate) mod long_busy;
#[cfg(feature = "long")]
mod long_outliers;
pub(crate) mod mesh;
pub(crate) mod outdated;
pub(crate) mod placement;
pub(crate) mod service_tables;
pub(crate) mod stats;
pub(crate) mod vip;
