//! The life of a Docker container in a network, as a state machine. This module changes nothing: the agent stores each
//! [`Transition`] in one write, so that a crash finds a step either done or not begun. Every step may be repeated.
//!
//! ```text
//!            Offer            Admit             Join, HandOver, Describe
//!  (none) ---------> Offered -------> Admitted -------------------------> Attached
//!    ^                ^   | Cancel       | Disconnect                        | Disconnect
//!    |  Forget  Offer |   v              |                                   |
//!    +-------------- Stopped <-----------+-----------------------------------+
//! ```
//!
//! | Docker's call | step | module |
//! |---|---|---|
//! | `RequestAddress` | `Offer`, or `Cancel` after a refusal | `start`, `vacated` |
//! | `CreateEndpoint` | `Admit`, or `Cancel` after a refusal | `start` |
//! | `Join` | `Join` | `join`, `interface` |
//! | `EndpointOperInfo` | `HandOver` | `run` |
//! | none: an event of the container | `Describe` | `run` |
//! | `DeleteEndpoint` | `Disconnect` | `run` |
//! | none: the container is gone | `Forget` | `run` |
//! | none: a spare was created | `Reserve`, which leads to `Stopped` | `start` |
//!
//! Docker 29 takes a container out of its network for good if `Join` fails, and the next start succeeds without the network.
//! So `Admit` refuses whatever `Join` would refuse. It can, because the same version is the first to tell the container's
//! name with `RequestAddress`.

mod error;
mod interface;
mod join;
mod run;
mod stage;
mod start;
#[cfg(test)]
mod tests;
mod vacated;

use std::time::Duration;

use overlay_api::model::{EndpointId, Labels, NetworkId, ServiceDeclaration, ServiceOptions};
use overlay_api::{ApiError, ContainerStep};

use super::attach::{AttachContext, Random};
use crate::cluster::intent::Command;
use crate::cluster::model::{Attachment, NetnsRef, Network};
use crate::cluster::shared::SharedMap;
use crate::services::{declared, outdated};

pub use error::StepError;
pub use interface::DEFAULT_IFNAME_PREFIX;
pub use run::is_abandoned;
pub use vacated::Vacated;

/// What the agent has found out for a step.
#[derive(Debug, Clone)]
pub struct StepInput {
    /// The network namespace that a `Join` names.
    pub netns: NetnsRef,
    /// The outcome of [`Need::Service`]: the service's name, if it is in the network.
    pub service: Option<Result<Option<String>, ApiError>>,
    /// Random bits for a new endpoint.
    pub random: Random,
}

/// How a step changes this node's endpoints.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Transition {
    /// The endpoints that go.
    pub removed: Vec<EndpointId>,
    /// The endpoints that are new or changed.
    pub stored: Vec<Attachment>,
    /// The endpoint that the driver gets as its answer.
    pub subject: Option<EndpointId>,
}

/// What the caller must get from the managers, before it calls [`decide`] again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Need {
    /// The grant for an address.
    Grant(Box<Command>),
    /// The service that the container's labels declare, with these options, for its endpoint in this network.
    Service(Box<ServiceDeclaration>, Box<ServiceOptions>, NetworkId),
}

/// Why a step makes no transition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Halt {
    /// The step can go on afterwards.
    Needs(Need),
    /// The step is refused.
    Refused(Box<StepError>),
}

impl<E: Into<StepError>> From<E> for Halt {
    fn from(error: E) -> Self {
        Self::Refused(Box::new(error.into()))
    }
}

/// Decides what a step changes.
///
/// # Errors
/// The step is refused, or needs something first.
pub fn decide(
    step: &ContainerStep,
    input: &StepInput,
    context: &AttachContext<'_>,
    vacated: &Vacated,
) -> Result<Transition, Halt> {
    let present = context.attachments.clone();
    let missing = context.missing.clone();
    let mut machine = Machine { before: *context, input, vacated, present, missing };
    let subject = match step {
        ContainerStep::Offer(offer) => Some(machine.offer(offer)?),
        ContainerStep::Admit(admit) => Some(machine.admit(admit)?),
        ContainerStep::Join(join) => Some(machine.join(join)?),
        ContainerStep::HandOver { connection } => machine.hand_over(connection),
        ContainerStep::Describe { connection, change, labels } => {
            machine.describe(connection, change, labels)?
        }
        ContainerStep::Disconnect { connection } => machine.disconnect(connection),
        ContainerStep::Cancel { network } => {
            machine.cancel(*network);
            None
        }
        ContainerStep::Forget { endpoints } => {
            machine.forget(endpoints);
            None
        }
        ContainerStep::Reserve { network, container } => Some(machine.set_aside(*network, container)?),
        _ => return Err(StepError::UnknownStep.into()),
    };
    Ok(machine.transition(subject))
}

/// A copy of this node's endpoints that one step works on.
#[derive(Clone)]
struct Machine<'a> {
    before: AttachContext<'a>,
    input: &'a StepInput,
    vacated: &'a Vacated,
    present: SharedMap<EndpointId, Attachment>,
    missing: SharedMap<EndpointId, Attachment>,
}

impl<'a> Machine<'a> {
    /// The context with the changes so far. The machine itself checks whether the node takes new endpoints.
    fn context(&self) -> AttachContext<'_> {
        AttachContext { attachments: &self.present, missing: &self.missing, comes_back: true, ..self.before }
    }

    const fn now(&self) -> Duration {
        self.before.now
    }

    fn network(&self, id: NetworkId) -> Result<&'a Network, Halt> {
        self.before.intent.networks.get(&id).ok_or_else(|| StepError::NetworkRemoved.into())
    }

    /// Adds or replaces an endpoint.
    fn store(&mut self, attachment: Attachment) -> EndpointId {
        let id = attachment.endpoint.id;
        self.present.remove(&id);
        self.missing.remove(&id);
        let place = if attachment.netns.is_reservation() { &mut self.missing } else { &mut self.present };
        place.insert(id, attachment);
        id
    }

    /// The outcome of providing the declared service, for an endpoint with these labels.
    fn service(
        &self,
        declaration: &ServiceDeclaration,
        labels: &Labels,
        network: NetworkId,
    ) -> Result<Result<Option<String>, ApiError>, Halt> {
        if outdated::mark_against(self.before.intent, self.before.me, labels).is_some()
            && let Some(service) = self.before.intent.service_named(&declaration.service)
        {
            return Ok(Ok(service.networks.contains(&network).then(|| service.name.to_string())));
        }
        let options = Box::new(declared::wanted_options(declaration, labels));
        let need = || Halt::Needs(Need::Service(Box::new(declaration.clone()), options, network));
        self.input.service.clone().ok_or_else(need)
    }

    fn transition(self, subject: Option<EndpointId>) -> Transition {
        let Self { before, present, missing, .. } = self;
        let changes =
            || present.changes_since(before.attachments).chain(missing.changes_since(before.missing));
        let is_gone = |id: &EndpointId| !present.contains_key(id) && !missing.contains_key(id);
        let removed = changes().map(|(id, ..)| *id).filter(is_gone).collect();
        let former = |id| before.attachments.get(&id).or_else(|| before.missing.get(&id));
        let stored = changes().filter_map(|(_, _, new)| new).filter(|it| former(it.endpoint.id) != Some(*it));
        Transition { removed, stored: stored.cloned().collect(), subject }
    }
}
