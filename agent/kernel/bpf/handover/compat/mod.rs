//! The maps of the builds of 0.1.0, for an upgrade from them and for the way back.

pub(super) mod hash_map;
pub(super) mod releases;
