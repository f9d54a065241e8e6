//! Reads hints and the manual as people do, so that tests can follow them.

use anyhow::{Context as _, Result, bail};
use overlay_harness::Node;

/// The ports in a text such as "TCP 2377, and UDP and TCP 7946".
#[cfg(feature = "long")]
pub(crate) fn ports_in(text: &str) -> Vec<(overlay_api::model::Protocol, u16)> {
    use overlay_api::model::Protocol;

    let (mut ports, mut protocols) = (Vec::new(), Vec::new());
    for word in text.split(|it: char| !it.is_ascii_alphanumeric()).filter(|word| !word.is_empty()) {
        match (word, word.parse()) {
            ("TCP", _) => protocols.push(Protocol::Tcp),
            ("UDP", _) => protocols.push(Protocol::Udp),
            ("and", _) => {}
            (_, Ok(port)) => ports.extend(protocols.drain(..).map(|protocol| (protocol, port))),
            (_, Err(_)) => protocols.clear(),
        }
    }
    ports
}

/// The first command that a hint tells people to run.
pub(crate) fn command_in(hint: &str) -> Result<&str> {
    let command = hint.split_once("run `").and_then(|(_, rest)| rest.split_once('`'));
    Ok(command.with_context(|| format!("there is no command in {hint:?}"))?.0)
}

/// Runs that command on a node of a lab.
pub(crate) fn follow(node: &Node, hint: &str) -> Result<()> {
    match command_in(&hint.replace("DEVICE", "eth0"))?.split_once(' ') {
        Some(("ip", arguments)) => node.netns().ip(arguments).map(drop),
        Some(("overlayctl", arguments)) => node.ctl(&Vec::from_iter(arguments.split(' '))).map(drop),
        _ => bail!("a lab cannot follow {hint:?}"),
    }
}
