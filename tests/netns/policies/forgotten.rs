//! A connection that has lost its flow goes on if the rules allow it, and only then.

use std::io::Write as _;
use std::net::{Shutdown, SocketAddr, TcpListener};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use overlay_harness::{Lab, Topology, socket};

use super::{Container, become_open, create_service, policy, to};
use crate::datapath::handover::set_max_flows;
use crate::services::full_table::{FLOWS, Pair, arrivals, connect, hearing, listen};
use crate::steps::{TIMEOUT, create_network};

/// How long a packet that must not arrive gets to do so.
const SILENCE: Duration = Duration::from_millis(500);

/// How many servers hear their clients by the deadline.
fn heard(pairs: &[Pair], deadline: Instant) -> Result<usize> {
    arrivals(pairs.iter().map(|it| (&it.client, &it.server)), deadline)
}

#[test]
fn past_the_idle_timeout_the_rules_still_decide() {
    Lab::run(Topology::of(2).config("[idle]\ntcp_established = 1\ntcp_fin = 1\n"), |lab| {
        let [n1, n2] = lab.nodes();
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1, n2])?;
        let api = Container::start(lab, n1, "api", &[])?;
        let (db, cache) = (Container::start(lab, n2, "db", &[])?, Container::start(lab, n2, "cache", &[])?);
        let rule = "tag.role=api port 80,80/udp,82,83,50000";
        policy(n1, "create | api | --for | tag.role=api | --in | none")?;
        policy(n1, &format!("create | db | --for | tag.role=db | --out | none | --in | {rule}"))?;
        // The cache may open any connection. That must not make up for a rule under `in`.
        policy(n1, "create | cache | --for | tag.role=cache | --in | tag.role=api")?;
        become_open(&to(&api.netns, db.addresses().into_iter().chain(cache.addresses()), 80))?;

        let open = |server: &Container, listener: &TcpListener| -> Result<Vec<Pair>> {
            let port = listener.local_addr()?.port();
            let mut pairs = Vec::new();
            for address in server.addresses() {
                pairs.extend(connect(&api.netns, SocketAddr::new(address, port), listener, 2)?);
            }
            Ok(pairs)
        };
        let (low, high) = (listen(&db.netns, 82)?, listen(&db.netns, 50_000)?);
        let (pushed, asking, half_closed) = (open(&db, &high)?, open(&db, &low)?, open(&db, &low)?);
        half_closed.iter().try_for_each(|it| it.client.shutdown(Shutdown::Write))?;
        let without_listener = open(&db, &listen(&db.netns, 83)?)?;
        let at_cache = listen(&cache.netns, 82)?;
        let (withdrawn, aborted) = (open(&cache, &at_cache)?, open(&cache, &at_cache)?);
        for Pair { client, server } in &aborted {
            (&*client).write_all(b"unread")?;
            ensure!(socket::is_readable_by(server, Some(Instant::now() + TIMEOUT))?);
        }
        policy(n1, "update | cache | --in-rm | tag.role=api | --in-add | tag.role=backup")?;
        // The servers' resets are dropped. From now on, these clients are strangers that send segments to a listening port.
        let strangers = Vec::from_iter(aborted.into_iter().map(|it| it.client));
        // No command lists the flows of policies, so only the clock tells that they have expired.
        std::thread::sleep(Duration::from_millis(1500));

        let passed = [
            hearing(&pushed)?,
            heard(&asking, Instant::now() + TIMEOUT)?,
            hearing(&half_closed)?,
            hearing(&without_listener)?,
        ];
        ensure!(passed == [4; 4], "{passed:?}");
        strangers.iter().try_for_each(|mut it| it.write_all(b"anyone?"))?;
        let both_ways = withdrawn.iter().flat_map(|it| [(&it.server, &it.client), (&it.client, &it.server)]);
        ensure!(arrivals(both_ways, Instant::now() + SILENCE)? == 0, "a denied connection goes on");
        for stranger in &strangers {
            ensure!(!socket::is_readable_by(stranger, Some(Instant::now()))?, "a stranger has got a reset");
        }
        Ok(())
    });
}

/// Without a policy, direct connections take no flow. So they must not end any with one.
#[test]
fn subscribers_outlast_a_table_full_of_connections() {
    Lab::run(Topology::of(1), |lab| {
        let [n1] = lab.nodes();
        set_max_flows(n1, FLOWS)?;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1])?;
        let vips = create_service(n1, "db", &[])?;
        let db = Container::start(lab, n1, "db", &["--service", "db"])?;
        let api = Container::start(lab, n1, "api", &[])?;
        policy(n1, "create | db | --for | service=db | --out | none | --in | tag.role=api")?;
        policy(n1, "create | api | --for | tag.role=api | --in | none | --out | service=db")?;
        let addresses = || db.addresses().into_iter().chain(vips.clone());
        become_open(&to(&api.netns, addresses(), 80))?;
        let listener = listen(&db.netns, 82)?;
        let open = |address, count| connect(&api.netns, SocketAddr::new(address, 82), &listener, count);
        let subscribers = addresses().map(|it| open(it, 12)).collect::<Result<Vec<_>>>()?;

        let pool = open(db.ip4(), FLOWS)?;
        ensure!(!n1.status()?.evicted_flows.is_empty(), "the table is not full");
        // Each of these stores four flows, which must all find a slot.
        let newcomers = open(vips[0], 50)?;
        let counts = subscribers.iter().map(|it| hearing(it)).collect::<Result<Vec<_>>>()?;
        ensure!(counts == [12; 4], "of 12 subscribers each, directly and by virtual address: {counts:?}");
        ensure!(hearing(&pool)? == pool.len() && hearing(&newcomers)? == newcomers.len());
        Ok(())
    });
}
