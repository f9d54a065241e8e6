//! What a server needs before it can be a node, and what makes it unfit.

use overlay_api::text::{Hinted, list};
use overlay_core::config::Config;

use super::firewall;
use super::package::{PackageFormat, Packages};
use super::step::Step;
use super::survey::{Survey, numbers};

const OLDEST_KERNEL: [u64; 2] = [6, 1];
const OLDEST_DOCKER: u64 = 28;
const DOCKERS_REPOSITORIES: &str = "https://download.docker.com/linux";

/// The steps for a server that is in no cluster, or all the checks that it fails.
pub(super) fn steps(
    survey: &Survey,
    packages: &Packages,
    is_encrypted: bool,
) -> Result<Vec<Step>, Vec<Hinted>> {
    let settings = survey.settings().map_err(|error| vec![error])?;
    let results = [
        check_system(survey).map(|()| None),
        check_ports(survey, &settings).map(|()| None),
        Ok(survey.has("unfinished_dpkg").then_some(Step::FinishDpkg)),
        Ok(ntp(survey)),
        modules(survey),
        docker(survey),
        agent(survey, packages),
        if is_encrypted { wireguard(survey, &settings) } else { Ok(None) },
    ];
    let refusals = Vec::from_iter(results.iter().filter_map(|result| result.clone().err()));
    if refusals.is_empty() { Ok(results.into_iter().flatten().flatten().collect()) } else { Err(refusals) }
}

/// The steps after which the login's user can run `compose up`, which uses Docker and the agent without `sudo`.
pub(super) fn access(survey: &Survey) -> Result<Vec<Step>, Hinted> {
    let Some(user) = survey.user() else { return Ok(Vec::new()) };
    let Config { socket_group: configured, socket, .. } = survey.settings()?;
    let socket = socket.display().to_string();
    let group = configured.clone().unwrap_or_else(|| "docker".to_owned());
    let is_member = ["docker", &group].iter().all(|needed| survey.words("groups").any(|it| it == *needed));
    let grant = (!is_member).then(|| Step::GrantAccess { user: user.to_owned(), group: group.clone() });
    Ok(grant
        .into_iter()
        .chain(configured.is_none().then_some(Step::SetSocketGroup { group, socket }))
        .collect())
}

fn check_system(survey: &Survey) -> Result<(), Hinted> {
    let kernel = survey.text("kernel");
    // RHEL 9 calls its kernel 5.14, and has the BPF of much later ones. Oracle's own 5.15, with ".el9uek", has not.
    let is_rhel_9 = kernel.starts_with("5.14.") && kernel.contains(".el9");
    let is_recent = numbers(&kernel)[..] >= OLDEST_KERNEL[..] || is_rhel_9;
    if survey.has_agent() {
        Ok(())
    } else if !survey.has("systemd") {
        Err(Hinted::new("it does not run systemd", "run the agent in a container there, and join by hand"))
    } else if !is_recent {
        let hint = if kernel.contains("uek") {
            "boot Oracle Linux 9 with its Red Hat compatible kernel, or with UEK 8"
        } else {
            "install Linux 6.1 or newer, and reboot; Ubuntu 22.04 has it as linux-generic-hwe-22.04"
        };
        Err(Hinted::new(format!("its kernel {kernel} is too old"), hint))
    } else if !survey.has("btf") {
        Err(Hinted::new("its kernel has no BTF", "install a kernel with CONFIG_DEBUG_INFO_BTF, and reboot"))
    } else if PackageFormat::native_to(survey) == PackageFormat::Archive && !survey.has("nft") {
        Err(Hinted::new("it lacks the program nft", "install the package nftables"))
    } else {
        Ok(())
    }
}

fn check_ports(survey: &Survey, settings: &Config) -> Result<(), Hinted> {
    let usual = Config::default();
    let shares_ports_with_swarm = settings.api_port == usual.api_port
        || settings.gossip_port == usual.gossip_port
        || settings.data_port == usual.data_port;
    let is_in_swarm = survey.words("docker").nth(1).is_some_and(|state| state != "inactive");
    let other_ports = "set other ports in /etc/overlay/overlayd.toml on all servers";
    if is_in_swarm && shares_ports_with_swarm {
        let hint = format!("{other_ports}: api_port, gossip_port and data_port");
        return Err(Hinted::new("it is in a Docker swarm, which uses Overlay's ports", hint));
    }
    survey.require("listeners", "ss -lntup")?;
    let needed = firewall::ports(settings, false);
    let taken = survey.lines("listeners").filter(|line| !line.contains("\"overlayd\"")).filter_map(|line| {
        let [protocol, _, _, _, local, ..] = Vec::from_iter(line.split_whitespace())[..] else { return None };
        let port = local.rsplit(':').next()?.parse().ok()?;
        let is_needed = needed.iter().any(|(name, ports)| *name == protocol && ports.contains(&port));
        is_needed.then(|| format!("{port}/{protocol} ({})", line.split('"').nth(1).unwrap_or("the kernel")))
    });
    match &Vec::from_iter(taken)[..] {
        [] => Ok(()),
        taken => Err(Hinted::new(
            format!("ports that Overlay needs are in use: {}", list(taken, 5)),
            format!("stop what uses them, or {other_ports}"),
        )),
    }
}

/// A clock that something else keeps right, such as the hypervisor's agent, is left alone.
fn ntp(survey: &Survey) -> Option<Step> {
    let says = |property| survey.words("clock").any(|word| word == property);
    ["CanNTP=yes", "NTP=no", "NTPSynchronized=no"].into_iter().all(says).then_some(Step::EnableNtp)
}

/// RHEL 10 and its kin keep the modules for iptables in a package that their cloud images lack. The survey asks for that package
/// only if they are missing.
fn modules(survey: &Survey) -> Result<Option<Step>, Hinted> {
    if survey.words("docker").next().is_some() {
        return Ok(None);
    }
    survey.require("offered_modules", "dnf makecache")?;
    if survey.lines("offered_modules").next().is_none() {
        return Ok(None);
    }
    let package = format!("kernel-modules-extra-{}", survey.text("kernel"));
    let cause = format!("Docker needs {package}");
    if !survey.text("offered_modules").contains("kernel-modules-extra") {
        let hint = "run `dnf -y upgrade 'kernel*' && dnf -y install kernel-modules-extra` there, and reboot";
        Err(Hinted::new(format!("{cause}, which its repositories do not have"), hint))
    } else if survey.has_failed("docker") {
        Err(Hinted::new(cause, format!("run `dnf -y install {package}` there")))
    } else {
        Ok(Some(Step::InstallModules { package }))
    }
}

/// A Docker that is there is never replaced, because that would stop its containers.
fn docker(survey: &Survey) -> Result<Option<Step>, Hinted> {
    let is_recent = |version: &str| numbers(version).first().is_some_and(|major| *major >= OLDEST_DOCKER);
    let family = dockers_family(survey);
    let by_hand = |cause: String| {
        let install = format!("install Docker {OLDEST_DOCKER} or newer");
        let hint = if family.is_some() {
            format!("{install} there: https://docs.docker.com/engine/install/")
        } else if survey.is_like("amzn") {
            "Amazon Linux packages Docker 25, and Docker has no packages for it; start the server from an image of Ubuntu, Debian \
             or AlmaLinux".to_owned()
        } else {
            format!(
                "{install} from the distribution, or else from https://docs.docker.com/engine/install/binaries/"
            )
        };
        Hinted::new(cause, hint)
    };
    let path = survey.words("docker").nth(2).or_else(|| survey.words("docker_program").next());
    if path.is_some_and(|path| path.starts_with("/var/snap/") || path.starts_with("/snap/")) {
        let hint = "run `snap disable docker` there, which stops its containers and keeps their data; this command then installs \
                    a Docker that starts without them";
        return Err(Hinted::new("its Docker is a snap, which cannot mount the files of projects", hint));
    }
    if survey.has_failed("docker") || survey.lines("docker").next().is_some() {
        return match survey.words("docker").next() {
            Some(version) if is_recent(version) => Ok(None),
            Some(version) => Err(by_hand(format!("its Docker {version} is too old"))),
            None => Err(Hinted::new("its Docker does not answer", "run `systemctl start docker` there")),
        };
    }
    let format = PackageFormat::native_to(survey);
    survey.require(
        "offered_docker",
        if format == PackageFormat::Deb { "apt-get update" } else { "dnf makecache" },
    )?;
    // Debian's versions have an epoch before them, and the package's revision after them.
    let offered =
        survey.words("offered_docker").filter_map(|it| it.rsplit(':').next()?.split(['-', '+']).next());
    if let Some(version) = offered.filter(|version| is_recent(version)).last() {
        return Ok(Some(Step::InstallDocker { format, version: version.to_owned() }));
    }
    let family =
        family.ok_or_else(|| by_hand("it has no Docker, and no package of it is known".to_owned()))?;
    let repository = format!("{DOCKERS_REPOSITORIES}/{family}");
    Ok(Some(Step::InstallDockersOwn { format, repository, codename: survey.text("codename") }))
}

/// The directory of Docker's own packages for the distribution.
fn dockers_family(survey: &Survey) -> Option<&str> {
    // Ubuntu is like Debian, and RHEL is like Fedora. Amazon Linux claims to be like these two, but has other release numbers.
    let family = ["ubuntu", "debian", "rhel"].into_iter().find(|family| survey.is_like(family));
    family
        .or(survey.words("distribution").next().filter(|id| *id == "fedora"))
        .filter(|_| !survey.is_like("amzn"))
}

/// An agent that runs keeps its version. One that has left a state may be in a cluster, which only the agent could tell.
fn agent(survey: &Survey, packages: &Packages) -> Result<Option<Step>, Hinted> {
    if survey.has_agent() {
        return Ok(None);
    }
    if survey.has("state") {
        return Err(Hinted::new(
            "it has the state of an agent that does not answer, so it may be in a cluster",
            "run `systemctl start overlayd` there; if its package was removed, install that again",
        ));
    }
    packages.for_server(survey).map(|package| Some(Step::InstallAgent(package)))
}

fn wireguard(survey: &Survey, settings: &Config) -> Result<Option<Step>, Hinted> {
    if survey.has("wireguard") {
        Ok(None)
    } else if survey.has("wireguard-go") {
        Ok(Some(Step::StartWireguardGo { device: settings.tunnel_device.clone() }))
    } else {
        let hint = "install the kernel's module wireguard, or the package wireguard-go";
        Err(Hinted::new("it has no WireGuard, which an encrypted cluster needs", hint))
    }
}
