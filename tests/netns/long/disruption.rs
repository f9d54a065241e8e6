//! Clients stay connected while backends are added, drained, removed and killed, agents restart, and services change.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::{ExpectedSource, is_closed};
use overlay_harness::conversations::{Attempt, LongConversations, ShortConversations};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{ExternalNetwork, Lab, Node, eventually};

use crate::services::mesh::grace_period::{expect_conversations_ended, expect_no_loss};
use crate::services::mesh::{
    Hook, attach_backend, cluster_with_client, create_service_expecting, targets, wait_for_backends_expecting,
};
use crate::steps::{TIMEOUT, wait_for_endpoints};

const WEB: u16 = 8080;
const OTHER: u16 = 8081;
const ADDED: u16 = 9090;

/// How many long conversations run with each target: a node's address of one family, over one protocol.
const CONVERSATIONS: usize = 4;

/// How many more answers each conversation must get before the test takes its next step.
const ANSWERS: u64 = 20;

/// The length of the time slices for which the test prints the share of failed connections.
const SLICE: Duration = Duration::from_millis(250);

#[test]
fn only_clients_of_a_removed_backend_are_disturbed_in_tc() {
    only_clients_of_a_removed_backend_are_disturbed(Hook::Tc, ExpectedSource::Client);
}

#[test]
fn only_clients_of_a_removed_backend_are_disturbed_in_xdp() {
    only_clients_of_a_removed_backend_are_disturbed(Hook::Xdp, ExpectedSource::Client);
}

#[test]
fn only_clients_of_a_removed_backend_are_disturbed_with_snat_in_tc() {
    only_clients_of_a_removed_backend_are_disturbed(Hook::Tc, ExpectedSource::Target);
}

#[test]
fn only_clients_of_a_removed_backend_are_disturbed_with_snat_in_xdp() {
    only_clients_of_a_removed_backend_are_disturbed(Hook::Xdp, ExpectedSource::Target);
}

fn only_clients_of_a_removed_backend_are_disturbed(hook: Hook, expected_source: ExpectedSource) {
    Lab::run(hook.three_nodes().default_flow_table(), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, n2, n3] = nodes;
        let external = cluster_with_client(lab)?;
        create_service_expecting(n1, "web", WEB, expected_source)?;
        create_service_expecting(n1, "other", OTHER, expected_source)?;
        // The grace period is longer than the test, so connections with a drained backend continue to the end.
        n1.ctl(&["service", "update", "web", "--stop-grace-period", "1h"])?;
        let _a = attach_backend(lab, n1, "web", "a", "1")?;
        let _b = attach_backend(lab, n2, "web", "b", "1")?;
        let _o = attach_backend(lab, n2, "other", "o", "1")?;
        let (web, other) = (targets(&nodes, WEB), targets(&nodes, OTHER));
        wait_for_backends_expecting(&external, expected_source, &web, &["a", "b"])?;
        wait_for_backends_expecting(&external, expected_source, &other, &["o"])?;
        let others = LongConversations::start_expecting(external.client(), expected_source, &other, 1)?;
        let conversations =
            LongConversations::start_expecting(external.client(), expected_source, &web, CONVERSATIONS)?;
        let short_conversations =
            ShortConversations::start_expecting(external.client(), expected_source, &web);

        let _c = attach_backend(lab, n2, "web", "c", "1")?;
        wait_for_backends_expecting(&external, expected_source, &web, &["a", "b", "c"])?;
        conversations.wait_for_answers(ANSWERS)?;

        n1.ctl(&["service", "drain", "web.b", "--wait"])?;
        let drained = short_conversations.elapsed();
        wait_for_backends_expecting(&external, expected_source, &web, &["a", "c"])?;
        conversations.wait_for_answers(ANSWERS)?;
        expect_no_loss(&conversations.reports(), |_| true, &["a", "b"])?;
        let undrained = short_conversations.elapsed();
        n1.ctl(&["service", "drain", "web.b", "--undo", "--wait"])?;
        wait_for_backends_expecting(&external, expected_source, &web, &["a", "b", "c"])?;

        let removed = short_conversations.elapsed();
        n2.ctl(&["endpoint", "detach", "b"])?;
        wait_for_backends_expecting(&external, expected_source, &web, &["a", "c"])?;
        let converged = short_conversations.elapsed();
        conversations.wait_for_answers(ANSWERS)?;

        for node in [n3, n2] {
            node.kill()?;
            // The agent must be back before the other nodes give its new clients to other backends.
            conversations.wait_for_answers(ANSWERS / 4)?;
            node.start()?;
            node.wait_ready(READY_TIMEOUT)?;
            conversations.wait_for_answers(ANSWERS)?;
        }

        n1.ctl(&["service", "update", "web", "--publish-add", &format!("{ADDED}:80"), "--label-add", "k=v"])?;
        let added: Vec<_> =
            targets(&nodes, ADDED).into_iter().filter(|(protocol, _)| *protocol == Protocol::Tcp).collect();
        wait_for_backends_expecting(&external, expected_source, &added, &["a", "c"])?;
        conversations.wait_for_answers(ANSWERS)?;
        hook.verify_on(n3)?;

        let attempts = short_conversations.stop()?;
        print_failures(
            &format!("a backend was detached ({hook:?}, expected source: {expected_source:?})"),
            &attempts,
            removed,
        );
        expect_no_failure(&attempts, |attempt| attempt.ended < removed || attempt.started > converged)?;
        expect_none_reached(&attempts, "b", |attempt| {
            attempt.started > drained && attempt.ended < undrained
        })?;
        let reports = conversations.stop();
        expect_no_loss(&reports, |report| !report.used("b"), &["a", "b"])?;
        expect_conversations_ended(&reports, "b")?;

        remove_and_recreate_service(&external, expected_source, n1, &web)?;
        others.wait_for_answers(ANSWERS)?;
        expect_no_loss(&others.stop(), |_| true, &["o"])
    });
}

/// Removes the service `web` and creates it again. In between, the port is closed; afterwards, the service has its
/// backends again.
fn remove_and_recreate_service(
    external: &ExternalNetwork,
    expected_source: ExpectedSource,
    at: &Node,
    web: &[(Protocol, SocketAddr)],
) -> Result<()> {
    at.ctl(&["service", "rm", "web"])?;
    for (protocol, target) in web.iter().filter(|(protocol, _)| *protocol == Protocol::Tcp) {
        eventually("a port that is not published any more is closed", TIMEOUT, || {
            ensure!(is_closed(external.client(), *protocol, *target)?, "{target} is open");
            Ok(())
        })?;
    }
    create_service_expecting(at, "web", WEB, expected_source)?;
    wait_for_backends_expecting(external, expected_source, web, &["a", "c"])?;
    let conversations =
        LongConversations::start_expecting(external.client(), expected_source, web, CONVERSATIONS)?;
    conversations.wait_for_answers(ANSWERS)?;
    expect_no_loss(&conversations.stop(), |_| true, &["a", "c"])
}

#[test]
fn new_connections_avoid_a_killed_backend_in_tc() {
    new_connections_avoid_a_killed_backend(Hook::Tc, ExpectedSource::Client);
}

#[test]
fn new_connections_avoid_a_killed_backend_in_xdp() {
    new_connections_avoid_a_killed_backend(Hook::Xdp, ExpectedSource::Client);
}

#[test]
fn new_connections_avoid_a_killed_backend_with_snat_in_tc() {
    new_connections_avoid_a_killed_backend(Hook::Tc, ExpectedSource::Target);
}

#[test]
fn new_connections_avoid_a_killed_backend_with_snat_in_xdp() {
    new_connections_avoid_a_killed_backend(Hook::Xdp, ExpectedSource::Target);
}

/// A backend's container dies without being detached. Its node notices that the network namespace is gone, and
/// withdraws the endpoint.
fn new_connections_avoid_a_killed_backend(hook: Hook, expected_source: ExpectedSource) {
    Lab::run(hook.three_nodes().default_flow_table(), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, n2, n3] = nodes;
        let external = cluster_with_client(lab)?;
        create_service_expecting(n1, "web", WEB, expected_source)?;
        let _a = attach_backend(lab, n1, "web", "a", "1")?;
        let b = attach_backend(lab, n2, "web", "b", "1")?;
        let _c = attach_backend(lab, n2, "web", "c", "1")?;
        let web = targets(&nodes, WEB);
        wait_for_backends_expecting(&external, expected_source, &web, &["a", "b", "c"])?;
        let conversations =
            LongConversations::start_expecting(external.client(), expected_source, &web, CONVERSATIONS)?;
        let short_conversations =
            ShortConversations::start_expecting(external.client(), expected_source, &web);
        conversations.wait_for_answers(ANSWERS)?;
        let killed = short_conversations.elapsed();
        b.kill()?;
        wait_for_backends_expecting(&external, expected_source, &web, &["a", "c"])?;
        let converged = short_conversations.elapsed();
        conversations.wait_for_answers(ANSWERS)?;
        wait_for_endpoints(&nodes, &["blue/a", "blue/c"])?;
        hook.verify_on(n3)?;
        let attempts = short_conversations.stop()?;
        print_failures(
            &format!("a backend was killed ({hook:?}, expected source: {expected_source:?})"),
            &attempts,
            killed,
        );
        expect_no_failure(&attempts, |attempt| attempt.ended < killed || attempt.started > converged)?;
        expect_none_reached(&attempts, "b", |attempt| attempt.started > converged)?;
        expect_no_loss(&conversations.stop(), |report| !report.used("b"), &["a", "b", "c"])
    });
}

#[test]
fn new_connections_avoid_a_disconnected_node_in_tc() {
    new_connections_avoid_a_disconnected_node(Hook::Tc, ExpectedSource::Client);
}

#[test]
fn new_connections_avoid_a_disconnected_node_in_xdp() {
    new_connections_avoid_a_disconnected_node(Hook::Xdp, ExpectedSource::Client);
}

#[test]
fn new_connections_avoid_a_disconnected_node_with_snat_in_tc() {
    new_connections_avoid_a_disconnected_node(Hook::Tc, ExpectedSource::Target);
}

#[test]
fn new_connections_avoid_a_disconnected_node_with_snat_in_xdp() {
    new_connections_avoid_a_disconnected_node(Hook::Xdp, ExpectedSource::Target);
}

/// A node with a backend loses its underlay link. When the other nodes have declared it dead, they send new connections
/// to the remaining backend.
fn new_connections_avoid_a_disconnected_node(hook: Hook, expected_source: ExpectedSource) {
    Lab::run(hook.three_nodes().default_flow_table(), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, n2, n3] = nodes;
        let external = cluster_with_client(lab)?;
        create_service_expecting(n1, "web", WEB, expected_source)?;
        let _a = attach_backend(lab, n1, "web", "a", "1")?;
        let _b = attach_backend(lab, n2, "web", "b", "1")?;
        let web = targets(&[n1, n3], WEB);
        wait_for_backends_expecting(&external, expected_source, &web, &["a", "b"])?;
        let conversations =
            LongConversations::start_expecting(external.client(), expected_source, &web, CONVERSATIONS)?;
        let short_conversations =
            ShortConversations::start_expecting(external.client(), expected_source, &web);
        conversations.wait_for_answers(ANSWERS)?;
        let disconnected = short_conversations.elapsed();
        lab.disconnect(n2)?;
        wait_for_backends_expecting(&external, expected_source, &web, &["a"])?;
        let converged = short_conversations.elapsed();
        conversations.wait_for_answers(ANSWERS)?;
        let attempts = short_conversations.stop()?;
        print_failures(
            &format!(
                "a node with a backend was disconnected ({hook:?}, expected source: {expected_source:?})"
            ),
            &attempts,
            disconnected,
        );
        expect_no_failure(&attempts, |attempt| attempt.ended < disconnected || attempt.started > converged)?;
        expect_no_loss(&conversations.stop(), |report| !report.used("b"), &["a", "b"])
    });
}

/// None of the attempts that `counts` selects may have failed.
fn expect_no_failure(attempts: &[Attempt], counts: impl Fn(&Attempt) -> bool) -> Result<()> {
    let failed: Vec<_> =
        attempts.iter().filter(|attempt| counts(attempt) && attempt.answer.is_err()).collect();
    ensure!(failed.is_empty(), "{} of {} connections failed: {failed:#?}", failed.len(), attempts.len());
    Ok(())
}

/// None of the attempts that `counts` selects may have reached `server`. There must be at least one.
fn expect_none_reached(attempts: &[Attempt], server: &str, counts: impl Fn(&Attempt) -> bool) -> Result<()> {
    let counted: Vec<_> = attempts.iter().filter(|attempt| counts(attempt)).collect();
    let reached: Vec<_> =
        counted.iter().filter(|attempt| attempt.answer.as_ref().is_ok_and(|from| from == server)).collect();
    ensure!(
        !counted.is_empty() && reached.is_empty(),
        "{} of {} connections reached {server}: {reached:#?}",
        reached.len(),
        counted.len()
    );
    Ok(())
}

/// Prints the share of new connections that failed in each time slice after an event.
fn print_failures(event: &str, attempts: &[Attempt], event_time: Duration) {
    let mut slices = BTreeMap::<u128, (usize, usize)>::new();
    for attempt in attempts.iter().filter(|attempt| attempt.started >= event_time) {
        let (failed, all) =
            slices.entry((attempt.started - event_time).as_millis() / SLICE.as_millis()).or_default();
        *all += 1;
        *failed += usize::from(attempt.answer.is_err());
    }
    println!("new connections that failed after this event: {event}");
    for (slice, (failed, all)) in slices.iter().filter(|(_, (failed, _))| *failed > 0) {
        println!("  after {:5} ms: {failed} of {all}", slice * SLICE.as_millis());
    }
    let (failed, all) =
        slices.values().fold((0, 0), |(failed, all), slice| (failed + slice.0, all + slice.1));
    println!("  in total: {failed} of {all}");
}
