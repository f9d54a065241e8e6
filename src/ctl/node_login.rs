//! Finds the way to a node of the cluster, with the user's own settings of SSH.

use std::io::{self, IsTerminal as _};
use std::net::IpAddr;

use overlay_api::NodeDetail;
use parking_lot::Mutex;

use crate::client::Client;
use crate::context::Contexts;
use crate::error::{Error, failure};
use crate::ssh::{Destination, is_refusal, refusal_hint};

/// The label by which an operator says how to log in on a node.
const SSH_LABEL: &str = "overlay.ssh";

/// A way that is only a guess must neither ask questions nor take long.
pub(crate) const GUESS: [&str; 2] = ["-oBatchMode=yes", "-oConnectTimeout=7"];

/// Calls `attempt` with one destination and its options for `ssh` after the other, until it succeeds. It must check that it has
/// reached the node, and return [`Error::OnHost`] if another way would not help. `entry` is the agent that the user has named.
/// `terminal` is held while `ssh` may ask the user.
pub(crate) fn log_in<T>(
    entry: &Client,
    node: &NodeDetail,
    terminal: &Mutex<()>,
    attempt: impl Fn(&Destination, &[String]) -> Result<T, Error>,
) -> Result<T, Error> {
    let mut causes = Vec::new();
    let mut with_question = None;
    for (destination, options) in ways(entry, node)? {
        let cause = match attempt(&destination, &[options.clone(), GUESS.map(str::to_owned).into()].concat())
        {
            Ok(login) => return Ok(login),
            Err(error @ Error::OnHost { .. }) => return Err(error),
            Err(error) => error.to_string(),
        };
        if is_refusal(&cause) {
            with_question.get_or_insert((destination, options, cause.clone()));
        }
        causes.extend((!causes.contains(&cause)).then_some(cause));
    }
    let name = &node.row.hostname;
    let Some((destination, options, cause)) = with_question else {
        let hint = format!(
            "make `ssh {name} docker ps` work, for example by an entry in ~/.ssh/config, or run \
             `overlayctl node update {name} --label-add {SSH_LABEL}=ssh://USER@HOST:PORT`"
        );
        return Err(failure(causes.join("; "), hint));
    };
    if io::stdin().is_terminal() {
        let _terminal = terminal.lock();
        return attempt(&destination, &options);
    }
    let hint = refusal_hint(&cause, &destination, &options).unwrap_or_default();
    Err(failure(cause, hint))
}

/// The destinations to try, each with its options: the remembered one, the guesses, and the node's address through the entry.
fn ways(entry: &Client, node: &NodeDetail) -> Result<Vec<(Destination, Vec<String>)>, Error> {
    let session = entry.session();
    let entry = session.as_ref().map(|session| session.destination());
    let directly = |destination| (destination, Vec::new());
    if node.labels.contains_key(SSH_LABEL) {
        return Ok(guesses(entry, node)?.into_iter().map(directly).collect());
    }
    // The other ways need no file, so one that cannot be read is no reason to stop.
    let remembered = Contexts::load().ok().and_then(|contexts| contexts.login_of(node.row.id, entry));
    // Guessing other users would look like an attack to the node.
    let model = remembered.as_ref().or(entry);
    let others = guesses(model, node)?.into_iter().filter(|it| Some(it) != remembered.as_ref());
    let through_entry =
        entry.map(|entry| (like(model, node.row.addr.to_string()), vec![format!("-J{entry}")]));
    Ok(remembered.clone().into_iter().chain(others).map(directly).chain(through_entry).collect())
}

/// The node's label, or else its name and its address with the user and the port of `model`.
pub(crate) fn guesses(model: Option<&Destination>, node: &NodeDetail) -> Result<Vec<Destination>, Error> {
    if let Some(label) = node.labels.get(SSH_LABEL) {
        let destination: Destination = label.parse().map_err(|_| {
            let hint = format!(
                "run `overlayctl node update {} --label-add {SSH_LABEL}=ssh://USER@HOST`",
                node.row.hostname
            );
            failure(format!("its label {SSH_LABEL} is not valid"), hint)
        })?;
        // The label is the whole team's, and its user may be a colleague.
        let own = Destination { user: model.and_then(|it| it.user.clone()), ..destination.clone() };
        let mut both = vec![destination, own];
        both.dedup();
        return Ok(both);
    }
    // A node chooses its own name.
    let name = format!("ssh://{}", node.row.hostname)
        .parse::<Destination>()
        .ok()
        .filter(|it| it.host == node.row.hostname);
    let hosts = name.map(|it| it.host).into_iter().chain([node.row.addr.to_string()]);
    let mut guesses = Vec::from_iter(hosts.map(|host| like(model, host)));
    if model.is_some_and(|it| it.host.parse::<IpAddr>().is_ok()) {
        guesses.reverse();
    }
    Ok(guesses)
}

fn like(model: Option<&Destination>, host: String) -> Destination {
    Destination { user: model.and_then(|it| it.user.clone()), host, port: model.and_then(|it| it.port) }
}
