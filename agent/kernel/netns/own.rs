//! A network namespace that the agent makes for itself.

use std::path::Path;
use std::sync::mpsc;
use std::{fs, thread};

use anyhow::{Context as _, Result};
use nix::sched::{CloneFlags, unshare};
use overlay_core::cluster::model::NetnsRef;
use tokio::sync::oneshot;

use super::{OWN_NETNS, id_of};

/// A thread stays in it until this is dropped. So it has a path like a process's, and nothing of it outlasts the agent.
pub struct OwnNamespace {
    /// The namespace.
    pub netns: NetnsRef,
    _keeps_thread: mpsc::Sender<()>,
}

impl OwnNamespace {
    /// Makes an empty one.
    ///
    /// # Errors
    /// The kernel refuses.
    pub async fn new() -> Result<Self> {
        let ((report, made), (keeps_thread, dropped)) = (oneshot::channel(), mpsc::channel());
        let enter = || -> Result<NetnsRef> {
            unshare(CloneFlags::CLONE_NEWNET).context("cannot make a network namespace")?;
            let path = Path::new("/proc").join(fs::read_link("/proc/thread-self")?).join("ns/net");
            Ok(NetnsRef { path, id: id_of(&fs::metadata(OWN_NETNS)?) })
        };
        thread::Builder::new().name("netns".into()).spawn(move || {
            report.send(enter()).ok();
            dropped.recv().ok();
        })?;
        Ok(Self { netns: made.await??, _keeps_thread: keeps_thread })
    }
}
