//! What becomes of attempts to open a TCP connection, as one node's data path has seen them.
//!
//! | module | does |
//! |---|---|
//! | `ledger` | takes the readings, and keeps the figures and the record of each target |
//! | `clients` | tells real clients from SYNs with forged sources |
//! | `failures` | decides when a target keeps failing, and when it has recovered |
//! | `held` | finds the attempts that a hold has left unanswered |
//! | `ejection` | finds the backends that fail while their siblings serve, and ejects them for a while |
//! | `streaks` | finds the endpoints whose packets keep being dropped |
//! | `admissions` | remembers whether the clients of a published service get in |
//! | `outsiders` | finds the clients outside that have an address of a network |
//!
//! All times count from the host's boot.

mod admissions;
mod clients;
mod ejection;
mod failures;
mod held;
mod ledger;
mod outsiders;
mod streaks;
#[cfg(test)]
mod tests;

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use overlay_api::model::{EndpointId, ServiceId};

pub use self::admissions::{Admission, AdmissionLog, Admissions};
pub use self::clients::publisher;
pub use self::ejection::{Detector, DetectorInput, Verdicts};
pub use self::failures::FailureWindow;
pub use self::held::HeldServers;
pub use self::ledger::{FailingTarget, Ledger};
pub use self::outsiders::Outsiders;
pub use self::streaks::Streaks;

/// The direction of an attempt at the place where it is seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Way {
    /// It enters an endpoint, from another one.
    Served,
    /// It enters an endpoint, from a client of a published port or from the host.
    Published,
    /// It leaves an endpoint, for another one or for a virtual address.
    Inside,
    /// It leaves an endpoint, for the host or the outside.
    Outside,
    /// It arrives at a published port.
    Ingress,
}

/// The place of an attempt, as the data path knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AttemptLocation {
    /// The endpoint with this VNI and MAC address.
    Endpoint(u32, [u8; 6]),
    /// This published port.
    Port(u16),
}

/// The endpoint or service for which attempts are counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// An endpoint on this node, as client or as server.
    Endpoint(EndpointId),
    /// A service whose published port this node is asked for.
    Service(ServiceId),
}

/// The destination of a subject's attempts, or the port on which it serves them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    /// The direction of the attempts.
    pub way: Way,
    /// The server's address, if the subject is the client.
    pub address: Option<IpAddr>,
    /// The server's port.
    pub port: u16,
}

/// How an attempt has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AttemptOutcome {
    /// It was accepted.
    Answered,
    /// It was reset.
    Refused,
    /// Nothing came back.
    Unanswered,
    /// The answer has entered the client's namespace, and the client has asked again.
    Ignored,
}

/// One attempt to open a TCP connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Attempt {
    /// Where it was seen.
    pub location: AttemptLocation,
    /// The direction.
    pub way: Way,
    /// The client.
    pub client: IpAddr,
    /// The address and port to which the client has sent its SYN.
    pub server: SocketAddr,
    /// The backend that this node has selected.
    pub backend: Option<EndpointId>,
    /// How it has ended.
    pub outcome: AttemptOutcome,
    /// Whether the client has repeated its SYN.
    pub is_repeated: bool,
    /// Whether the SYN is unlike those of operating systems.
    pub is_crafted: bool,
    /// When it has ended.
    pub at: Duration,
}

/// An attempt of a real client that has entered an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sample {
    /// The endpoint.
    pub endpoint: EndpointId,
    /// The attempt.
    pub attempt: Attempt,
    /// The number of attempts that it stands for.
    pub weight: u64,
}

/// The attempts at one spot that got an answer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Answers {
    /// The number of accepted attempts.
    pub answered: u64,
    /// The total time of the accepted attempts, in microseconds.
    pub micros: u64,
    /// The number of attempts that were reset.
    pub refused: u64,
}

/// The attempts and drops that the data path has recorded since the last reading.
#[derive(Debug, Clone, Default)]
pub struct Reading {
    /// The attempts that have ended, the earliest first. Of those with an answer, it may be only a sample.
    pub attempts: Vec<Attempt>,
    /// The totals of all attempts with an answer.
    pub answers: Vec<(AttemptLocation, Way, Answers)>,
    /// The dropped packets of endpoints, by reason.
    pub drops: Vec<(AttemptLocation, &'static str, u64)>,
}

impl Way {
    /// Whether the subject is the server.
    pub const fn is_served(self) -> bool {
        matches!(self, Self::Served | Self::Published)
    }

    /// Whether the subject is the client.
    pub const fn is_of_client(self) -> bool {
        matches!(self, Self::Inside | Self::Outside)
    }
}

impl Attempt {
    const fn target(&self) -> Target {
        let address = if self.way.is_of_client() { Some(self.server.ip()) } else { None };
        Target { way: self.way, address, port: self.server.port() }
    }

    /// Whether the client has had its answer at once.
    fn is_good(&self) -> bool {
        self.outcome == AttemptOutcome::Answered && !self.is_repeated
    }

    /// Whether nothing shows that anybody has waited for the answer.
    fn is_abandoned(&self) -> bool {
        self.way == Way::Ingress
            && self.outcome == AttemptOutcome::Unanswered
            && (!self.is_repeated || self.is_crafted)
    }
}
