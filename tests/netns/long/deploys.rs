//! A service grows, shrinks and gets a new version while clients use it, and no request fails.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::Conversation;
use overlay_harness::conversations::ShortConversations;
use overlay_harness::{EchoServer, Lab, Node};

use crate::services::mesh::{
    Hook, TARGET_PORT, cluster_with_client, create_service, targets, wait_for_backends,
};
use crate::steps::TIMEOUT;

const PORT: u16 = 8080;

#[test]
fn no_request_fails_while_the_backends_of_a_service_change() {
    Lab::run(Hook::Tc.three_nodes().default_flow_table(), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let external = cluster_with_client(lab)?;
        create_service(nodes[0], "web", PORT)?;
        nodes[0].ctl(&["service", "update", "web", "--stop-grace-period", "6s"])?;
        let first = start(lab, &nodes, &["a", "b"])?;
        // If the clients asked several nodes, two of them could have the same port, and the backend would confuse them.
        let mut targets = targets(&nodes[2..], PORT);
        wait_for_backends(&external, &targets, &["a", "b"])?;
        targets.retain(|(protocol, _)| *protocol == Protocol::Tcp);
        let new_connections = ShortConversations::start(external.client(), &targets);
        let done = Arc::<AtomicBool>::default();
        let kept_connections: Vec<_> = targets
            .iter()
            .map(|(_, target)| {
                let (target, done) = (*target, Arc::clone(&done));
                external.client().spawn(move || keep_asking(target, &done))
            })
            .collect();

        let more = start(lab, &nodes, &["c", "d", "e", "f", "g", "h", "i", "j"])?;
        wait_for_backends(&external, &targets, &["a", "b", "c", "d", "e", "f", "g", "h", "i", "j"])?;
        end(more)?;
        wait_for_backends(&external, &targets, &["a", "b"])?;
        let mut second = start(lab, &nodes, &["a2", "b2"])?;
        end(first)?;
        wait_for_backends(&external, &targets, &["a2", "b2"])?;
        let last = second.split_off(1);
        end(second)?;
        let _only = start(lab, &nodes[1..], &["c2"])?;
        end(last)?;
        wait_for_backends(&external, &targets, &["c2"])?;

        done.store(true, Ordering::Relaxed);
        for client in kept_connections {
            client.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        }
        let attempts = new_connections.stop()?;
        let failed: Vec<_> = attempts.iter().filter(|attempt| attempt.answer.is_err()).collect();
        ensure!(failed.is_empty(), "{} of {} failed: {failed:#?}", failed.len(), attempts.len());
        Ok(())
    });
}

/// A backend of the service `web`, and its node.
struct Backend<'a> {
    node: &'a Node,
    name: String,
    server: EchoServer,
}

/// Starts these backends on the nodes in turn, as users would do it.
fn start<'a>(lab: &Lab, nodes: &[&'a Node], names: &[&str]) -> Result<Vec<Backend<'a>>> {
    let start = |(name, node): (&&str, &&'a Node)| {
        let netns = lab.namespace(name)?;
        let server = EchoServer::start(&netns, name, TARGET_PORT)?;
        node.attach(&netns, "blue", name, &["--service", "web", "--wait-healthy"])?;
        Ok(Backend { node, name: (*name).to_owned(), server })
    };
    names.iter().zip(nodes.iter().cycle()).map(start).collect()
}

/// Ends these backends. Their servers finish what they have begun.
fn end(backends: Vec<Backend<'_>>) -> Result<()> {
    for Backend { node, name, server } in &backends {
        node.ctl(&["service", "drain", &format!("web.{name}"), "--wait"])?;
        server.finish();
    }
    for Backend { node, name, .. } in &backends {
        node.ctl(&["endpoint", "detach", name, "--drain"])?;
    }
    // Only now, the servers end.
    drop(backends);
    Ok(())
}

/// Sends a request every few milliseconds, over a connection that stays open as long as the server wants it.
fn keep_asking(target: SocketAddr, done: &AtomicBool) -> Result<()> {
    let open = || Conversation::open(Protocol::Tcp, target, TIMEOUT);
    let (mut conversation, mut servers) = (open()?, Vec::new());
    while !done.load(Ordering::Relaxed) {
        let reply = conversation.exchange(b"still there?");
        let reply = reply.with_context(|| format!("a connection to {target}, after {servers:?}"))?;
        if servers.last() != Some(&reply.server) {
            servers.push(reply.server);
        }
        if reply.is_last {
            conversation = open()?;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    Ok(())
}
