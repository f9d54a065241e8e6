//! The agent's own process: its timers, its memory, its supervisor, and the programs that it starts.

pub mod alarm;
pub mod descriptors;
pub mod fd_store;
pub mod heap;
pub mod host_names;
pub(crate) mod host_program;
pub mod host_shutdown;
pub mod others;
pub mod socket_peer;
pub mod tasks;
pub mod user_names;
pub mod watchdog;
