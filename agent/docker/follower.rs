//! Tells the agent what Docker says about the containers on its networks: their names, labels, health and state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::Result;
use overlay_api::model::{CONNECTION_LABEL, ContainerInfo, ContainerState, Endpoint, Labels};
use overlay_api::{ContainerStep, EndpointRow, EndpointUpdate};
use overlay_core::services::declared::{ContainerLabels, Declared};
use parking_lot::Mutex;
use tokio::time::sleep;
use tracing::warn;

use super::api::{Agent, Dockerd, is_missing, is_transient};
use super::containers;
use super::details::Details;
use super::events::{ContainerEvent, EventHandler};
use super::names::Names;

/// The pause before Docker or the agent is asked again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A container that still runs for so long after its time to stop has ignored the signal, and nobody is about to kill it.
const KILL_TIME: Duration = Duration::from_secs(5);

pub(crate) struct Follower {
    agent: Agent,
    dockerd: Dockerd,
    heard: Mutex<Heard>,
}

/// What Docker has said. The containers are known by their ids.
#[derive(Default)]
struct Heard {
    /// Whether Docker sends its events, and so answers other requests too.
    is_answering: bool,
    /// The signals that containers have got since their start.
    signals: BTreeMap<String, BTreeSet<i32>>,
    /// The latest details of each container that has an endpoint.
    details: BTreeMap<String, Arc<Details>>,
    /// Held during the update of a container, so that an older state does not overwrite a newer one.
    updating: BTreeMap<String, Weak<tokio::sync::Mutex<()>>>,
}

impl EventHandler for Arc<Follower> {
    const ACTIONS: &[&str] = &["health_status", "rename", "pause", "unpause", "kill", "die"];

    async fn wait_for_need(&mut self) -> bool {
        self.heard.lock().is_answering = false;
        true
    }

    async fn catch_up(&mut self) -> Result<()> {
        self.heard.lock().is_answering = true;
        self.update_all().await
    }

    async fn handle(&mut self, event: ContainerEvent) -> Result<()> {
        match (event.action.as_str(), event.signal()) {
            ("die", _) => drop(self.heard.lock().signals.remove(event.container())),
            ("kill", Some(signal)) => self.signalled(event.container().to_owned(), signal),
            _ => self.update(event.container()),
        }
        Ok(())
    }
}

impl Follower {
    pub(crate) fn new(agent: Agent, dockerd: Dockerd) -> Arc<Self> {
        Arc::new(Self { agent, dockerd, heard: Mutex::default() })
    }

    /// Whether Docker answers requests. It does not while it starts.
    pub(crate) fn hears_docker(&self) -> bool {
        self.heard.lock().is_answering
    }

    /// Docker has no event for the beginning of `docker stop`, only for its signal.
    fn signalled(self: &Arc<Self>, container: String, signal: i32) {
        self.heard.lock().signals.entry(container.clone()).or_default().insert(signal);
        self.update(&container);
        let this = Arc::clone(self);
        tokio::spawn(async move {
            let details = this.dockerd.inspect::<Details>(&container).await;
            sleep(details.map_or(Duration::ZERO, |details| details.config.stop_timeout() + KILL_TIME)).await;
            if this.heard.lock().signals.remove(&container).is_some() {
                this.update(&container);
            }
        });
    }

    /// Docker starts the container. The event of its last signal can come after the event of its end.
    pub(crate) fn joined(self: &Arc<Self>, container: &str) {
        self.heard.lock().signals.remove(container);
        self.update(container);
    }

    /// As [`Follower::update`], for all containers that run.
    pub(crate) async fn update_all(self: &Arc<Self>) -> Result<()> {
        let rows = self.agent.endpoints().await?;
        let attached: BTreeSet<_> =
            rows.iter().filter(|row| !row.is_reserved()).filter_map(containers::joined).collect();
        attached.into_iter().for_each(|id| self.update(id));
        Ok(())
    }

    /// Updates the endpoints of a container in the background, as soon as Docker and the agent answer.
    pub(crate) fn update(self: &Arc<Self>, container: &str) {
        let (this, container) = (Arc::clone(self), container.to_owned());
        let turn = {
            let updating = &mut self.heard.lock().updating;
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
        let mut rows = self.agent.endpoints().await?;
        let known = self.remembered(container, &rows);
        rows.retain(|row| !row.is_reserved() && containers::joined(row).is_some_and(|id| id == container));
        let Some(first) = rows.first() else { return Ok(()) };
        // Once a container's program has ended, Docker says nothing about it until it has removed its interfaces. That can take
        // seconds, in which the container would still get clients. So a signal to stop needs no question.
        let (details, is_current) = match known.filter(|known| self.is_told_to_stop(known)) {
            Some(known) => (known, false),
            None => match self.dockerd.inspect(container).await {
                Err(error) if is_missing(&error) => return Ok(()),
                details => (Arc::new(details?), true),
            },
        };
        self.heard.lock().details.insert(container.to_owned(), Arc::clone(&details));
        let declared = self.declared(&details, &first.endpoint, is_current).await?;
        let mut result = Ok(());
        for row in &rows {
            let connection = row.endpoint.labels.get(CONNECTION_LABEL).cloned().unwrap_or_default();
            let step = if details.has_connection(&connection) {
                let mut labels =
                    declared.as_ref().map_or_else(Clone::clone, |declared| declared.labels.clone());
                labels.extend(details.ports_label());
                let change = self.change(&details, declared.as_ref().ok(), row).into();
                ContainerStep::Describe { connection, change, labels }
            } else if is_current {
                // The endpoint is older than the details, so its connection has ended. A crash may have lost that step.
                ContainerStep::Disconnect { connection }
            } else {
                continue;
            };
            result = result.and(self.agent.step(&step).await.map(drop));
        }
        result
    }

    /// What the labels of a container declare. If one is invalid, the inner error has only the labels for its endpoints.
    async fn declared(
        &self,
        details: &Details,
        endpoint: &Endpoint,
        may_ask: bool,
    ) -> Result<Result<Declared, Labels>> {
        let mut labels = ContainerLabels::remembered(details.labels(), endpoint);
        if may_ask {
            match self.dockerd.labels(details.labels(), &details.image).await {
                Err(error) if is_missing(&error) => {}
                found => labels = found?,
            }
        }
        let networks = details.network_settings.networks.keys().map(String::as_str);
        let of_cluster = self.agent.image_labels().await?;
        let declared = match endpoint.declaration() {
            Some(_) => labels.read_admitted(&details.name, networks, of_cluster),
            None => labels.read(&details.name, networks, of_cluster),
        };
        Ok(declared.map_err(|error| {
            warn!(container = details.id, "{error}");
            labels.without_service(&details.name)
        }))
    }

    /// Returns what Docker has last said about a container, and forgets those that have none of these endpoints.
    fn remembered(&self, container: &str, endpoints: &[EndpointRow]) -> Option<Arc<Details>> {
        let attached: BTreeSet<_> = endpoints.iter().filter_map(containers::joined).collect();
        let details = &mut self.heard.lock().details;
        details.retain(|container, _| attached.contains(container));
        details.get(container).cloned()
    }

    fn is_told_to_stop(&self, details: &Details) -> bool {
        let signals = &self.heard.lock().signals;
        signals.get(&details.id).into_iter().flatten().any(|signal| details.config.is_stopped_by(*signal))
    }

    /// The change that gives an endpoint what Docker says. With an invalid label, nothing is `declared`.
    fn change(&self, details: &Details, declared: Option<&Declared>, row: &EndpointRow) -> EndpointUpdate {
        let Names { name, aliases, dns_names } = Names::of(details, &row.network_name);
        let service = declared.is_some_and(|declared| declared.declaration.is_none()).then(String::new);
        let declaration = declared.and_then(|declared| declared.declaration.clone());
        let mut info = ContainerInfo { dns_names, declaration, ..details.info() };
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
