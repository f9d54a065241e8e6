//! The agent's memory with as many connection records as a node keeps.

use std::time::Duration;

use anyhow::{Result, ensure};
use overlay_api::Connection;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Node, Topology, eventually};
use overlayd_cluster::store::{Key, Store};
use overlayd_kernel::clock;
use serde_json::{Value, json};

use super::{Container, become_open, policy, to};
use crate::steps::{create_network, memory};

/// A few more than a node has room for.
const JOBS: usize = 10_000;
/// The heap in MiB that leaves the packaged agent under 100 MiB with its code.
const MAX_HEAP: u64 = 80;

/// What 0.3.0 has stored of jobs that have each connected to one database.
fn records_of_jobs(count: usize) -> Value {
    let now = clock::unix_seconds();
    let identity = |project: Option<&str>, services: &[&str], name: &str| {
        json!({
            "project": project, "services": services, "names": [name], "networks": ["blue"], "tags": {},
            "is_incomplete": false,
        })
    };
    let record = json!({"direction": "out", "peer": "project=ci,service=db", "ports": "5432"});
    let tally = json!({
        "verdict": "allowed", "count": 1, "last": now, "minutes": [1, 0], "open": 0, "answer": "Given",
        "was_audited": false,
        "end": {"container": identity(Some("ci"), &["db"], "ci-db-1"), "addresses": ["10.0.0.2"], "is_host": false},
    });
    let job = |n| {
        let identity = identity(None, &[], &format!("runner-job-{n}"));
        json!({"identity": identity, "since": now, "talks": [[record, tally]], "odd_names": {}})
    };
    json!({"containers": Vec::from_iter((0..count).map(job)), "lost": 0})
}

/// The agent's greatest heap during some work, in MiB. The kernel's own peak would include the code of a debug build.
fn peak(node: &Node, work: impl FnOnce() -> Result<()> + Send) -> Result<u64> {
    std::thread::scope(|scope| {
        let working = scope.spawn(work);
        let mut peak = 0;
        while !working.is_finished() {
            // The work may stop the agent.
            peak = memory(node).unwrap_or(0).max(peak);
            std::thread::sleep(Duration::from_millis(2));
        }
        working.join().unwrap().map(|()| peak >> 10)
    })
}

#[test]
fn full_connection_records_fit_into_the_agents_memory() {
    Lab::run(Topology::of(1), |lab| {
        let [n1] = lab.nodes();
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1])?;
        policy(n1, "learn | network=blue")?;
        let (web, api) = (Container::start(lab, n1, "web", &[])?, Container::start(lab, n1, "api", &[])?);
        n1.stop()?;
        // A value that grows gets a page of its own, as in an agent's store.
        for jobs in [100, 200, 300, JOBS] {
            Store::open(&n1.state_dir())?.put(Key::ConnectionRecords, &records_of_jobs(jobs))?;
        }

        // The start's own peak is that of loading the BPF programs, and depends on the kernel.
        n1.start()?;
        n1.wait_ready(READY_TIMEOUT)?;
        let query = peak(n1, || {
            let all: Vec<Connection> = n1.ctl_json(&["connections"])?;
            ensure!(all.len() == JOBS, "{} records", all.len());
            Ok(())
        })?;
        // An agent saves its news when it stops, here the two running containers.
        let save = peak(n1, || n1.stop())?;
        println!("the heap's peaks in MiB: {query} to answer, {save} to save");
        ensure!(query.max(save) < MAX_HEAP);

        n1.start()?;
        become_open(&to(&web.netns, [api.ip4()], 80))?;
        eventually("the jobs make room", READY_TIMEOUT, || {
            ensure!(!n1.ctl_json::<Vec<Connection>>(&["connections", "tag.role=web"])?.is_empty());
            Ok(())
        })
    });
}
