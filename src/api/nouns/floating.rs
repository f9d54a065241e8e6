//! Requests and responses about floating addresses.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::http::routes;
use crate::model::{FloatingAddress, MoveReason};

routes! {
    /// Lists the floating addresses.
    LIST_FLOATING: GET "/v1/floating-addresses", gives Json<Vec<FloatingRow>>;
    /// Creates a floating address. It is no error if it exists exactly like this.
    CREATE_FLOATING: POST "/v1/floating-addresses", takes Json<FloatingAddress>, gives Json<FloatingRow>;
    /// Returns a floating address.
    INSPECT_FLOATING: GET "/v1/floating-addresses/{reference}", gives Json<FloatingRow>;
    /// Removes a floating address.
    REMOVE_FLOATING: DELETE "/v1/floating-addresses/{reference}", gives Json<FloatingRow>;
}

/// A floating address, and where it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct FloatingRow {
    /// The address.
    #[serde(flatten)]
    pub address: FloatingAddress,
    /// The host names of the nodes that announce it: one, or with BGP several.
    pub nodes: Vec<String>,
    /// Why it has last moved.
    pub reason: Option<MoveReason>,
    /// When that was, in seconds since the Unix epoch.
    pub moved_at: Option<u64>,
    /// Why nodes that meet its constraints cannot announce it, by their host names.
    pub obstacles: BTreeMap<String, String>,
    /// The MAC address of another machine that answers for it.
    pub rival: Option<String>,
}

impl From<FloatingAddress> for FloatingRow {
    fn from(address: FloatingAddress) -> Self {
        Self {
            address,
            nodes: Vec::new(),
            reason: None,
            moved_at: None,
            obstacles: BTreeMap::new(),
            rival: None,
        }
    }
}
