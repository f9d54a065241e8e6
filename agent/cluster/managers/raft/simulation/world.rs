//! The simulated cluster: its managers' hosts and its clients, from the first start until all managers have recovered.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::error::Fatal;
use openraft::storage::RaftStateMachine;
use openraft::{ChangeMembers, Config, EmptyNode, Raft, SnapshotPolicy};
use overlay_api::model::{Level, NodeId};
use overlay_core::cluster::intent::{Cluster, Command, GossipKeys, Secrets, State, apply};
use overlay_core::cluster::model::Node;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::clients::Client;
use super::disk::Disk;
use super::history::History;
use super::host::{Boot, Host};
use super::network::{NetworkPort, SimulatedNetwork};
use super::recorder::RecordingStateMachine;
use super::runtime::SimulatedTypeConfig;
use crate::managers::raft::elections::{self, RaftContact};
use crate::managers::raft::storage::{Journal, LogStore, StateMachine, create_log};

const CLIENTS: usize = 4;
/// How long the managers may take to recover once all faults are repaired.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct World {
    pub(super) rng: SmallRng,
    pub(super) network: SimulatedNetwork,
    pub(super) hosts: Vec<Host>,
    history: History,
    /// The hosts that are running, for clients.
    boots: watch::Sender<Vec<(NodeId, Boot)>>,
}

impl World {
    /// Creates the hosts of `managers` managers. None of them runs yet.
    pub(super) fn new(managers: u8, round_trip: Duration, mut rng: SmallRng) -> Self {
        let network = SimulatedNetwork::new(SmallRng::seed_from_u64(rng.random()), round_trip);
        let hosts = (1..=managers).map(|number| Host { id: id(number), disk: Disk::default(), boot: None });
        let hosts = hosts.collect();
        Self { rng, network, hosts, history: History::default(), boots: watch::Sender::default() }
    }

    /// Runs clients and injects faults for `time`, and then lets the managers recover.
    pub(super) async fn run(&mut self, time: Duration) {
        self.form_cluster().await;
        let (stop, started) = (watch::Sender::new(false), Instant::now());
        let clients = (0..CLIENTS).map(|_| {
            let rng = SmallRng::seed_from_u64(self.rng.random());
            let client = Client::new(rng, self.boots.subscribe(), self.history.clone(), started);
            tokio::spawn(client.run(stop.subscribe()))
        });
        let clients: Vec<_> = clients.collect();
        let end = Instant::now() + time;
        while Instant::now() < end {
            sleep(Duration::from_millis(self.rng.random_range(50..1500))).await;
            self.inject_fault().await;
        }
        self.recover().await;
        // In a run with many faults, clients may receive responses only now.
        sleep(Duration::from_secs(3) + 30 * self.network.round_trip()).await;
        stop.send_replace(true);
        for client in clients {
            client.await.unwrap();
        }
    }

    /// Restarts each manager and then all of them, and lets them recover each time. Returns the longest recovery.
    pub(super) async fn run_restarts(&mut self) -> Duration {
        self.form_cluster().await;
        let (all, mut longest) = (0..self.hosts.len(), Duration::ZERO);
        for hosts in all.clone().map(|index| index..index + 1).chain([all]) {
            for index in hosts {
                self.crash(index).await;
            }
            sleep(Duration::from_millis(self.rng.random_range(0..6000))).await;
            let started = Instant::now();
            self.recover().await;
            longest = longest.max(started.elapsed());
        }
        longest
    }

    /// Starts the first manager with an initial state, and adds the others one after the other.
    pub(super) async fn form_cluster(&mut self) {
        let first = self.hosts[0].id;
        self.create_first_log(initial());
        for index in 0..self.hosts.len() {
            self.start(index).await;
        }
        let leader = self.hosts[0].boot.clone().unwrap().raft;
        let won = leader.wait(Some(RECOVERY_TIMEOUT)).current_leader(first, "the only manager leads").await;
        won.unwrap();
        for host in &self.hosts[1..] {
            leader.add_learner(host.id, EmptyNode {}, true).await.unwrap();
            leader.change_membership(ChangeMembers::AddVoterIds([host.id].into()), true).await.unwrap();
        }
    }

    fn create_first_log(&self, state: State) {
        let (disk, _power) = self.hosts[0].disk.mount();
        let journal = Journal::with_backend(disk, Path::new("simulated")).unwrap();
        create_log(&journal, self.hosts[0].id, state).unwrap();
    }

    pub(super) async fn start(&mut self, index: usize) {
        let Host { id, disk, boot } = &mut self.hosts[index];
        let (mounted, power) = disk.mount();
        // A manager cannot start with a full disk.
        let Ok(journal) = Journal::with_backend(mounted, Path::new("simulated")) else { return };
        let machine =
            StateMachine::<SimulatedTypeConfig>::open(journal.clone()).expect("synced data is damaged");
        let intent = machine.intent();
        let mut machine = RecordingStateMachine::new(machine, self.history.clone());
        drop(machine.applied_state().await);
        let running = Arc::new(AtomicBool::new(true));
        let port = NetworkPort {
            network: self.network.clone(),
            me: *id,
            running: Arc::clone(&running),
            idle: Arc::default(),
        };
        let config = Arc::new(config(index as u64).validate().unwrap());
        let Ok(raft) = Raft::new(*id, config, port.clone(), LogStore::new(*id, journal), machine).await
        else {
            return;
        };
        self.network.0.lock().unwrap().running.insert(*id, raft.clone());
        let (sender, contact) = watch::channel(RaftContact::default());
        self.network.0.lock().unwrap().contacts.insert(*id, contact);
        tokio::spawn(elections::run(raft.clone(), port, sender));
        *boot = Some(Boot { raft, intent, power, running });
        self.publish_boots();
    }

    /// Cuts the power of a host.
    pub(super) async fn crash(&mut self, index: usize) {
        let seed = self.rng.random();
        let Host { id, disk, boot } = &mut self.hosts[index];
        let Some(boot) = boot.take() else { return };
        boot.running.store(false, Ordering::Relaxed);
        disk.lose_power(&boot.power, seed);
        self.network.0.lock().unwrap().running.remove(id);
        self.publish_boots();
        let state = boot.raft.metrics().borrow().running_state.clone();
        assert_ne!(state, Err(Fatal::Panicked), "the library panicked");
        // The library's tasks still exist, but their disk fails and their messages reach nobody.
        tokio::spawn(async move { boot.raft.shutdown().await });
    }

    fn publish_boots(&self) {
        let running = self.hosts.iter().filter_map(|host| Some((host.id, host.boot.clone()?)));
        self.boots.send_replace(running.collect());
    }

    pub(super) fn leader(&self) -> Option<usize> {
        let leads = |host: &Host| {
            let boot = host.boot.as_ref()?;
            Some(boot.raft.metrics().borrow().current_leader == Some(host.id))
        };
        self.hosts.iter().position(|host| leads(host) == Some(true))
    }

    /// Repairs all faults, and waits until all managers have the whole log.
    async fn recover(&mut self) {
        {
            let mut state = self.network.0.lock().unwrap();
            state.cut.clear();
            state.closed.clear();
            state.loss = 0.0;
        }
        for index in 0..self.hosts.len() {
            self.hosts[index].disk.set_full(false);
            let failed = self.hosts[index]
                .boot
                .as_ref()
                .is_some_and(|boot| boot.raft.metrics().borrow().running_state.is_err());
            if failed {
                self.crash(index).await;
            }
            if self.hosts[index].boot.is_none() {
                self.start(index).await;
            }
        }
        let recovered = timeout(RECOVERY_TIMEOUT, self.all_have_caught_up()).await;
        assert!(recovered.is_ok(), "the managers do not recover: {}", self.describe());
    }

    async fn all_have_caught_up(&self) {
        let index = loop {
            let leader = self.leader().and_then(|leader| self.hosts[leader].boot.as_ref());
            let Some(leader) = leader else {
                sleep(Duration::from_millis(100)).await;
                continue;
            };
            let written = leader.raft.client_write(Command::RequestGossipKeyRotation);
            if let Ok(Ok(written)) = timeout(Duration::from_secs(5), written).await {
                break written.log_id.index;
            }
            sleep(Duration::from_millis(100)).await;
        };
        for host in &self.hosts {
            let raft = &host.boot.as_ref().unwrap().raft;
            raft.wait(None).applied_index_at_least(Some(index), "the last entry").await.unwrap();
        }
    }

    pub(super) fn describe(&self) -> String {
        let one = |host: &Host| match &host.boot {
            Some(boot) => boot.raft.metrics().borrow().to_string(),
            None => format!("{} is off", host.id),
        };
        self.hosts.iter().map(one).collect::<Vec<_>>().join("\n")
    }

    /// Panics if the history is wrong. Returns a digest of it.
    pub(super) fn check(&self) -> Vec<u8> {
        self.history.check();
        let (writes, reads) = self.history.counts();
        assert!(writes > 0 && reads > 0, "{writes} commands and {reads} reads were answered");
        self.history.digest()
    }
}

const fn id(number: u8) -> NodeId {
    NodeId::from_bytes([number; 16])
}

/// The cluster's first state. It is the same in every run.
fn initial() -> State {
    let text = |text: &str| text.to_owned();
    let cluster = Cluster {
        id: text("00"),
        epoch: 1,
        ca_cert: text("certificate"),
        next_ca_cert: None,
        old_ca_cert: None,
        ca_generation: 1,
        gossip: GossipKeys { keys: [(0, text("key"))].into(), ..GossipKeys::default() },
        cert_lifetime: Cluster::CERT_LIFETIME,
        worker_ports: None,
        later_options: Default::default(),
        level: Level::BASE,
        encryption: Default::default(),
    };
    let node = |number: u8| {
        let (hostname, addr) = (format!("n{number}"), [192, 0, 2, number].into());
        Node { id: id(number), hostname, addr, manager: number == 1, ..crate::follower::testing::node() }
    };
    let init =
        Command::InitCluster { cluster: cluster.into(), node: node(1), secrets: Secrets::default().into() };
    let mut state = State::default();
    for command in [init, Command::PutNode(node(2)), Command::PutNode(node(3))] {
        apply(&mut state, &command).unwrap();
    }
    state
}

/// The library's settings. Unlike on real managers, snapshots are frequent, and election timeouts are not random.
fn config(rank: u64) -> Config {
    let election_timeout_min = 700 + 60 * rank;
    Config {
        heartbeat_interval: 250,
        election_timeout_min,
        election_timeout_max: election_timeout_min + 1,
        install_snapshot_timeout: 2000,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(20),
        max_in_snapshot_log_to_keep: 5,
        replication_lag_threshold: 30,
        ..Config::default()
    }
}
