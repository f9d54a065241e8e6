//! Reads what earlier releases have stored. These one-way steps stay in every later release.

pub mod leases;
pub mod options;
