//! What is wrong in the cluster, and how well the nodes reach each other.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::UnconfirmedNode;
use crate::http::routes;
use crate::model::Severity;

routes! {
    /// Has all nodes examine themselves, and returns what is wrong in the cluster.
    DOCTOR: POST "/v1/doctor", takes Json<DoctorRequest>, gives Json<Diagnosis>;
    /// Tells how far the latest examination through this agent has come.
    DOCTOR_PROGRESS: GET "/v1/doctor/progress", gives Json<DoctorProgress>;
}

/// How far an examination of the cluster has come.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct DoctorProgress {
    /// The number of other nodes.
    pub nodes: usize,
    /// How many of them have answered.
    pub answered: usize,
}

/// Asks all nodes to examine themselves.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DoctorRequest {
    /// First makes the kernel hold what it should: on all nodes if this one is a manager, and otherwise on this one.
    pub repair: bool,
}

/// The result of an examination of the cluster. It is healthy if there are no findings and no unexamined nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Diagnosis {
    /// The faults, the worst first.
    pub findings: Vec<Finding>,
    /// The number of nodes that have examined themselves.
    pub examined: usize,
    /// The nodes that have not. What they have announced before counts, but they may have more faults.
    pub unexamined: Vec<UnconfirmedNode>,
    /// What was repaired, as texts for users.
    pub repaired: Vec<String>,
}

/// One fault, with its place, its effect and its fix. All texts may contain users' names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Finding {
    /// The kind of fault, such as `data_port_blocked`. Programs may rely on it; later versions add kinds.
    pub kind: String,
    /// How bad it is.
    pub severity: Severity,
    /// Where it is.
    pub place: Place,
    /// What is wrong, in one sentence that also names the place.
    pub summary: String,
    /// What was observed.
    pub evidence: Vec<String>,
    /// For how many seconds it has been so, at least. Nothing if that is not known.
    pub seconds: Option<u32>,
    /// Who suffers from it.
    pub affected: String,
    /// What to do.
    pub hint: String,
}

/// Where a fault is.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Place {
    /// The host names of the nodes at which the cause is. None if it is in the cluster's settings.
    pub nodes: Vec<String>,
    /// The network's name.
    pub network: Option<String>,
    /// The service's name.
    pub service: Option<String>,
    /// The endpoints' names.
    pub endpoints: Vec<String>,
}

/// What one node has measured on its path to another one, with echo requests to the data port.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PathRow {
    /// The host name of the node that sends the requests.
    pub from: String,
    /// The host name of the node that replies.
    pub to: String,
    /// Whether replies arrive. Here and below: nothing if it is not known.
    pub answers: Option<bool>,
    /// The latest round trip in microseconds.
    pub round_trip_us: Option<u32>,
    /// The share of the recent requests that got no reply, from 0 to 1.
    pub loss: Option<f32>,
    /// The largest IP packet that arrives, in bytes.
    pub mtu: Option<u16>,
}
