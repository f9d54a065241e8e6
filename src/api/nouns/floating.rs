//! Requests and responses about floating addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::http::routes;
use crate::model::{Announcement, Constraint, FloatingAddress, Labels, MoveReason};

routes! {
    /// Lists the floating IPs.
    LIST_FLOATING: GET "/v1/floating-addresses", gives Json<Vec<FloatingRow>>;
    /// Creates a floating IP. It is no error if it exists exactly like this.
    CREATE_FLOATING: POST "/v1/floating-addresses", takes Json<FloatingAddress>, gives Json<FloatingRow>;
    /// Returns a floating IP.
    INSPECT_FLOATING: GET "/v1/floating-addresses/{reference}", gives Json<FloatingRow>;
    /// Changes a floating IP.
    UPDATE_FLOATING: POST "/v1/floating-addresses/{reference}", takes Json<FloatingUpdate>, gives Json<FloatingRow>;
    /// Moves a floating IP to a node, and waits until that node announces it. Workers may ask, too.
    MOVE_FLOATING: POST "/v1/floating-addresses/{reference}/move", takes Json<FloatingMove>, gives Json<FloatingRow>;
    /// Removes a floating IP.
    REMOVE_FLOATING: DELETE "/v1/floating-addresses/{reference}", gives Json<FloatingRow>;
}

/// A floating IP, and where it is.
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
    /// Why nodes that meet its constraints cannot announce it, or could not do all that its holder does, by their host names.
    pub obstacles: BTreeMap<String, String>,
    /// The MAC address of another machine that answers for it.
    pub rival: Option<String>,
    /// What is wrong with it, or would be if its node failed, one line each.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// Whether a drained node still announces it, although another node should take it.
    #[serde(default)]
    pub is_leaving: bool,
    /// The host names of the nodes of which most must confirm the failure of its holder.
    #[serde(default)]
    pub witnesses: Vec<String>,
}

/// Changes a floating IP. Removals come before additions, and fields that are left out do not change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct FloatingUpdate {
    /// The IP addresses to remove.
    pub ips_rm: BTreeSet<IpAddr>,
    /// The IP addresses to add.
    pub ips_add: BTreeSet<IpAddr>,
    /// How the network learns where it is.
    pub announce: Option<Announcement>,
    /// The constraints to remove.
    pub constraints_rm: Vec<Constraint>,
    /// The constraints to add.
    pub constraints_add: Vec<Constraint>,
    /// The keys of the labels to remove.
    pub labels_rm: Vec<String>,
    /// The labels to set.
    pub labels_add: Labels,
}

/// Asks to move a floating IP.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct FloatingMove {
    /// The node: a host name, an id, an id prefix, or `self`.
    pub node: String,
}

impl FloatingMove {
    /// Makes one.
    pub fn to(node: impl Into<String>) -> Self {
        Self { node: node.into() }
    }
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
            warnings: Vec::new(),
            is_leaving: false,
            witnesses: Vec::new(),
        }
    }
}
