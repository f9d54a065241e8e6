//! Who gives a container its interface and its default route.
//!
//! Docker counts only those interfaces in `docker stats` that it has moved into the container itself. So the agent hands the
//! interface over. With a gateway in the answer to `Join`, Docker then chooses the default route as among bridges.
//!
//! But Docker publishes `-p` and `-P` only through a bridge of its own, and adds `docker_gwbridge` only to containers without a
//! gateway. These get none, and the agent puts its route before that of the bridge.

use overlay_api::model::{DefaultRoute, Network, PortRange, Protocol, Publish, PublishMode, by_family};
use overlay_api::{EndpointLocal, EndpointRow};
use serde::Deserialize;
use serde_json::{Value, json};

use super::containers::Container;

/// The label of endpoints whose interface Docker has moved. It says whether the endpoint's network is the first of the container.
pub(super) const FIRST_LABEL: &str = "docker.first-network";

/// Docker numbers the interfaces with this prefix as the agent does.
const IFNAME_PREFIX: &str = "ovl";

/// The options of `CreateEndpoint` and `Join`.
#[derive(Default, Deserialize)]
pub(super) struct Options {
    #[serde(rename = "com.docker.network.portmap", default)]
    ports: Option<Vec<PortBinding>>,
}

/// A port of the host that `docker run -p` opens.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct PortBinding {
    /// The number of the protocol.
    proto: u8,
    /// The container's port.
    port: u16,
    host_port: u16,
}

impl PortBinding {
    fn protocol(&self) -> Protocol {
        if i32::from(self.proto) == libc::IPPROTO_UDP { Protocol::Udp } else { Protocol::Tcp }
    }
}

impl Options {
    fn ports(&self) -> &[PortBinding] {
        self.ports.as_deref().unwrap_or_default()
    }

    /// The ports of the host that Docker will open. Those that it chooses itself have no number yet.
    pub(super) fn host_ports(&self) -> Vec<Publish> {
        let publish = |binding: &PortBinding| {
            let port = PortRange::new(binding.host_port, binding.host_port).ok()?;
            Publish::new(port, port.first(), binding.protocol(), PublishMode::Host).ok()
        };
        self.ports().iter().filter_map(publish).collect()
    }

    /// The default route of an interface that is handed over. See [`is_first`].
    pub(super) fn default_route(&self, is_first: bool) -> DefaultRoute {
        let udp = self.ports().iter().filter(|binding| binding.protocol() == Protocol::Udp);
        match (self.ports(), is_first) {
            ([], _) => DefaultRoute::ByRuntime,
            (_, true) => {
                DefaultRoute::Preferred { runtime_udp_ports: udp.map(|binding| binding.port).collect() }
            }
            (_, false) => DefaultRoute::Fallback,
        }
    }
}

/// Whether Docker can be given another interface of a container with these endpoints. It would reuse the name of one that it does
/// not know.
pub(super) fn allows_handover<'a>(mut attached: impl Iterator<Item = &'a EndpointRow>) -> bool {
    attached.all(|row| row.endpoint.labels.contains_key(FIRST_LABEL))
}

/// Whether Docker would take the container's default route from this network. A bridge among its networks publishes its ports,
/// and has to stay its way out.
pub(super) fn is_first(container: &Container, network: &Network, all: &[Network]) -> bool {
    let of_cluster =
        |(name, priority)| Some((all.iter().find(|network| network.name.as_str() == name)?, priority));
    let Some(own) = container.gateway_priorities().map(of_cluster).collect::<Option<Vec<_>>>() else {
        return false;
    };
    let routed = own.into_iter().filter(|(network, _)| !network.options.internal);
    let first = routed.min_by_key(|(network, priority)| (std::cmp::Reverse(*priority), &network.name));
    first.is_some_and(|(first, _)| first.id == network.id)
}

/// The answer to `Join` for an endpoint that was attached.
pub(super) fn join_answer(local: Option<&EndpointLocal>, default_route: &DefaultRoute) -> Value {
    let Some(EndpointLocal { handover_ifname: Some(ifname), gateways, .. }) = local else { return json!({}) };
    let (gateway, gateway6) =
        if *default_route == DefaultRoute::ByRuntime { by_family(gateways) } else { (None, None) };
    json!({"InterfaceName": {"SrcName": ifname, "DstPrefix": IFNAME_PREFIX}, "Gateway": gateway, "GatewayIPv6": gateway6})
}
