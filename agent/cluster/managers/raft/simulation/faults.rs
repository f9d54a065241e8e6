//! The faults: crashes, network failures and full disks, with changes of the voters in between.

use std::time::Duration;

use openraft::ChangeMembers;
use openraft::error::Fatal;
use overlay_api::model::NodeId;
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use tokio::time::timeout;

use super::world::World;

impl World {
    /// Causes a random fault, or repairs one.
    pub(super) async fn inject_fault(&mut self) {
        let index = self.rng.random_range(0..self.hosts.len());
        let leader = self.leader();
        match self.rng.random_range(0..13) {
            0 | 1 => self.crash(index).await,
            2 => {
                if let Some(leader) = leader {
                    self.crash(leader).await;
                }
            }
            3 | 4 => self.start_one().await,
            5 => self.isolate(leader.unwrap_or(index)),
            6 => self.partition(),
            7 => self.cut_one_way(),
            8 => {
                let mut state = self.network.0.lock().unwrap();
                state.cut.clear();
                state.closed.clear();
            }
            9 => self.network.0.lock().unwrap().loss = *[0.0, 0.05, 0.3].choose(&mut self.rng).unwrap(),
            10 => self.hosts[index].disk.set_full(self.rng.random_bool(0.5)),
            11 => self.close_port(leader.unwrap_or(index)),
            _ => self.change_voters(index).await,
        }
        self.restart_failed().await;
    }

    async fn start_one(&mut self) {
        if let Some(index) = self.hosts.iter().position(|host| host.boot.is_none()) {
            self.start(index).await;
        }
    }

    /// Restarts managers whose storage has failed, as the agent does.
    async fn restart_failed(&mut self) {
        for index in 0..self.hosts.len() {
            let failed = self.hosts[index].boot.as_ref().is_some_and(|boot| {
                let state = boot.raft.metrics().borrow().running_state.clone();
                assert_ne!(state, Err(Fatal::Panicked), "the library panicked");
                state.is_err()
            });
            if failed && self.rng.random_bool(0.5) {
                self.crash(index).await;
                self.start(index).await;
            }
        }
    }

    /// Cuts a host off from all others.
    fn isolate(&mut self, index: usize) {
        let alone = self.hosts[index].id;
        let mut state = self.network.0.lock().unwrap();
        for host in &self.hosts {
            state.cut.extend([(alone, host.id), (host.id, alone)]);
        }
    }

    /// Keeps all other hosts from connecting to one.
    fn close_port(&self, index: usize) {
        let closed = self.hosts.iter().map(|host| (host.id, self.hosts[index].id));
        self.network.0.lock().unwrap().closed.extend(closed);
    }

    /// Cuts the network into two random parts.
    fn partition(&mut self) {
        let sides: Vec<_> = self.hosts.iter().map(|host| (host.id, self.rng.random_bool(0.5))).collect();
        let mut state = self.network.0.lock().unwrap();
        for (one, side) in &sides {
            state
                .cut
                .extend(sides.iter().filter(|(_, other)| other != side).map(|(other, _)| (*one, *other)));
        }
    }

    /// Cuts one direction between two hosts.
    fn cut_one_way(&mut self) {
        let ids: Vec<NodeId> = self.hosts.iter().map(|host| host.id).collect();
        let (from, to) = (ids.choose(&mut self.rng).unwrap(), ids.choose(&mut self.rng).unwrap());
        self.network.0.lock().unwrap().cut.insert((*from, *to));
    }

    /// Removes a manager from the voters, or adds it again.
    async fn change_voters(&mut self, index: usize) {
        let Some(leader) = self.leader().and_then(|leader| self.hosts[leader].boot.clone()) else { return };
        let (id, metrics) = (self.hosts[index].id, leader.raft.metrics().borrow().clone());
        let voters: Vec<NodeId> = metrics.membership_config.membership().voter_ids().collect();
        let change = match voters.contains(&id) {
            true if voters.len() > 2 => ChangeMembers::RemoveVoters([id].into()),
            true => return,
            false => ChangeMembers::AddVoterIds([id].into()),
        };
        tokio::spawn(timeout(Duration::from_secs(5), async move {
            drop(leader.raft.change_membership(change, true).await);
        }));
    }
}
