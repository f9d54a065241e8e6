//! The maps of multicast groups and shared addresses.

use std::net::IpAddr;

use anyhow::Result;
use overlay_abi::multicast::map::{GROUPS, SHARED};
use overlay_abi::multicast::{self as abi, Group, SharedKey};
use overlay_api::model::{MacAddr, Vni};
use overlay_core::datapath::reconcile::groups::{GroupTables, MAX_RECEIVERS, Receivers};

use super::entries;
use crate::bpf::DataPath;
use crate::bpf::encode::Encode;

const _: () = assert!(MAX_RECEIVERS == abi::MAX_RECEIVERS);

type Shared = (Vni, IpAddr, Option<MacAddr>);

impl DataPath {
    /// Reads both maps.
    ///
    /// # Errors
    /// One cannot be read.
    pub fn observe_groups(&self) -> Result<GroupTables> {
        let shared = entries(&self.ebpf, SHARED, Shared::decode, |_: &u8| Ok(()))?.into_keys().collect();
        Ok(GroupTables { groups: entries(&self.ebpf, GROUPS, Encode::decode, Receivers::decode)?, shared })
    }

    /// Writes the receivers of a group, or removes it.
    ///
    /// # Errors
    /// The kernel refuses.
    pub fn set_group(&mut self, key: (Vni, IpAddr), receivers: Option<&Receivers>) -> Result<()> {
        match receivers {
            Some(receivers) => self.insert(GROUPS, key.encode(), receivers.encode()),
            None => self.remove::<_, Group>(GROUPS, key.encode()),
        }
    }

    /// Adds an entry to the set of shared addresses, or removes it.
    ///
    /// # Errors
    /// The kernel refuses.
    pub fn set_shared(&mut self, key: Shared, is_there: bool) -> Result<()> {
        if is_there {
            self.insert(SHARED, key.encode(), 1_u8)
        } else {
            self.remove::<_, u8>(SHARED, key.encode())
        }
    }
}

impl Encode for Receivers {
    type Raw = Group;

    fn encode(&self) -> Group {
        let [lacks_devices, lacks_peers] = self.lacks.map(u16::from);
        let mut raw = Group { lacks_devices, lacks_peers, rate: self.rate, ..Group::default() };
        for (place, device) in raw.devices.iter_mut().zip(&self.devices) {
            (*place, raw.device_count) = (*device, raw.device_count + 1);
        }
        for (place, peer) in raw.peers.iter_mut().zip(&self.peers) {
            (*place, raw.peer_count) = (peer.encode(), raw.peer_count + 1);
        }
        raw
    }

    fn decode(raw: &Group) -> Result<Self> {
        Ok(Self {
            devices: raw.devices.iter().take(raw.device_count.into()).copied().collect(),
            peers: raw.peers.iter().take(raw.peer_count.into()).map(IpAddr::decode).collect::<Result<_>>()?,
            lacks: [raw.lacks_devices != 0, raw.lacks_peers != 0],
            rate: raw.rate,
        })
    }
}

impl Encode for Shared {
    type Raw = SharedKey;

    fn encode(&self) -> SharedKey {
        let (vni, address, mac) = self;
        SharedKey {
            vni: vni.encode(),
            address: address.encode(),
            mac: mac.map_or([0; 6], MacAddr::bytes),
            padding: [0; 2],
        }
    }

    fn decode(raw: &SharedKey) -> Result<Self> {
        let mac = (raw.mac != [0; 6]).then(|| MacAddr::decode(&raw.mac)).transpose()?;
        Ok((Vni::decode(&raw.vni)?, IpAddr::decode(&raw.address)?, mac))
    }
}
