//! Starts containers whose restart has failed because the agent or this driver was away. Docker does not try again.
//!
//! Docker 29 forgets a container's network if `Join` fails (`connectToNetwork` in `daemon/container_operations.go`). Such a
//! container would start without that network, so it must stay stopped.

use anyhow::{Error, Result};
use overlay_api::text::{Hinted, split_chain};
use serde_json::{Value, json};
use tracing::{info, warn};

use super::api::{Dockerd, is_transient, is_unavailable};
use super::containers::Container;

/// Begins the error that Docker gets, and keeps with the container.
const AGENT_AWAY: &str = "Overlay's agent is not ready";
/// The same if the agent runs, and waits for another part, such as the managers.
const CLUSTER_AWAY: &str = "Overlay is not ready";

/// Docker's own error if it has waited for this driver in vain.
const DRIVER_AWAY: &str = r#"plugin "overlayd" not found"#;

/// Stands before Docker's id of the network, in an error of `Join`.
const JOINING: &str = "cannot join the network ";

/// The number of digits of that id.
const SHORT_ID: usize = 12;

/// The text for Docker when a call has failed.
pub(crate) fn describe(error: &Error) -> String {
    let (cause, hint) = split_chain(error.as_ref(), |_| None);
    let away = if is_unavailable(error) { CLUSTER_AWAY } else { AGENT_AWAY };
    let cause = if is_transient(error) { format!("{away}: {cause}") } else { cause };
    hint.map_or_else(|| cause.clone(), |hint| Hinted::new(&cause, hint).to_string())
}

/// Adds the network to an error of `Join`, if the user or [`resume`] needs to know it.
pub(crate) fn of_join(error: Error, network: &str, is_forgotten: bool) -> Error {
    let id = network.get(..SHORT_ID).unwrap_or(network);
    match (is_forgotten, is_transient(&error)) {
        (true, _) => error.context(format!(
            "{JOINING}{id}, so Docker takes the container out of it until `docker network connect {id} CONTAINER`"
        )),
        (false, true) => error.context(format!("{JOINING}{id}")),
        (false, false) => error,
    }
}

/// Tries again, now that the agent answers.
pub(crate) async fn resume(dockerd: &Dockerd) -> Result<()> {
    let stopped: Vec<Container> = dockerd.containers(&json!({"status": ["exited"]})).await?;
    for Container { id, .. } in stopped {
        if let Err(error) = start_if_failed(dockerd, &id).await {
            warn!(container = id, error = format!("{error:#}"), "cannot start the container again");
        }
    }
    Ok(())
}

async fn start_if_failed(dockerd: &Dockerd, id: &str) -> Result<()> {
    match verdict(&dockerd.inspect(id).await?) {
        Verdict::Leave => {}
        Verdict::Start => {
            info!(container = id, "starting the container, because Docker could not while Overlay was away");
            dockerd.start(id).await?;
        }
        Verdict::LacksNetwork => warn!(
            container = id,
            hint = "run `docker network connect NETWORK CONTAINER`, and start the container",
            "the container stays stopped, because Docker has taken it out of a network while Overlay was away"
        ),
    }
    Ok(())
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Leave,
    Start,
    LacksNetwork,
}

/// What to do with a stopped container, given what `docker inspect` shows.
fn verdict(details: &Value) -> Verdict {
    let error = details["State"]["Error"].as_str().unwrap_or_default();
    if details["HostConfig"]["RestartPolicy"]["Name"] == "no"
        || ![AGENT_AWAY, CLUSTER_AWAY, DRIVER_AWAY].iter().any(|cause| error.contains(cause))
    {
        return Verdict::Leave;
    }
    // Any network will do if the error names none.
    let needed = error.split_once(JOINING).and_then(|(_, rest)| rest.get(..SHORT_ID)).unwrap_or_default();
    let networks = details["NetworkSettings"]["Networks"].as_object().into_iter().flat_map(|it| it.values());
    let mut ids = networks.map(|network| network["NetworkID"].as_str().unwrap_or_default());
    if ids.any(|id| id.starts_with(needed)) { Verdict::Start } else { Verdict::LacksNetwork }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FRONT: &str = "f0f0f0f0f0f0f0f0";
    const BACK: &str = "b0b0b0b0b0b0b0b0";

    fn away() -> Error {
        std::io::Error::from(std::io::ErrorKind::ConnectionRefused).into()
    }

    fn verdict_after(error: &Error, policy: &str, networks: &[&str]) -> Verdict {
        let networks = networks.iter().map(|id| ((*id).to_owned(), json!({"NetworkID": id})));
        verdict(&json!({
            "State": {"Error": format!("failed to set up container networking: remote: {}", describe(error))},
            "HostConfig": {"RestartPolicy": {"Name": policy}},
            "NetworkSettings": {"Networks": networks.collect::<serde_json::Map<_, _>>()},
        }))
    }

    #[test]
    fn only_a_container_with_a_policy_that_has_waited_for_the_agent_is_started() {
        assert_eq!(verdict_after(&away(), "always", &[FRONT]), Verdict::Start);
        assert_eq!(verdict_after(&away(), "no", &[FRONT]), Verdict::Leave);
        assert_eq!(verdict_after(&anyhow::anyhow!("the port is taken"), "always", &[FRONT]), Verdict::Leave);
    }

    #[test]
    fn the_hint_comes_after_all_causes() {
        let text = describe(&away().context(Hinted::new("it does not answer", "start it")));
        assert!(text.ends_with("it does not answer: connection refused; hint: start it"), "{text}");
    }

    #[test]
    fn a_container_that_has_lost_a_network_is_never_started() {
        // A driver that has just started does not know yet whether Docker forgets networks.
        for is_forgotten in [false, true] {
            let error = of_join(away(), BACK, is_forgotten);
            assert_eq!(verdict_after(&error, "always", &[FRONT, BACK]), Verdict::Start);
            assert_eq!(verdict_after(&error, "always", &[FRONT]), Verdict::LacksNetwork);
        }
        assert_eq!(verdict_after(&away(), "always", &[]), Verdict::LacksNetwork);
    }
}
