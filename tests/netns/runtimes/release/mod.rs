//! The ways to the programs: the page that `make release` fills, and the build in a clone.

#[cfg(feature = "runtimes")]
mod docker;
mod fetching;
pub(crate) mod page;
