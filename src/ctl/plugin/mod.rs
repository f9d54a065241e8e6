//! The plugins with which container runtimes attach their containers.
//!
//! A runtime finds a plugin by its file name. `overlayctl` is the plugin if it is started through a link with such a
//! name: a host needs no other program, and the plugins have the same version and the same error messages as the tool.

mod cni;
mod labels;
mod names;
mod podman;
mod ports;

use std::ffi::OsStr;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::process::ExitCode;

use overlay_api::model::{Labels, by_family};
use overlay_api::{EndpointAttach, EndpointRow, routes};

use crate::client::Client;
use crate::error::Error;
use crate::list::unless_gone;

/// Returns the plugin that has the name by which this program was started.
pub(crate) fn for_program(path: Option<&OsStr>) -> Option<fn() -> ExitCode> {
    match Path::new(path?).file_name()?.to_str()? {
        "overlay-cni" => Some(cni::run),
        // The file's name is also the name of the network driver.
        "overlay" => Some(podman::run),
        _ => None,
    }
}

/// An interface of a container, as its runtime identifies it. The endpoint's labels store it. So the plugin finds the
/// endpoint again when the container's network namespace does not exist any more.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ContainerInterface {
    /// The name of the plugin, with which the labels start.
    plugin: &'static str,
    /// The name that the runtime has for the network.
    network: String,
    /// The container's id.
    container: String,
    /// The interface's name that the runtime asked for.
    ifname: String,
}

impl ContainerInterface {
    fn labels(&self) -> Labels {
        let label = |key: &str, value: &String| (format!("{}.{key}", self.plugin), value.clone());
        Labels::from([
            label("network", &self.network),
            label("container", &self.container),
            label("interface", &self.ifname),
        ])
    }

    /// Returns the interface that an endpoint was attached for, if this plugin attached it.
    fn of(plugin: &'static str, row: &EndpointRow) -> Option<Self> {
        let label = |key: &str| row.endpoint.labels.get(&format!("{plugin}.{key}")).cloned();
        let (network, container, ifname) = (label("network")?, label("container")?, label("interface")?);
        Some(Self { plugin, network, container, ifname })
    }

    /// Returns the endpoints on this node that were attached for the interface.
    fn endpoints(&self, client: &Client) -> Result<Vec<EndpointRow>, Error> {
        let mut rows = client.call(routes::LIST_LOCAL_ENDPOINTS.request())?;
        rows.retain(|row| Self::of(self.plugin, row).as_ref() == Some(self));
        Ok(rows)
    }
}

/// Sorts the addresses that a user has chosen by their family.
fn one_of_each_family(addresses: &[IpAddr]) -> Result<(Option<Ipv4Addr>, Option<Ipv6Addr>), String> {
    let (ip, ip6) = by_family(addresses);
    let taken = [ip.map(IpAddr::V4), ip6.map(IpAddr::V6)];
    match addresses.iter().find(|address| !taken.contains(&Some(**address))) {
        Some(second) => {
            Err(format!("{second} is the second address of its family: an endpoint has one of each"))
        }
        None => Ok((ip, ip6)),
    }
}

/// Attaches a container. Runtimes send its published ports to each of its networks, and an internal one has none.
fn attach(client: &Client, mut request: EndpointAttach) -> Result<EndpointRow, Error> {
    if !request.publish.is_empty() {
        let network = client.call(routes::INSPECT_NETWORK.request(&request.network))?;
        if network.network.options.internal {
            request.publish.clear();
        }
    }
    client.call(routes::ATTACH_ENDPOINT.request(&request))
}

/// Detaches an endpoint. It is no error if the endpoint is gone already.
fn detach(client: &Client, row: &EndpointRow) -> Result<(), Error> {
    unless_gone(client.call(routes::DETACH_ENDPOINT.request(&row.endpoint.id.to_string()))).map(drop)
}

/// What the user can do about the error. `set_socket` says how a plugin gets the path of the agent's socket.
fn hint(error: &Error, set_socket: &str) -> Option<String> {
    match error {
        Error::NotRunning { .. } => {
            Some(format!("start it with `systemctl start overlayd`; if it uses another socket, {set_socket}"))
        }
        error => error.hint(),
    }
}
