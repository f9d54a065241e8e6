//! A client gets an error at once when a service has no backend, or when the backend of its connection is removed.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::{Conversation, ExpectedSource};
use overlay_harness::{Lab, Netns, Node, eventually};

use super::{
    Hook, PROTOCOLS, TARGET_PORT, attach_backend, cluster_with_client, create_service, targets,
    wait_for_backends,
};
use crate::services::commands::inspect_service;
use crate::steps::TIMEOUT;

const PORT: u16 = 8080;

/// Longer than any answer takes. When a request times out, the client got no error.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

#[cfg(feature = "long")]
#[test]
fn clients_get_an_error_when_their_backend_is_gone_in_tc() {
    clients_get_an_error_when_their_backend_is_gone(Hook::Tc);
}

#[test]
fn clients_get_an_error_when_their_backend_is_gone_in_xdp() {
    clients_get_an_error_when_their_backend_is_gone(Hook::Xdp);
}

/// A client's namespace, the source address that the backend must see, and the protocol and target of the connection.
type Access<'a> = (&'a Netns, ExpectedSource, Protocol, SocketAddr);

/// The clients are an external one, and an endpoint that connects to the published port and to the virtual address.
fn clients_get_an_error_when_their_backend_is_gone(hook: Hook) {
    Lab::run(hook.three_nodes(), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, n2, n3] = nodes;
        let external = cluster_with_client(lab)?;
        create_service(n1, "web", PORT)?;
        let endpoint = lab.attach(n3, "blue", "client", &[])?;
        let mut accesses: Vec<Access<'_>> = Vec::new();
        for (protocol, target) in targets(&nodes, PORT) {
            let node = ExpectedSource::Address(n3.address(target.is_ipv6()));
            accesses.push((external.client(), ExpectedSource::Client, protocol, target));
            accesses.push((&endpoint.netns, node, protocol, target));
        }
        for vip in inspect_service(n1, "web")?.service.vips {
            let target = SocketAddr::new(vip.address, TARGET_PORT);
            accesses.extend(
                PROTOCOLS.map(|protocol| (&endpoint.netns, ExpectedSource::Client, protocol, target)),
            );
        }
        wait_until_refused(&accesses)?;

        let first = attach_backend(lab, n1, "web", "a", "1")?;
        wait_for_backends(&external, &targets(&nodes, PORT), &["a"])?;
        let mut conversations = Vec::new();
        for access @ (from, _, protocol, target) in &accesses {
            let conversation =
                eventually(&format!("{from} reaches {target} over {protocol}"), TIMEOUT, || {
                    let mut conversation = open(*access)?;
                    ensure!(conversation.ask(b"the first question")? == "a");
                    Ok(conversation)
                })?;
            conversations.push((*protocol, *target, conversation));
        }
        let _second = attach_backend(lab, n2, "web", "b", "1")?;
        wait_for_backends(&external, &targets(&nodes, PORT), &["a", "b"])?;
        n1.ctl(&["endpoint", "detach", "blue/a"])?;
        wait_for_backends(&external, &targets(&nodes, PORT), &["b"])?;
        for (protocol, target, mut conversation) in conversations {
            let answered = conversation.ask(b"one more question");
            if protocol == Protocol::Udp {
                ensure!(answered.with_context(|| format!("UDP to {target}"))? == "b");
            } else {
                let kind = error_kind(answered);
                ensure!(kind == Some(ErrorKind::ConnectionReset), "{protocol} to {target}: {kind:?}");
            }
        }
        n2.ctl(&["endpoint", "detach", "blue/b"])?;
        wait_until_refused(&accesses)?;
        drop(first);
        Ok(())
    });
}

fn open((from, expected_source, protocol, target): Access<'_>) -> Result<Conversation> {
    from.run(|| Ok(Conversation::open(protocol, target, REQUEST_TIMEOUT)?.expecting(expected_source)))
}

/// Waits until every one of these connections is refused.
fn wait_until_refused(accesses: &[Access<'_>]) -> Result<()> {
    for access @ (from, _, protocol, target) in accesses {
        eventually(&format!("{target} refuses {protocol} from {from}"), TIMEOUT, || {
            let answered = open(*access).and_then(|mut conversation| conversation.ask(b"anyone?"));
            let kind = error_kind(answered);
            ensure!(kind == Some(ErrorKind::ConnectionRefused), "{kind:?}");
            Ok(())
        })?;
    }
    Ok(())
}

/// The kind of the I/O error that ended the request, if one did.
fn error_kind<T>(answered: Result<T>) -> Option<ErrorKind> {
    answered.err()?.root_cause().downcast_ref::<io::Error>().map(io::Error::kind)
}
