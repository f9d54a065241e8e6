//! The request for an endpoint's packets.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::http::routes;

routes! {
    /// Streams what an endpoint of this node sends and receives, as pcapng, until the client closes the connection.
    ///
    /// Packets that the client does not read in time are left out. Statistics blocks count them in `isb_osdrop`, and come at
    /// least every second. If the endpoint's interface goes, the stream ends with one that has `isb_endtime`.
    CAPTURE: POST "/v1/endpoints/{reference}/capture", takes Json<Capture>, gives Pcapng;
}

/// Captures what an endpoint sends and receives.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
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
