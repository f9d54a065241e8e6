//! Lets endpoints reach the outside through the host's own network stack: enables forwarding, masquerades their connections, and
//! keeps the host's firewall from dropping them. [`overlay_core::datapath::firewall`] decides where rules belong.
//!
//! Rules are read and written by the host's programs, which may take seconds. So a thread of its own does that, and only after the
//! kernel's rules have changed.
//!
//! | module | does |
//! |---|---|
//! | `keeper` | the thread: notices changes, and repairs |
//! | `own_table` | the table `inet overlay`, and the settings for forwarding |
//! | `ruleset` | the agent's rules in the tables of others |
//! | `table` | changes one of these tables, and names its rules |
//! | `iptables`, `nftables` | read them |
//! | `firewalld` | puts the device into a zone |
//! | `nft` | runs the program `nft` |
//! | `nfnetlink`, `legacy` | ask the kernel whether rules have changed |

mod firewalld;
mod iptables;
mod keeper;
mod legacy;
mod nfnetlink;
pub(super) mod nft;
mod nftables;
mod own_table;
mod ruleset;
mod table;

use std::collections::BTreeSet;
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use overlay_api::text::Hinted;
use overlay_core::datapath::reconcile::host_access::HostAccess;
use tokio::sync::watch;

use keeper::{Report, Request};
pub use own_table::refused_connections;

/// The longest time that [`Firewall::prepared`] waits.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(10);

/// What the firewall is to allow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wanted {
    /// The parameters of the rules.
    pub access: HostAccess,
    /// The devices that lead to the outside, for IPv4 and for IPv6.
    pub outside: [Option<String>; 2],
}

/// The handle of the thread. The thread ends when this is dropped, and the rules stay.
#[derive(Default)]
pub struct Firewall {
    thread: Option<(mpsc::Sender<Option<Request>>, watch::Receiver<Report>)>,
    wanted: Option<Wanted>,
    /// The number of the latest request.
    requests: u64,
    /// The number of the first request since nothing was wanted.
    first: u64,
}

impl Firewall {
    /// What was last asked for.
    pub const fn wanted(&self) -> Option<&Wanted> {
        self.wanted.as_ref()
    }

    /// Tells the thread what to keep in place, and does not wait for it. With `None`, it leaves the rules as they are. `devices` are
    /// all that the host has.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn want(&mut self, wanted: Option<Wanted>, devices: impl Iterator<Item = String>) -> Result<()> {
        if self.wanted == wanted {
            return Ok(());
        }
        let (requests, _) = match &mut self.thread {
            Some(thread) => thread,
            none => none.insert(keeper::start().context("starting a thread")?),
        };
        self.requests += 1;
        if self.wanted.is_none() {
            self.first = self.requests;
        }
        let request = |wanted| Request { number: self.requests, wanted, devices: devices.collect() };
        requests.send(wanted.clone().map(request)).map_err(|_| anyhow!("the firewall's thread has ended"))?;
        self.wanted = wanted;
        Ok(())
    }

    /// Waits until the thread has tried to make the rules for the node's first endpoint. The kernel would never masquerade a
    /// connection that began earlier.
    pub fn prepared(&self) -> impl Future<Output = ()> + use<> {
        let first = self.first;
        let reports = self.wanted.as_ref().and(self.thread.as_ref()).map(|(_, reports)| reports.clone());
        async move {
            if let Some(mut reports) = reports {
                let is_prepared = reports.wait_for(|report| report.number >= first);
                drop(tokio::time::timeout(PREPARE_TIMEOUT, is_prepared).await);
            }
        }
    }

    /// Waits until the thread has something new to report.
    pub async fn changed(&mut self) {
        if let Some((_, reports)) = &mut self.thread
            && reports.changed().await.is_ok()
        {
            return;
        }
        std::future::pending::<()>().await;
    }

    /// The result of the thread's latest attempt.
    ///
    /// # Errors
    /// The kernel refuses a setting, or a program fails. The thread tries again.
    pub fn result(&self) -> Result<()> {
        self.report().error.map_or(Ok(()), |error| Err(anyhow!(error)))
    }

    /// The rules of others that keep endpoints from the outside.
    pub fn problems(&self) -> Vec<Hinted> {
        self.report().problems
    }

    fn report(&self) -> Report {
        let thread = self.wanted.as_ref().and(self.thread.as_ref());
        thread.map(|(_, reports)| reports.borrow().clone()).unwrap_or_default()
    }
}

/// Removes the rules for the endpoints behind `device`. Packet forwarding is switched off again if it was off before,
/// unless the host has other devices by now, such as those of a container runtime, that may need it.
///
/// # Errors
/// The rules or a setting cannot be changed.
pub fn remove(device: &str, devices: impl Iterator<Item = String>) -> Result<()> {
    let others = ruleset::remove(device);
    own_table::remove(&devices.collect::<BTreeSet<_>>()).and(others)
}
