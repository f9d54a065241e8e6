//! Watches whether this host is the node whose state it has: see [`overlay_core::cluster::address`]. While it is not, the credentials are
//! suspended, so that no connection is made in the node's name. It also tells the managers a new address.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use overlay_api::ApiError;
use overlay_core::cluster::address::{Addresses, Host, MachineIds, Standing, placeholder};
use overlay_core::cluster::intent::{Command, Intent, IntentError};
use overlay_core::cluster::model::Node;
use overlay_core::config::Config;
use overlayd_cluster::follower::{Home, IntentLog, ProposeError, stored_intent};
use overlayd_cluster::identity::{Credentials, Identity, server_name};
use overlayd_cluster::peers::Connection;
use overlayd_cluster::store::{Key, Store};
use overlayd_kernel::netlink::Netlink;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use crate::error::internal;
use crate::node::state::AddressState;

/// The pause between two checks while something is wrong.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between two checks while all is well. The host's other addresses are noted at this interval, so a new address
/// that comes shortly before the old one goes still counts as new.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
/// How long a new address must have replaced the old one before a worker changes to it.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// The watch of one run of the membership.
pub(super) struct AddressWatch {
    config: Config,
    store: Store,
    credentials: Arc<Credentials>,
    home: Home,
    pub(super) state: watch::Sender<AddressState>,
    /// Causes a check.
    pub(super) wake: Arc<Notify>,
}

impl AddressWatch {
    /// Makes the first check. Call this before the node listens: behind a router, it could otherwise answer itself.
    pub(super) async fn new(
        config: &Config,
        store: &Store,
        credentials: &Arc<Credentials>,
    ) -> Result<Self, ApiError> {
        let (me, intent) = (credentials.current().identity.node, stored_intent(store)?);
        credentials.update_trust(&intent)?;
        let known = intent.nodes.get(&me);
        let known =
            known.ok_or_else(|| internal(anyhow::anyhow!("the stored intent does not name this node")))?;
        let mut home = Home::load(store, me)?.unwrap_or_else(|| Home::new(me, known.addr));
        let addresses =
            Addresses { advertised: home.addr, listen: store.get(Key::ListenAddr)?.unwrap_or(home.addr) };
        let host = read_host(config).await.map_err(internal)?;
        let has_changed =
            home.fingerprint.is_some() && home.fingerprint != host.fingerprint(addresses.listen);
        if addresses.listen != addresses.advertised && host.has(addresses.listen) && has_changed {
            let identity = &credentials.current().identity;
            home.original = home.original.or(find_original(identity, &intent, [home.addr]).await);
        }
        let state =
            AddressState { addresses, standing: Standing::Itself, refusal: None, needs_restart: false };
        let mut watch = Self {
            config: config.clone(),
            store: store.clone(),
            credentials: Arc::clone(credentials),
            home,
            state: watch::Sender::new(state),
            wake: Arc::default(),
        };
        if watch.home.original.is_some() {
            watch.save(watch.home.clone());
        }
        watch.judge(&host, true);
        Ok(watch)
    }

    /// Checks until the membership must start again, or this host is known to be a clone.
    pub(super) async fn run(mut self, log: Arc<dyn IntentLog>) {
        let (mut intents, wake) = (log.watch(), Arc::clone(&self.wake));
        let mut since = Instant::now();
        while self.home.original.is_none() && !self.state.borrow().needs_restart {
            let (before, me, addr) = (self.state.borrow().standing, self.home.node, self.home.addr);
            let differs = |intent: &Intent| intent.nodes.get(&me).is_some_and(|node| node.addr != addr);
            let intent = Arc::clone(&intents.borrow());
            let is_well = before == Standing::Itself && !differs(&intent);
            let step = async {
                if is_well {
                    self.state.send_if_modified(|state| state.refusal.take().is_some());
                    return tokio::select! {
                        () = sleep(REFRESH_INTERVAL) => true,
                        _ = intents.wait_for(|intent| differs(intent)) => false,
                    };
                }
                self.resolve(&*log, &intent, since).await;
                if !self.state.borrow().needs_restart {
                    sleep(RETRY_INTERVAL).await;
                }
                false
            };
            let refresh = tokio::select! {
                refresh = step => refresh,
                () = wake.notified() => false,
            };
            match read_host(&self.config).await {
                Ok(_) if self.state.borrow().needs_restart => {}
                Ok(host) => self.judge(&host, refresh),
                Err(error) => warn!(error = format!("{error:#}"), "cannot read this host's addresses"),
            }
            if self.state.borrow().standing != before {
                since = Instant::now();
            }
        }
        // The event loop waits for changes of the state.
        std::future::pending::<()>().await;
    }

    /// Publishes what this host is. If it is the node, `refresh` notes its fingerprint again.
    fn judge(&mut self, host: &Host, refresh: bool) {
        let addresses = self.state.borrow().addresses;
        let standing = match self.home.original {
            Some(original) => Standing::Clone(original),
            None => host.standing(addresses, self.home.fingerprint.as_ref(), self.configured()),
        };
        let fingerprint = host.fingerprint(addresses.listen);
        let is_due = refresh || self.home.fingerprint.is_none();
        if standing == Standing::Itself && is_due && fingerprint != self.home.fingerprint {
            self.save(Home { fingerprint, ..self.home.clone() });
        }
        self.credentials.suspend(standing.explain(addresses.listen));
        self.state.send_if_modified(|state| std::mem::replace(&mut state.standing, standing) != standing);
    }

    /// Looks for another host that answers as this node. Without one, it takes a new address, or tells it the managers.
    /// The host has had its standing `since` then.
    async fn resolve(&mut self, log: &dyn IntentLog, intent: &Intent, since: Instant) {
        let AddressState { addresses, standing, .. } = self.state.borrow().clone();
        let Some(known) = intent.nodes.get(&self.home.node) else { return };
        let places = match standing {
            // A router may still lead the former address to this host.
            Standing::Itself if addresses.listen != addresses.advertised => Vec::new(),
            Standing::Itself if known.addr == placeholder(known.addr) => Vec::new(),
            Standing::Itself => vec![known.addr],
            // So would it for the current one.
            Standing::OtherMachine if addresses.listen != addresses.advertised => Vec::new(),
            _ => vec![known.addr, addresses.advertised],
        };
        let credentials = self.credentials.current();
        let original = find_original(&credentials.identity, intent, places).await;
        // An address that has come meanwhile leads to this agent itself.
        let is_own = async |address| read_host(&self.config).await.is_ok_and(|host| host.has(address));
        if let Some(address) = original
            && is_own(address).await
        {
            return;
        }
        let home = match (original, standing) {
            (Some(original), _) => {
                warn!(%original, "another host answers as this node; this one is a clone, and stays silent");
                self.credentials.suspend(Standing::Clone(original).explain(addresses.listen));
                Home { original: Some(original), ..self.home.clone() }
            }
            (None, Standing::NewAddress(addr))
                if since.elapsed() >= SETTLE_TIME && !known.manager && self.is_still(standing).await =>
            {
                info!(old = %addresses.advertised, new = %addr, "this host has a new address; the node takes it");
                Home::new(self.home.node, addr)
            }
            (None, Standing::Itself) => {
                let outcome =
                    log.propose(Command::PutNode(Node { addr: self.home.addr, ..known.clone() })).await;
                // Nodes that have swapped addresses would wait for each other. The managers let one of them step aside.
                if matches!(outcome, Err(ProposeError::Refused(IntentError::NodeAddressTaken { .. })))
                    && is_displaced(&credentials.identity, known).await
                    && log
                        .propose(Command::PutNode(Node { addr: placeholder(known.addr), ..known.clone() }))
                        .await
                        .is_ok()
                {
                    info!(former = %known.addr, "freed this node's former address for the node that has it now");
                }
                let refusal = outcome.err().map(|error| error.to_string());
                self.state.send_if_modified(|state| {
                    std::mem::replace(&mut state.refusal, refusal) != state.refusal
                });
                return;
            }
            (None, _) => return,
        };
        if self.save(home) {
            self.state.send_modify(|state| state.needs_restart = true);
        }
    }

    /// The address that the settings insist on. An interface's name allows any.
    fn configured(&self) -> Option<IpAddr> {
        self.config.advertise_addr.as_ref()?.as_ip()
    }

    /// Whether the host has not changed while the original was looked for.
    async fn is_still(&self, standing: Standing) -> bool {
        let (addresses, known) = (self.state.borrow().addresses, self.home.fingerprint.as_ref());
        let host = read_host(&self.config).await;
        host.is_ok_and(|host| host.standing(addresses, known, self.configured()) == standing)
    }

    /// Returns whether the record is on disk.
    fn save(&mut self, home: Home) -> bool {
        let saved = self.store.put(Key::Home, &home);
        if saved.is_ok() || home.addr == self.home.addr {
            self.home = home;
        }
        saved.inspect_err(|error| warn!(%error, "cannot store this node's address")).is_ok()
    }
}

/// The first of these addresses at which an agent proves that it is this node. No request is sent to it.
pub async fn find_original(
    identity: &Identity,
    intent: &Intent,
    addresses: impl IntoIterator<Item = IpAddr>,
) -> Option<IpAddr> {
    let (tls, port) = (identity.client_config().ok()?, intent.nodes.get(&identity.node)?.api_port);
    let addresses: std::collections::BTreeSet<IpAddr> = addresses.into_iter().collect();
    for addr in addresses {
        let connection = Connection::open(SocketAddr::new(addr, port), &tls, server_name()).await;
        if connection.is_ok_and(|connection| connection.node() == Some(identity.node)) {
            return Some(addr);
        }
    }
    None
}

/// Whether this node is a worker, and another node answers at the address that the managers list for it.
pub async fn is_displaced(identity: &Identity, known: &Node) -> bool {
    let Ok(tls) = identity.client_config() else { return false };
    let is_another = |connection: Connection| connection.node().is_some_and(|node| node != known.id);
    !known.manager
        && known.addr != placeholder(known.addr)
        && Connection::open(known.api_addr(), &tls, server_name()).await.is_ok_and(is_another)
}

pub(crate) async fn read_host(config: &Config) -> anyhow::Result<Host> {
    let read = |path| {
        let text = std::fs::read_to_string(path).ok()?;
        Some(text.trim().to_owned()).filter(|id| !id.is_empty())
    };
    let ids = MachineIds {
        installation: read("/etc/machine-id"),
        hardware: read("/sys/class/dmi/id/product_uuid"),
    };
    let interfaces = Netlink::open()?.interfaces().await?;
    Ok(Host { ids, cards: interfaces.addresses_by_mac(config), transient: interfaces.transient_addresses() })
}
