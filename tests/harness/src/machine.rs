//! Machines with files and processes of their own. Debian's systemd and container runtimes run on them, so a test can
//! install packages and start containers as a user does.

mod compose;
mod disk;
mod images;
mod kubernetes;
mod ssh;
mod terminal;

use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

pub use self::disk::Disk;
use crate::admission::Admission;
use crate::lab::{Lab, READY_TIMEOUT};
use crate::netns::Netns;
use crate::node::Node;
use crate::wait::eventually;
use crate::{binaries, command, sweep};

/// How long a machine may take to start all its services.
const BOOT_TIMEOUT: Duration = Duration::from_secs(60);

/// What the first process prints, and in the end what all services have logged.
const LOG: &str = "log";

/// What [`SHOW_VERSIONS`] has printed.
const VERSIONS: &str = "versions";

/// Starts the first process; see there.
const BOOT: &str = include_str!("machine/boot.sh");

/// Makes images of one program, since no registry is reachable. The image "nginx" has a small web server. The machine's
/// control groups cannot count processes, as Podman wants.
const PREPARE_RUNTIMES: &str = r#"
    mkdir -p /etc/containers
    printf '[containers]\npids_limit = 0\n' >/etc/containers/containers.conf
    mkdir -p /tmp/image/bin /tmp/image/www
    cp $(type -P busybox) /tmp/image/bin
    chroot /tmp/image /bin/busybox --install -s /bin
    echo "Welcome to nginx!" >/tmp/image/www/index.html
    tar -C /tmp/image -cf /tmp/image.tar .
    for runtime in $(type -P docker podman); do
        $runtime import /tmp/image.tar busybox
        $runtime import --change 'CMD ["/bin/httpd", "-f", "-h", "/www"]' /tmp/image.tar nginx
    done"#;

/// Prints the versions of the runtimes, which change with Debian sid. It asks no daemon, since that may be what has failed.
const SHOW_VERSIONS: &str = r#"
    for command in "dockerd --version" "docker compose version" "containerd --version" "podman --version"; do
        PATH=/usr/local/libexec:$PATH $command 2>/dev/null || true
    done"#;

/// Prints what explains a failure.
const SHOW_STATE: &str = r#"
    journalctl --no-pager --output short-precise
    for command in "overlayctl status" "overlayctl endpoint ls" "docker ps --all" "podman ps --all"; do
        echo "\$ $command"
        $command || true
    done 2>&1
    for container in $(docker ps --all --quiet); do
        echo "\$ docker logs $container"
        docker logs --tail 20 $container || true
    done 2>&1
    tail --lines 100 /var/log/pods/*/*/*.log 2>/dev/null || true"#;

/// What a machine runs. `scripts/setup` installs it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum System {
    /// Debian's newest programs: Docker 28, Podman 5 and containerd.
    Sid,
    /// Debian 12 with Podman 4.
    Bookworm,
    /// A server as providers hand it out: cloud-init, netplan, systemd-resolved, a firewall, and a local mirror of packages.
    /// It has no container runtime. Its [`Disk`] says more.
    Rented,
}

impl System {
    /// The folder of its files, and the part of `scripts/setup` that installs them.
    const fn source(self) -> (&'static str, &'static str) {
        match self {
            Self::Sid => ("sid", "labs"),
            Self::Bookworm => ("bookworm", "runtimes"),
            Self::Rented => ("rented", "rented"),
        }
    }

    /// Succeeds as soon as the machine can start containers.
    const fn is_ready(self) -> &'static str {
        match self {
            Self::Sid => {
                "systemctl is-system-running && ([ -e /etc/kubernetes/kubelet.yaml ] || docker version)"
            }
            Self::Bookworm => "systemctl is-system-running",
            Self::Rented => {
                "test -e /run/cloud-init/result.json; systemctl is-system-running || { systemctl --failed; systemctl list-jobs; false; }"
            }
        }
    }
}

/// A node of a [`Lab`] that is a whole machine, with its own network card. Dropping it switches it off.
///
/// Its runtimes have the images `busybox` and `nginx`. It has neither an agent nor a way to the outside.
pub struct Machine {
    system: System,
    name: String,
    address: String,
    netns: Netns,
    folder: PathBuf,
    first_process: Option<Child>,
    _admission: Admission,
}

impl Machine {
    /// Starts a machine for each of the first `N` nodes of the lab, and waits until all of them can start containers.
    ///
    /// # Errors
    /// The system is not installed, or a machine does not start.
    ///
    /// # Panics
    /// The lab has fewer nodes.
    pub fn boot_all<const N: usize>(lab: &Lab, system: System) -> Result<[Self; N]> {
        let nodes: [&Node; N] = std::array::from_fn(|index| &lab.all_nodes()[index]);
        let machines = std::thread::scope(|scope| {
            let threads = nodes.map(|node| scope.spawn(move || Self::boot(node, system)));
            threads.map(|thread| thread.join().expect("starting a machine does not panic"))
        });
        let machines: Vec<_> = machines.into_iter().collect::<Result<_>>()?;
        Ok(machines.try_into().unwrap_or_else(|_| unreachable!("one for each node")))
    }

    /// Starts a machine for each node of the lab, installs the agent on all of them, and makes them a cluster.
    ///
    /// # Errors
    /// As [`Machine::boot_all`], [`Machine::install_agent`] and [`Machine::form_cluster`].
    pub fn cluster<const N: usize>(lab: &Lab, system: System) -> Result<[Self; N]> {
        let machines = Self::boot_all(lab, system)?;
        machines.iter().try_for_each(Self::install_agent)?;
        Self::form_cluster(&machines.each_ref())?;
        Ok(machines)
    }

    /// Starts a copy of this machine's disk, with the same host name, on another node of the lab.
    ///
    /// # Errors
    /// The files cannot be copied, or the copy does not start.
    pub fn clone_to(&self, node: &Node) -> Result<Self> {
        let mut clone = Self::new(node, self.system);
        clone.name.clone_from(&self.name);
        std::fs::create_dir_all(&clone.folder)?;
        let disk = ["changes", "containerd", "containers", "docker"].map(|part| self.folder.join(part));
        command::output(Command::new("cp").arg("--archive").args(disk).arg(&clone.folder))?;
        clone.switch_on()?;
        Ok(clone)
    }

    /// Starts a machine for one node, and waits until it can start containers.
    ///
    /// # Errors
    /// As [`Machine::boot_all`].
    pub fn boot(node: &Node, system: System) -> Result<Self> {
        Self::boot_with(node, system, |_| Ok(()))
    }

    /// The same with files that are on the machine's disk before its first start.
    ///
    /// # Errors
    /// As [`Machine::boot_all`], or `prepare` fails.
    pub fn boot_with(node: &Node, system: System, prepare: impl FnOnce(&Disk) -> Result<()>) -> Result<Self> {
        let mut machine = Self::new(node, system);
        let disk = Disk::at(machine.folder.join("changes"));
        disk.replace_dockerd()?;
        disk.replace_compose()?;
        prepare(&disk)?;
        machine.switch_on()?;
        machine.save_versions()?;
        machine.run(PREPARE_RUNTIMES)?;
        Ok(machine)
    }

    fn new(node: &Node, system: System) -> Self {
        Self {
            system,
            name: node.name().to_owned(),
            address: node.addr().to_string(),
            netns: node.netns().clone(),
            folder: folder(node),
            first_process: None,
            _admission: Admission::at_once(),
        }
    }

    /// The host name, which is also that of the lab's node.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The address of the machine's network card.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The machine's network namespace.
    pub fn netns(&self) -> &Netns {
        &self.netns
    }

    /// Runs a shell command as root, and returns its stdout.
    ///
    /// # Errors
    /// The command fails. The error contains everything that it printed.
    pub fn run(&self, line: &str) -> Result<String> {
        command::output(&mut self.command(line)?).with_context(|| format!("on {}", self.name))
    }

    /// A shell command that runs on the machine, for a test that needs more than its output.
    ///
    /// # Errors
    /// The machine is off.
    pub fn command(&self, line: &str) -> Result<Command> {
        let mut command = Command::new("nsenter");
        command.args(["--all", "--target", &self.pid()?.to_string()]);
        command.args([
            "/usr/bin/env",
            "-i",
            "HOME=/root",
            "LANG=C.UTF-8",
            "PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
        ]);
        command.args(["bash", "-euo", "pipefail", "-c", line]);
        Ok(command)
    }

    /// The network namespace of a running Docker container, so that a test can send traffic in it.
    ///
    /// # Errors
    /// There is no such container, or it does not run.
    pub fn container(&self, lab: &Lab, name: &str) -> Result<Netns> {
        let process = self.run(&format!("docker inspect --format '{{{{.State.Pid}}}}' {name}"))?;
        let path = format!("/proc/{}/root/proc/{}/ns/net", self.pid()?, process.trim());
        lab.add_existing_namespace(&format!("{}-{name}", self.name), Path::new(&path))
    }

    /// Installs the Debian package, as `apt install` does, and waits for the agent.
    ///
    /// # Errors
    /// The package cannot be built or installed, or the agent does not start.
    pub fn install_agent(&self) -> Result<()> {
        self.copy(&binaries::package()?, "/root/overlayd.deb")?;
        self.run("dpkg --install /root/overlayd.deb")?;
        eventually("the agent answers", BOOT_TIMEOUT, || self.run("overlayctl status")).map(drop)
    }

    /// Installs `overlayd` and `overlayctl` from a folder, with the package's services and these settings, and starts the agent.
    ///
    /// # Errors
    /// A program is missing, or the agent does not start.
    pub fn install_programs(&self, folder: &Path, settings: &str) -> Result<()> {
        for program in ["overlayd", "overlayctl"] {
            self.copy(&folder.join(program), &format!("/usr/bin/{program}"))?;
        }
        for file in [
            "overlayd.service",
            "overlayd-dns.service",
            "overlayd-wireguard-go@.service",
            "overlayd.overlayd-docker.service",
            "overlayd.overlayd-docker.socket",
        ] {
            let unit = file.strip_prefix("overlayd.").filter(|unit| unit.contains('.')).unwrap_or(file);
            self.copy(
                &binaries::workspace().join("packaging").join(file),
                &format!("/etc/systemd/system/{unit}"),
            )?;
        }
        self.run("mkdir -p /etc/overlay")?;
        std::fs::write(self.path("/etc/overlay/overlayd.toml")?, settings)?;
        self.run("systemctl enable --now overlayd overlayd-docker.socket overlayd-docker").map(drop)
    }

    /// Gives the machine `wireguard-go` as the manual says, unless the kernel has WireGuard. The agent must be installed.
    ///
    /// # Errors
    /// The program is missing, or does not start.
    pub fn provide_wireguard(&self) -> Result<()> {
        if self.run("ip link add wg-probe type wireguard && ip link delete wg-probe").is_ok() {
            return Ok(());
        }
        self.copy(Path::new("/usr/bin/wireguard-go"), "/usr/bin/wireguard-go")?;
        self.run("systemctl enable --now overlayd-wireguard-go@overlay-wg").map(drop)
    }

    /// Copies a file to the machine, with its permissions.
    ///
    /// # Errors
    /// One of the files cannot be opened.
    pub fn copy(&self, from: &Path, to: &str) -> Result<()> {
        let to = self.path(to)?;
        std::fs::copy(from, &to).with_context(|| format!("{} to {}", from.display(), to.display())).map(drop)
    }

    /// The path at which the test finds a file of the machine. What lies under /tmp and /run is visible only to the machine's own
    /// processes.
    ///
    /// # Errors
    /// The machine is off.
    pub fn path(&self, file: &str) -> Result<PathBuf> {
        Ok(format!("/proc/{}/root{file}", self.pid()?).into())
    }

    /// Kills everything that runs on the machine, as a power failure does, and starts it again. Its files stay.
    ///
    /// # Errors
    /// The machine does not start again.
    pub fn reset(&mut self) -> Result<()> {
        self.switch_off();
        self.switch_on()
    }

    /// Runs `reboot`, and waits until the machine has shut down. [`Machine::switch_on`] starts it again.
    ///
    /// # Errors
    /// It does not shut down in time.
    pub fn shut_down_for_reboot(&mut self) -> Result<()> {
        self.save_log()?;
        self.run("reboot")?;
        let first_process = self.first_process.as_mut().context("the machine is off")?;
        eventually("the machine has shut down", 2 * BOOT_TIMEOUT, || {
            first_process.try_wait()?.context("it still runs")
        })?;
        self.first_process = None;
        Ok(std::fs::remove_file(self.folder.join("pid"))?)
    }

    /// Creates a cluster of machines on which agents run. The first one is its manager. Waits until all are ready.
    ///
    /// # Errors
    /// `overlayctl` fails on one of them.
    pub fn form_cluster(machines: &[&Self]) -> Result<()> {
        Self::form_cluster_with(machines, "")
    }

    /// The same with these flags of `cluster init`.
    ///
    /// # Errors
    /// `overlayctl` fails on one of the machines.
    pub fn form_cluster_with(machines: &[&Self], flags: &str) -> Result<()> {
        let (manager, others) = machines.split_first().context("a cluster needs a node")?;
        let token = manager
            .run(&format!("overlayctl cluster init -q {flags} --advertise-addr {}", manager.address))?;
        for machine in others {
            let (own, token, manager) = (&machine.address, token.trim(), &manager.address);
            machine.run(&format!(
                "overlayctl cluster join --advertise-addr {own} --token {token} {manager}:2377"
            ))?;
        }
        machines.iter().try_for_each(|machine| machine.wait_ready())
    }

    /// Waits until the machine's agent is ready.
    ///
    /// # Errors
    /// It is not ready in time. The error says what it waits for.
    pub fn wait_ready(&self) -> Result<()> {
        self.run(&format!("overlayctl status --wait --timeout {}", READY_TIMEOUT.as_secs())).map(drop)
    }

    /// Starts the machine, and waits until it can start containers.
    ///
    /// # Errors
    /// It does not start.
    pub fn switch_on(&mut self) -> Result<()> {
        let (folder, part) = self.system.source();
        let shared = binaries::target()?.join("machines").join(folder);
        ensure!(shared.exists(), "{} does not exist\nhint: run `scripts/setup {part}`", shared.display());
        std::fs::create_dir_all(&self.folder)?;
        let log = OpenOptions::new().create(true).append(true).open(self.folder.join(LOG))?;
        let mut boot = Command::new("bash");
        boot.args(["-c", BOOT, "boot", &self.name]).arg(&self.folder).arg(shared).arg(self.cgroup()?);
        // Network managers wait for udev unless /sys is read-only.
        boot.arg(if self.system == System::Rented { "ro" } else { "rw" });
        boot.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let mut first_process = self.netns.start(&mut boot)?;
        let started = eventually(&format!("{} has started", self.name), 2 * BOOT_TIMEOUT, || {
            // The inner error ends the wait.
            Ok(match first_process.try_wait()? {
                Some(status) => Err(anyhow!("the first process has ended: {status}")),
                None => Ok(self.run(self.system.is_ready())?),
            })
        });
        self.first_process = Some(first_process);
        let log = || std::fs::read_to_string(self.folder.join(LOG)).unwrap_or_default();
        started.flatten().with_context(log).map(drop)
    }

    /// Kills everything that runs on the machine, as a power failure does.
    pub fn switch_off(&mut self) {
        let Some(mut first_process) = self.first_process.take() else { return };
        match self.pid() {
            // The kernel ends all other processes of the machine before the first one.
            Ok(pid) => drop(kill(pid, Signal::SIGKILL)),
            Err(_) => drop(first_process.kill()),
        }
        drop(first_process.wait());
        drop(std::fs::remove_file(self.folder.join("pid")));
    }

    /// The id of the machine's first process, as the test sees it.
    fn pid(&self) -> Result<Pid> {
        let pid = std::fs::read_to_string(self.folder.join("pid"));
        let pid = pid.with_context(|| format!("{} is off", self.name))?;
        Ok(Pid::from_raw(pid.trim().parse()?))
    }

    fn cgroup(&self) -> Result<PathBuf> {
        Ok(sweep::cgroups()?.join(self.netns.name()))
    }

    /// A test may install other versions, or end while the machine is off. So this runs at the start and at the end.
    fn save_versions(&self) -> Result<()> {
        Ok(std::fs::write(self.folder.join(VERSIONS), self.run(SHOW_VERSIONS)?)?)
    }

    /// Saves the logs and the state of all services for the lab's evidence.
    fn save_log(&self) -> Result<()> {
        let log = self.run(SHOW_STATE)?;
        OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.folder.join(LOG))?
            .write_all(log.as_bytes())?;
        Ok(())
    }
}

fn folder(node: &Node) -> PathBuf {
    node.folder().join("machine")
}

/// The path of the log of the machine that a node is.
pub(crate) fn log(node: &Node) -> PathBuf {
    folder(node).join(LOG)
}

/// The folders of the journal and of the containers' logs, of the machine that a node is.
pub(crate) fn log_folders(node: &Node) -> [PathBuf; 3] {
    ["changes/var/log/journal", "changes/var/log/pods", "docker/containers"]
        .map(|part| folder(node).join(part))
}

/// The versions of the runtimes of the machine that a node is, one a line.
pub(crate) fn versions(node: &Node) -> Option<String> {
    std::fs::read_to_string(folder(node).join(VERSIONS)).ok()
}

impl Drop for Machine {
    fn drop(&mut self) {
        // Without these, the evidence still has the rest.
        drop(self.save_versions());
        drop(self.save_log());
        self.switch_off();
        if let Ok(cgroup) = self.cgroup() {
            sweep::remove_cgroup(&cgroup);
        }
    }
}
