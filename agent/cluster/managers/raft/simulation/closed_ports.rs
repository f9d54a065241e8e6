//! Firewalls that let connections between managers be opened in only one direction.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::sleep;

use super::FAR_APART;
use super::runtime::run;
use super::world::World;

/// Keeps hosts from connecting to others, by their indexes. Host 0 leads at first. The lead must then come to rest at a host
/// that is not `unfit`, and stay there when the ports are open again. A leader that is fit must keep its term.
fn expect_fit_leader(is_closed: fn(usize, usize) -> bool, unfit: &[usize]) {
    for seed in 0..super::setting("OVERLAY_SIM_SCHEDULES").unwrap_or(super::RUNS).div_ceil(13).min(20) {
        let round_trip = if seed % 4 >= 2 { FAR_APART } else { Duration::ZERO };
        let mut world =
            World::new(3 + 2 * u8::from(seed % 2 == 1), round_trip, SmallRng::seed_from_u64(seed));
        run(async {
            world.form_cluster().await;
            sleep(Duration::from_millis(world.rng.random_range(5000..8000))).await;
            let first = world.lead();
            for (from, client) in world.hosts.iter().enumerate() {
                let servers = world.hosts.iter().enumerate().filter(|(to, _)| is_closed(from, *to));
                world
                    .network
                    .0
                    .lock()
                    .unwrap()
                    .closed
                    .extend(servers.map(|(_, server)| (client.id, server.id)));
            }
            sleep(Duration::from_secs(25)).await;
            let (term, leader) = world.lead();
            assert!(!unfit.contains(&leader), "seed {seed}: {}", world.describe());
            assert!(unfit.contains(&0) || (term, leader) == first, "seed {seed}: {}", world.describe());
            for _ in 0..2 {
                sleep(Duration::from_secs(15)).await;
                assert_eq!(world.lead(), (term, leader), "seed {seed}: {}", world.describe());
                world.network.0.lock().unwrap().closed.clear();
            }
        });
    }
}

impl World {
    /// The newest term that has a leader, and the index of that host.
    fn lead(&self) -> (u64, usize) {
        let leaders = self.hosts.iter().enumerate().filter_map(|(index, host)| {
            let metrics = host.boot.as_ref()?.raft.metrics().borrow().clone();
            metrics.state.is_leader().then_some((metrics.current_term, index))
        });
        leaders.max().unwrap_or_else(|| panic!("nobody leads: {}", self.describe()))
    }
}

#[test]
fn a_leader_that_is_closed_in_one_direction_loses_the_lead() {
    expect_fit_leader(|_, to| to == 0, &[0]);
    expect_fit_leader(|from, _| from == 0, &[0]);
}

#[test]
fn a_follower_that_is_closed_in_any_direction_disturbs_nobody() {
    expect_fit_leader(|_, to| to == 2, &[2]);
    expect_fit_leader(|from, _| from == 2, &[2]);
    expect_fit_leader(|from, to| from == 2 || to == 2, &[2]);
}

#[test]
fn a_third_manager_leads_if_one_cannot_connect_to_another() {
    expect_fit_leader(|from, to| (from, to) == (0, 2), &[0, 2]);
    expect_fit_leader(|from, to| (from, to) == (2, 0), &[0, 2]);
    expect_fit_leader(|from, to| (from, to) == (1, 2), &[1, 2]);
}

#[test]
fn a_closed_manager_leads_if_no_other_can() {
    expect_fit_leader(|from, _| from != 2, &[0, 1, 3, 4]);
}
