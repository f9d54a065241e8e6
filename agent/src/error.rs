//! Errors that people read: how the agent prints the error that ends it, and the errors that several requests of the
//! local API share.

use overlay_api::model::{EndpointId, Seconds};
use overlay_api::text::{for_terminal, split_chain};
use overlay_api::{ApiError, ErrorCode};
use overlay_core::cluster::intent::Intent;
use overlay_core::config::ConfigError;
use overlayd_cluster::store::StoreError;
use overlayd_kernel::clock;

/// Prints `error:` with the whole chain of causes, and `hint:` if an error in the chain has one.
pub fn print(error: &anyhow::Error) {
    let (cause, hint) = cause_and_hint(error);
    eprintln!("error: {}", for_terminal(&cause));
    if let Some(hint) = hint {
        eprintln!("hint: {hint}");
    }
}

fn cause_and_hint(error: &anyhow::Error) -> (String, Option<String>) {
    split_chain(error.as_ref(), |link| {
        let api = link.downcast_ref::<ApiError>().and_then(|error| error.hint.clone());
        let config = link.downcast_ref::<ConfigError>().map(ConfigError::hint);
        let store = link.downcast_ref::<StoreError>().map(|error| error.hint().to_owned());
        api.or(config).or(store)
    })
}

/// The node is not a member of a cluster.
pub fn not_member() -> ApiError {
    ApiError::new(ErrorCode::Conflict, "this node is in no cluster")
        .hint("make one with `overlayctl cluster init`, or join one with `overlayctl cluster join`")
}

/// The node is already a member of the cluster that `intent` describes.
pub fn already_member(intent: &Intent) -> ApiError {
    let age =
        intent.cluster.as_ref().map_or(0, |cluster| clock::unix_seconds().saturating_sub(cluster.epoch));
    let (age, nodes) = (Seconds(age.try_into().unwrap_or(u32::MAX)), intent.nodes.len());
    let text = format!(
        "this node is already in a cluster, which began {age} ago and has {nodes} {}; managers: {}",
        if nodes == 1 { "node" } else { "nodes" },
        intent.describe_managers()
    );
    ApiError::new(ErrorCode::Conflict, text).hint(
        "`overlayctl status` shows its state; to add another node, run `overlayctl cluster join-token worker` on a \
         manager, and on the other node the command that it prints",
    )
}

/// The endpoint is on another node.
pub fn not_local(id: EndpointId) -> ApiError {
    ApiError::new(ErrorCode::NotFound, format!("endpoint {} is not on this node", id.short()))
        .hint("detach it on its own node; `overlayctl endpoint ls` names it")
}

/// The kernel refused a step of attaching an endpoint.
pub fn attach_failed(cause: &str) -> ApiError {
    ApiError::new(ErrorCode::Internal, format!("the endpoint could not be attached: {cause}"))
        .hint("nothing was left behind; see the agent's log for the step that failed")
}

/// The agent itself failed.
pub fn internal(error: impl Into<anyhow::Error>) -> ApiError {
    ApiError::new(ErrorCode::Internal, format!("{:#}", error.into())).hint("see the agent's log")
}

#[cfg(test)]
mod tests {
    use overlay_api::text::Hinted;

    use super::*;

    #[test]
    fn a_hint_in_the_middle_of_a_chain_comes_last() {
        let error = anyhow::anyhow!("no permission")
            .context(Hinted::new("mounting", "give it CAP_SYS_ADMIN"))
            .context("starting");
        let expected =
            ("starting: mounting: no permission".to_owned(), Some("give it CAP_SYS_ADMIN".to_owned()));
        assert_eq!(cause_and_hint(&error), expected);
    }
}
