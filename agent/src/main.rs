//! `overlayd`: reads the flags and the configuration file, sets up logging, and runs the agent until SIGTERM.

use std::fs::File;
use std::io::ErrorKind;
use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use clap::{Args, CommandFactory, Parser, Subcommand};
use overlay_api::text::Hinted;
use overlay_core::config::{Config, ConfigError, LogFilter, Overrides, SizeLimit};
use overlayd_kernel::process::tasks;
use tracing_subscriber::EnvFilter;

/// The configuration file that is read if `--config` names none and this one exists.
const DEFAULT_CONFIG: &str = "/etc/overlay/overlayd.toml";

/// The variable by which the DaemonSets name the node's own file. If that exists, it takes the place of their ConfigMap. They cannot
/// mount it, because a node with a read-only /etc has no directory for it.
const NODE_CONFIG: &str = "OVERLAY_NODE_CONFIG";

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
    /// Answer the containers' DNS queries while the agent restarts, hangs or is stopped.
    ///
    /// It gets the names and its settings from the agent, and needs only the agent's socket. An agent that finds no standby starts
    /// one, but that one ends with the agent's container or systemd unit.
    DnsStandby {
        /// An agent has started it.
        #[arg(long, hide = true)]
        spawned: bool,
    },
    /// Keep Overlay's CNI plugin chained after the pod network of a Kubernetes node.
    ///
    /// SIGTERM removes the plugin, unless the host shuts down or another installer runs. Files that others still need stay.
    CniInstaller(overlayd::cni_installer::CniInstaller),
    /// Remove all devices, BPF programs, maps and state of the agent from this host. Stop the agent first.
    ///
    /// Files that the agent has not made stay, and are listed.
    Cleanup {
        /// Keep the node's identity and its place in the cluster for the next start.
        #[arg(long)]
        keep_state: bool,
    },
    /// Merge the changes that a killed agent has stored one by one.
    ///
    /// The agent does the same when it starts.
    CompactState,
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
    #[command(flatten)]
    flags: flags::Flags,
}

/// The flags that the table of settings asks for. The imports are for the types in its rows.
mod flags {
    use std::path::PathBuf;

    use overlay_api::model::*;
    use overlay_core::config::*;

    macro_rules! define {
        ($($key:ident: $type:ty, ($name:literal, $help:literal $(, $option:ident = $value:literal)*);)+) => {
            #[derive(clap::Args)]
            pub(super) struct Flags {$(
                #[arg(long, global = true, hide_env_values = true, value_name = $name $(, $option = $value)*)]
                #[arg(help = flag_help($help, &Config::default().$key))]
                $key: Option<$type>,
            )+}

            impl From<Flags> for Overrides {
                fn from(flags: Flags) -> Self {
                    Self { $($key: flags.$key,)+ ..Self::default() }
                }
            }
        };
    }
    overlay_core::with_flags_of_settings!(define);
}

impl Settings {
    /// Reads the configuration file, and applies the flags on top.
    fn config(self) -> anyhow::Result<Config> {
        // A path that cannot be examined is read, so that the error says why.
        let is_missing =
            |file: &PathBuf| file.symlink_metadata().is_err_and(|it| it.kind() == ErrorKind::NotFound);
        let of_node = std::env::var_os(NODE_CONFIG).map(PathBuf::from).filter(|file| !is_missing(file));
        let config = match self.config.or(of_node).as_deref() {
            Some(file) => read(file)?,
            None if Path::new(DEFAULT_CONFIG).exists() => read(Path::new(DEFAULT_CONFIG))?,
            None => Config::default(),
        };
        Ok(Overrides::from(self.flags).apply(config)?)
    }
}

fn read(file: &Path) -> anyhow::Result<Config> {
    let bytes = File::open(file).and_then(|file| SizeLimit::SETTINGS.read(file)).map_err(|error| {
        let hint = match error.kind() {
            ErrorKind::PermissionDenied => "run overlayd as root",
            _ => "give --config the path of the agent's settings, such as /etc/overlay/overlayd.toml",
        };
        Hinted::new(format!("cannot read {}: {error}", file.display()), hint)
    })?;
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
        .map_err(|_| ConfigError::log(&config.log))?;
    for part in wanted.unknown {
        // The filter may leave warnings out.
        eprintln!("warning: {part:?} in the setting log is neither a level nor a module of the agent");
    }
    let colours = std::io::stderr().is_terminal();
    // The library would report a failed write on standard error too, and panic there.
    let log = tracing_subscriber::fmt().log_internal_errors(false);
    log.with_env_filter(filter).with_writer(std::io::stderr).with_ansi(colours).init();
    for Hinted { cause, hint, .. } in config.warnings() {
        tracing::warn!(hint, "{cause}");
    }

    let runtime = || tokio::runtime::Runtime::new().context("cannot start the runtime");
    match cli.command {
        None => {
            overlayd_kernel::process::heap::configure();
            if let Err(cause) = overlayd::agent::raise_priority() {
                tracing::warn!(%cause, hint = "give it CAP_SYS_NICE", "cannot raise the agent's priority");
            }
            runtime()?.block_on(overlayd::agent::run(config))
        }
        Some(Command::DockerPlugin) => runtime()?.block_on(tasks::supervise(overlayd_docker::run(&config))),
        Some(Command::DnsStandby { spawned }) => {
            overlayd::agent::raise_file_limit()?;
            drop(overlayd::agent::raise_priority());
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(tasks::supervise(overlayd::containers::gateway::standby::run(config, spawned)))
        }
        Some(Command::CniInstaller(installer)) => runtime()?.block_on(installer.run(&config.socket)),
        Some(Command::Cleanup { keep_state }) => {
            runtime()?.block_on(overlayd::cleanup::run(&config, keep_state))
        }
        Some(Command::CompactState) => Ok(overlayd_cluster::store::Store::compact(&config.state_dir)?),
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
    overlay_reference::check_settings(&Cli::command());
}

#[test]
fn each_name_in_log_filters_leads_to_a_module() {
    for (name, path) in overlay_core::config::LOG_TARGETS {
        let path = path.replacen("overlayd::", "src/", 1).replacen("overlayd_", "", 1).replace("::", "/");
        let module = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
        assert!(module.is_dir() || module.with_extension("rs").is_file(), "{name} has moved");
    }
}

#[test]
fn flags_override_the_settings() {
    let line =
        "overlayd cleanup --config /dev/null --data-port 1 --hostname n1 --join-managers 10.0.0.1,10.0.0.2";
    let config = Cli::try_parse_from(line.split(' ')).unwrap().settings.config().unwrap();
    assert_eq!(
        (config.data_port, config.hostname.as_deref(), config.join_managers.len()),
        (1, Some("n1"), 2)
    );
    assert_eq!(config.gossip_port, Config::default().gossip_port);
}

#[test]
fn each_declared_route_has_one_handler() {
    let mut served = overlayd::localapi::served_routes();
    let mut declared: Vec<_> = overlay_api::routes::all().map(|route| route.info).collect();
    served.sort();
    declared.sort();
    assert_eq!(served, declared);
}
