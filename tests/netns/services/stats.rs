//! `service stats` shows the sum of the counters of all nodes.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::Protocol;
use overlay_api::{Counts, ServiceStats};
use overlay_harness::client::Conversation;
use overlay_harness::{Lab, Netns, Node, eventually, is_unanswered};

use crate::services::mesh::{Hook, attach_backend, cluster_with_client, create_service};
use crate::steps::TIMEOUT;

const PORT: u16 = 8080;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of conversations through each node, and of requests in each conversation.
const CONVERSATIONS: u64 = 10;
const REQUESTS: u64 = 3;
const REQUEST: &[u8] = b"how many?";
/// The length of the IPv4 and UDP headers in bytes.
const HEADERS: u64 = 28;

#[cfg(feature = "long")]
#[test]
fn service_stats_add_up_the_counters_of_all_nodes_in_tc() {
    Lab::run(Hook::Tc.three_nodes(), |lab| check_service_stats(lab, Hook::Tc));
}

#[test]
fn service_stats_add_up_the_counters_of_all_nodes_in_xdp() {
    Lab::run(Hook::Xdp.three_nodes(), |lab| check_service_stats(lab, Hook::Xdp));
}

fn check_service_stats(lab: &Lab, hook: Hook) -> Result<()> {
    let [n1, n2, n3] = lab.nodes();
    let external = cluster_with_client(lab)?;
    create_service(n1, "web", PORT)?;
    create_service(n1, "empty", PORT + 1)?;
    let _backend = attach_backend(lab, n2, "web", "web1", "1")?;
    let targets = [n1, n2, n3].map(|node| SocketAddr::new(node.address(false), PORT));
    for target in targets {
        // Over TCP, the end of the connection could be counted late.
        eventually("the client reaches the service", TIMEOUT, || {
            open(external.client(), Protocol::Udp, target)?.ask(REQUEST)
        })?;
    }
    let before = counts(n3, "web")?;
    // All conversations are open at the same time, so each one is a separate flow.
    let mut conversations = Vec::new();
    for target in targets {
        for _ in 0..CONVERSATIONS {
            conversations.push(open(external.client(), Protocol::Udp, target)?);
        }
    }
    for _ in 0..REQUESTS {
        conversations.iter_mut().try_for_each(|conversation| conversation.ask(REQUEST).map(drop))?;
    }
    hook.verify_on(n3)?;
    let flows = 3 * CONVERSATIONS;
    let packets = flows * REQUESTS;
    let sent = Counts { flows, packets, bytes: packets * (HEADERS + REQUEST.len() as u64) };
    for node in [n1, n2, n3] {
        let mut expected = before;
        expected += sent;
        ensure!(counts(node, "web")? == expected, "{} shows {:?}", node.name(), counts(node, "web"));
    }

    let refused =
        open(external.client(), Protocol::Udp, SocketAddr::new(targets[0].ip(), PORT + 1))?.ask(b"x");
    ensure!(is_unanswered(refused)?, "a service without a backend answers");
    let empty = stats(n2, "empty")?;
    ensure!(empty.backends.is_empty() && empty.drops["no_backend"].packets > 0, "{empty:?}");
    let text = n1.ctl(&["service", "stats"])?;
    ensure!(text.contains("web1") && text.contains("no_backend"), "{text}");

    n3.freeze(true)?;
    let stderr = n1.ctl_stderr(&["service", "stats"])?;
    ensure!(stderr.contains("the counters of n3 are missing"), "{stderr}");
    n3.freeze(false)
}

fn open(from: &Netns, protocol: Protocol, to: SocketAddr) -> Result<Conversation> {
    from.run(|| Conversation::open(protocol, to, REQUEST_TIMEOUT))
}

fn stats(node: &Node, service: &str) -> Result<ServiceStats> {
    let [stats] = node.ctl_json::<[ServiceStats; 1]>(&["service", "stats", service])?;
    Ok(stats)
}

fn counts(node: &Node, service: &str) -> Result<Counts> {
    let stats = stats(node, service)?;
    stats.backends.first().map(|backend| backend.counts).context("the service has no backend")
}
