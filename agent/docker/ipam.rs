//! Gives containers their addresses. Docker asks for an address before it says for whom, so the agent reserves it. A container that
//! stops keeps its reservation until it is removed.

use std::net::IpAddr;

use anyhow::{Context as _, Result, bail};
use overlay_api::model::{CONNECTION_LABEL, Network, Subnet};
use overlay_api::{EndpointAttach, EndpointRow};
use serde::Deserialize;
use serde_json::{Value, json};

use super::driver::{ChosenBy, Driver, STATIC_LABEL};
use super::{DRIVER, NETWORK_OPTION, containers, names};

/// The option with the container's name. Docker has it since version 29.
const NAME_OPTION: &str = "com.docker.network.endpoint.name";

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct PoolRequest {
    #[serde(default)]
    options: Option<Value>,
    #[serde(default)]
    v6: bool,
}

#[derive(Deserialize)]
pub(super) struct AddressRequest {
    #[serde(rename = "PoolID")]
    pool: String,
    /// The address that the user chose, or an empty text.
    #[serde(rename = "Address", default)]
    wanted: String,
    #[serde(rename = "Options", default)]
    options: Option<Value>,
}

#[derive(Deserialize)]
pub(super) struct AddressRelease {
    #[serde(rename = "PoolID")]
    pool: String,
    #[serde(rename = "Address")]
    address: String,
}

impl Driver {
    /// A pool is a subnet of a network of the cluster. Its id is the network's, and the number of the address family.
    pub(super) async fn request_pool(&self, request: PoolRequest) -> Result<Value> {
        let options = request.options.unwrap_or_default();
        let Some(id) = options[NETWORK_OPTION].as_str() else {
            bail!(
                "the driver {DRIVER} manages networks by itself; hint: run `overlayctl network create NAME`, and the network is there on every host"
            );
        };
        let network = self.network(id).await?;
        let subnet = subnet(&network, request.v6)?;
        let pool = format!("{id}/{}", if request.v6 { 6 } else { 4 });
        Ok(json!({"PoolID": pool, "Pool": subnet.net.to_string(), "Data": {}}))
    }

    pub(super) async fn request_address(&self, request: AddressRequest) -> Result<Value> {
        let (id, family) = request.pool.rsplit_once('/').context("an unknown pool")?;
        let network = self.network(id).await?;
        let subnet = subnet(&network, family == "6")?;
        let address = match request.wanted.parse() {
            Ok(address) => {
                if address != subnet.gateway {
                    self.promised().insert((network.id, address), ChosenBy::User);
                }
                address
            }
            Err(_) => {
                let options = request.options.unwrap_or_default();
                self.reserve(&network, subnet, options[NAME_OPTION].as_str()).await?
            }
        };
        Ok(json!({"Address": format!("{address}/{}", subnet.net.prefix_len()), "Data": {}}))
    }

    /// Returns the address that the starting container had before, or a new one. Docker's own API may not answer: when Docker starts, it
    /// first starts its containers. Without the container's `name`, several that start at the same moment may get each other's address.
    async fn reserve(&self, network: &Network, subnet: &Subnet, name: Option<&str>) -> Result<IpAddr> {
        let _one_at_a_time = self.reserving.lock().await;
        self.reserve_ended().await?;
        let rows = self.agent.endpoints().await?;
        let reserved = rows.iter().filter(|row| row.is_reserved() && row.endpoint.network == network.id);
        let reserved: Vec<_> = reserved.collect();
        let candidates = match name {
            Some(name) => names::named(&reserved, name).into_iter().collect(),
            None => containers::starting(&reserved)?,
        };
        if let Some(address) = candidates.into_iter().find_map(|row| self.promise(row, subnet)) {
            return Ok(address);
        }
        let name = format!("reserved-{:08x}", rand::random::<u32>()).parse()?;
        let reservation = EndpointAttach {
            labels: [(CONNECTION_LABEL.to_owned(), String::new())].into(),
            ..EndpointAttach::new("", network.id.to_string(), name)
        };
        let row = self.agent.attach(&reservation).await?;
        self.promise(&row, subnet).context("the agent reserved no address of this subnet")
    }

    /// Docker needs an address no more. `release` gives it up, unless it belongs to a container that has stopped.
    pub(super) fn release_address(&self, request: &AddressRelease) -> Result<Value> {
        let address: IpAddr = request.address.parse().context("an unknown address")?;
        let network = request.pool.rsplit_once('/').map_or("", |(network, _)| network);
        self.promised().retain(|(id, promised), _| *promised != address || id.to_string() != network);
        Ok(json!({}))
    }

    /// The endpoint's address in the subnet, unless Docker already has it. A static address is never offered: if another
    /// container got it, its own could not start.
    fn promise(&self, row: &EndpointRow, subnet: &Subnet) -> Option<IpAddr> {
        let address = row.endpoint.addresses().find(|address| subnet.net.contains(address))?;
        let listed = row.endpoint.labels.get(STATIC_LABEL);
        let is_static =
            listed.is_some_and(|listed| listed.split(',').any(|text| text.parse() == Ok(address)));
        let (key, mut promised) = ((row.endpoint.network, address), self.promised());
        if is_static || promised.contains_key(&key) {
            return None;
        }
        promised.insert(key, ChosenBy::Driver);
        Some(address)
    }
}

fn subnet(network: &Network, v6: bool) -> Result<&Subnet> {
    let of_family = |subnet: &&Subnet| subnet.net.addr().is_ipv6() == v6;
    let family = if v6 { "IPv6" } else { "IPv4" };
    network
        .subnets
        .iter()
        .find(of_family)
        .with_context(|| format!("network {} has no {family}", network.name))
}
