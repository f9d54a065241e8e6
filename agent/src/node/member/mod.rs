//! Runs this node's membership in a cluster. It follows the managers' intent, exchanges facts by gossip, and starts
//! this node's own manager role if it has one.

pub mod address;
pub mod description;
mod lag;
mod lockout;

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use overlay_api::ApiError;
use overlay_api::model::NodeId;
use overlay_core::cluster::address::Addresses;
use overlay_core::cluster::facts::NodeFact;
use overlay_core::cluster::intent::{Command, Intent};
use overlay_core::cluster::model::Node;
use overlay_core::config::Config;
use overlay_core::datapath::reconcile::links::Underlay;
use overlayd_cluster::follower::{
    Follower, IntentLog, ManagerSearch, ProposeError, Renewal, add_applied_answer, stored_intent,
};
use overlayd_cluster::gossip::{FactsKey, Gossip, GossipConfig, GossipPeer, Keys, Signer, Snapshot};
use overlayd_cluster::granted::GrantedFacts;
use overlayd_cluster::identity::{Credentials, Identity};
use overlayd_cluster::managers::{
    self, EndpointOwnerLookup, Leader, ManagerRole, ManagerRoleTask, RecallTask,
};
use overlayd_cluster::peers::{Answers, Peers, Server, add_common_answers};
use overlayd_cluster::store::{Key, Store};
use overlayd_cluster::version;
use overlayd_kernel::clock;
use overlayd_kernel::netlink::Netlink;
use overlayd_kernel::process::tasks;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tracing::{debug, info, warn};

use self::address::AddressWatch;
use self::lag::LagWatch;
use self::lockout::LockoutWatch;
use crate::error::internal;
use crate::node::state::MemberHandle;

/// The interval at which this node checks its description and proposes a changed one.
const DESCRIPTION_INTERVAL: Duration = Duration::from_secs(30);

/// The pause between two attempts to tell the managers this node's version.
const VERSION_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The time in which a node that is being removed tries to reach the other nodes.
const WITHDRAW_TIMEOUT: Duration = Duration::from_secs(3);

/// The running membership.
pub struct Member {
    handle: MemberHandle,
    addresses: Addresses,
    /// Makes the watch of the address look again.
    check_address: Arc<Notify>,
    follower: Arc<Follower>,
    role_task: ManagerRoleTask,
    server: Server,
    /// The version of the intent that this node has applied to the kernel.
    applied: watch::Sender<u64>,
    gossip: Gossip,
    intent: watch::Receiver<Arc<Intent>>,
    /// The intent that counts in its place while this node is locked out.
    lockout: watch::Receiver<Option<Arc<Intent>>>,
    tasks: Vec<JoinHandle<()>>,
}

impl Member {
    /// Starts the stored membership; returns `None` if the store has none. `seeds` are managers to follow, in addition
    /// to those that the stored intent names. `answers` are the handlers of the rest of the agent.
    ///
    /// # Errors
    /// A port is in use, or the store cannot be read or written.
    pub async fn start(
        config: &Config,
        store: &Store,
        seeds: Vec<SocketAddr>,
        mut answers: Answers,
    ) -> Result<Option<Self>, ApiError> {
        let Some(identity) = store.get::<Identity>(Key::Identity)? else { return Ok(None) };
        let node = identity.node;
        let credentials = Credentials::with_former(identity, store.get(Key::FormerIdentity)?.as_ref())?;
        let address_watch = AddressWatch::new(config, store, &credentials).await?;
        let check_address = Arc::clone(&address_watch.wake);
        let addresses = address_watch.state.borrow().addresses;
        let listen = SocketAddr::new(addresses.listen, config.api_port);
        let follower = Arc::new(Follower::start(store.clone(), Arc::clone(&credentials), seeds)?);
        let log: Arc<dyn IntentLog> = Arc::<Follower>::clone(&follower);
        let (role, role_task) = ManagerRole::start(Arc::clone(&credentials), store.clone(), log.watch());
        let applied = watch::Sender::new(0);
        let facts_cell = Arc::new(OnceLock::new());
        add_common_answers(&mut answers);
        add_applied_answer(&mut answers, Arc::clone(&log), applied.subscribe());
        let server = managers::serve(
            listen,
            Arc::clone(&log),
            Arc::clone(&credentials),
            role.clone(),
            answers,
            endpoint_owner(Arc::clone(&facts_cell)),
        )
        .await?;
        debug_assert!(server.unanswered().is_empty(), "no handler for {:?}", server.unanswered());
        let (gossip, keep_gossip_current) =
            start_gossip(config, store, Arc::clone(&credentials), addresses, log.watch()).await?;
        let peers = Arc::new(Peers::of_member(Arc::clone(&credentials), &server, gossip.watch()));
        let facts = GrantedFacts::new(gossip.watch(), log.watch());
        drop(facts_cell.set(facts.clone()));
        let recall = RecallTask {
            addr: SocketAddr::new(addresses.advertised, config.api_port),
            credentials: Arc::clone(&credentials),
            log: Arc::clone(&log),
            role: role.clone(),
            store: store.clone(),
        };
        let roll_call = role
            .clone()
            .while_leading((recall.clone(), gossip.watch()), |(recall, facts)| recall.call_roll(facts));
        let search = ManagerSearch {
            credentials: Arc::clone(&credentials),
            log: Arc::clone(&log),
            configured: config.join_managers.clone(),
            unreached: watch::Sender::default(),
        };
        let renewal = Renewal {
            credentials,
            log: Arc::clone(&log),
            raft: Box::new(role.clone()),
            store: store.clone(),
            last_error: watch::Sender::default(),
            is_unlisted: watch::Sender::default(),
        };
        let leader = Leader {
            me: node,
            log: Arc::clone(&log),
            peers: Arc::clone(&peers),
            facts: gossip.watch(),
            applied: applied.subscribe(),
        };
        let absences = role
            .clone()
            .while_leading((leader.clone(), role.clone()), |(leader, role)| leader.watch_absences(role));
        let lag = watch::Sender::default();
        let handle = MemberHandle {
            node,
            address: address_watch.state.subscribe(),
            log: Arc::clone(&log),
            facts,
            manager: log.status(),
            role: role.clone(),
            peers,
            pinger: gossip.pinger(),
            applied: applied.subscribe(),
            lag: lag.subscribe(),
            unreached_managers: search.unreached.subscribe(),
            certificate_error: renewal.last_error.subscribe(),
        };
        let facts_key = Signer::load_or_create(store)?.public_key();
        let lockout_watch = LockoutWatch::new(node, &renewal, gossip.watch())?;
        let lockout = lockout_watch.intent();
        let tasks = vec![
            tasks::spawn("lockout", lockout_watch.run()),
            tasks::spawn("lag", LagWatch { member: handle.clone(), lag }.run()),
            tasks::spawn("gossip peers", keep_gossip_current),
            tasks::spawn("description", update_description(config.clone(), handle.clone(), facts_key)),
            tasks::spawn("address", address_watch.run(Arc::clone(&log))),
            tasks::spawn_finite("recall", recall.run()),
            tasks::spawn("manager search", search.run()),
            tasks::spawn_finite("roll call", roll_call),
            tasks::spawn(
                "removed nodes",
                managers::prune_removed_nodes(node, Arc::clone(&log), store.clone()),
            ),
            tasks::spawn_finite(
                "level",
                role.clone().while_leading(Arc::clone(&log), managers::raise_to_seventh_level),
            ),
            tasks::spawn("certificate", renewal.run()),
            tasks::spawn_finite(
                "gossip keys",
                role.clone().while_leading(leader.clone(), Leader::rotate_gossip_keys),
            ),
            tasks::spawn_finite("CA rotation", role.clone().while_leading(leader, Leader::rotate_ca)),
            tasks::spawn_finite("absent members", absences),
        ];
        let intent = log.watch();
        info!(node = %node.short(), addr = %addresses.advertised, "started the membership");
        Ok(Some(Self {
            handle,
            addresses,
            check_address,
            follower,
            role_task,
            server,
            applied,
            gossip,
            intent,
            lockout,
            tasks,
        }))
    }

    /// Withdraws this node's facts from the other nodes, because the node is being removed. It contacts as many nodes
    /// as it reaches within a short time, and they inform the rest. A clone tells them nothing.
    ///
    /// # Errors
    /// A port is in use, the store cannot be read or written, or no device has the advertised address.
    pub async fn withdraw(config: &Config, store: &Store) -> anyhow::Result<()> {
        let Some(identity) = store.get::<Identity>(Key::Identity)? else { return Ok(()) };
        let credentials = Credentials::new(identity)?;
        let address = AddressWatch::new(config, store, &credentials).await?.state.borrow().clone();
        if let Some((cause, _)) = address.problem() {
            println!("told the other nodes nothing: {cause}");
            return Ok(());
        }
        let addresses = address.addresses;
        let intent = Arc::new(stored_intent(store)?);
        let underlay = Netlink::open()?.underlay(addresses.listen, addresses.advertised).await?;
        let (_, intents) = watch::channel(Arc::clone(&intent));
        let (gossip, _never_updated) = start_gossip(config, store, credentials, addresses, intents).await?;
        gossip.announce(node_fact(&underlay), Default::default());
        let has_all = |snapshot: &Snapshot| snapshot.synced && snapshot.alive.len() >= intent.nodes.len();
        drop(tokio::time::timeout(WITHDRAW_TIMEOUT, gossip.watch().wait_for(|now| has_all(now))).await);
        gossip.wait_until_pushed().await;
        gossip.stop().await;
        Ok(())
    }

    /// This node's id.
    pub const fn node(&self) -> NodeId {
        self.handle.node
    }

    /// The address that this node advertises.
    pub const fn addr(&self) -> IpAddr {
        self.addresses.advertised
    }

    /// The address that an interface of this node has. It differs if the advertised one is translated.
    pub const fn listen_addr(&self) -> IpAddr {
        self.addresses.listen
    }

    /// Passes on the underlay device that was `found`, unless this host must not speak for the node. The watch of the
    /// address looks again if it disagrees.
    ///
    /// # Errors
    /// None was found, or this host is a clone.
    pub fn check_underlay(&self, found: anyhow::Result<Underlay>) -> anyhow::Result<Underlay> {
        let is_node = self.handle.address.borrow().problem().is_none();
        if found.is_ok() != is_node {
            self.check_address.notify_one();
        }
        let underlay = found?;
        anyhow::ensure!(is_node, "this host does not speak for its node");
        Ok(underlay)
    }

    /// Whether the membership must start again, with another address or as a clone.
    pub fn needs_restart(&self) -> bool {
        self.handle.address.borrow().needs_restart
    }

    /// Records that the kernel has this version of the intent, and wakes those who wait for it.
    pub fn applied(&self, version: u64) {
        self.applied.send_if_modified(|held| std::mem::replace(held, version) != version);
    }

    /// The gossip client.
    pub const fn gossip(&self) -> &Gossip {
        &self.gossip
    }

    /// The newest intent that this node has. While the node is locked out, that is without published ports and floating IPs.
    pub fn intent(&self) -> Arc<Intent> {
        self.intent_and_lockout().0
    }

    /// That intent, and whether the node is locked out.
    pub fn intent_and_lockout(&self) -> (Arc<Intent>, bool) {
        let closed = self.lockout.borrow().clone();
        closed.map_or_else(|| (Arc::clone(&self.intent.borrow()), false), |closed| (closed, true))
    }

    /// The newest facts that this node has, as far as the intent grants them.
    pub fn snapshot(&self) -> Arc<Snapshot> {
        self.handle.facts.snapshot()
    }

    /// Returns a handle for code that reads the state or proposes commands.
    pub fn handle(&self) -> MemberHandle {
        self.handle.clone()
    }

    /// Waits until the intent or the facts have changed since the last call, or the state of the address. Returns whether
    /// it was the address.
    pub async fn changed(&mut self) -> bool {
        // All senders live as long as the membership.
        tokio::select! {
            _ = self.intent.changed() => {}
            _ = self.lockout.changed() => {}
            () = self.handle.facts.changed() => {}
            _ = self.handle.address.changed() => return true,
        }
        self.intent.mark_unchanged();
        self.handle.facts.mark_unchanged();
        false
    }

    /// Stops everything that talks to other nodes. If `hold` is not zero, the other nodes are asked to keep this node's
    /// facts for that time.
    pub async fn stop(self, hold: Duration) {
        for task in self.tasks {
            task.abort();
        }
        self.handle.role.hand_over().await;
        if !hold.is_zero() {
            self.gossip.leave(hold).await;
        }
        self.gossip.stop().await;
        self.server.stop().await;
        self.role_task.stop().await;
        self.follower.stop();
    }
}

/// Finds the node that has an endpoint, by the facts, as soon as there are some.
fn endpoint_owner(facts: Arc<OnceLock<GrantedFacts>>) -> EndpointOwnerLookup {
    Arc::new(move |endpoint| {
        let snapshot = facts.get()?.snapshot();
        let found = snapshot.view.endpoints().find(|(_, known)| known.id == endpoint);
        found.map(|(owner, _)| owner)
    })
}

/// Returns what this node always announces about itself.
pub fn node_fact(underlay: &Underlay) -> NodeFact {
    NodeFact::new(underlay.advertised, underlay.mtu, version::current())
}

/// Returns gossip, and the task that passes later `intents` on to it.
async fn start_gossip(
    config: &Config,
    store: &Store,
    credentials: Arc<Credentials>,
    addresses: Addresses,
    intents: watch::Receiver<Arc<Intent>>,
) -> Result<(Gossip, impl Future<Output = ()> + use<>), ApiError> {
    let peers = watch::Sender::new(GossipPeer::all_of(&intents.borrow()));
    let keys = watch::Sender::new(gossip_keys(&intents.borrow())?);
    let Addresses { advertised, listen } = addresses;
    let is_suspended = credentials.suspension().is_some();
    let gossip = GossipConfig {
        me: credentials.current().identity.node,
        generation: store.next_generation(clock::unix_ms())?,
        signer: Signer::load_or_create(store)?,
        bind: SocketAddr::new(listen, config.gossip_port),
        advertise: SocketAddr::new(advertised, config.gossip_port),
        keys: keys.subscribe(),
        credentials,
        starts_silent: is_suspended
            || Netlink::open().map_err(internal)?.underlay(listen, advertised).await.is_err(),
    };
    let gossip = Gossip::start(gossip, peers.subscribe()).await.map_err(internal)?;
    Ok((gossip, update_gossip(intents, peers, keys)))
}

/// Updates gossip's peers and keys when the intent changes.
async fn update_gossip(
    mut intent: watch::Receiver<Arc<Intent>>,
    peers: watch::Sender<Vec<GossipPeer>>,
    keys: watch::Sender<Keys>,
) {
    loop {
        let now = Arc::clone(&intent.borrow_and_update());
        peers.send_replace(GossipPeer::all_of(&now));
        match gossip_keys(&now) {
            Ok(now) => _ = keys.send_if_modified(|known| std::mem::replace(known, now) != *known),
            Err(error) => warn!(%error, "gossip continues with the previous keys"),
        }
        if intent.changed().await.is_err() {
            return;
        }
    }
}

fn gossip_keys(intent: &Intent) -> Result<Keys, ApiError> {
    let keys = intent.cluster.as_ref().and_then(|cluster| Keys::from_intent(&cluster.gossip));
    keys.ok_or_else(|| internal(anyhow::anyhow!("the intent holds no usable gossip keys")))
}

/// Proposes a new description of this node when the one that the managers have is outdated: after an upgrade, or when
/// the subnets of this node's interfaces have changed.
async fn update_description(config: Config, member: MemberHandle, key: FactsKey) {
    let MemberHandle { node, log, address, .. } = member;
    let addr = address.borrow().addresses.advertised;
    let mut tick = tokio::time::interval(DESCRIPTION_INTERVAL);
    let mut intents = log.watch();
    let has_other_version = |known: &Node| known.version != version::current();
    loop {
        // A backup may bring an earlier version back at any time.
        tokio::select! {
            _ = tick.tick() => {}
            Ok(_) = intents.wait_for(|intent| intent.nodes.get(&node).is_some_and(has_other_version)) => {}
        }
        let intent = Arc::clone(&intents.borrow());
        let Some(known) = intent.nodes.get(&node) else { continue };
        if has_other_version(known) {
            // The version goes alone, because the managers may refuse the rest, such as a subnet that overlaps a network.
            let upgraded = Node { version: version::current().to_owned(), ..known.clone() };
            if let Err(error) = log.propose(Command::PutNode(upgraded)).await {
                debug!(%error, "the managers have not accepted this node's version yet");
            }
            tokio::time::sleep(VERSION_RETRY_INTERVAL).await;
            tick.reset_immediately();
            continue;
        }
        if known.addr != addr {
            // The watch of the address first makes sure that no other host is this node.
            continue;
        }
        let now = match description::describe_node(&config, node, addr, known.manager, &key).await {
            Ok(now) => now.with_managed_fields_of(known),
            Err(error) => {
                warn!(error = format!("{error:#}"), "cannot describe this node");
                continue;
            }
        };
        if now != *known
            && let Err(error) = log.propose(Command::PutNode(now)).await
            && !matches!(error, ProposeError::Suspended(_))
        {
            warn!(%error, "the managers have not accepted this node's new description yet");
        }
    }
}
