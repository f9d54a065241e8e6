//! Reads the host's `resolv.conf`, and tells the programs in a network namespace which resolvers to use.
//!
//! `ip netns exec` shows the programs that it starts the file `/etc/netns/NAME/resolv.conf` as `/etc/resolv.conf`
//! (ip-netns(8)).

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use overlay_core::config::Config;
use overlay_core::config::SizeLimit;
use overlay_core::containers::names::ResolvConf;
use overlayd_kernel::netns;
use tracing::warn;

use crate::files;

/// The first line of the files that the agent writes. It never changes a file without this line.
const MARK: &str = "# overlayd wrote this file, and removes it with the last endpoint.";
/// The number of resolvers that programs use (resolv.conf(5)).
const MAX_SERVERS: usize = 3;

/// Reads the host's file. As for glibc, one that cannot be read is empty.
pub fn of_host(path: &Path) -> ResolvConf {
    let hostname = nix::unistd::gethostname().unwrap_or_default();
    ResolvConf::parse(
        &files::read(path, SizeLimit::HOST_FILE).unwrap_or_default(),
        &hostname.to_string_lossy(),
    )
}

/// The files of this node's endpoints.
#[derive(Default)]
pub struct NetnsFiles {
    /// The lines that all files have.
    settings: String,
    resolvers: Resolvers,
}

/// The resolvers of each network namespace, by its path.
pub type Resolvers = BTreeMap<PathBuf, BTreeSet<IpAddr>>;

impl NetnsFiles {
    /// Changes the files of the namespaces whose resolvers have changed, or all if the host's search domains have.
    pub fn update(&mut self, resolvers: Resolvers, config: &Config) {
        let settings = settings(config);
        let is_current =
            |netns: &PathBuf, new| self.settings == settings && self.resolvers.get(netns) == Some(new);
        let gone = self.resolvers.keys().filter(|netns| !resolvers.contains_key(*netns));
        let changed = resolvers.iter().filter(|(netns, new)| !is_current(netns, *new));
        let none = BTreeSet::new();
        for (netns, resolvers) in gone.map(|netns| (netns, &none)).chain(changed) {
            if let Err(error) = write(netns, resolvers, &settings) {
                warn!(netns = %netns.display(), %error, "cannot write the resolv.conf of a network namespace");
            }
        }
        *self = Self { settings, resolvers };
    }
}

/// Programs search a short name in the cluster's zone, and then where the host does. With these times, look-ups survive a
/// restart of the agent.
fn settings(config: &Config) -> String {
    let ResolvConf { mut search, ndots, .. } = of_host(&config.resolv_conf);
    search.insert(0, config.dns_zone.clone());
    format!("search {}\noptions ndots:{ndots} timeout:1 attempts:5\n", search.join(" "))
}

/// Removes the file of one namespace.
///
/// # Errors
/// The file cannot be read or removed.
pub fn remove(netns: &Path) -> io::Result<()> {
    write(netns, &BTreeSet::new(), "")
}

/// Writes the file for one namespace. Without resolvers, the file is removed.
fn write(netns: &Path, resolvers: &BTreeSet<IpAddr>, settings: &str) -> io::Result<()> {
    let Some(folder) = folder(netns) else { return Ok(()) };
    let file = folder.join("resolv.conf");
    let existing = match files::read(&file, SizeLimit::HOST_FILE) {
        Ok(text) if !text.starts_with(MARK.as_bytes()) => return Ok(()),
        Ok(text) => Some(String::from_utf8_lossy(&text).into_owned()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(error),
    };
    if resolvers.is_empty() {
        if existing.is_some() {
            fs::remove_file(&file)?;
            // It stays if it has other files.
            drop(fs::remove_dir(folder));
        }
        return Ok(());
    }
    let servers = resolvers.iter().take(MAX_SERVERS).map(|resolver| format!("nameserver {resolver}\n"));
    let text = format!("{MARK}\n{}{settings}", servers.collect::<String>());
    if existing.as_ref() != Some(&text) {
        fs::create_dir_all(&folder)?;
        fs::write(&file, text)?;
    }
    Ok(())
}

/// Returns the folder with the files for a namespace, if `ip netns` knows it by a name.
fn folder(netns: &Path) -> Option<PathBuf> {
    let (root, name) = netns::root_and_name(netns)?;
    Some(root.join("etc/netns").join(name))
}
