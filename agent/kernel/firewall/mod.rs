//! Lets endpoints reach the outside through the host's own network stack: enables forwarding, masquerades their connections, and
//! keeps the host's firewall from dropping them, or VXLAN from the tunnel.
//! [`overlay_core::datapath::firewall`] decides where rules belong.
//!
//! Rules are read and written by the host's programs, which may take seconds. So a thread of its own does that, and only after the
//! kernel's rules have changed.
//!
//! | module | does |
//! |---|---|
//! | `keeper` | the thread: notices changes, and repairs |
//! | `own_table` | the table `inet overlay`, and the settings for forwarding |
//! | `exposed` | its chains for exposed networks |
//! | `forwarding` | remembers what the host was like without these settings |
//! | `source_ports` | the table `inet overlay_ports`, which keeps the host's connections off published ports |
//! | `docker_ports` | the table `inet overlay_docker`, which guards the ports that Docker publishes |
//! | `screen` | the tables `overlay_screen`, which let the firewall judge the clients of published ports |
//! | `features` | finds the parts of nftables that the kernel lacks for the table `overlay` |
//! | `ruleset` | the agent's rules for endpoints in the tables of others |
//! | `tunnel` | the same for the tunnel |
//! | `ports` | finds the agent's ports and the published ones that these tables close |
//! | `dnat` | finds the published ports that the host translates |
//! | `table` | changes one of these tables, and names its rules |
//! | `iptables`, `nftables` | read them |
//! | `firewalld` | puts a device into a zone |
//! | `nft` | runs the program `nft` |
//! | `nfnetlink`, `legacy` | ask the kernel whether rules have changed |
//! | `netconf` | the same for the settings for forwarding |

pub mod default_deny;
mod dnat;
mod docker_ports;
mod exposed;
mod features;
mod firewalld;
mod forwarding;
mod iptables;
mod keeper;
mod legacy;
mod netconf;
mod nfnetlink;
pub(super) mod nft;
mod nftables;
mod own_table;
mod ports;
mod ruleset;
mod screen;
mod source_ports;
mod table;
mod tunnel;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use overlay_api::text::Hinted;
use overlay_core::datapath::firewall::{Destinations, TunnelInput};
use overlay_core::datapath::reconcile::host_access::HostAccess;
use tokio::sync::watch;

pub use dnat::translated_ports;
pub use docker_ports::PortGuards;
use keeper::{Report, Request, Wanted};
pub use own_table::refused_connections;
pub use ports::{closed_ports, shut_ports};
pub use source_ports::SourcePorts;

/// The longest time that [`Firewall::prepared`] waits.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(10);

/// What the firewall is to allow for endpoints.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Egress {
    /// The parameters of the rules.
    pub access: HostAccess,
    /// The devices that lead to the outside, for IPv4 and for IPv6.
    pub outside: [Option<String>; 2],
    /// The bridges that have a NIC among their ports, and so other machines behind them.
    pub lan_bridges: BTreeSet<String>,
}

/// The result of the thread's latest attempt, for endpoints or for the tunnel.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Outcome {
    error: Option<String>,
    /// The rules of others that drop the packets all the same.
    pub problems: Vec<Hinted>,
}

impl Outcome {
    /// Whether the attempt has succeeded.
    ///
    /// # Errors
    /// The kernel refuses a setting, or a program fails. The thread tries again.
    pub fn result(self) -> Result<()> {
        self.error.map_or(Ok(()), |error| Err(anyhow!(error)))
    }
}

/// The handle of the thread. The thread ends when this is dropped, and the rules stay.
#[derive(Default)]
pub struct Firewall {
    thread: Option<(mpsc::Sender<Request>, watch::Receiver<Report>)>,
    forwarding_file: PathBuf,
    /// The latest request.
    request: Request,
    /// The number of the first request since nothing was wanted for endpoints, or since the egress IPs or the machines that are let in
    /// have changed.
    first: u64,
    /// Whether the kernel had the table for source ports when this handle first looked.
    had_source_ports: Option<bool>,
    /// The same for the table that guards Docker's ports.
    had_guards: Option<bool>,
    /// The number of the request that has brought the present guards.
    guards_since: u64,
    /// The same for the screen.
    screen_since: u64,
    /// The last answer of [`Firewall::may_name_addresses`].
    had_addresses: Option<bool>,
}

impl Firewall {
    /// A handle whose thread notes in this file what the host was like before it forwarded packets.
    pub fn new(forwarding_file: PathBuf) -> Self {
        Self { forwarding_file, ..Self::default() }
    }

    /// What was last asked for endpoints.
    pub const fn egress(&self) -> Option<&Egress> {
        self.request.wanted.egress.as_ref()
    }

    /// Whether the rules for endpoints may name addresses, because the thread has not written any others since.
    pub fn may_name_addresses(&mut self) -> bool {
        let names =
            |Egress { access, .. }: &Egress| !(access.egress_ips.is_empty() && access.routed.is_empty());
        let is_written = |(_, reports): &(_, watch::Receiver<Report>)| {
            let report = reports.borrow();
            report.number >= self.first && report.egress.error.is_none()
        };
        let had_addresses = self.had_addresses.unwrap_or_else(own_table::exists);
        let may_name = self.egress().map_or(had_addresses, |egress| {
            names(egress) || had_addresses && !self.thread.as_ref().is_some_and(is_written)
        });
        *self.had_addresses.insert(may_name)
    }

    /// Tells the thread what to keep in place for endpoints, and does not wait for it. With `None`, it leaves these rules as they
    /// are. `devices` are all that the host has.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn want_egress(
        &mut self,
        egress: Option<Egress>,
        devices: impl Iterator<Item = String>,
    ) -> Result<()> {
        if self.request.wanted.egress == egress {
            return Ok(());
        }
        let awaited = |egress: Option<&Egress>| {
            egress.map(|it| (it.access.routed.clone(), it.access.egress_ips.clone()))
        };
        if awaited(self.egress()) != awaited(egress.as_ref()) {
            self.first = self.request.number + 1;
        }
        self.send(Wanted { egress, ..self.request.wanted.clone() }, devices.collect())
    }

    /// Tells the thread which rules to keep in place for the tunnel, and does not wait for it. With `None`, the thread removes them.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn want_tunnel(&mut self, tunnel: Option<TunnelInput>) -> Result<()> {
        if self.request.wanted.tunnel == tunnel {
            return Ok(());
        }
        self.send(Wanted { tunnel, ..self.request.wanted.clone() }, self.request.devices.clone())
    }

    /// Tells the thread which source ports the host's connections may use. Returns how the latest attempt has ended.
    ///
    /// # Errors
    /// The thread cannot be started, or that attempt has failed.
    pub fn want_source_ports(&mut self, ports: SourcePorts) -> Result<()> {
        let is_needless = match &self.request.wanted.source_ports {
            Some(before) => *before == ports,
            // An earlier agent may have left the table.
            None => {
                ports.clashes.is_empty() && !*self.had_source_ports.get_or_insert_with(source_ports::exists)
            }
        };
        if !is_needless {
            let wanted = Wanted { source_ports: Some(ports), ..self.request.wanted.clone() };
            self.send(wanted, self.request.devices.clone())?;
        }
        self.thread.as_ref().map_or(Ok(()), |(_, reports)| reports.borrow().source_ports.clone().result())
    }

    /// Tells the thread who may use the ports that Docker publishes. Returns how the latest attempt has ended.
    ///
    /// # Errors
    /// The thread cannot be started, or that attempt has failed.
    pub fn want_guards(&mut self, wanted: PortGuards) -> Result<()> {
        let before = self.request.wanted.guards.as_ref();
        let is_needless = match before {
            Some(before) => *before == wanted,
            None => wanted.guards.is_empty() && !*self.had_guards.get_or_insert_with(docker_ports::exists),
        };
        if !is_needless {
            if before.is_none_or(|before| before.guards != wanted.guards) {
                self.guards_since = self.request.number + 1;
            }
            let wanted = Wanted { guards: Some(wanted), ..self.request.wanted.clone() };
            self.send(wanted, self.request.devices.clone())?;
        }
        self.thread.as_ref().map_or(Ok(()), |(_, reports)| reports.borrow().guards.clone().result())
    }

    /// Tells the thread to let the firewall judge the clients of published ports. The first call waits until it has read the rules.
    ///
    /// # Errors
    /// The thread cannot be started, or the latest attempt has failed.
    pub async fn want_screen(&mut self, device: &str) -> Result<()> {
        let is_first = self.request.wanted.screen.is_none();
        if is_first {
            let wanted = Wanted { screen: Some(device.to_owned()), ..self.request.wanted.clone() };
            self.send(wanted, self.request.devices.clone())?;
            self.screen_since = self.request.number;
        }
        let Some((_, reports)) = &self.thread else { return Ok(()) };
        if is_first {
            let mut reports = reports.clone();
            let is_read = reports.wait_for(|report| report.number >= self.screen_since);
            drop(tokio::time::timeout(PREPARE_TIMEOUT, is_read).await);
        }
        reports.borrow().screen.clone().result()
    }

    /// The addresses for which the firewall may drop a client. Until the thread has read the rules, that is all.
    pub fn guarded(&self) -> Destinations {
        let report = self.thread.as_ref().map(|(_, reports)| reports.borrow());
        report
            .filter(|it| it.number >= self.screen_since)
            .map_or_else(Destinations::all, |it| it.guarded.clone())
    }

    fn send(&mut self, wanted: Wanted, devices: BTreeSet<String>) -> Result<()> {
        let (requests, _) = match &mut self.thread {
            Some(thread) => thread,
            none => none.insert(keeper::start(self.forwarding_file.clone()).context("starting a thread")?),
        };
        let request = Request { number: self.request.number + 1, wanted, devices };
        requests.send(request.clone()).map_err(|_| anyhow!("the firewall's thread has ended"))?;
        self.request = request;
        Ok(())
    }

    /// Waits until the thread has tried to make the rules for the node's first endpoint. The kernel would never masquerade a
    /// connection that began earlier. It also waits for the guards of Docker's ports, which open when the container starts.
    pub fn prepared(&self) -> impl Future<Output = ()> + use<> {
        let first = self.first.max(self.guards_since);
        let reports = self.egress().and(self.thread.as_ref()).map(|(_, reports)| reports.clone());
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

    /// How the latest attempt has ended for endpoints.
    pub fn egress_outcome(&self) -> Outcome {
        let thread = self.egress().and(self.thread.as_ref());
        thread.map(|(_, reports)| reports.borrow().egress.clone()).unwrap_or_default()
    }

    /// How it has ended for the tunnel.
    pub fn tunnel_outcome(&self) -> Outcome {
        self.thread.as_ref().map(|(_, reports)| reports.borrow().tunnel.clone()).unwrap_or_default()
    }
}

/// Removes the rules for the endpoints behind `device`, and for the ports of Overlay and of Docker. Packet forwarding is switched off
/// again if it was off before, unless the host has other devices by now, such as those of a container runtime, that may need it.
///
/// # Errors
/// The rules or a setting cannot be changed.
pub fn remove(device: &str, devices: impl Iterator<Item = String>, forwarding_file: &Path) -> Result<()> {
    let others =
        ruleset::remove(device).and(source_ports::remove()).and(docker_ports::remove()).and(screen::remove());
    own_table::remove(&devices.collect(), forwarding_file).and(others)
}

/// Removes the rules for the tunnel `device`.
///
/// # Errors
/// The rules cannot be changed.
pub fn remove_tunnel(device: &str) -> Result<()> {
    tunnel::keep(device, None, &mut Vec::new())
}
