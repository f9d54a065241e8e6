//! Reads the host's `resolv.conf`, and tells the programs in a network namespace which resolvers to use.
//!
//! `ip netns exec` shows the programs that it starts the file `/etc/netns/NAME/resolv.conf` as `/etc/resolv.conf`
//! (ip-netns(8)).

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use overlay_api::model::{Endpoint, EndpointId, NetworkId};
use overlay_core::cluster::intent::{IndexedMap, Intent};
use overlay_core::cluster::model::Network;
use overlay_core::config::Config;
use overlay_core::config::SizeLimit;
use overlay_core::containers::names::ResolvConf;
use overlayd_kernel::netns;
use tracing::warn;

use crate::files;
use crate::node::attachments::Endpoints;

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
    networks: IndexedMap<NetworkId, Network>,
    endpoints: [Endpoints; 2],
    /// The endpoints in each network namespace, by its path.
    by_path: BTreeMap<PathBuf, BTreeSet<EndpointId>>,
}

impl NetnsFiles {
    /// Changes the files of the namespaces whose endpoints, present or missing, have changed; or all, if the host's search domains or the
    /// networks have.
    pub fn update(&mut self, endpoints: [&Endpoints; 2], intent: &Intent, config: &Config) {
        let before = std::mem::replace(&mut self.endpoints, endpoints.map(Endpoints::clone));
        let mut paths = BTreeSet::new();
        for (id, old, new) in endpoints.iter().zip(&before).flat_map(|(new, old)| new.changes_since(old)) {
            paths.extend(old.into_iter().chain(new).map(|it| it.netns.path.clone()));
            if let Some(new) = new {
                self.by_path.entry(new.netns.path.clone()).or_default().insert(*id);
            }
        }
        let basis = (settings(config), intent.networks.clone());
        if (&basis.0, &basis.1) != (&self.settings, &self.networks) {
            paths.extend(self.by_path.keys().cloned());
        }
        (self.settings, self.networks) = basis;
        for path in paths {
            let find = |id: &EndpointId| {
                endpoints.iter().find_map(|all| all.get(id).filter(|it| it.netns.path == path))
            };
            let mut ids = self.by_path.remove(&path).unwrap_or_default();
            ids.retain(|id| find(id).is_some());
            let resolvers = ids.iter().filter_map(find).flat_map(|it| gateways(&it.endpoint, intent));
            if let Err(error) = write(&path, &resolvers.collect(), &self.settings) {
                warn!(netns = %path.display(), %error, "cannot write the resolv.conf of a network namespace");
            }
            self.by_path.extend((!ids.is_empty()).then_some((path, ids)));
        }
    }
}

/// The resolvers of an endpoint.
pub fn gateways(endpoint: &Endpoint, intent: &Intent) -> impl Iterator<Item = IpAddr> {
    intent.networks.get(&endpoint.network).into_iter().flat_map(|it| &it.subnets).map(|it| it.gateway)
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
