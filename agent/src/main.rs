//! `overlayd`: reads the flags and the configuration file, sets up logging, and runs the agent until SIGTERM.

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use clap::{Args, CommandFactory, Parser, Subcommand};
use overlay_api::model::{HostAddress, ManagerAddress};
use overlay_api::text::Hinted;
use overlay_core::config::{Config, ConfigError, LogFilter, MeshHook, Overrides};
use tracing_subscriber::EnvFilter;

/// The configuration file that is read if `--config` names none and this one exists.
const DEFAULT_CONFIG: &str = "/etc/overlay/overlayd.toml";

/// The agent of an Overlay node: run one on every host.
///
/// It runs in the foreground and logs to standard error. SIGTERM ends it. Its BPF programs stay in the kernel, so that
/// traffic continues while the agent is restarted or upgraded. `overlayd cleanup` removes everything that it created.
#[derive(Parser)]
#[command(version = overlayd_cluster::version::current(), max_term_width = 100)]
struct Cli {
    #[command(flatten)]
    settings: Settings,

    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Run Docker's network driver "overlayd". It talks to the agent, and Docker needs it also while the agent is stopped.
    DockerPlugin,
    /// Remove all devices, BPF programs, maps and state of the agent from this host. Stop the agent first.
    ///
    /// Files that the agent has not made stay, and are listed.
    Cleanup {
        /// Keep the node's identity and its place in the cluster for the next start.
        #[arg(long)]
        keep_state: bool,
    },
    /// Print as JSON what the other nodes find wrong. Only `overlayctl doctor` runs this, while the agent does not answer.
    #[command(hide = true)]
    Examine {
        /// The socket at which it does not answer.
        #[arg(long, value_name = "FILE")]
        for_socket: PathBuf,
        /// The agent is frozen, and not stopped.
        #[arg(long)]
        frozen: bool,
    },
}

#[derive(Args)]
struct Settings {
    /// The configuration file, in TOML [default: /etc/overlay/overlayd.toml, if it exists].
    #[arg(long, global = true, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The node's name for people [default: the machine's host name].
    #[arg(long, global = true, value_name = "NAME")]
    hostname: Option<String>,
    /// The directory for state that must survive a restart [default: /var/lib/overlay].
    #[arg(long, global = true, value_name = "DIR")]
    state_dir: Option<PathBuf>,
    /// The Unix socket of the local API [default: /run/overlay/overlayd.sock].
    #[arg(long, global = true, value_name = "FILE")]
    socket: Option<PathBuf>,
    /// A folder on bpffs for the pinned data path [default: /sys/fs/bpf/overlay].
    #[arg(long, global = true, value_name = "DIR")]
    bpf_dir: Option<PathBuf>,
    /// The VXLAN port, UDP [default: 4789].
    #[arg(long, global = true, value_name = "PORT")]
    data_port: Option<u16>,
    /// The gossip port, UDP and TCP [default: 7946].
    #[arg(long, global = true, value_name = "PORT")]
    gossip_port: Option<u16>,
    /// The manager API's port, TCP [default: 2377].
    #[arg(long, global = true, value_name = "PORT")]
    api_port: Option<u16>,
    /// This node's address for the other nodes, or the interface that has it.
    #[arg(long, global = true, value_name = "ADDR", env = "OVERLAY_ADVERTISE_ADDR", hide_env_values = true)]
    advertise_addr: Option<HostAddress>,
    /// Managers through which the node joins by itself, unless it has ever been in a cluster; separated by commas.
    #[arg(
        long,
        global = true,
        value_name = "ADDR[:PORT]",
        env = "OVERLAY_JOIN_MANAGERS",
        hide_env_values = true,
        value_delimiter = ','
    )]
    join_managers: Option<Vec<ManagerAddress>>,
    /// The file with the token for that [default: /etc/overlay/join-token].
    #[arg(long, global = true, value_name = "FILE")]
    join_token_file: Option<PathBuf>,
    /// The hook that forwards clients' packets for published ports: auto, xdp or tc [default: auto].
    #[arg(long, global = true, value_name = "HOOK")]
    mesh_hook: Option<MeshHook>,
    /// The log level: error, warn, info, debug, trace, or overlayd=debug and so on [default: info].
    #[arg(long, global = true, value_name = "FILTER")]
    log: Option<String>,
}

impl Settings {
    /// Reads the configuration file, and applies the flags on top.
    fn config(self) -> anyhow::Result<Config> {
        let config = match self.config.as_deref() {
            Some(file) => read(file)?,
            None if Path::new(DEFAULT_CONFIG).exists() => read(Path::new(DEFAULT_CONFIG))?,
            None => Config::default(),
        };
        let overrides = Overrides {
            hostname: self.hostname,
            state_dir: self.state_dir,
            socket: self.socket,
            bpf_dir: self.bpf_dir,
            data_port: self.data_port,
            gossip_port: self.gossip_port,
            api_port: self.api_port,
            advertise_addr: self.advertise_addr,
            join_managers: self.join_managers,
            join_token_file: self.join_token_file,
            mesh_hook: self.mesh_hook,
            log: self.log,
            ..Overrides::default()
        };
        Ok(overrides.apply(config)?)
    }
}

fn read(file: &Path) -> anyhow::Result<Config> {
    let bytes = std::fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
    let text = String::from_utf8(bytes).map_err(|error| {
        let cause = format!("cannot read {}: {error}", file.display());
        Hinted::new(cause, "save the file as UTF-8, not as UTF-16 or Latin-1")
    })?;
    Config::from_toml(&text).with_context(|| format!("in {}", file.display()))
}

pub(crate) fn main() -> ExitCode {
    overlayd_kernel::process::user_names::use_files_only();
    overlayd_cluster::version::init(build_id::build_id!());
    if let Some(code) = overlay_man::write_if_asked(|| Cli::command().name("overlayd"), "8") {
        return code;
    }
    let cli = Cli::parse();
    match start(cli) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            overlayd::error::print(&error);
            ExitCode::FAILURE
        }
    }
}

/// Disables the log lines of the Raft library unless the filter names it. The library reports several times a second
/// that another manager is unreachable, and the agent reports that once itself.
fn without_raft_library(filter: &str) -> String {
    if filter.contains("openraft") { filter.to_owned() } else { format!("{filter},openraft=off") }
}

fn start(cli: Cli) -> anyhow::Result<()> {
    let config = cli.settings.config()?;
    let wanted = LogFilter::parse(&config.log)?;
    let filter = EnvFilter::try_new(without_raft_library(&wanted.with_paths()))
        .map_err(|_| ConfigError::Log { filter: config.log.clone() })?;
    for part in wanted.unknown {
        // The filter may leave warnings out.
        eprintln!("warning: {part:?} in the setting log is neither a level nor a module of the agent");
    }
    let colours = std::io::stderr().is_terminal();
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).with_ansi(colours).init();
    for warning in config.warnings() {
        tracing::warn!("{warning}");
    }

    let runtime = || tokio::runtime::Runtime::new().context("cannot start the runtime");
    match cli.command {
        None => {
            if let Err(cause) = overlayd::agent::raise_priority() {
                tracing::warn!(%cause, hint = "give it CAP_SYS_NICE", "cannot raise the agent's priority");
            }
            runtime()?.block_on(overlayd::agent::run(config))
        }
        Some(Command::DockerPlugin) => runtime()?.block_on(overlayd_docker::run(&config)),
        Some(Command::Cleanup { keep_state }) => {
            runtime()?.block_on(overlayd::cleanup::run(&config, keep_state))
        }
        Some(Command::Examine { for_socket, frozen }) => {
            anyhow::ensure!(
                for_socket == config.socket,
                "the settings are those of an agent at {}, and --config names no others",
                config.socket.display()
            );
            let diagnosis =
                runtime()?.block_on(overlayd::diagnosis::doctor::without_agent::examine(&config, frozen))?;
            Ok(serde_json::to_writer(std::io::stdout(), &diagnosis)?)
        }
    }
}

#[test]
fn the_reference_is_current() {
    overlay_reference::check_program(Cli::command().name("overlayd"));
}

#[test]
fn each_name_in_log_filters_leads_to_a_module() {
    for (name, path) in overlay_core::config::LOG_TARGETS {
        let path = path.replacen("overlayd::", "src/", 1).replacen("overlayd_", "", 1).replace("::", "/");
        let module = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
        assert!(module.is_dir() || module.with_extension("rs").is_file(), "{name} has moved");
    }
}
