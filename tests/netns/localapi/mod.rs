//! The local API and the command line: access, errors, and what earlier releases offered.

pub(crate) mod access;
mod audit;
mod empty;
pub(crate) mod errors;
pub(crate) mod former_api;
pub(crate) mod invalid_input;
mod lists;
mod proxy;
pub(crate) mod running;
mod sizes;
mod spellings;
mod ssh;
