//! Tells the agent what Docker says about the containers on its networks: their names, labels, health and state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::Result;
use overlay_api::model::{CONNECTION_LABEL, ContainerInfo, ContainerState};
use overlay_api::{EndpointRow, EndpointUpdate};
use parking_lot::Mutex;
use tokio::time::sleep;
use tracing::warn;

use super::api::{Agent, Dockerd, Event, is_missing, is_transient};
use super::details::Details;
use super::names::Names;
use super::{containers, labels};

/// The pause before Docker or the agent is asked again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A container that still runs for so long after its time to stop has ignored the signal, and nobody is about to kill it.
const KILL_TIME: Duration = Duration::from_secs(5);

pub(super) struct Follower {
    agent: Agent,
    dockerd: Dockerd,
    /// The signals that containers have got since their start, by the containers' ids.
    signals: Mutex<BTreeMap<String, BTreeSet<i32>>>,
    /// What Docker has last said about each container that has an endpoint.
    known: Mutex<BTreeMap<String, Arc<Details>>>,
    /// Held during the update of a container, so that an older state does not overwrite a newer one.
    updating: Mutex<BTreeMap<String, Weak<tokio::sync::Mutex<()>>>>,
}

impl Follower {
    pub(super) fn new(agent: Agent, dockerd: Dockerd) -> Arc<Self> {
        Arc::new(Self {
            agent,
            dockerd,
            signals: Mutex::default(),
            known: Mutex::default(),
            updating: Mutex::default(),
        })
    }

    /// Runs forever.
    pub(super) async fn run(self: Arc<Self>) {
        loop {
            // Docker or the agent may be about to restart. `networks::follow` reports that.
            drop(self.follow_events().await);
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn follow_events(self: &Arc<Self>) -> Result<()> {
        let mut events =
            self.dockerd.events(&["health_status", "rename", "pause", "unpause", "kill", "die"]).await?;
        // What has changed before.
        let rows = self.agent.endpoints().await?;
        let attached = rows.iter().filter(|row| !row.is_reserved());
        attached
            .filter_map(containers::joined)
            .collect::<BTreeSet<_>>()
            .into_iter()
            .for_each(|id| self.update(id));
        while let Some(Event { action, subject, .. }) = events.next().await? {
            match (action.as_str(), subject.signal()) {
                ("die", _) => drop(self.signals.lock().remove(&subject.id)),
                ("kill", Some(signal)) => self.signalled(subject.id, signal),
                _ => self.update(&subject.id),
            }
        }
        Ok(())
    }

    /// Docker has no event for the beginning of `docker stop`, only for its signal.
    fn signalled(self: &Arc<Self>, container: String, signal: i32) {
        self.signals.lock().entry(container.clone()).or_default().insert(signal);
        self.update(&container);
        let this = Arc::clone(self);
        tokio::spawn(async move {
            let details = this.dockerd.inspect::<Details>(&container).await;
            sleep(details.map_or(Duration::ZERO, |details| details.config.stop_timeout() + KILL_TIME)).await;
            if this.signals.lock().remove(&container).is_some() {
                this.update(&container);
            }
        });
    }

    /// Docker starts the container. The event of its last signal can come after the event of its end.
    pub(super) fn joined(self: &Arc<Self>, container: &str) {
        self.signals.lock().remove(container);
        self.update(container);
    }

    /// Updates the endpoints of a container in the background, as soon as Docker and the agent answer.
    pub(super) fn update(self: &Arc<Self>, container: &str) {
        let (this, container) = (Arc::clone(self), container.to_owned());
        let turn = {
            let mut updating = self.updating.lock();
            updating.retain(|_, turn| turn.strong_count() > 0);
            let turn = updating.get(&container).and_then(Weak::upgrade).unwrap_or_default();
            updating.insert(container.clone(), Arc::downgrade(&turn));
            turn
        };
        tokio::spawn(async move {
            let _turn = turn.lock().await;
            while let Err(error) = this.update_now(&container).await {
                if !is_transient(&error) {
                    return warn!(
                        container,
                        error = format!("{error:#}"),
                        "cannot apply the container's settings"
                    );
                }
                sleep(RETRY_INTERVAL).await;
            }
        });
    }

    async fn update_now(&self, container: &str) -> Result<()> {
        let details = match self.details(container).await {
            Err(error) if is_missing(&error) => return Ok(()),
            details => details?,
        };
        let rows = self.agent.endpoints().await?;
        self.remember(&details, &rows);
        let is_its = |row: &EndpointRow| containers::joined(row).is_some_and(|id| id == container);
        let (reserved, attached): (Vec<_>, Vec<_>) =
            rows.into_iter().filter(is_its).partition(EndpointRow::is_reserved);
        let mut result = Ok(());
        // A connection that the details lack has ended, or has begun since. Then another update follows.
        for row in
            attached.iter().filter(|row| details.has_connection(row.endpoint.labels.get(CONNECTION_LABEL)))
        {
            // The container has started with another address, and its reservation still has its name.
            if let Some(old) = reserved.iter().find(|old| old.endpoint.network == row.endpoint.network) {
                self.agent.detach(old.endpoint.id).await?;
            }
            match self.agent.update(row.endpoint.id, &self.change(&details, row)).await {
                Err(error) if !is_missing(&error) => result = result.and(Err(error)),
                _ => {}
            }
        }
        result
    }

    /// Once a container's program has ended, Docker says nothing about it until it has removed its interfaces. That can take
    /// seconds, in which the container would still get clients. So a signal to stop needs no question.
    async fn details(&self, container: &str) -> Result<Arc<Details>> {
        let known = self.known.lock().get(container).cloned();
        match known.filter(|known| self.is_told_to_stop(known)) {
            Some(known) => Ok(known),
            None => self.dockerd.inspect(container).await.map(Arc::new),
        }
    }

    /// Also forgets the containers that have none of these endpoints.
    fn remember(&self, details: &Arc<Details>, endpoints: &[EndpointRow]) {
        let attached: BTreeSet<_> = endpoints.iter().filter_map(containers::joined).collect();
        let mut known = self.known.lock();
        known.insert(details.id.clone(), Arc::clone(details));
        known.retain(|container, _| attached.contains(container));
    }

    fn is_told_to_stop(&self, details: &Details) -> bool {
        let signals = self.signals.lock();
        signals.get(&details.id).into_iter().flatten().any(|signal| details.config.is_stopped_by(*signal))
    }

    /// The change that gives an endpoint what Docker says.
    fn change(&self, details: &Details, row: &EndpointRow) -> EndpointUpdate {
        let Names { name, aliases, dns_names } = Names::of(details, &row.network_name);
        let networks = details.network_settings.networks.keys().map(String::as_str);
        let declaration = labels::declaration(&details.name, details.labels(), networks);
        let declaration = declaration.inspect_err(|error| warn!(container = details.id, "{error:#}"));
        let service = matches!(declaration, Ok(None)).then(String::new);
        let mut info = ContainerInfo { dns_names, declaration: declaration.ok().flatten(), ..details.info() };
        if self.is_told_to_stop(details) || !details.state.running {
            info.state = ContainerState::Stopping;
        }
        EndpointUpdate {
            name: Some(name),
            aliases: Some(aliases),
            service,
            container_info: Some(info),
            handed_over: true,
        }
    }
}
