//! The control of the labs themselves: without a failover, no client is served.

use anyhow::ensure;
use overlay_harness::client::is_closed;
use overlay_harness::{Lab, Topology};

use super::lan::{CREATE, IPS};
use super::{Site, targets, wait_until_served};

#[test]
fn only_a_switch_that_floods_serves_the_clients_of_a_dead_holder() {
    Lab::run(Topology::of(2), |lab| {
        let [holder, other] = lab.nodes();
        let mut site = Site::start(lab)?;
        holder.ctl(&[&CREATE[..], &["--constraint", "node.hostname==n1"]].concat())?;
        site.add_backend(lab, other)?;
        let client = site.external.client();
        wait_until_served(client, &IPS)?;
        // Otherwise the router would forget the holder's MAC address after a while.
        for ip in IPS {
            site.external.router().ip(&format!("neighbour change {ip} dev eth0 nud permanent"))?;
        }

        lab.disconnect(holder)?;
        for (protocol, target) in targets(&IPS) {
            ensure!(is_closed(client, protocol, target)?, "{target} is served without a failover");
        }
        lab.switch()?.ip(&format!("link set {} type bridge_slave flood on", other.name()))?;
        wait_until_served(client, &IPS)
    });
}
