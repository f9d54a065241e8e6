//! Backends are added while clients connect.

use anyhow::ensure;
use overlay_harness::conversations::ShortConversations;
use overlay_harness::{Lab, Node};

use super::{Hook, attach_backend, cluster_with_client, create_service, targets, wait_for_backends};

const PORT: u16 = 8080;

/// The backends that are added one after the other.
const ADDED: [&str; 6] = ["b", "c", "d", "e", "f", "g"];

/// The mesh sends clients to a new backend only once packets reach it, so even the first connection succeeds.
#[test]
fn no_new_connection_fails_while_backends_are_added() {
    Lab::run(Hook::Tc.three_nodes(), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let external = cluster_with_client(lab)?;
        create_service(nodes[0], "web", PORT)?;
        let mut backends = vec![attach_backend(lab, nodes[0], "web", "a", "1")?];
        let targets = targets(&nodes, PORT);
        wait_for_backends(&external, &targets, &["a"])?;
        let short_conversations = ShortConversations::start(external.client(), &targets);
        for (name, node) in ADDED.into_iter().zip(nodes.into_iter().cycle()) {
            backends.push(attach_backend(lab, node, "web", name, "1")?);
        }
        wait_for_backends(&external, &targets, &["a", "b", "c", "d", "e", "f", "g"])?;
        let mut attempts = short_conversations.stop()?;
        let all = attempts.len();
        attempts.retain(|attempt| attempt.answer.is_err());
        ensure!(attempts.is_empty(), "{} of {all} failed: {attempts:#?}", attempts.len());
        Ok(())
    });
}
