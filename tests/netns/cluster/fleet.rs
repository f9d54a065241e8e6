//! Real agents among hollow members.

use std::time::{Duration, Instant};

use anyhow::ensure;
use overlay_api::routes;
use overlay_harness::fleet::{self, GossipCounter};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{ExternalNetwork, Lab, Topology, eventually};
use overlayd_cluster::hollow::{Fleet, FleetConfig};

const MEMBERS: usize = 60;
/// A node gets two probes and two answers a second.
const AT_REST: f64 = 4.0;

#[test]
fn a_death_does_not_make_every_member_tell_every_other() {
    Lab::run(Topology::of(2).without_capture(), |lab| {
        let [manager, worker] = lab.nodes();
        let external = ExternalNetwork::of(lab)?;
        fleet::add_addresses(&external)?;
        let token = lab.form_cluster_of(&[manager, worker])?;
        manager.ctl(&["network", "create", "net", "--subnet", "10.77.0.0/16"])?;
        manager.ctl(&["service", "create", "web", "--network", "net"])?;
        let config = FleetConfig {
            token: token.trim().parse()?,
            manager: (manager.addr(), 2377).into(),
            version: manager.status()?.version,
            first_address: fleet::FIRST_ADDRESS,
            network: "net".to_owned(),
            endpoints: 1,
            state_dir: lab.folder().join("hollow"),
        };
        let mut fleet = fleet::start(&external, || Fleet::start(config))?;
        fleet.join(MEMBERS - 1, Duration::ZERO)?;
        let shows = |count: usize| {
            eventually("the worker shows the living members", 3 * READY_TIMEOUT, || {
                let found = (worker.endpoints()?.len(), worker.status()?.data_port.reached);
                ensure!(found == (count, count + 1), "{found:?}");
                Ok(())
            })
        };
        shows(MEMBERS)?;

        worker.ctl_output(&["doctor"])?;
        let progress = worker.ask(&routes::DOCTOR_PROGRESS.request())?;
        ensure!([progress.answered, progress.nodes] == [MEMBERS + 1; 2], "{progress:?}");

        // A busy machine adds false suspicions, so the best round counts. If all members spoke, none would be below 240.
        let counter = GossipCounter::start(worker)?;
        let mut counts = Vec::new();
        for dead in 1..=5 {
            let (before, start) = (counter.read()?, Instant::now());
            fleet.set_power(dead..dead + 1, false);
            shows(MEMBERS - dead)?;
            counts.push(counter.read()? - before - AT_REST * start.elapsed().as_secs_f64());
            if counts[dead - 1] <= 150.0 {
                println!("datagrams: {counts:.0?}");
                fleet.set_power(1..dead + 1, true);
                return shows(MEMBERS);
            }
        }
        anyhow::bail!("the deaths have cost {counts:.0?} datagrams")
    });
}
