//! Tells systemd-resolved which gateway has the names of an exposed network. It forgets that with the interface.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;

use anyhow::{Context as _, Result, ensure};
use overlay_core::cluster::model::NetnsRef;
use overlay_core::containers::exposure::Forwarding;

use crate::netns::{self, NetnsRules, RulesByNetns};
use crate::process::host_program;

/// The socket that each run of systemd-resolved makes anew.
const SOCKET: &str = "/proc/1/root/run/systemd/resolve/io.systemd.Resolve";

/// The host's interfaces in exposed networks, by their indexes.
#[derive(Clone, PartialEq, Eq)]
pub struct Links {
    host: NetnsRef,
    forwardings: BTreeMap<u32, Forwarding>,
    /// Tells the runs of systemd-resolved apart.
    run: u64,
}

impl Links {
    /// What a [`netns::Follower`] is to keep. That is nothing while systemd-resolved does not run.
    pub fn wanted(forwardings: BTreeMap<u32, Forwarding>) -> RulesByNetns<Self> {
        let (host, run) = (NetnsRef::host(), (!forwardings.is_empty()).then(current_run).flatten());
        run.map(|run| (host.id, Self { host, forwardings, run })).into_iter().collect()
    }
}

impl NetnsRules for Links {
    const PURPOSE: &str = "tell systemd-resolved the names of the exposed networks";

    fn netns(&self) -> &NetnsRef {
        &self.host
    }

    async fn apply(&self) -> Result<()> {
        for (index, forwarding) in &self.forwardings {
            register(index.to_string(), forwarding.clone()).await?;
        }
        Ok(())
    }

    async fn remove(&self) -> Result<()> {
        Ok(())
    }
}

/// Lets systemd-resolved ask the server behind this interface for the domain, and for nothing else.
///
/// # Errors
/// It does not run, or refuses.
pub async fn register(interface: String, Forwarding { domain, server }: Forwarding) -> Result<()> {
    current_run().context("systemd-resolved does not run")?;
    // The server comes last, so that it gets no query for other names.
    let settings = [
        ("default-route", "no".to_owned()),
        ("llmnr", "no".to_owned()),
        ("dnssec", "no".to_owned()),
        ("dnsovertls", "no".to_owned()),
        ("domain", format!("~{domain}")),
        ("dns", server.to_string()),
    ];
    let set = move |(setting, value): &(&str, String)| {
        let output =
            host_program::run("resolvectl", &[setting, &interface, value], "").context("resolvectl")?;
        ensure!(
            output.status.success(),
            "resolvectl {setting}: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        );
        Ok(())
    };
    tokio::task::spawn_blocking(move || settings.iter().try_for_each(set)).await?
}

/// One in another network namespace would take the index for that of another interface.
fn current_run() -> Option<u64> {
    fs::metadata(SOCKET).ok().filter(|_| netns::is_shared_with_init()).map(|socket| socket.ino())
}
