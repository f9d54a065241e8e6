//! Addresses, and the numbers and names of devices.

pub(crate) mod host_address;
pub(crate) mod ifname;
pub(crate) mod mac;
pub(crate) mod prefix;
pub(crate) mod reserved_address;
pub(crate) mod subnet;
pub(crate) mod vni;
