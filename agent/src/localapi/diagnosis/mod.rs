//! Requests that show what happens: status, findings, counters, flows and packets.

pub(crate) mod capture;
pub(crate) mod dashboard;
pub(crate) mod doctor;
pub(crate) mod events;
pub(crate) mod flows;
pub(crate) mod stats;
pub(crate) mod status;
