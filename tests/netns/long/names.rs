//! Names follow the endpoints, however many come and go.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use overlay_harness::dns::DnsClient;
use overlay_harness::{Lab, LabEndpoint, Node, Topology};

use crate::steps::create_network;

/// The endpoints that come and go. Every second one is in a network that the clients are not in.
const ENDPOINTS: usize = 1000;

/// How many threads attach endpoints on each node, and how many endpoints each of them has at once.
const THREADS: usize = 2;
const AT_ONCE: usize = 8;

/// How long a name may lead to an endpoint that is gone, and to one whose node has died.
const AFTER_DETACH: Duration = Duration::from_secs(2);
const AFTER_DEATH: Duration = Duration::from_secs(10);

/// The name of the endpoint whose node dies.
const LOST: &str = "lost";

/// An endpoint that the clients may find.
#[derive(Clone, Copy)]
struct Known {
    address: IpAddr,
    /// From this moment on, nobody may find it.
    end: Option<Instant>,
}

type Endpoints = Mutex<BTreeMap<String, Known>>;

#[test]
fn no_name_leads_to_an_endpoint_that_is_gone_while_a_thousand_come_and_go() {
    Lab::run(Topology::of(3).without_capture(), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        lab.form_cluster()?;
        create_network(nodes[0], "blue", &[], &nodes)?;
        create_network(nodes[0], "green", &["--allow-overlap"], &nodes)?;
        let clients = nodes.map(|node| lab.attach(node, "blue", &format!("client-{}", node.name()), &[]));
        let clients = clients.into_iter().collect::<Result<Vec<_>>>()?;
        let gateway = nodes[0].network("blue")?.network.subnets[0].gateway;
        let (endpoints, next, done) = (Endpoints::default(), AtomicUsize::new(0), AtomicBool::new(false));
        std::thread::scope(|scope| {
            // On the node that is lost, the standby rightly goes on finding the endpoint there.
            let (endpoints, done) = (&endpoints, &done);
            let askers: Vec<_> = clients
                .iter()
                .zip([Some(LOST), Some(LOST), None])
                .map(|(client, more)| {
                    scope.spawn(move || keep_asking(client, gateway, more, endpoints, done))
                })
                .collect();
            let come_and_go: Vec<_> = nodes
                .iter()
                .flat_map(|node| [*node; THREADS])
                .map(|node| scope.spawn(|| attach_and_detach(lab, node, &next, endpoints)))
                .collect();
            let result = come_and_go.into_iter().try_for_each(join).and_then(|()| {
                lose_a_node(lab, nodes[2], endpoints)?;
                std::thread::sleep(AFTER_DEATH + AFTER_DETACH);
                Ok(())
            });
            done.store(true, Ordering::Relaxed);
            let answers = askers.into_iter().map(join).collect::<Result<Vec<usize>>>()?;
            result?;
            ensure!(
                answers.iter().all(|found| *found > ENDPOINTS / 10),
                "hardly any name was found: {answers:?}"
            );
            Ok(())
        })
    });
}

fn join<T>(thread: std::thread::ScopedJoinHandle<'_, Result<T>>) -> Result<T> {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Attaches one endpoint after the other. Each one is detached when some later ones are there.
fn attach_and_detach(lab: &Lab, node: &Node, next: &AtomicUsize, endpoints: &Endpoints) -> Result<()> {
    let mut attached = VecDeque::new();
    loop {
        let number = next.fetch_add(1, Ordering::Relaxed);
        if number < ENDPOINTS {
            let (network, name) = (["blue", "green"][number % 2], format!("c{number}"));
            let endpoint = lab.attach(node, network, &name, &[])?;
            if network == "blue" {
                lock(endpoints).insert(name.clone(), Known { address: endpoint.ip4(), end: None });
            }
            attached.push_back((network, name, endpoint));
            if attached.len() <= AT_ONCE {
                continue;
            }
        }
        let Some((network, name, endpoint)) = attached.pop_front() else { return Ok(()) };
        node.ctl(&["endpoint", "detach", &format!("{network}/{name}")])?;
        if let Some(known) = lock(endpoints).get_mut(&name) {
            known.end = Some(Instant::now() + AFTER_DETACH);
        }
        endpoint.netns.delete()?;
    }
}

/// Attaches an endpoint on a node, and cuts the node off when all clients may know it.
fn lose_a_node(lab: &Lab, node: &Node, endpoints: &Endpoints) -> Result<()> {
    let endpoint = lab.attach(node, "blue", LOST, &[])?;
    lock(endpoints).insert(LOST.to_owned(), Known { address: endpoint.ip4(), end: None });
    std::thread::sleep(AFTER_DETACH);
    node.kill()?;
    lab.disconnect(node)?;
    lock(endpoints).get_mut(LOST).context("the endpoint is not known")?.end =
        Some(Instant::now() + AFTER_DEATH);
    Ok(())
}

/// Asks for the numbered endpoints and one `more` again and again, and returns how many answers had an address.
fn keep_asking(
    client: &LabEndpoint,
    gateway: IpAddr,
    more: Option<&str>,
    endpoints: &Endpoints,
    done: &AtomicBool,
) -> Result<usize> {
    let dns = DnsClient::new(&client.netns, SocketAddr::new(gateway, 53), Duration::from_secs(1))?;
    let mut found = 0;
    while !done.load(Ordering::Relaxed) {
        for number in (0..ENDPOINTS).map(Some).chain([None]) {
            if done.load(Ordering::Relaxed) {
                break;
            }
            let Some(name) = number.map(|number| format!("c{number}")).or(more.map(str::to_owned)) else {
                continue;
            };
            let asked = Instant::now();
            // The agent of a client's node may have been killed.
            let Ok(addresses) = dns.addresses(&format!("{name}.overlay.internal.")) else { continue };
            for address in addresses {
                let known = lock(endpoints).get(&name).copied();
                if let Some(Known { address: expected, end }) = known {
                    ensure!(
                        IpAddr::from(address) == expected,
                        "{name} leads to {address}, not to {expected}"
                    );
                    let late = end.map(|end| asked.saturating_duration_since(end)).unwrap_or_default();
                    ensure!(late.is_zero(), "{name} leads to an endpoint that is gone, {late:?} too late");
                } else {
                    // `endpoint attach` has not returned yet, but the endpoint must not be in another network.
                    let is_blue = number.is_none_or(|number| number % 2 == 0);
                    ensure!(is_blue, "{name} leads to {address} in another network");
                }
                found += 1;
            }
        }
    }
    Ok(found)
}

fn lock(endpoints: &Endpoints) -> std::sync::MutexGuard<'_, BTreeMap<String, Known>> {
    endpoints.lock().expect("no thread panics while it holds the lock")
}
