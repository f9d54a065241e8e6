//! A node of the lab: a network namespace that acts as a machine, and the agent in it.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::{Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use nix::mount::{MsFlags, mount};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use overlay_api::http::{Call, Json};
use overlay_api::{EndpointRow, NetworkDetail, NodeRow, Status, routes};
use serde::de::DeserializeOwned;

use crate::netns::Netns;
use crate::verified::{self, Verified};
use crate::wait::{eventually, patience};
use crate::{binaries, command, local_api, underlay};

/// How long an agent may take to answer after its start, or to exit.
const START_STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// The default port of the manager API.
const API_PORT: u16 = 2377;

/// A small flow table saves each agent most of its memory, and the time to clear it.
pub(crate) const SMALL_FLOW_TABLE: &str = "max_flows = 60000\n";

/// The host name of the node with this number. The node's folder and its port at the switch have the same name.
pub(crate) fn node_name(number: u8) -> String {
    format!("n{number}")
}

/// One machine of the lab. When it is dropped, its agent is killed.
pub struct Node {
    number: u8,
    name: String,
    netns: Netns,
    addr: IpAddr,
    folder: PathBuf,
    program: Mutex<Option<PathBuf>>,
    agent: Mutex<Option<Child>>,
    reuses_programs: bool,
    /// The BPF programs of the agent's first start, for a later lab.
    verified: OnceLock<Verified>,
}

impl Node {
    pub(crate) fn new(number: u8, netns: Netns, addr: IpAddr, lab: &Path, config: &str) -> Result<Self> {
        let name = node_name(number);
        let folder = lab.join(&name);
        let (program, agent, verified) = Default::default();
        let node =
            Self { number, name, netns, addr, folder, program, agent, reuses_programs: false, verified };
        std::fs::create_dir_all(node.bpf_dir()).with_context(|| node.bpf_dir().display().to_string())?;
        // The harness mounts the bpffs, not the agent, so that pinned objects survive the agent.
        mount(Some("bpf"), &node.bpf_dir(), Some("bpf"), MsFlags::empty(), None::<&str>)
            .context("cannot mount a bpffs")?;
        std::fs::write(node.config(), node.config_text() + config)?;
        Ok(node)
    }

    /// Lets the agent's first start take the BPF programs of an earlier lab, and passes them on when the node is dropped.
    pub(crate) const fn reuse_programs(&mut self) {
        self.reuses_programs = true;
    }

    /// The host name: `n1`, `n2` and so on.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The namespace that acts as the machine.
    pub fn netns(&self) -> &Netns {
        &self.netns
    }

    /// The address that the node advertises to the cluster.
    pub fn addr(&self) -> IpAddr {
        self.addr
    }

    /// The node's number in the lab, from 1.
    pub(crate) const fn number(&self) -> u8 {
        self.number
    }

    /// The node's IPv6 or IPv4 underlay address, advertised or not. In a lab over IPv6, nodes have no IPv4 address.
    pub fn address(&self, ipv6: bool) -> IpAddr {
        underlay::address(self.number, ipv6)
    }

    /// The mount point of the bpffs where the agent pins its maps, programs and links.
    pub fn bpf_dir(&self) -> PathBuf {
        self.folder.join("bpf")
    }

    /// The paths of the objects that are pinned now, sorted.
    pub fn pins(&self) -> Vec<PathBuf> {
        let mut pins = files_under(&self.bpf_dir());
        pins.sort();
        pins
    }

    /// The folder of the state that the agent keeps across restarts.
    pub fn state_dir(&self) -> PathBuf {
        self.folder.join("state")
    }

    /// The agent's log, since its first start.
    ///
    /// # Panics
    /// The log cannot be read. An empty text would pass every check that something was not logged.
    pub fn log(&self) -> String {
        let log = std::fs::read(self.log_path())
            .unwrap_or_else(|error| panic!("{}'s log cannot be read: {error}", self.name));
        String::from_utf8_lossy(&log).into_owned()
    }

    /// Starts the agent, and waits until it answers.
    ///
    /// # Errors
    /// The agent exits or does not answer in time. The error contains the end of its log.
    pub fn start(&self) -> Result<()> {
        ensure!(self.agent().is_none(), "{} has an agent already", self.name);
        if !self.can_reuse_programs() {
            return self.start_agent();
        }
        let reused = Verified::reuse(&self.bpf_dir())?;
        self.start_agent()?;
        let verified = reused.map_or_else(|| Verified::hold(&self.bpf_dir()), Ok)?;
        self.verified.get_or_init(|| verified);
        Ok(())
    }

    /// Programs belong to one build of the agent and one size of the flow table.
    fn can_reuse_programs(&self) -> bool {
        self.reuses_programs
            && self.verified.get().is_none()
            && !verified::pinned_maps(&self.bpf_dir()).exists()
            && std::fs::read_to_string(self.config()).is_ok_and(|config| config.contains(SMALL_FLOW_TABLE))
    }

    fn start_agent(&self) -> Result<()> {
        let log = OpenOptions::new().create(true).append(true).open(self.log_path())?;
        let child =
            self.netns.start(self.overlayd(&[])?.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log))?;
        *self.agent() = Some(child);
        let answered = eventually(&format!("{}'s agent answers", self.name), START_STOP_TIMEOUT, || {
            // The inner error ends the wait: an agent that has exited will never answer.
            Ok(match self.exited()? {
                Some(status) => Err(anyhow!("the agent exited with {status}")),
                None => Ok(self.status()?),
            })
        });
        answered
            .flatten()
            .with_context(|| format!("{}'s log ends with:\n{}", self.name, tail(&self.log())))
            .map(drop)
    }

    /// Replaces the agent's binary. The next start runs the new one. The lab's own `max_flows` is taken out of the
    /// configuration, so that the node has the flow table of a real host.
    ///
    /// # Panics
    /// The configuration cannot be changed, or another thread panicked in this method.
    pub fn install(&self, program: PathBuf) {
        std::fs::read_to_string(self.config())
            .and_then(|config| std::fs::write(self.config(), config.replace(SMALL_FLOW_TABLE, "")))
            .expect("the node has a configuration");
        *self.program.lock().expect("no thread panics while it holds the lock") = Some(program);
    }

    /// The agent's process id.
    ///
    /// # Errors
    /// No agent runs.
    pub fn pid(&self) -> Result<u32> {
        Ok(self.agent().as_ref().context("no agent runs")?.id())
    }

    /// Runs the agent with arguments that make it exit by itself. Returns whether it succeeded, and what it printed to
    /// stderr.
    ///
    /// # Errors
    /// The agent cannot be started, or does not exit.
    pub fn run_agent(&self, arguments: &[&str]) -> Result<(bool, String)> {
        let path = self.folder.join("run-agent.log");
        let log = OpenOptions::new().create(true).write(true).truncate(true).open(&path)?;
        let mut command = self.overlayd(arguments)?;
        let mut child = self.netns.start(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log))?;
        let ended = eventually("the agent exits by itself", START_STOP_TIMEOUT, || {
            child.try_wait()?.context("it runs")
        });
        if ended.is_err() {
            child.kill()?;
            child.wait()?;
        }
        let said = std::fs::read_to_string(path)?;
        OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.earlier_runs_path())?
            .write_all(said.as_bytes())?;
        Ok((ended.with_context(|| said.clone())?.success(), said))
    }

    /// Kills the agent by SIGKILL, which has the effect of a crash.
    ///
    /// # Errors
    /// No agent runs.
    pub fn kill(&self) -> Result<()> {
        let mut child = self.agent().take().context("no agent to kill")?;
        child.kill()?;
        child.wait()?;
        Ok(())
    }

    /// The process that answers DNS queries while the agent does not, if the agent has started one.
    pub fn standby(&self) -> Option<Pid> {
        crate::sweep::running_with(&format!("--socket\0{}\0", self.socket().display())).into_iter().find(
            |pid| {
                std::fs::read_to_string(format!("/proc/{pid}/cmdline"))
                    .is_ok_and(|line| line.contains("dns-standby"))
            },
        )
    }

    /// Kills that process, as a reboot would.
    ///
    /// # Errors
    /// It does not end.
    pub fn kill_standby(&self) -> Result<()> {
        eventually("the standby has ended", START_STOP_TIMEOUT, || {
            let Some(pid) = self.standby() else { return Ok(()) };
            kill(pid, Signal::SIGKILL)?;
            Err(anyhow!("it runs"))
        })
    }

    /// Stops the agent by SIGTERM, as systemd does, and waits for its end.
    ///
    /// # Errors
    /// The agent does not exit, or exits with an error.
    pub fn stop(&self) -> Result<()> {
        let pid = self.pid()?;
        kill(Pid::from_raw(pid.cast_signed()), Signal::SIGTERM)?;
        let status = eventually("the agent exits after SIGTERM", START_STOP_TIMEOUT, || {
            self.exited()?.context("it still runs")
        })?;
        ensure!(status.success(), "the agent exited with {status} after SIGTERM:\n{}", tail(&self.log()));
        *self.agent() = None;
        Ok(())
    }

    /// Runs `overlayctl` against this node's agent, and returns its stdout.
    ///
    /// # Errors
    /// `overlayctl` fails. The error contains its output.
    pub fn ctl(&self, arguments: &[&str]) -> Result<String> {
        command::output(self.overlayctl()?.args(arguments)).with_context(|| format!("on {}", self.name))
    }

    /// Runs an `overlayctl` command that must fail, and returns its stderr.
    ///
    /// # Errors
    /// The command succeeds.
    pub fn ctl_fails(&self, arguments: &[&str]) -> Result<String> {
        let output = self.ctl_output(arguments)?;
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        ensure!(!output.status.success(), "overlayctl {} succeeded on {}", arguments.join(" "), self.name);
        Ok(said)
    }

    /// Runs an `overlayctl` command that must succeed, and returns its stderr, which contains warnings and progress.
    ///
    /// # Errors
    /// The command fails. The error contains its stderr.
    pub fn ctl_stderr(&self, arguments: &[&str]) -> Result<String> {
        let output = self.ctl_output(arguments)?;
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        ensure!(output.status.success(), "overlayctl {} on {}: {said}", arguments.join(" "), self.name);
        Ok(said)
    }

    /// Runs an `overlayctl` command that may succeed or fail, and returns its exit status and output.
    ///
    /// # Errors
    /// The command cannot be started.
    pub fn ctl_output(&self, arguments: &[&str]) -> Result<Output> {
        Ok(self.overlayctl()?.args(arguments).stdin(Stdio::null()).output()?)
    }

    /// Suspends the agent by SIGSTOP, or resumes it by SIGCONT. The BPF data path continues in both cases.
    ///
    /// # Errors
    /// No agent runs.
    pub fn freeze(&self, frozen: bool) -> Result<()> {
        let signal = if frozen { Signal::SIGSTOP } else { Signal::SIGCONT };
        Ok(kill(Pid::from_raw(self.pid()?.cast_signed()), signal)?)
    }

    /// Runs `overlayctl` with `--format json`, and returns the parsed output.
    ///
    /// # Errors
    /// The command fails, or its output does not match the type.
    pub fn ctl_json<T: DeserializeOwned>(&self, arguments: &[&str]) -> Result<T> {
        let text = self.ctl(&[arguments, &["--format", "json"]].concat())?;
        serde_json::from_str(&text).with_context(|| format!("overlayctl {}: {text}", arguments.join(" ")))
    }

    /// What `overlayctl status` shows.
    ///
    /// # Errors
    /// The agent does not answer.
    pub fn status(&self) -> Result<Status> {
        self.ask(&routes::STATUS.request())
    }

    /// Sends a request to the agent's local API.
    ///
    /// # Errors
    /// The agent does not answer, or refuses the request.
    pub fn ask<T: DeserializeOwned, InAgent>(&self, call: &Call<Json<T, InAgent>>) -> Result<T> {
        local_api::ask(&self.socket(), call).with_context(|| format!("{} on {}", call.target, self.name))
    }

    /// The nodes that this node knows.
    ///
    /// # Errors
    /// The agent does not answer, or is in no cluster.
    pub fn node_rows(&self) -> Result<Vec<NodeRow>> {
        self.ask(&routes::LIST_NODES.request())
    }

    /// Waits until the node is ready.
    ///
    /// # Errors
    /// The node is not ready in time. The error says what it waits for.
    pub fn wait_ready(&self, timeout: Duration) -> Result<()> {
        let timeout = timeout * patience();
        self.ctl(&["status", "--wait", "--timeout", &timeout.as_secs().to_string()]).map(drop)
    }

    /// Creates a cluster with this node as its manager, and returns the join token for workers.
    ///
    /// # Errors
    /// `overlayctl` fails.
    pub fn init_cluster(&self) -> Result<String> {
        let addresses = self.address_flags()?;
        let addresses: Vec<_> = addresses.iter().map(String::as_str).collect();
        let token = self.ctl(&[&["cluster", "init", "-q"], &*addresses].concat())?;
        Ok(token.trim().to_owned())
    }

    /// Joins the node to the cluster of `manager`.
    ///
    /// # Errors
    /// `overlayctl` fails.
    pub fn join_cluster(&self, token: &str, manager: &Self) -> Result<()> {
        let (manager, addresses) =
            (SocketAddr::new(manager.addr, API_PORT).to_string(), self.address_flags()?);
        let addresses: Vec<_> = addresses.iter().map(String::as_str).collect();
        self.ctl(&[&["cluster", "join", "--token", token, &manager], &*addresses].concat()).map(drop)
    }

    /// The flags with the node's addresses. If none of its interfaces has the advertised one, a router translates it.
    fn address_flags(&self) -> Result<Vec<String>> {
        let mut flags = vec!["--advertise-addr".to_owned(), self.addr.to_string()];
        if self.netns.ip(&format!("-o address show to {}", self.addr))?.is_empty() {
            let listen = underlay::private_address(self.addr.is_ipv6()).to_string();
            flags.extend(["--listen-addr".to_owned(), listen]);
        }
        Ok(flags)
    }

    /// Attaches a namespace to a network. [`crate::Lab::attach`] also creates the namespace.
    ///
    /// # Errors
    /// `overlayctl` fails.
    pub fn attach(&self, netns: &Netns, network: &str, name: &str, flags: &[&str]) -> Result<EndpointRow> {
        let base = ["endpoint", "attach", "--netns", netns.name(), "--network", network, "--name", name];
        self.ctl_json(&[&base, flags].concat())
    }

    /// What `overlayctl network inspect` shows on this node.
    ///
    /// # Errors
    /// The agent does not answer, or does not know the network.
    pub fn network(&self, network: &str) -> Result<NetworkDetail> {
        self.ask(&routes::INSPECT_NETWORK.request(network))
    }

    /// The endpoints of all nodes that this node knows, as `NETWORK/NAME`, sorted. Endpoints with the status "Missing"
    /// are left out.
    ///
    /// # Errors
    /// The agent does not answer, or is in no cluster.
    pub fn endpoints(&self) -> Result<Vec<String>> {
        let rows = self.ask(&routes::LIST_ENDPOINTS.request())?;
        let attached = rows.iter().filter(|row| !row.is_missing());
        let mut names: Vec<_> =
            attached.map(|row| format!("{}/{}", row.network_name, row.endpoint.name)).collect();
        names.sort();
        Ok(names)
    }

    /// The folder of the node's files.
    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    /// The file with the agent's log.
    pub fn log_path(&self) -> PathBuf {
        self.folder.join("overlayd.log")
    }

    /// `overlayctl` for this node's agent.
    ///
    /// # Errors
    /// It cannot be built.
    pub fn overlayctl(&self) -> Result<Command> {
        let mut command = Command::new(binaries::overlayctl()?);
        command.arg("--socket").arg(self.socket());
        Ok(command)
    }

    /// The path of all that [`Node::run_agent`] has returned.
    pub(crate) fn earlier_runs_path(&self) -> PathBuf {
        self.folder.join("earlier-runs.log")
    }

    fn overlayd(&self, arguments: &[&str]) -> Result<Command> {
        let installed = self.program.lock().expect("no thread panics while it holds the lock").clone();
        let mut command = Command::new(installed.map_or_else(binaries::overlayd, Ok)?);
        command.args(arguments).arg("--config").arg(self.config()).current_dir(&self.folder);
        Ok(command)
    }

    fn exited(&self) -> Result<Option<std::process::ExitStatus>> {
        Ok(self.agent().as_mut().context("no agent")?.try_wait()?)
    }

    fn agent(&self) -> MutexGuard<'_, Option<Child>> {
        self.agent.lock().expect("no thread panics while it holds the lock")
    }

    /// The path of the agent's configuration file.
    pub fn config(&self) -> PathBuf {
        self.folder.join("overlayd.toml")
    }

    /// The path of the Unix socket of the agent's local API.
    pub fn socket(&self) -> PathBuf {
        self.folder.join("overlayd.sock")
    }

    /// The path of the file that names the node's resolvers. It does not exist at first, so that no query leaves the lab.
    pub fn resolv_conf(&self) -> PathBuf {
        self.folder.join("resolv.conf")
    }

    /// The agent's configuration. The environment variable `OVERLAY_LAB_LOG` sets the log level.
    fn config_text(&self) -> String {
        let quoted = |path: &Path| format!("{:?}", path.display().to_string());
        format!(
            "hostname = {:?}\nstate_dir = {}\nsocket = {}\nbpf_dir = {}\nresolv_conf = {}\nlog = {:?}\n",
            self.name,
            quoted(&self.state_dir()),
            quoted(&self.socket()),
            quoted(&self.bpf_dir()),
            quoted(&self.resolv_conf()),
            std::env::var("OVERLAY_LAB_LOG").unwrap_or_else(|_| "info".to_owned()),
        )
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // Only the agent holds the programs that are attached to nothing.
        let verified = self.verified.take().and_then(|mut it| it.hold_later_programs().is_ok().then_some(it));
        if let Ok(Some(child)) = self.agent.get_mut().map(Option::as_mut) {
            let _ = child.kill();
            let _ = child.wait();
        }
        // The kernel removes a namespace only some time after its name. Until then, the programs stay attached.
        if let Some(verified) = verified
            && !std::thread::panicking()
            && self.netns.ip("link set group default down").is_ok()
        {
            verified.pass_on().expect("the node's programs can be passed on");
        }
    }
}

fn tail(text: &str) -> String {
    let lines: Vec<_> = text.lines().collect();
    lines[lines.len().saturating_sub(20)..].join("\n")
}

fn files_under(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        match entry.file_type() {
            Ok(kind) if kind.is_dir() => files.extend(files_under(&entry.path())),
            _ => files.push(entry.path()),
        }
    }
    files
}
