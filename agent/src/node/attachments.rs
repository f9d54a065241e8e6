//! The endpoints on this node, and whether their network namespaces exist.
//!
//! An endpoint whose namespace is gone is withdrawn at once. If the namespace was given by a path that can lead to a
//! new namespace, as after `ip netns add` or a boot, the endpoint becomes *missing*: it keeps its name and addresses,
//! and is attached again when the namespace exists again. All other endpoints are forgotten.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use overlay_api::model::{
    ContainerInfo, Endpoint, EndpointId, Health, HealthState, NodeId, ServiceMembership,
};
use overlay_core::cluster::intent::Intent;
use overlay_core::cluster::migrations::leases;
use overlay_core::cluster::model::{Attachment, NetnsId, NetnsRef};
use overlay_core::cluster::shared::SharedMap;
use overlay_core::services::backends;
use overlayd_cluster::store::{Edit, Key, Store, StoreError};
use overlayd_kernel::clock;
use overlayd_kernel::netns::{self, MountWatch, ProcessWatch};
use parking_lot::Mutex;
use tracing::{info, warn};

/// The attachments of local endpoints, by endpoint id.
pub type Endpoints = SharedMap<EndpointId, Attachment>;

/// The endpoints on this node.
pub struct Attachments {
    store: Store,
    present: Arc<Endpoints>,
    missing: Arc<Endpoints>,
    /// The present and the missing endpoints as the store has them, if that is known.
    saved: Option<[Arc<Endpoints>; 2]>,
    /// The endpoints that [`Attachments::evict`] has detached, while their containers run without a replacement.
    evicted: Vec<Attachment>,
    mounts: MountWatch,
    /// The endpoints whose namespaces may go without a change of the mount table, or have not been looked at since one. `None` is all.
    unverified: Mutex<Option<BTreeSet<EndpointId>>>,
    /// The processes that lead to the endpoints' namespaces, for namespaces that were given by a process id.
    processes: BTreeMap<EndpointId, ProcessWatch>,
}

impl Attachments {
    /// Loads the endpoints that an earlier run stored. `has_interface` returns whether the interface of an attachment
    /// still exists.
    ///
    /// # Errors
    /// The store or the mount table cannot be read.
    pub fn load(store: Store, has_interface: impl Fn(&Attachment) -> bool) -> anyhow::Result<Self> {
        let mut stored: Vec<Attachment> = store.get(Key::Attachments)?.unwrap_or_default();
        stored.iter_mut().for_each(leases::move_to_field);
        // After a reboot, the process id may belong to another process, and the namespace's number to another
        // namespace. Only the endpoint's interface proves that the namespace is the same.
        let (mut kept, mut forgotten): (Vec<_>, Vec<_>) = stored
            .into_iter()
            .partition(|it| it.netns.can_return() || it.netns.is_host() || has_interface(it));
        kept.extend(forgotten.extract_if(.., Attachment::reserve));
        forgotten.iter().for_each(log_forgotten);
        // What a check has found before a reboot says nothing about the program that runs now.
        kept.iter_mut().filter(|attachment| !has_interface(attachment)).for_each(restart_checks);
        let processes = kept.iter().filter_map(watch_process).collect();
        let present = kept.into_iter().map(|attachment| (attachment.endpoint.id, attachment)).collect();
        let evicted = store.get(Key::Evicted).unwrap_or_else(|error| {
            warn!(%error, "the list of evicted endpoints is lost");
            None
        });
        Ok(Self {
            store,
            present: Arc::new(present),
            missing: Arc::default(),
            saved: None,
            evicted: evicted.unwrap_or_default(),
            mounts: MountWatch::new()?,
            unverified: Mutex::default(),
            processes,
        })
    }

    /// The endpoints whose namespace exists.
    pub const fn present(&self) -> &Arc<Endpoints> {
        &self.present
    }

    /// The endpoints whose namespace does not exist.
    pub const fn missing(&self) -> &Arc<Endpoints> {
        &self.missing
    }

    /// An endpoint, present or missing.
    pub fn get(&self, id: EndpointId) -> Option<&Attachment> {
        self.present.get(&id).or_else(|| self.missing.get(&id))
    }

    /// The endpoints that use or reserve addresses. Other missing endpoints ask for theirs again when they come back.
    pub fn with_reserved(&self) -> impl Iterator<Item = (&EndpointId, &Attachment)> {
        let reserved = self.missing.iter().filter(|(_, attachment)| attachment.netns.is_reservation());
        self.present.iter().chain(reserved)
    }

    /// Adds or replaces an endpoint. Call [`Attachments::save`] afterwards to store the change.
    pub fn insert(&mut self, attachment: Attachment) {
        if attachment.netns.is_reservation() {
            Arc::make_mut(&mut self.missing).insert(attachment.endpoint.id, attachment);
            return;
        }
        self.processes.extend(watch_process(&attachment));
        self.unverified.get_mut().iter_mut().for_each(|ids| ids.extend([attachment.endpoint.id]));
        Arc::make_mut(&mut self.present).insert(attachment.endpoint.id, attachment);
    }

    /// Removes an endpoint, present or missing. Call [`Attachments::save`] afterwards to store the change.
    pub fn remove(&mut self, id: EndpointId) -> Option<Attachment> {
        self.processes.remove(&id);
        let missing = Arc::make_mut(&mut self.missing).remove(&id);
        missing.or_else(|| Arc::make_mut(&mut self.present).remove(&id))
    }

    /// Sets the health of a backend, unless it is in another network namespace meanwhile. Returns whether anything has
    /// changed. Call [`Attachments::save`] afterwards to store the change.
    pub fn set_health(&mut self, id: EndpointId, netns: NetnsId, health: Option<Health>) -> bool {
        let attachment = self.present.get(&id).filter(|attachment| attachment.netns.id == netns);
        // A check may have been under way when the container was paused.
        let is_ready =
            |it: &&Attachment| it.endpoint.container_info.as_ref().and_then(ContainerInfo::unready).is_none();
        let membership =
            attachment.filter(is_ready).and_then(|attachment| attachment.endpoint.service.as_ref());
        if membership.is_none_or(|membership| membership.health == health) {
            return false;
        }
        let attachment = Arc::make_mut(&mut self.present).get_mut(&id);
        let Some(Attachment { endpoint: Endpoint { name, service: Some(membership), .. }, .. }) = attachment
        else {
            return false;
        };
        match &health {
            Some(Health { state: HealthState::Healthy, .. }) if !membership.is_healthy() => {
                info!(endpoint = %id.short(), %name, "the backend is healthy");
            }
            Some(health @ Health { state: HealthState::Unhealthy, .. }) if membership.is_healthy() => {
                warn!(endpoint = %id.short(), %name, error = health.describe(), "the backend is unhealthy");
            }
            _ => {}
        }
        membership.health = health;
        true
    }

    /// Chooses the endpoint that stands for each backend.
    pub fn choose_primaries(&mut self, me: NodeId, intent: &Intent) {
        for (id, primary) in backends::changed_primaries(me, intent, &self.present) {
            let attachment = Arc::make_mut(&mut self.present).get_mut(&id);
            if let Some(membership) = attachment.and_then(|attachment| attachment.endpoint.service.as_mut()) {
                membership.primary = primary;
            }
        }
    }

    /// Removes all endpoints. Call [`Attachments::save`] afterwards to store the change.
    pub fn clear(&mut self) {
        (self.present, self.missing) = Default::default();
        self.set_evicted(Vec::new());
        self.processes.clear();
    }

    /// Stores the endpoints for the next run of the agent. Of many, it writes only those that have changed.
    ///
    /// # Errors
    /// As [`Store::put`].
    pub fn save(&mut self) -> Result<(), StoreError> {
        let is_long = self.present.len() + self.missing.len() > Edit::SHORT_LIST;
        let edits: Option<Vec<_>> = self.saved.take().filter(|_| is_long).and_then(|[present, missing]| {
            let changes = self.present.changes_since(&present).chain(self.missing.changes_since(&missing));
            changes.map(|(id, ..)| Edit::new("", "/endpoint/id", id, self.get(*id))).collect()
        });
        if let Some(edits) = edits {
            self.store.edit(Key::Attachments, &edits)?;
        } else {
            let all: Vec<&Attachment> = self.present.values().chain(self.missing.values()).collect();
            self.store.put(Key::Attachments, &all)?;
        }
        self.saved = Some([&self.present, &self.missing].map(Arc::clone));
        Ok(())
    }

    /// Replaces the stored edits with the whole list.
    pub fn compact(&mut self) {
        if self.store.has_edits(Key::Attachments) {
            self.saved = None;
            self.save_or_warn();
        }
    }

    /// Waits until the namespace of an endpoint may have gone, or that of a missing endpoint may have come back.
    pub async fn changed(&mut self) {
        let exited = tokio::select! {
            () = self.mounts_changed() => None,
            id = any_exited(&self.processes) => Some(id),
        };
        // The process has ended, so its watch is no longer needed.
        exited.and_then(|id| self.processes.remove(&id));
    }

    async fn mounts_changed(&self) {
        loop {
            self.mounts.changed().await;
            if self.is_outdated() {
                return;
            }
        }
    }

    /// Returns whether a namespace of these endpoints has gone or come back since the last update.
    pub fn is_outdated(&self) -> bool {
        !self.gone().is_empty()
            || self.missing.values().any(|attachment| netns::find(&attachment.netns.path).is_some())
    }

    /// Makes the next look visit all namespaces.
    pub fn resync(&mut self) {
        *self.unverified.get_mut() = None;
    }

    fn gone(&self) -> Vec<Attachment> {
        let mut unverified = self.unverified.lock();
        if self.mounts.take_change() {
            *unverified = None;
        }
        let ids = unverified.get_or_insert_with(|| self.present.keys().copied().collect());
        ids.retain(|id| self.present.get(id).is_some_and(|it| !netns::is_mounted(&it.netns)));
        ids.iter().map(|id| &self.present[id]).filter(|it| !netns::exists(&it.netns)).cloned().collect()
    }

    /// Withdraws the endpoints whose namespace is gone, and returns them.
    pub fn withdraw(&mut self) -> Vec<Attachment> {
        let gone = self.gone();
        if gone.is_empty() {
            return Vec::new();
        }
        let mut withdrawn = Vec::new();
        // A namespace that was given by a process id may still have other processes. Then the endpoint follows one of
        // those.
        let by_process = gone.iter().filter(|attachment| attachment.netns.is_of_process());
        let others = netns::processes_in(&by_process.map(|attachment| attachment.netns.id).collect());
        for mut attachment in gone {
            self.remove(attachment.endpoint.id);
            let other = others.get(&attachment.netns.id).filter(|_| attachment.netns.is_of_process());
            if let Some(other) = other {
                attachment.netns.path.clone_from(other);
                self.insert(attachment);
                continue;
            }
            if attachment.netns.can_return() || attachment.reserve() {
                log(
                    &attachment,
                    "the network namespace is gone; the endpoint is withdrawn until it exists again",
                );
                self.insert_missing(attachment.clone());
            } else {
                log_forgotten(&attachment);
            }
            withdrawn.push(attachment);
        }
        self.save_or_warn();
        withdrawn
    }

    /// Detaches these endpoints, because others have their addresses now.
    pub fn evict(&mut self, ids: &[EndpointId]) {
        let is_back = |former: &Attachment| {
            self.present
                .values()
                .any(|it| (it.netns.id, it.endpoint.network) == (former.netns.id, former.endpoint.network))
        };
        let earlier = self.evicted.iter().filter(|former| netns::exists(&former.netns) && !is_back(former));
        let mut evicted = Vec::from_iter(earlier.cloned());
        for id in ids {
            if let Some(attachment) = self.remove(*id) {
                log(
                    &attachment,
                    "the address was given away while this node was removed; the endpoint is detached",
                );
                evicted.push(attachment);
            }
        }
        self.set_evicted(evicted);
        if !ids.is_empty() {
            self.save_or_warn();
        }
    }

    /// Also stores them: nothing else tells the next agent why a container lacks its network.
    fn set_evicted(&mut self, evicted: Vec<Attachment>) {
        if evicted != self.evicted {
            if let Err(error) = self.store.put(Key::Evicted, &evicted) {
                warn!(%error, "cannot store the evicted endpoints");
            }
            self.evicted = evicted;
        }
    }

    /// The evicted endpoints whose containers still lack their network.
    pub fn evicted(&self) -> &[Attachment] {
        &self.evicted
    }

    /// Prepares the endpoints of a container that has a new namespace: they are missing until [`Attachments::restore`] finds it.
    /// Returns whether there are any.
    pub fn follow_container(&mut self, container: &String, netns: &NetnsRef) -> bool {
        let all = self.present.values().chain(self.missing.values());
        let left = all.filter(|attachment| {
            attachment.container() == Some(container) && attachment.netns.id != netns.id
        });
        let left: Vec<Attachment> = left.cloned().collect();
        for attachment in &left {
            self.remove(attachment.endpoint.id);
            self.insert_missing(Attachment { netns: netns.clone(), ..attachment.clone() });
        }
        !left.is_empty()
    }

    /// Adds an endpoint without a namespace.
    fn insert_missing(&mut self, mut attachment: Attachment) {
        restart_checks(&mut attachment);
        Arc::make_mut(&mut self.missing).insert(attachment.endpoint.id, attachment);
    }

    /// Attaches the missing endpoints again whose namespace exists again, and returns whether there were any. It
    /// forgets the missing endpoints that `is_replaced` selects.
    pub fn restore(&mut self, is_replaced: impl Fn(&Endpoint) -> bool) -> bool {
        let mut changed = false;
        let mut restored = false;
        for mut attachment in Endpoints::clone(&self.missing).into_values() {
            let id = attachment.endpoint.id;
            if is_replaced(&attachment.endpoint) {
                log(
                    &attachment,
                    "another endpoint replaced the missing one, or its network was removed; detached",
                );
                self.remove(id);
                changed = true;
            } else if let Some(netns) = netns::find(&attachment.netns.path) {
                log(&attachment, "the network namespace exists again; the endpoint is attached again");
                attachment.netns = netns;
                self.remove(id);
                self.insert(attachment);
                changed = true;
                restored = true;
            }
        }
        if changed {
            self.save_or_warn();
        }
        restored
    }

    /// Calls [`Attachments::save`], and logs a failure.
    pub fn save_or_warn(&mut self) {
        if let Err(error) = self.save() {
            warn!(%error, "cannot store the endpoints");
        }
    }
}

/// Makes a backend pass a check before it gets clients again.
fn restart_checks(attachment: &mut Attachment) {
    if let Some(ServiceMembership { health: Some(health), .. }) = &mut attachment.endpoint.service {
        *health = Health::starting(clock::unix_seconds());
    }
}

/// Watches the process that leads to the endpoint's namespace, if the namespace was given by a process id.
fn watch_process(attachment: &Attachment) -> Option<(EndpointId, ProcessWatch)> {
    let process = attachment.netns.is_of_process().then(|| ProcessWatch::for_path(&attachment.netns.path));
    Some((attachment.endpoint.id, process??))
}

async fn any_exited(processes: &BTreeMap<EndpointId, ProcessWatch>) -> EndpointId {
    let exits = processes.iter().map(async |(id, process)| {
        process.exited().await;
        *id
    });
    let mut exits: FuturesUnordered<_> = exits.collect();
    match exits.next().await {
        Some(id) => id,
        None => std::future::pending().await,
    }
}

fn log(Attachment { endpoint, netns, .. }: &Attachment, message: &str) {
    info!(endpoint = %endpoint.id.short(), name = %endpoint.name, netns = %netns.path.display(), "{message}");
}

fn log_forgotten(attachment: &Attachment) {
    log(attachment, "the network namespace is gone for good; the endpoint is detached");
}
