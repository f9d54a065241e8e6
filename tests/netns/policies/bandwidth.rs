//! Limits on bandwidth. A busy machine makes streams slower, so these tests demand only that data flows, and not too much of it.
//! `make bench` measures how close a stream comes to its limit.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use overlay_harness::traffic::Ping;
use overlay_harness::{Lab, LabEndpoint, Netns, Topology, eventually, goodput};
use serde_json::json;

use crate::containers::cni::addresses;
use crate::containers::cni::runtime::{Container, Runtime};
use crate::steps::{TIMEOUT, create_network};

/// The limit of all tests, in bits per second.
const LIMIT: u32 = 4_000_000;
const STREAM_TIME: Duration = Duration::from_secs(1);

/// A stream gets its limit, the burst, and one merged packet: 1.4 times the limit in one second.
const MAX_SHARE: f64 = 1.5;

type End<'a> = (&'a Netns, IpAddr);

fn end(endpoint: &LabEndpoint) -> End<'_> {
    (&endpoint.netns, endpoint.ip4())
}

/// The share of the limit that these streams get together.
fn share(streams: &[(End<'_>, End<'_>)]) -> Result<f64> {
    for ((from, _), (_, to)) in streams {
        eventually("the nodes know both ends", TIMEOUT, || Ping::to(*to).all_answered(from))?;
    }
    let start = Instant::now();
    let rates = std::thread::scope(|scope| {
        let all =
            streams.iter().map(|((from, _), to)| scope.spawn(|| goodput(from, *to, "cubic", STREAM_TIME)));
        Vec::from_iter(all).into_iter().map(|thread| thread.join().unwrap()).sum::<Result<f64>>()
    })?;
    // Streams that start late have had more time together.
    Ok(rates * STREAM_TIME.as_secs_f64() / start.elapsed().as_secs_f64() / f64::from(LIMIT))
}

fn are_limited(streams: &[(End<'_>, End<'_>)]) -> Result<()> {
    let share = share(streams)?;
    let (from, to) = streams[0];
    ensure!(share > 0.0 && share < MAX_SHARE, "{} to {} gets {share:.2} of its limit", from.0, to.0);
    Ok(())
}

fn becomes_free(from: End<'_>, to: End<'_>) -> Result<()> {
    eventually("the stream has no limit", 2 * TIMEOUT, || {
        let share = share(&[(from, to)])?;
        ensure!(share > 2.0 * MAX_SHARE, "{} to {} gets {share:.2} of the limit", from.0, to.0);
        Ok(())
    })
}

#[test]
fn a_label_limits_one_direction_on_one_node_and_between_two() {
    Lab::run(Topology::of(2).without_capture(), |lab| {
        lab.form_cluster()?;
        let [n1, n2] = lab.nodes();
        create_network(n1, "mynet", &[], &[n1, n2])?;
        let sender = lab.attach(n1, "mynet", "sender", &["--label", "overlay.bandwidth.out=4mbit"])?;
        let receiver = lab.attach(n1, "mynet", "receiver", &["--label", "overlay.bandwidth.in=4mbit"])?;
        let (near, far) = (lab.attach(n1, "mynet", "near", &[])?, lab.attach(n2, "mynet", "far", &[])?);
        for other in [&near, &far] {
            are_limited(&[(end(&sender), end(other))])?;
            are_limited(&[(end(other), end(&receiver))])?;
        }
        // All streams of a container share its limit, in both families.
        are_limited(&[(end(&sender), end(&near)), (end(&sender), (&far.netns, far.ip6()))])?;
        becomes_free(end(&receiver), end(&sender))
    });
}

#[test]
fn a_service_limits_its_backends_until_the_option_goes() {
    Lab::run(Topology::of(2).without_capture(), |lab| {
        lab.form_cluster()?;
        let [n1, n2] = lab.nodes();
        create_network(n1, "mynet", &[], &[n1, n2])?;
        n1.ctl(&["service", "create", "web", "--network", "mynet", "--bandwidth-out", "4mbit"])?;
        let backend = lab.attach(n1, "mynet", "web1", &["--service", "web"])?;
        let client = lab.attach(n2, "mynet", "client", &[])?;
        are_limited(&[(end(&backend), end(&client))])?;

        n1.ctl(&["service", "update", "web", "--bandwidth-out", "none", "--bandwidth-in", "4mbit"])?;
        becomes_free(end(&backend), end(&client))?;
        are_limited(&[(end(&client), end(&backend))])?;
        let exported = n1.ctl(&["export"])?;
        ensure!(exported.contains("bandwidth_in: '4mbit'") && !exported.contains("_out"), "{exported}");

        n1.ctl(&["service", "update", "web", "--bandwidth-in", "none"])?;
        becomes_free(end(&client), end(&backend))
    });
}

#[test]
fn the_capability_of_cni_limits_a_container() {
    Lab::run(Topology::of(2).without_capture(), |lab| {
        lab.form_cluster()?;
        let [n1, n2] = lab.nodes();
        create_network(n1, "mynet", &[], &[n1, n2])?;
        let other = lab.attach(n2, "mynet", "other", &[])?;
        let options = json!({ "capabilities": { "bandwidth": true }, "egressRate": LIMIT });
        let mut container = Container::new(lab, "web")?;
        container.capabilities = json!({ "bandwidth": { "ingressRate": LIMIT, "ingressBurst": u32::MAX } });
        let result = Runtime::new(lab, n1, "1.0.0", &options)?.add(&container)?;
        let address = *addresses(&result)?.first().context("no address")?;
        let own = (&container.netns, address);
        are_limited(&[(own, end(&other))])?;
        are_limited(&[(end(&other), own)])
    });
}
