//! The request for an endpoint's packets.

use serde::{Deserialize, Serialize};

/// Captures what an endpoint sends and receives.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Capture {
    /// How many bytes of each packet are captured at most, up to 262144. Without a number, or with 0, that many are.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot_length: Option<u32>,
}

impl Capture {
    /// The largest `snapshot_length`. libpcap and Wireshark read no larger packets.
    pub const MAX_SNAPSHOT_LENGTH: u32 = 262_144;
}
