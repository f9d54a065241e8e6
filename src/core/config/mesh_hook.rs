//! The values of the setting `mesh_hook`.

use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The hook at which the routing mesh runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum MeshHook {
    /// XDP on network cards that are known to work well with it, from the next boot or drain on; otherwise tc.
    #[default]
    Auto,
    /// XDP in the device's driver.
    Xdp,
    /// tc, which every device supports.
    Tc,
}

impl FromStr for MeshHook {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "auto" => Ok(Self::Auto),
            "xdp" => Ok(Self::Xdp),
            "tc" => Ok(Self::Tc),
            _ => Err("a hook is one of auto, xdp, tc".to_owned()),
        }
    }
}
