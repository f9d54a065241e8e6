//! Takes the steps of Docker's containers, and gets from the managers and the kernel what each step needs.

use overlay_api::model::{NetworkId, ServiceDeclaration, ServiceOptions};
use overlay_api::{ApiError, ContainerStep, EndpointRow};
use overlay_core::cluster::intent::{Intent, IntentError};
use overlay_core::cluster::model::NetnsRef;
use overlay_core::containers::attach::Random;
use overlay_core::containers::life::{Need, StepInput};
use overlayd_kernel::netns;
use tracing::warn;

use super::attempts::{Attempts, interfaces_in};
use super::declared;
use super::endpoints::{check_service, row_of};
use crate::eventloop::{Request, StepOutcome, StepRequest};
use crate::localapi::{Context, consistency};
use crate::node::state::MemberHandle;

pub(crate) async fn take(context: Context, step: ContainerStep) -> Result<Option<EndpointRow>, ApiError> {
    let member = match (context.member(), &step) {
        (Ok(member), _) => member,
        (Err(error), ContainerStep::Offer(_) | ContainerStep::Admit(_) | ContainerStep::Join(_)) => {
            return Err(error);
        }
        // A node that is in no cluster has no endpoint that the step could change.
        (Err(_), _) => return Ok(None),
    };
    update_replica(&member, &step).await?;
    let netns = match &step {
        ContainerStep::Join(join) => netns::resolve(&join.netns)?,
        _ => NetnsRef::reservation(),
    };
    let mut input =
        StepInput { netns, service: None, random: Random { id: rand::random(), mac: rand::random() } };
    let mut attempts = Attempts::new(&context, &member);
    let attachment = loop {
        let ifnames = interfaces_in(&input.netns).await?;
        let exhausted = attempts.exhausted.clone();
        let request = Box::new(StepRequest { step: step.clone(), input: input.clone(), ifnames, exhausted });
        match context.ask(|reply| Request::Step(request, reply)).await? {
            StepOutcome::Done(attachment) => break attachment,
            StepOutcome::Retry(error) => attempts.pause(error).await?,
            StepOutcome::Needs(Need::Grant(command)) => attempts.get_grant(*command).await?,
            StepOutcome::Needs(Need::Service(declaration, wanted, network)) => {
                // That may take seconds, in which others must be able to ask for grants.
                attempts = Attempts::new(&context, &member);
                input.service = Some(provide(&context, &member, &declaration, &wanted, network).await);
            }
        }
    };
    match (input.service, step) {
        (Some(Err(error)), ContainerStep::Join(join)) => {
            warn!(container = join.container, %error, hint = error.hint, "the container starts without its service");
        }
        // The rest of the step is stored. The driver logs the error, or tries again.
        (Some(Err(error)), _) => return Err(error),
        _ => {}
    }
    // An endpoint whose network was removed has no row.
    Ok(attachment.and_then(|attachment| row_of(&context, &member, &attachment).ok()))
}

/// A user may have changed the intent on another node just now.
async fn update_replica(member: &MemberHandle, step: &ContainerStep) -> Result<(), ApiError> {
    match step {
        ContainerStep::Offer(offer) => {
            let is_allowed = |intent: &Intent| {
                let network = intent.networks.get(&offer.network);
                network
                    .map_or(Ok(()), |network| intent.check_in_network(member.node, network))
                    .map_err(IntentError::from)
            };
            consistency::find_local_first(member, is_allowed).await
        }
        // Without the managers, the ports are compared with the services that this node knows.
        ContainerStep::Admit(admit) if !admit.host_ports.is_empty() => {
            drop(consistency::sync_replica(member).await);
            Ok(())
        }
        _ => Ok(()),
    }
}

async fn provide(
    context: &Context,
    member: &MemberHandle,
    declaration: &ServiceDeclaration,
    wanted: &ServiceOptions,
    network: NetworkId,
) -> Result<Option<String>, ApiError> {
    let service = declared::provide(context, member, declaration, wanted, network).await?;
    if let Some(service) = &service {
        check_service(member, service).await?;
    }
    Ok(service)
}
