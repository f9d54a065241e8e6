//! Tests that run real agents in network namespaces, control them with `overlayctl`, and send real packets.
#![cfg(test)]

mod addresses;
mod bans;
mod cluster;
mod containers;
mod datapath;
mod diagnosis;
mod dual_stack;
#[cfg(any(feature = "runtimes", feature = "kernels"))]
mod first_hour;
mod hints;
mod hostile;
mod lab;
mod localapi;
#[cfg(feature = "long")]
mod long;
mod multicast;
mod policies;
mod runtimes;
mod scripts;
mod services;
mod steps;
mod worlds;
