//! `overlayd cni-installer`: keeps Overlay's CNI plugin chained after the pod network of a Kubernetes node.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use overlay_api::text::Hinted;
use overlay_core::config::SizeLimit;
use overlay_core::containers::cni_chain::{self, FILE, PLUGIN};
use overlayd_kernel::process::host_shutdown;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use crate::files;

/// How often the pod network's file is read.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long an installer that ends waits for the next one. Kubernetes kills it after 30 seconds.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(20);

const DIRECTORY_HINT: &str =
    "mount the directories that containerd's settings `conf_dir` and `bin_dirs` name";

/// The installer's settings.
#[derive(clap::Args)]
pub struct CniInstaller {
    /// The Kubernetes namespaces whose pods may join networks, separated by commas.
    #[arg(long, value_name = "NAMESPACE", value_delimiter = ',', value_parser = namespace)]
    #[arg(required_unless_present = "remove")]
    namespaces: Vec<String>,
    /// The directory of CNI's configuration files.
    #[arg(long, value_name = "DIR", default_value = "/etc/cni/net.d")]
    conf_dir: PathBuf,
    /// The directory of CNI's plugins.
    #[arg(long, value_name = "DIR", default_value = "/opt/cni/bin")]
    bin_dir: PathBuf,
    /// Only remove what a killed installer has left.
    #[arg(long, conflicts_with = "namespaces")]
    remove: bool,
}

impl CniInstaller {
    /// Installs the plugin, follows the pod network's file until SIGTERM, and removes the plugin. `socket` is the agent's.
    ///
    /// # Errors
    /// The plugin cannot be installed or removed.
    pub async fn run(&self, socket: &Path) -> Result<()> {
        let mut terminate = signal(SignalKind::terminate())?;
        // Each installer holds this lock. In a rolling update, the old one thus leaves the plugin to its successor.
        let lock = File::open(&self.bin_dir).map_err(|error| unreadable(&self.bin_dir, &error))?;
        if self.remove {
            let hint = "delete the DaemonSet overlay-cni first";
            lock.try_lock().map_err(|_| Hinted::new("an installer still runs", hint))?;
            return self.uninstall();
        }
        lock.lock_shared()?;
        let mut written = None;
        self.update(socket, &mut written)?;
        let mut last_error = None;
        while timeout(POLL_INTERVAL, terminate.recv()).await.is_err() {
            let error = self.update(socket, &mut written).err().map(|error| format!("{error:#}"));
            if error.is_some() && error != last_error {
                warn!(error, "cannot follow the pod network's configuration");
            }
            last_error = error;
        }
        lock.unlock()?;
        // After a reboot, pods may start before the installer does. The shutdown may also begin during the wait.
        if host_shutdown::may_have_begun() || await_successor(&lock).await? || host_shutdown::may_have_begun()
        {
            return Ok(());
        }
        self.uninstall()
    }

    /// Writes the chain if the pod network's file has changed. `written` is the chain that this process wrote last.
    fn update(&self, socket: &Path, written: &mut Option<String>) -> Result<()> {
        let (chain_file, plugin) = (self.conf_dir.join(FILE), self.bin_dir.join(PLUGIN));
        let entries = fs::read_dir(&self.conf_dir).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let entries = entries.map_err(|error| unreadable(&self.conf_dir, &error))?;
        let names = entries.iter().filter_map(|entry| entry.file_name().into_string().ok());
        let Some(name) = cni_chain::pod_network_file(names) else {
            remove(&chain_file)?;
            let hint = format!("install a pod network first, or {DIRECTORY_HINT}");
            bail!(Hinted::new(format!("{} has no file of a pod network", self.conf_dir.display()), hint));
        };
        let source = self.conf_dir.join(&name);
        let content =
            files::read(&source, SizeLimit::HOST_FILE).map_err(|error| unreadable(&source, &error))?;
        let chain = cni_chain::build(&name, &content, &self.namespaces, socket)?;
        if written.is_none() || !plugin.exists() {
            self.check_bin_dir()?;
            let program = std::env::current_exe()?.with_file_name("overlayctl");
            replace(&plugin, File::open(&program).with_context(|| program.display().to_string())?, 0o755)?;
        }
        if written.as_ref() != Some(&chain) || !chain_file.exists() {
            replace(&chain_file, chain.as_bytes(), 0o600)?;
            info!(after = name, namespaces = self.namespaces.join(","), "installed the CNI plugin");
            *written = Some(chain);
        }
        Ok(())
    }

    /// Refuses a directory without other plugins. If containerd does not find Overlay's, no pod can start.
    fn check_bin_dir(&self) -> Result<()> {
        if fs::read_dir(&self.bin_dir)?.flatten().all(|entry| entry.file_name() == PLUGIN) {
            bail!(Hinted::new(
                format!("{} has no plugin of a pod network", self.bin_dir.display()),
                "set the hostPath cni-bin to the directory with the pod network's plugins, such as /usr/lib/cni"
            ));
        }
        Ok(())
    }

    fn uninstall(&self) -> Result<()> {
        remove(&self.conf_dir.join(FILE))?;
        remove(&self.bin_dir.join(PLUGIN))
    }
}

/// Returns whether another installer takes over, as after the deletion of this one's pod. Without the plugin, pods would start
/// without their second interface meanwhile. If none does, this process has the `lock` alone.
async fn await_successor(lock: &File) -> io::Result<bool> {
    let deadline = Instant::now() + SUCCESSOR_TIMEOUT;
    while lock.try_lock().is_ok() {
        if Instant::now() >= deadline {
            return Ok(false);
        }
        lock.unlock()?;
        sleep(POLL_INTERVAL).await;
    }
    Ok(true)
}

fn namespace(text: &str) -> Result<String, &'static str> {
    let name = text.trim();
    if name.is_empty() || !name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-')) {
        return Err("that is no namespace\nhint: give names from `kubectl get namespaces`, as in shop,blog");
    }
    Ok(name.to_owned())
}

fn unreadable(path: &Path, error: &io::Error) -> Hinted {
    Hinted::new(format!("cannot read {}: {error}", path.display()), DIRECTORY_HINT)
}

/// Replaces a file atomically, so that containerd never finds a part of it.
fn replace(path: &Path, mut content: impl Read, mode: u32) -> Result<()> {
    let draft = path.with_extension(format!("{}.tmp", std::process::id()));
    let file = OpenOptions::new().write(true).create(true).truncate(true).mode(mode).open(&draft);
    file.and_then(|mut file| io::copy(&mut content, &mut file).and_then(|_| file.sync_all()))
        .and_then(|()| fs::rename(&draft, path))
        .inspect_err(|_| drop(fs::remove_file(&draft)))
        .with_context(|| format!("cannot write {}", path.display()))
}

fn remove(path: &Path) -> Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result.with_context(|| format!("cannot remove {}", path.display())),
    }
}
