//! The cluster as steps see it: the lab, its model, and the ways to run a command beside faults.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use crate::model::{Config, ContainerId, Host, Model, Outage};
use crate::site::Site;

/// How long a command is repeated before the faults are healed for it, and afterwards.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The words by which an error says that its command may take effect all the same.
const UNCERTAIN: &str = "may yet be made";

/// A lab and its model.
pub(crate) struct Cluster<'a> {
    pub(crate) site: Site<'a>,
    pub(crate) model: Model,
}

impl Cluster<'_> {
    /// Tells the model the time.
    pub(crate) fn note_time(&mut self) {
        self.model.advance_to(Instant::now());
    }

    /// Enters a change into the model, and runs its command on a manager.
    pub(super) fn change(&mut self, line: &str, edit: impl FnOnce(&mut Config)) -> Result<()> {
        self.model.change(edit);
        self.command(line).map(drop)
    }

    /// Runs a command on a manager until it has taken effect.
    pub(super) fn command(&mut self, line: &str) -> Result<String> {
        let mut is_uncertain = false;
        self.insist(|cluster, manager| {
            cluster.site.ctl(manager, line).or_else(|error| {
                let text = format!("{error:#}");
                // If an earlier try has taken effect, this one is refused. The checks show whether that was the reason.
                if is_uncertain
                    && ["already", "there is no", "has no", "not found"].iter().any(|it| text.contains(it))
                {
                    return Ok(String::new());
                }
                is_uncertain |= text.contains(UNCERTAIN);
                Err(error)
            })
        })
    }

    /// Repeats an attempt with the working managers in turn. If the faults keep it from succeeding, they are healed, because
    /// the model could not tell otherwise whether it has taken effect.
    pub(super) fn insist<T>(&mut self, mut attempt: impl FnMut(&Self, Host) -> Result<T>) -> Result<T> {
        let mut repeat = |cluster: &Self| {
            let deadline = Instant::now() + COMMAND_TIMEOUT;
            let mut result = Err(anyhow::anyhow!("no manager works"));
            for manager in cluster.model.working_managers().into_iter().cycle() {
                result = attempt(cluster, manager);
                if result.is_ok() || Instant::now() > deadline {
                    break;
                }
                std::thread::sleep(RETRY_INTERVAL);
            }
            result
        };
        repeat(self).or_else(|_| {
            self.heal()?;
            repeat(self).context("a command fails although no fault lasts")
        })
    }

    /// Removes the namespace of a container, whose endpoint is gone.
    pub(crate) fn remove_container(&mut self, id: ContainerId) {
        self.model.containers.entry(id).and_modify(|container| container.is_gone = true);
        self.site.stop_container(id);
    }

    /// The containers of a host.
    pub(super) fn containers_on(&self, host: Host) -> Vec<ContainerId> {
        self.model
            .present()
            .filter(|container| container.host == host)
            .map(|container| container.id)
            .collect()
    }

    /// Ends all faults.
    pub(crate) fn heal(&mut self) -> Result<()> {
        self.model.faults.blocked.clear();
        self.model.faults.lossy.clear();
        self.model.faults.filters_ports = false;
        self.site.set_switch(&self.model.faults)?;
        for host in std::mem::take(&mut self.model.faults.unplugged) {
            self.site.lab.reconnect(self.site.node(host))?;
        }
        self.note_time();
        Host::ALL.into_iter().try_for_each(|host| self.resume(host))?;
        self.note_time();
        self.model.note_harm();
        Ok(())
    }

    /// Lets the agent of a host work again.
    pub(super) fn resume(&mut self, host: Host) -> Result<()> {
        let node = self.site.node(host);
        match self.model.faults.outages.remove(&host) {
            None => Ok(()),
            Some(Outage::Frozen) => node.freeze(false),
            Some(Outage::Ended) => node.start(),
            Some(Outage::PoweredOff) => {
                self.site.power_on(host)?;
                node.start()?;
                self.containers_on(host)
                    .into_iter()
                    .try_for_each(|id| self.site.start_container(id).map(drop))
            }
        }
    }
}

/// Returns the flags that replace one optional value by another, such as `--constraint-rm A --constraint-add B`.
pub(super) fn replacing<T: PartialEq + std::fmt::Display>(
    flag: &str,
    former: Option<T>,
    new: Option<T>,
) -> String {
    if former == new {
        return String::new();
    }
    format!("{} {}", optional(&format!("{flag}-rm"), former), optional(&format!("{flag}-add"), new))
}

/// Returns a flag with its value, or nothing.
pub(super) fn optional(flag: &str, value: Option<impl std::fmt::Display>) -> String {
    value.map(|value| format!("{flag} {value}")).unwrap_or_default()
}
