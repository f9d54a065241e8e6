//! The time from a change until all followers have it. `make bench` runs this in an optimized build and with a large
//! cluster.

use std::time::Instant;

use futures_util::{StreamExt as _, stream};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use overlay_api::model::{
    EndpointMode, Labels, NetworkId, Protocol, Publish, PublishMode, ServiceId, ServiceOptions,
};
use overlay_core::cluster::intent::{CreateService, Revision};

use super::*;
use crate::peers::client::get;
use crate::peers::table::WATCH;

const LARGE: bool = !cfg!(debug_assertions);
const FOLLOWERS: usize = if LARGE { 1000 } else { 50 };
const NETWORKS: usize = if LARGE { 1000 } else { 5 };
const SERVICES: u16 = if LARGE { 5000 } else { 5 };
const CHANGES: usize = if LARGE { 20 } else { 2 };
/// The number of simultaneous commands, and of connections that are opened at the same time.
const CONCURRENCY: usize = 32;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_reaches_every_follower() {
    let manager = Manager::start().await;
    let mut durations =
        propose_all(&manager, (0..NETWORKS).map(|number| network(&format!("net{number}")))).await;
    let first = manager.log.watch().borrow().networks.keys().next().copied().unwrap();
    durations.extend(propose_all(&manager, (0..SERVICES).map(|number| service(number, first))).await);
    print("one of many simultaneous commands", &mut durations);

    let intent = Arc::clone(&manager.log.watch().borrow());
    let path = format!("{WATCH}?held={}", Revision::of(&intent));
    let tls = manager.cluster.identity.client_config().unwrap();
    let started = Instant::now();
    let follow = |_| async { get(manager.addr(), &tls, &path).await.unwrap() };
    let mut followers: Vec<Incoming> =
        stream::iter(0..FOLLOWERS).map(follow).buffered(CONCURRENCY).collect().await;
    println!(
        "{FOLLOWERS} followers with the newest intent connected in {:.1} s",
        started.elapsed().as_secs_f64()
    );

    let mut times = Vec::new();
    for change in 0..CHANGES {
        let waiting: Vec<_> =
            followers.into_iter().map(|body| tokio::spawn(read_until_change(body))).collect();
        let started = Instant::now();
        manager.log.propose(network(&format!("change{change}"))).await.unwrap();
        followers = Vec::new();
        for follower in waiting {
            followers.push(timeout(Duration::from_secs(60), follower).await.unwrap().unwrap());
        }
        times.push(started.elapsed());
    }
    print("from a proposal until all followers have the change", &mut times);
}

/// Proposes commands, some at the same time. Returns the duration of each one.
async fn propose_all(manager: &Manager, commands: impl Iterator<Item = Command>) -> Vec<Duration> {
    let propose = |command| async {
        let started = Instant::now();
        manager.log.propose(command).await.unwrap();
        started.elapsed()
    };
    stream::iter(commands).map(propose).buffer_unordered(CONCURRENCY).collect().await
}

/// Reads a follower's stream until a change arrives.
async fn read_until_change(mut body: Incoming) -> Incoming {
    loop {
        let data = body.frame().await.unwrap().unwrap().into_data().unwrap();
        if data.starts_with(b"{\"change\"") {
            return body;
        }
        assert_eq!(data, "\n", "the stream contains more than the change");
    }
}

fn service(number: u16, network: NetworkId) -> Command {
    let ports = (10_000 + number).to_string().parse().unwrap();
    Command::CreateService(CreateService {
        id: ServiceId::from_bytes(rand::random()),
        name: format!("service{number}").parse().unwrap(),
        networks: vec![network],
        publish: vec![Publish::new(ports, 80, Protocol::Tcp, PublishMode::Ingress).unwrap()],
        options: ServiceOptions { endpoint_mode: EndpointMode::Dnsrr, ..ServiceOptions::default() },
        labels: Labels::new(),
    })
}

fn print(what: &str, times: &mut [Duration]) {
    times.sort_unstable();
    let at = |percent: usize| times[(times.len() * percent / 100).min(times.len() - 1)].as_secs_f64() * 1e3;
    println!("{what}: {:.1} ms (median of {}), {:.1} ms (p99)", at(50), times.len(), at(99));
}
