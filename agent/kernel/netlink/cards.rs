//! Finds the network cards below the underlay's devices, and asks which frames they cut into packets.
//!
//! Bonds, bridges and VLANs claim to segment everything, and leave the work to the device below them. So only the cards tell.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use overlay_api::{CardStatus, Offload};

use super::{Device, Netlink};
use crate::driver;

/// VXLAN has no UDP checksum here, so it does not need `tx-udp_tnl-csum-segmentation`.
const FEATURES: [&str; 2] = ["tx-tcp-segmentation", "tx-udp_tnl-segmentation"];

impl Netlink {
    /// Describes the cards that send what the devices with these indexes get.
    ///
    /// # Errors
    /// The kernel refuses.
    pub async fn cards(&self, indexes: Vec<u32>) -> Result<Vec<CardStatus>> {
        let mut cards = BTreeMap::new();
        let mut open = Vec::from_iter(indexes.into_iter().map(|index| (index, [Offload::On; 2])));
        // The kernel allows no loops among stacked devices.
        while let Some((index, above)) = open.pop() {
            let Some(device) = self.find_by_index(index).await? else { continue };
            let own = driver::offloads(&device.name, FEATURES);
            let both @ [tcp, tunnels] = [0, 1].map(|feature| below(above[feature], own[feature]));
            match self.devices_below(&device)? {
                Some(lower) => open.extend(lower.into_iter().map(|index| (index, both))),
                None => drop(cards.insert(index, CardStatus::new(device.name, tcp, tunnels))),
            }
        }
        Ok(cards.into_values().collect())
    }

    /// The indexes of the devices to which this one passes its packets for other nodes. `None` if it sends them itself.
    fn devices_below(&self, device: &Device) -> Result<Option<Vec<u32>>> {
        Ok(match device.kind().as_deref() {
            None | Some("veth") => None,
            Some("vlan" | "macvlan" | "ipvlan") => {
                Some(Vec::from_iter(device.peer.filter(|_| device.peer_netns.is_none())))
            }
            Some(_) => {
                let ports = self.dump_ports(device.index).context("listing the ports of a device")?;
                // The other ports of a bridge lead to containers and virtual machines.
                let cards = ports.into_iter().map(Device::from).filter(|port| port.up && port.is_card());
                Some(cards.map(|port| port.index).collect())
            }
        })
    }
}

/// What a device's offload is worth below another device. That one cuts the frames itself if it lacks the feature.
fn below(above: Offload, own: Offload) -> Offload {
    match (above, own) {
        (Offload::Off | Offload::Unavailable, Offload::On | Offload::Unknown) => Offload::Unavailable,
        (Offload::Unknown, Offload::On) => Offload::Unknown,
        _ => own,
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::testing::{in_own_netns, ip};

    fn turn_tunnels_off(device: &str) {
        assert!(Command::new("ethtool").args(["-K", device, FEATURES[1], "off"]).status().unwrap().success());
    }

    #[test]
    #[ignore = "needs root"]
    fn the_cards_below_stacked_devices_count_and_the_ports_of_containers_do_not() {
        in_own_netns(async || {
            ip("link add br0 up type bridge");
            for port in ["eth0", "eth1", "container"] {
                ip(&format!("link add {port} up master br0 type veth peer name far-{port}"));
            }
            ip("link add link br0 name top up type macvlan");
            ip("link add empty up type bridge");
            let netlink = Netlink::open().unwrap();
            let tunnels = async |device: &str| {
                let index = netlink.find(device).await.unwrap().unwrap().index;
                let cards = netlink.cards(vec![index]).await.unwrap();
                assert!(cards.iter().all(|card| card.tcp_segmentation == Offload::On), "{cards:?}");
                Vec::from_iter(
                    cards.iter().map(|card| format!("{} {:?}", card.device, card.tunnel_segmentation)),
                )
            };
            ["eth1", "container"].into_iter().for_each(turn_tunnels_off);
            assert_eq!(tunnels("eth0").await, ["eth0 On"]);
            assert_eq!(tunnels("br0").await, ["eth0 On", "eth1 Off"]);
            assert!(tunnels("empty").await.is_empty());
            turn_tunnels_off("br0");
            assert_eq!(tunnels("top").await, ["eth0 Unavailable", "eth1 Off"]);
        });
    }
}
