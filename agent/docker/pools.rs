//! Answers the calls by which Docker creates a network. Only a network of the cluster is accepted.

use anyhow::{Context as _, Result, bail};
use overlay_api::model::{Network, NetworkId, Subnet};
use overlay_api::text::Hinted;
use serde_json::{Value, json};

use super::calls::{CreateNetwork, RequestPool, pool_id};
use super::driver::Driver;
use super::{DRIVER, NETWORK_OPTION};

const HINT: &str = "run `overlayctl network create NAME`, and Docker has the network on every host";

impl Driver {
    pub(crate) async fn request_pool(&self, request: RequestPool) -> Result<Value> {
        let Some(id) = request.options[NETWORK_OPTION].as_str() else {
            bail!(Hinted::new(format!("the driver {DRIVER} manages networks by itself"), HINT));
        };
        let network = self.network(id).await?;
        let subnet = subnet(&network, request.v6)?;
        Ok(json!({"PoolID": pool_id(network.id, request.v6), "Pool": subnet.net.to_string(), "Data": {}}))
    }

    /// The answer to `RequestAddress` for the gateway of a pool.
    pub(crate) async fn gateway(&self, network: NetworkId, ipv6: bool) -> Result<Value> {
        let network = self.network(&network.to_string()).await?;
        let Subnet { net, gateway, .. } = subnet(&network, ipv6)?;
        Ok(json!({"Address": format!("{gateway}/{}", net.prefix_len()), "Data": {}}))
    }

    pub(crate) async fn create_network(&self, request: CreateNetwork) -> Result<Value> {
        let id = request.options["com.docker.network.generic"][NETWORK_OPTION].as_str();
        let Some(id) = id.filter(|_| request.address_spaces().all(|space| space == DRIVER)) else {
            let cause =
                "Docker cannot choose the addresses of this network, because they must differ on all hosts";
            bail!(Hinted::new(cause, HINT));
        };
        let network = self.network(id).await?;
        self.memory.lock().networks.insert(request.network, network.id);
        Ok(json!({}))
    }

    /// The cluster's network with this id.
    async fn network(&self, id: &str) -> Result<Network> {
        let network = self.agent.networks().await?.into_iter().find(|network| network.id.to_string() == id);
        Ok(network.ok_or_else(|| Hinted::new("the cluster does not have this network", HINT))?)
    }
}

fn subnet(network: &Network, ipv6: bool) -> Result<&Subnet> {
    let subnet = network.subnets.iter().find(|subnet| subnet.gateway.is_ipv6() == ipv6);
    subnet.with_context(|| format!("network {} has no {}", network.name, if ipv6 { "IPv6" } else { "IPv4" }))
}
