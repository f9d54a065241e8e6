//! Services: who gets clients, on virtual addresses and published ports.

pub(crate) mod blips;
pub(crate) mod commands;
pub(crate) mod flows;
pub(crate) mod health;
pub(crate) mod holds;
pub(crate) mod mesh;
pub(crate) mod outdated;
pub(crate) mod placement;
pub(crate) mod service_tables;
pub(crate) mod stats;
pub(crate) mod vip;
