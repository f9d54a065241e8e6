//! Finds the container behind a request, by its processes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context as _, Result};
use overlay_api::EndpointRow;
use overlay_api::model::{CONNECTION_LABEL, CONTAINER_LABEL, Name, NetnsId, ServiceDeclaration};
use overlayd_kernel::netns;
use serde::Deserialize;
use serde_json::json;

use super::api::Dockerd;
use super::{labels, names};

/// The length of a container's id, in hexadecimal digits.
const ID_LENGTH: usize = 64;

/// What Docker knows about a container, also while it starts it.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Container {
    pub id: String,
    names: Vec<String>,
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    network_settings: NetworkSettings,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct NetworkSettings {
    /// By name, also while the container does not run.
    networks: BTreeMap<String, Connection>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Connection {
    #[serde(default)]
    gw_priority: i64,
}

impl Container {
    pub fn name(&self) -> &str {
        // The others are links of the default bridge, like `/app/db`.
        self.names.iter().find(|name| name.rfind('/') == Some(0)).unwrap_or(&self.id).trim_start_matches('/')
    }

    pub fn networks(&self) -> impl Iterator<Item = &String> {
        self.network_settings.networks.keys()
    }

    /// The names of its networks, each with its priority for the default route.
    pub fn gateway_priorities(&self) -> impl Iterator<Item = (&str, i64)> {
        self.network_settings
            .networks
            .iter()
            .map(|(name, connection)| (name.as_str(), connection.gw_priority))
    }

    /// The service that its labels declare, while it joins this network.
    pub fn declaration(&self, network: &Name) -> Result<Option<ServiceDeclaration>> {
        let networks = self.network_settings.networks.keys().map(String::as_str).chain([network.as_str()]);
        labels::declaration(self.name(), &self.labels, networks)
    }

    /// The name of its endpoints.
    pub fn endpoint_name(&self) -> Name {
        names::endpoint_name(self.name(), &self.labels)
    }
}

/// The container's id, if Docker attaches this endpoint by the network driver.
pub fn joined(row: &EndpointRow) -> Option<&String> {
    let labels = &row.endpoint.labels;
    labels.get(CONTAINER_LABEL).filter(|_| labels.contains_key(CONNECTION_LABEL))
}

/// The id of the container that has this network namespace, and the folder of one of its processes in `/proc`.
pub fn in_netns(namespace: NetnsId) -> Result<(String, PathBuf)> {
    // The agent may be running `nft` there, for another network of the container.
    let mut inside = netns::processes().filter(|(id, _)| *id == namespace);
    let found = inside.find_map(|(_, path)| {
        let process = path.parent()?.parent()?;
        Some((container_of(process)?, process.to_owned()))
    });
    found.context("no container has this network namespace")
}

/// What Docker knows about the container.
pub async fn find(dockerd: &Dockerd, id: &str) -> Result<Container> {
    let found: Vec<Container> = dockerd.containers(&json!({"id": [id]})).await?;
    found.into_iter().next().context("the container is gone")
}

/// Those of the reservations whose containers Docker is starting, in the order in which it probably asks for their addresses.
pub fn starting<'a>(reserved: &[&'a EndpointRow]) -> Result<Vec<&'a EndpointRow>> {
    if reserved.is_empty() {
        return Ok(Vec::new());
    }
    let processes = fs::read_dir("/proc")?.flatten().map(|process| process.path());
    let processes: BTreeMap<_, _> = processes.filter_map(|path| Some((container_of(&path)?, path))).collect();
    let with_process = |row: &&'a EndpointRow| Some((processes.get(joined(row)?)?, *row));
    let mut starting: Vec<_> = reserved.iter().filter_map(with_process).collect();
    let mounts = fs::read("/proc/self/mountinfo")?;
    let mounts = String::from_utf8_lossy(&mounts);
    starting.sort_by_cached_key(|(process, _)| {
        let since = waits_since(process);
        // The times of files are coarse. If they are equal, it counts whose network namespace Docker has mounted first.
        let mounted =
            fs::read_link(process.join("ns/net")).ok().and_then(|netns| mounts.find(netns.to_str()?));
        (since.is_none() || mounted.is_none(), since, mounted)
    });
    Ok(starting.into_iter().map(|(_, row)| row).collect())
}

/// Since when the container of this process waits for an address. Docker writes its `/etc/hosts` again just before it asks for one
/// (`Sandbox.SetKey`). The first version of the file is older than `/dev`, which is made together with the process.
fn waits_since(process: &Path) -> Option<SystemTime> {
    let modified = |file| process.join("root").join(file).symlink_metadata().ok()?.modified().ok();
    let (hosts, devices) = (modified("etc/hosts")?, modified("dev")?);
    (hosts >= devices).then_some(hosts)
}

/// The ids of all containers, with the names of the networks that each one is in.
pub async fn all(dockerd: &Dockerd) -> Result<BTreeMap<String, BTreeSet<String>>> {
    let all: Vec<Container> = dockerd.containers(&json!({})).await?;
    let networks = |container: &Container| container.network_settings.networks.keys().cloned().collect();
    Ok(all.into_iter().map(|container| (container.id.clone(), networks(&container))).collect())
}

/// The id of the container that a process belongs to. Its control group is named after it, as `ID` or `docker-ID.scope`.
fn container_of(process: &Path) -> Option<String> {
    let groups = fs::read_to_string(process.join("cgroup")).ok()?;
    find_id(&groups).map(str::to_owned)
}

fn find_id(groups: &str) -> Option<&str> {
    groups.split(|letter: char| !letter.is_ascii_hexdigit()).find(|word| word.len() == ID_LENGTH)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_control_group_has_the_containers_id() {
        let id = "0123456789abcdef".repeat(4);
        for group in [format!("/docker/{id}"), format!("/system.slice/docker-{id}.scope")] {
            assert_eq!(find_id(&format!("0::{group}\n")), Some(&*id));
        }
        assert_eq!(find_id("0::/user.slice/user-1000.slice\n"), None);
    }
}
