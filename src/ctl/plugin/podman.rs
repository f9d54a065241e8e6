//! The plugin for netavark, which sets up the networks of Podman.
//!
//! Netavark gives a command and the path of the network namespace as arguments, and the rest as JSON on stdin. The plugin
//! prints its result, or an error, as JSON (netavark's `plugin-API.md`).

use std::collections::BTreeMap;
use std::env;
use std::io;
use std::net::IpAddr;
use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};

use overlay_api::model::{Labels, MacAddr, Network};
use overlay_api::text::Hinted;
use overlay_api::text::for_terminal;
use overlay_api::{EndpointAttach, EndpointRow, routes};
use overlay_core::config::{Config, SizeLimit};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::names::Names;
use super::ports::PortMapping;
use super::{ContainerInterface, attach, detach, hint, labels, one_of_each_family};
use crate::client::Client;
use crate::error::{Error, failure};

/// The version of netavark's interface that this plugin follows.
const API_VERSION: &str = "1.0.0";

/// The name with which the labels of this plugin's endpoints start.
const PLUGIN: &str = "podman";

/// The options of `podman network create`, besides the [`labels`].
const OPTIONS: [&str; 3] = ["network", "service", "socket"];

/// How long a container waits for an agent that is starting. Podman does not try again, also not with `--restart always`.
const AGENT_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause between tries.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// A network of Podman.
#[derive(Debug, Deserialize)]
struct PodmanNetwork {
    name: String,
    #[serde(default)]
    internal: bool,
    #[serde(default)]
    ipv6_enabled: bool,
    subnets: Option<Vec<Value>>,
    routes: Option<Vec<Value>>,
    options: Option<BTreeMap<String, String>>,
}

/// A container's connection to a network. `teardown` reads no `Options` but [`Interface`]: it also follows a `setup` that has
/// refused the others.
#[derive(Debug, Deserialize)]
struct NetavarkRequest<Options> {
    container_id: String,
    container_name: String,
    port_mappings: Option<Vec<PortMapping>>,
    network: PodmanNetwork,
    network_options: Options,
}

#[derive(Debug, Deserialize)]
struct Interface {
    interface_name: String,
}

#[derive(Debug, Deserialize)]
struct ConnectionOptions {
    interface_name: String,
    aliases: Option<Vec<String>>,
    static_ips: Option<Vec<IpAddr>>,
    static_mac: Option<MacAddr>,
    /// What Podman does not know itself in `--network NAME:KEY=VALUE`.
    options: Option<BTreeMap<String, String>>,
}

/// Executes one command of netavark.
pub(super) fn run() -> ExitCode {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let (answer, code) = match execute(&arguments) {
        Ok(answer) => (answer, ExitCode::SUCCESS),
        Err(error) => {
            let text = match hint(&error, "create the network with `-o socket=PATH`") {
                Some(hint) => Hinted::new(error.to_string(), hint).to_string(),
                None => error.to_string(),
            };
            (Some(json!({ "error": text })), ExitCode::FAILURE)
        }
    };
    if let Some(answer) = answer {
        println!("{answer}");
    }
    code
}

fn execute(arguments: &[&str]) -> Result<Option<Value>, Error> {
    match arguments {
        ["create"] => create(read()?).map(Some),
        ["setup", netns] => setup(netns, &read()?).map(Some),
        ["teardown", _] => teardown(&read()?).map(|()| None),
        ["info"] | [] => {
            Ok(Some(json!({ "version": env!("CARGO_PKG_VERSION"), "api_version": API_VERSION })))
        }
        _ => Err(failure(format!("netavark gave the unknown arguments {arguments:?}"), "update overlayctl")),
    }
}

/// Reads netavark's request from stdin.
fn read<T: DeserializeOwned>() -> Result<T, Error> {
    serde_json::from_reader(SizeLimit::PLUGIN_INPUT.guard(io::stdin()))
        .map_err(|error| invalid_request(&error))
}

fn invalid_request(error: &serde_json::Error) -> Error {
    failure(for_terminal(&format!("netavark's request is invalid: {error}")), "update overlayctl")
}

impl PodmanNetwork {
    fn option(&self, name: &str) -> Option<&String> {
        self.options.as_ref()?.get(name)
    }

    /// The name of Overlay's network. By default, it is the same as Podman's.
    fn overlay_network(&self) -> &str {
        self.option("network").unwrap_or(&self.name)
    }

    fn client(&self) -> Client {
        let socket = self.option("socket").map(Into::into);
        Client::new(&socket.unwrap_or(Config::default().socket))
    }

    fn interface(&self, container: &str, ifname: &str) -> ContainerInterface {
        let (network, container, ifname) = (self.name.clone(), container.to_owned(), ifname.to_owned());
        ContainerInterface { plugin: PLUGIN, network, container, ifname }
    }

    /// The tags and limits of a container with these options.
    fn labels(&self, own: Option<&BTreeMap<String, String>>) -> Result<Labels, Error> {
        let options = self.options.iter().chain(own).flatten();
        labels::pick(options.map(|(key, value)| (key.as_str(), value.as_str())))
            .map_err(|error| failure(error.cause, error.hint))
    }

    /// Refuses `--internal` for a network that is not: only a whole network can be isolated.
    fn check_isolation(&self) -> Result<(), Error> {
        if !self.internal || self.in_overlay()?.options.internal {
            return Ok(());
        }
        let cause =
            format!("Podman's network is internal, but Overlay's network {} is not", self.overlay_network());
        Err(failure(
            cause,
            "give --internal to `overlayctl network create`, or create Podman's network without it",
        ))
    }

    fn in_overlay(&self) -> Result<Network, Error> {
        Ok(self.client().call(routes::INSPECT_NETWORK.request(self.overlay_network()))?.network)
    }
}

/// Checks a new network, and returns it with the settings that Podman should store. Overlay assigns the addresses, because
/// Podman would assign the same ones on each host.
fn create(mut stored: Value) -> Result<Value, Error> {
    let network: PodmanNetwork =
        serde_json::from_value(stored.clone()).map_err(|error| invalid_request(&error))?;
    if network.subnets.as_ref().is_some_and(|subnets| !subnets.is_empty()) {
        let cause = "a network of Overlay has the same subnets on all hosts, so Podman cannot choose them";
        let hint = "give --subnet to `overlayctl network create`, and leave it out here";
        return Err(failure(cause, hint));
    }
    if network.routes.as_ref().is_some_and(|routes| !routes.is_empty()) {
        let cause = "Overlay gives containers no routes but those of their networks";
        return Err(failure(cause, "leave --route out"));
    }
    let is_known = |name: &str| OPTIONS.contains(&name) || labels::is_meant(name);
    if let Some(option) = network.options.iter().flatten().find(|(name, _)| !is_known(name)) {
        let cause = format!("Overlay has no option {:?} for Podman's networks", option.0);
        return Err(failure(cause, format!("the options are {}, {}", OPTIONS.join(", "), labels::KEYS)));
    }
    network.labels(None)?;
    let has_ipv6 = network.in_overlay()?.subnets.iter().any(|subnet| subnet.gateway.is_ipv6());
    if network.ipv6_enabled && !has_ipv6 {
        let cause = format!("Overlay's network {} has no IPv6", network.overlay_network());
        return Err(failure(
            cause,
            "give an IPv6 --subnet to `overlayctl network create`, or leave --ipv6 out",
        ));
    }
    network.check_isolation()?;
    stored["ipam_options"] = json!({ "driver": "none" });
    // Podman's own DNS server does not know the containers on other hosts.
    stored["dns_enabled"] = false.into();
    Ok(stored)
}

fn setup(netns: &str, connection: &NetavarkRequest<ConnectionOptions>) -> Result<Value, Error> {
    let NetavarkRequest { container_id, container_name, port_mappings, network, network_options: options } =
        connection;
    let aliases = options.aliases.iter().flatten().map(String::as_str);
    let names = Names::new(container_id, Some(container_name), aliases)
        .map_err(|cause| failure(cause, "choose another name or alias"))?;
    let (ip, ip6) = one_of_each_family(options.static_ips.as_deref().unwrap_or_default())
        .map_err(|cause| failure(cause, "leave it out"))?;
    let publish = port_mappings.iter().flatten().flat_map(PortMapping::to_publish).collect::<Result<_, _>>();
    let mut labels = network.labels(options.options.as_ref())?;
    labels.extend(network.interface(container_id, &options.interface_name).labels());
    labels.extend(PortMapping::families_label(port_mappings.iter().flatten()));
    let request = EndpointAttach {
        ip,
        ip6,
        mac: options.static_mac,
        ifname: Some(options.interface_name.clone()),
        labels,
        service: network.option("service").cloned(),
        publish: publish.map_err(|cause| failure(cause, "publish other ports with -p"))?,
        ..names.into_request(netns, network.overlay_network())
    };
    let row = patiently(|| {
        // Overlay's network may be another one by now.
        network.check_isolation()?;
        attach(&network.client(), request.clone())
    })?;
    Ok(status(&row))
}

/// Repeats a request while the agent is away or not ready.
fn patiently<T>(request: impl Fn() -> Result<T, Error>) -> Result<T, Error> {
    let deadline = Instant::now() + AGENT_TIMEOUT;
    loop {
        match request() {
            Err(error) if error.is_transient() && Instant::now() < deadline => sleep(RETRY_INTERVAL),
            result => return result,
        }
    }
}

/// What Podman shows about the interface, and writes to the container's `/etc/resolv.conf`.
fn status(row: &EndpointRow) -> Value {
    let Some(local) = &row.local else { return json!({}) };
    let subnets = local.addresses.iter().map(|address| {
        json!({ "ipnet": address, "gateway": local.gateways.iter().find(|gateway| address.contains(*gateway)) })
    });
    json!({
        "interfaces": {
            &local.ifname: { "mac_address": row.endpoint.mac, "subnets": subnets.collect::<Vec<_>>() },
        },
        "dns_server_ips": local.resolvers,
        "dns_search_domains": local.search_domains(),
    })
}

/// Detaches the container. It is no error if that has happened already.
fn teardown(connection: &NetavarkRequest<Interface>) -> Result<(), Error> {
    let NetavarkRequest { container_id, network, network_options, .. } = connection;
    let client = network.client();
    let interface = network.interface(container_id, &network_options.interface_name);
    interface.endpoints(&client)?.iter().try_for_each(|row| detach(&client, row))
}
