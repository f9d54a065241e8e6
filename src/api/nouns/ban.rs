//! Requests and responses about bans.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::http::routes;
use crate::model::{Ban, Name, Seconds};

routes! {
    /// Lists the bans that have not ended.
    LIST_BANS: GET "/v1/bans", gives Json<Vec<Ban>>;
    /// Bans addresses or subnets: all of them, or none. Workers may ask, too.
    ADD_BANS: POST "/v1/bans", takes Json<BanAdd>, gives Json<BanChange>;
    /// Ends the bans of an address or a subnet, or a list.
    REMOVE_BANS: POST "/v1/bans/remove", takes Json<BanRemove>, gives Json<BanChange>;
    /// Creates or replaces a list of banned prefixes, and waits until the nodes have it.
    IMPORT_BANS: POST "/v1/ban-lists/{reference}", takes Json<BanImport>, gives Json<BanChange>, takes_file;
}

/// Bans clients.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct BanAdd {
    /// Addresses and subnets.
    pub clients: Vec<String>,
    /// The services, by name or id. The default is all, or on a worker those that have a backend there.
    pub services: Vec<String>,
    /// How long the bans last. The default is no end, or on a worker 30 days.
    pub duration: Option<Seconds>,
    /// Who bans. The default is the user who has sent the request.
    pub author: Option<Name>,
    /// Also bans an address that stands for a node, or for all clients of a proxy.
    pub force: bool,
}

/// Ends bans.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct BanRemove {
    /// An address or a subnet as it was banned, or the name of a list.
    pub target: String,
    /// Further ones. The bans of all end, or none does.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub more_targets: Vec<String>,
    /// Ends only the bans that this author has made on this node. It is no error then if there is none.
    pub author: Option<Name>,
}

impl BanRemove {
    /// All addresses, subnets and names.
    pub fn targets(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.target).chain(&self.more_targets)
    }
}

/// The content of a list of banned prefixes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct BanImport {
    /// The file, with one address, subnet or range on each line.
    pub text: String,
    /// The services, by name or id. The default is all.
    pub services: Vec<String>,
}

/// What a request has changed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct BanChange {
    /// The bans that it has made or ended.
    pub bans: Vec<Ban>,
    /// What differs from the request, and which nodes lack the change.
    pub warnings: Vec<String>,
}
