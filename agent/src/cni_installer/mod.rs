//! `overlayd cni-installer`: keeps Overlay's CNI plugin chained after the pod network of a Kubernetes node.

mod node;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use overlay_api::text::Hinted;
use overlay_core::containers::cni_chain::{self, FILE, Installed, PLUGIN};
use overlayd_kernel::process::host_shutdown;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use self::node::{DIRECTORY_HINT, remove, replace, unreadable};

/// How often the pod network's file is read.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How often it is looked for while it is missing. Pods start soon after it appears.
const WAIT_INTERVAL: Duration = Duration::from_millis(100);

/// How long an installer that ends waits for the next one. Kubernetes kills it after 30 seconds.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(20);

/// The directory in which runtimes keep the configuration of each pod, below the node's root.
const CACHE_DIR: &str = "var/lib/cni";

/// The installer's settings.
#[derive(clap::Args)]
pub struct CniInstaller {
    /// The Kubernetes namespaces whose pods may join networks, separated by commas.
    #[arg(long, value_name = "NAMESPACE", value_delimiter = ',', value_parser = namespace)]
    #[arg(required_unless_present_any = ["remove", "check"])]
    namespaces: Vec<String>,
    /// The directory of CNI's configuration files.
    #[arg(long, value_name = "DIR", default_value = "/etc/cni/net.d")]
    conf_dir: PathBuf,
    /// The directory of CNI's plugins.
    #[arg(long, value_name = "DIR", default_value = "/opt/cni/bin")]
    bin_dir: PathBuf,
    /// The node's root directory, for containerd's settings and the runtimes' cache.
    #[arg(long, value_name = "DIR", default_value = "/proc/1/root")]
    node_root: PathBuf,
    /// Only check that the plugin is installed.
    #[arg(long, conflicts_with_all = ["namespaces", "remove"])]
    check: bool,
    /// Let the check pass beside Multus, where the pods' annotations have no effect.
    #[arg(long, requires = "check", conflicts_with_all = ["namespaces", "remove"])]
    allow_multus: bool,
    /// Only remove what a killed installer has left.
    #[arg(long, conflicts_with = "namespaces")]
    remove: bool,
}

/// What one installer has done so far.
#[derive(Default)]
struct Written {
    has_program: bool,
    /// The name and the content of the pod network's file from which the chain was made.
    source: Option<(String, Vec<u8>)>,
}

/// The outcome of an update.
enum Progress {
    Chained,
    /// The chain cannot be made yet, as on a new node.
    Waiting(Hinted),
    /// Multus comes first, and passes no annotations on.
    BesideMultus,
}

impl CniInstaller {
    /// Installs the plugin, follows the pod network's file until SIGTERM, and removes the plugin. `socket` is the agent's.
    ///
    /// # Errors
    /// The plugin cannot be installed or removed.
    pub async fn run(&self, socket: &Path) -> Result<()> {
        if self.check {
            return self.check_installed();
        }
        let mut terminate = signal(SignalKind::terminate())?;
        // Each installer holds this lock. In a rolling update, the old one thus leaves the plugin to its successor.
        let lock = File::open(&self.bin_dir).map_err(|error| unreadable(&self.bin_dir, &error))?;
        if self.remove {
            let hint = "delete the DaemonSet overlay-cni first";
            lock.try_lock().map_err(|_| Hinted::new("an installer still runs", hint))?;
            return self.uninstall();
        }
        lock.lock_shared()?;
        let mut written = Written::default();
        let mut progress = Ok(self.update(socket, &mut written)?);
        let mut last_problem = None;
        loop {
            let is_waiting = matches!(progress, Ok(Progress::Waiting(_)));
            let problem = describe(progress);
            if let Some(problem) = problem.as_ref().filter(|_| problem != last_problem) {
                warn!("{problem}");
            }
            last_problem = problem;
            if timeout(if is_waiting { WAIT_INTERVAL } else { POLL_INTERVAL }, terminate.recv()).await.is_ok()
            {
                break;
            }
            progress = self.update(socket, &mut written);
        }
        lock.unlock()?;
        // After a reboot, pods may start before the installer does. The shutdown may also begin during the wait.
        if host_shutdown::may_have_begun() || await_successor(&lock).await? || host_shutdown::may_have_begun()
        {
            return Ok(());
        }
        self.uninstall()
    }

    /// Copies the program, and writes the chain if the pod network's file has changed.
    fn update(&self, socket: &Path, written: &mut Written) -> Result<Progress> {
        let (chain_file, plugin) = (self.conf_dir.join(FILE), self.bin_dir.join(PLUGIN));
        // Files of others may name the program, also where no chain can be made.
        if !written.has_program || !plugin.exists() {
            let program = std::env::current_exe()?.with_file_name("overlayctl");
            replace(&plugin, File::open(&program).with_context(|| program.display().to_string())?, 0o755)?;
            written.has_program = true;
        }
        let (names, current) = (node::names(&self.conf_dir)?, node::read(&chain_file)?);
        let has_multus = cni_chain::has_multus(&names);
        // A chain that exists is kept current, because Multus may have adopted it.
        if has_multus && current.is_empty() {
            return Ok(Progress::BesideMultus);
        }
        let Some(name) = cni_chain::pod_network_file(&names) else {
            if cni_chain::has_plugin(&current) {
                self.withdraw_chain()?;
            }
            let cause = format!("{} has no file of a pod network", self.conf_dir.display());
            return Ok(Progress::Waiting(Hinted::new(cause, format!("install one, or {DIRECTORY_HINT}"))));
        };
        let content = node::read(&self.conf_dir.join(name))?;
        if cni_chain::is_incomplete(&content) {
            let hint = "if it stays so, correct that file of the pod network";
            return Ok(Progress::Waiting(Hinted::new(format!("{name} is incomplete"), hint)));
        }
        let source = (name.clone(), content);
        if written.source.as_ref() != Some(&source) || !cni_chain::has_plugin(&current) {
            let installed = Installed { chain: &current, programs: &node::names(&self.bin_dir)? };
            let chain = cni_chain::build(name, &source.1, installed, &self.namespaces, socket)?;
            self.check_bin_dir(installed)?;
            replace(&chain_file, chain.as_bytes(), 0o600)?;
            info!(after = name, namespaces = self.namespaces.join(","), "installed the CNI plugin");
            written.source = Some(source);
        }
        Ok(if has_multus { Progress::BesideMultus } else { Progress::Chained })
    }

    /// Refuses a directory in which containerd would not find the plugin, because no pod could start then.
    fn check_bin_dir(&self, installed: Installed<'_>) -> Result<()> {
        if let Some(searched) = node::other_bin_dir(&self.node_root, &self.conf_dir, &self.bin_dir) {
            self.withdraw_chain()?;
            bail!(Hinted::new(
                format!(
                    "containerd does not look for plugins in the directory at {}",
                    self.bin_dir.display()
                ),
                format!("set the hostPath cni-bin to {}", searched.display())
            ));
        }
        if installed.programs.iter().all(|name| name == PLUGIN) {
            bail!(Hinted::new(
                format!("{} has no plugin of a pod network", self.bin_dir.display()),
                "set the hostPath cni-bin to the directory with the pod network's plugins, such as /usr/lib/cni"
            ));
        }
        Ok(())
    }

    fn check_installed(&self) -> Result<()> {
        let (names, chain) = (node::names(&self.conf_dir)?, node::read(&self.conf_dir.join(FILE))?);
        cni_chain::check_in_use(&names, &chain, self.allow_multus)?;
        if !self.bin_dir.join(PLUGIN).exists() {
            bail!(cni_chain::not_installed());
        }
        Ok(())
    }

    /// Removes the chain's file, or only the plugin from it if pods would not start without the file.
    fn withdraw_chain(&self) -> Result<()> {
        let (chain_file, configs) = (self.conf_dir.join(FILE), node::foreign_files(&self.conf_dir));
        let remainder =
            cni_chain::remainder(&node::read(&chain_file)?, &configs, &node::names(&self.bin_dir)?);
        let Some((user, rest)) = remainder else { return remove(&chain_file) };
        let hint =
            "it hides later changes of the pod network: delete it, and restart Multus or correct that file";
        warn!(needed_by = %user.display(), hint, "{FILE} stays, without the plugin");
        replace(&chain_file, rest.as_bytes(), 0o600)
    }

    fn uninstall(&self) -> Result<()> {
        self.withdraw_chain()?;
        let configs = node::foreign_files(&self.conf_dir);
        let cached = node::foreign_files(&self.node_root.join(CACHE_DIR));
        let Some(user) = cni_chain::user_of_program(&configs, &cached) else {
            return remove(&self.bin_dir.join(PLUGIN));
        };
        let hint = "restart the program that has written that file, or replace that pod; the cleanup then removes it";
        warn!(needed_by = %user.display(), hint, "{PLUGIN} stays, because pods may not start or end without it");
        Ok(())
    }
}

/// Returns the line for the log, unless the plugin is chained.
fn describe(progress: Result<Progress>) -> Option<String> {
    match progress {
        Ok(Progress::Chained) => None,
        Ok(Progress::Waiting(cause)) => Some(format!("waiting: {cause:#}")),
        Ok(Progress::BesideMultus) => Some(format!("{:#}", cni_chain::hidden_by_multus())),
        Err(error) => Some(format!("cannot follow the pod network's configuration: {error:#}")),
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
