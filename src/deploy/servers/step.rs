//! One change of a server.

use std::fmt;
use std::net::IpAddr;

use overlay_api::text::list;

use super::package::{Package, PackageFormat};

/// The script that takes [`Step::words`].
pub const STEPS_SCRIPT: &str = include_str!("steps.sh");

/// A change that root makes on a server. Its text is a line of the plan.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(missing_docs, reason = "the texts below say what the fields are")]
pub enum Step {
    /// Configures the packages that dpkg has unpacked before a power cut. Until then, apt refuses all work.
    FinishDpkg,
    /// Turns on the client of NTP that the server has.
    EnableNtp,
    /// Installs the modules of the running kernel that Docker's firewall rules need.
    InstallModules { package: String },
    /// Installs the distribution's Docker.
    InstallDocker { format: PackageFormat, version: String },
    /// Adds Docker's own repository, and installs Docker from it.
    InstallDockersOwn { format: PackageFormat, repository: String, codename: String },
    /// Installs, upgrades or downgrades the agent.
    InstallAgent(Package),
    /// Restarts the standby for DNS with the new program and unit. The agent must answer meanwhile.
    RestartStandby,
    /// Starts WireGuard in user space.
    StartWireguardGo { device: String },
    /// Lets a user other than root use Docker and the agent.
    GrantAccess { user: String, group: String },
    /// Lets the members of a group use the agent.
    SetSocketGroup { group: String, socket: String },
    /// Adds rules to ufw or firewalld.
    OpenPorts {
        firewall: &'static str,
        device: String,
        ports: String,
        sources: Vec<IpAddr>,
        rules: Vec<String>,
    },
}

impl Step {
    /// The function of the script, and its arguments.
    pub fn words(&self) -> Vec<String> {
        let manager = |format: &PackageFormat| if *format == PackageFormat::Deb { "apt" } else { "dnf" };
        match self {
            Self::FinishDpkg => vec!["finish_dpkg".into()],
            Self::EnableNtp => vec!["enable_ntp".into()],
            Self::RestartStandby => vec!["restart_standby".into()],
            Self::InstallModules { package } => vec!["from_dnf".into(), package.clone()],
            Self::InstallDocker { format, .. } => vec![format!("docker_from_{}", manager(format))],
            Self::InstallDockersOwn { format, repository, codename } => {
                vec![format!("dockers_own_from_{}", manager(format)), repository.clone(), codename.clone()]
            }
            Self::InstallAgent(package) => vec!["install_agent".into(), package.format.word().into()],
            Self::StartWireguardGo { device } => vec!["start_wireguard_go".into(), device.clone()],
            Self::GrantAccess { user, group } => vec!["grant_access".into(), user.clone(), group.clone()],
            Self::SetSocketGroup { group, socket } => {
                vec!["set_socket_group".into(), group.clone(), socket.clone()]
            }
            Self::OpenPorts { firewall, device, rules, .. } => {
                [&[format!("open_{firewall}"), device.clone()], &rules[..]].concat()
            }
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::FinishDpkg => write!(f, "let dpkg finish the installations that it has begun"),
            Self::EnableNtp => write!(f, "turn NTP on, because certificates depend on the clock"),
            Self::RestartStandby => write!(f, "restart overlayd-dns, once the agent answers in its place"),
            Self::InstallModules { package } => write!(f, "install {package}, which Docker needs"),
            Self::InstallDocker { version, .. } => write!(f, "install the distribution's Docker {version}"),
            Self::InstallDockersOwn { repository, .. } => {
                write!(f, "install Docker from its own repository, {repository}")
            }
            Self::InstallAgent(Package { file, version, .. }) => {
                write!(f, "install Overlay {version} from {}", file.display())
            }
            Self::StartWireguardGo { .. } => {
                write!(f, "start wireguard-go, since the kernel has no WireGuard")
            }
            Self::GrantAccess { user, group } => {
                let groups = if group == "docker" {
                    "group docker".into()
                } else {
                    format!("groups docker and {group}")
                };
                write!(f, "add {user} to the {groups}, which gives root's power without a password")
            }
            Self::SetSocketGroup { group, .. } => write!(f, "let the group {group} use the agent"),
            Self::OpenPorts { firewall, ports, sources, .. } => {
                write!(f, "open {ports} in {firewall}, for {}", list(sources, 5))
            }
        }
    }
}
