//! The connections of a drained backend continue for the grace period of its service, and end after it. Other
//! connections are not disturbed.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use overlay_api::BackendState;
use overlay_api::model::Protocol;
use overlay_harness::conversations::{ConversationReport, LongConversations};
use overlay_harness::{Lab, Node, eventually};

use super::{Hook, attach_backend, cluster_with_client, create_service, targets, wait_for_backends};
use crate::services::commands::backend_state;

const WEB: u16 = 8080;
const OTHER: u16 = 8081;

/// How many long conversations run with each target.
const CONVERSATIONS: usize = 4;

/// How many more answers each conversation must get before the test takes its next step.
const ANSWERS: u64 = 20;

/// The rest of the grace period, in seconds, when the test shortens it.
const GRACE: u64 = 3;

/// The time within which the grace period ends and the clients notice it.
const GRACE_END_TIMEOUT: Duration = Duration::from_secs(20);

#[test]
fn connections_of_a_drained_backend_end_after_the_grace_period_in_tc() {
    connections_of_a_drained_backend_end_after_the_grace_period(Hook::Tc);
}

#[cfg(feature = "long")]
#[test]
fn connections_of_a_drained_backend_end_after_the_grace_period_in_xdp() {
    connections_of_a_drained_backend_end_after_the_grace_period(Hook::Xdp);
}

/// All clients connect to a node that has no backend.
fn connections_of_a_drained_backend_end_after_the_grace_period(hook: Hook) {
    Lab::run(hook.three_nodes(), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, n2, n3] = nodes;
        let external = cluster_with_client(lab)?;
        create_service(n1, "web", WEB)?;
        create_service(n1, "other", OTHER)?;
        let grace = |seconds: u64| {
            n1.ctl(&["service", "update", "web", "--stop-grace-period", &format!("{seconds}s")])
        };
        grace(3600)?;
        let _a = attach_backend(lab, n1, "web", "a", "1")?;
        let _b = attach_backend(lab, n2, "web", "b", "1")?;
        let _o = attach_backend(lab, n1, "other", "o", "1")?;
        let (web, other) = (targets(&[n3], WEB), targets(&[n3], OTHER));
        wait_for_backends(&external, &web, &["a", "b"])?;
        wait_for_backends(&external, &other, &["o"])?;
        let others = LongConversations::start(external.client(), &other, 1)?;

        let conversations = LongConversations::start(external.client(), &web, CONVERSATIONS)?;
        let drained = Instant::now();
        n1.ctl(&["service", "drain", "web.b", "--wait"])?;
        expect_backend_state(&nodes, BackendState::Draining)?;
        wait_for_backends(&external, &web, &["a"])?;
        conversations.wait_for_answers(ANSWERS)?;
        expect_no_loss(&conversations.reports(), |_| true, &["a", "b"])?;
        grace(drained.elapsed().as_secs() + GRACE)?;
        eventually("the conversations with the drained backend have ended", GRACE_END_TIMEOUT, || {
            expect_conversations_ended(&conversations.reports(), "b")
        })?;
        expect_backend_state(&nodes, BackendState::Drained)?;
        conversations.wait_for_answers(ANSWERS)?;
        expect_no_loss(&conversations.stop(), |report| !report.used("b"), &["a", "b"])?;

        n1.ctl(&["service", "drain", "web.b", "--undo", "--wait"])?;
        expect_backend_state(&nodes, BackendState::Active)?;
        wait_for_backends(&external, &web, &["a", "b"])?;
        let conversations = LongConversations::start(external.client(), &web, CONVERSATIONS)?;
        grace(GRACE)?;
        n1.ctl(&["node", "update", "n2", "--availability", "drain", "--wait"])?;
        eventually(
            "the conversations with the drained node's backend have ended",
            GRACE_END_TIMEOUT,
            || expect_conversations_ended(&conversations.reports(), "b"),
        )?;
        expect_backend_state(&nodes, BackendState::NodeDrained)?;
        expect_no_loss(&conversations.stop(), |report| !report.used("b"), &["a", "b"])?;

        others.wait_for_answers(ANSWERS)?;
        hook.verify_on(n3)?;
        expect_no_loss(&others.stop(), |_| true, &["o"])
    });
}

/// Every node must show the backend `b` in this state.
fn expect_backend_state(nodes: &[&Node], wanted: BackendState) -> Result<()> {
    for node in nodes {
        let shown = backend_state(node, "b")?;
        ensure!(shown == wanted, "{} shows {shown:?} instead of {wanted:?}", node.name());
    }
    Ok(())
}

/// Each of the servers must have had a conversation, and those conversations that `counts` selects must have lost
/// nothing.
pub(crate) fn expect_no_loss(
    reports: &[ConversationReport],
    counts: impl Fn(&ConversationReport) -> bool,
    servers: &[&str],
) -> Result<()> {
    for server in servers {
        ensure!(reports.iter().any(|report| report.used(server)), "no conversation reached {server}");
    }
    let broken: Vec<_> = reports.iter().filter(|report| counts(report) && !report.succeeded()).collect();
    ensure!(broken.is_empty(), "{} of {} conversations failed: {broken:#?}", broken.len(), reports.len());
    Ok(())
}

/// No client may still use a removed backend: its TCP connection was reset, or its UDP datagrams go to another backend.
pub(crate) fn expect_conversations_ended(reports: &[ConversationReport], backend: &str) -> Result<()> {
    let ended = |report: &&ConversationReport| match report.protocol {
        Protocol::Tcp => report.failures.iter().any(|failure| failure.contains("reset")),
        Protocol::Udp => report.servers.last().is_some_and(|server| server != backend),
    };
    let remaining: Vec<_> = reports.iter().filter(|report| report.used(backend) && !ended(report)).collect();
    ensure!(remaining.is_empty(), "conversations with {backend} continue: {remaining:#?}");
    Ok(())
}
