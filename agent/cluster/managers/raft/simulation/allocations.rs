//! Follows from the commands' replies alone what the managers have allocated, independently of the intent.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use overlay_api::model::{NetworkId, Protocol, ServiceId, Vip};
use overlay_core::cluster::intent::{Block, Command, Intent, Reply};
use overlay_core::cluster::model::{Network, Service};

/// What the managers have allocated and not released, according to the replies so far.
#[derive(Debug, Default)]
pub(super) struct Allocations {
    networks: BTreeMap<NetworkId, Network>,
    services: BTreeMap<ServiceId, Service>,
    /// The blocks of addresses, by network and first address.
    blocks: BTreeMap<(NetworkId, IpAddr), Block>,
}

impl Allocations {
    /// Processes the next command and its reply. Panics if the reply allocates something twice.
    pub(super) fn add(&mut self, command: &Command, reply: &Reply) {
        match (command, reply) {
            (Command::CreateNetwork(_), Reply::Network(network)) => self.add_network(network),
            (Command::RemoveNetwork { id }, Reply::Done) => {
                self.networks.remove(id);
                self.blocks.retain(|(network, _), _| network != id);
            }
            (Command::GrantBlock(request), Reply::Block(block)) => self.add_block(request.network, *block),
            (Command::ReleaseBlock(request), Reply::Done) => {
                self.blocks
                    .retain(|(network, _), block| (*network, *block) != (request.network, request.block));
            }
            (Command::CreateService(_) | Command::UpdateService { .. }, Reply::Service(service)) => {
                self.services.insert(service.id, service.clone());
                self.check_ports();
                self.check_vips();
            }
            (Command::RemoveService { id }, Reply::Done) => drop(self.services.remove(id)),
            (Command::RequestGossipKeyRotation, Reply::Done) => {}
            (command, reply) => panic!("{reply:?} is not a valid reply to {command:?}"),
        }
    }

    /// Panics if the intent contains anything else.
    pub(super) fn assert_same_as(&self, intent: &Intent) {
        assert!(self.networks.iter().eq(&intent.networks), "the intent has other networks than the replies");
        assert!(self.services.iter().eq(&intent.services), "the intent has other services than the replies");
        let blocks = intent.grants.iter().flat_map(|(network, grants)| {
            grants.blocks.iter().map(|block| ((*network, block.first), *block))
        });
        assert_eq!(self.blocks, blocks.collect(), "the intent has other blocks than the replies");
    }

    fn add_network(&mut self, network: &Network) {
        for other in self.networks.values() {
            assert_ne!(other.vni, network.vni, "two networks have the same VNI");
            assert_ne!(other.name, network.name, "two networks have the same name");
            assert!(!other.overlaps(network), "two networks have the same subnet");
        }
        self.networks.insert(network.id, network.clone());
    }

    fn add_block(&mut self, network: NetworkId, block: Block) {
        assert!(self.networks.contains_key(&network), "the block is in a network that does not exist");
        let others = self.blocks.iter().filter(|(key, other)| key.0 == network && **other != block);
        for (_, other) in others {
            assert!(block.addresses().all(|address| !other.contains(address)), "an address is in two blocks");
        }
        self.blocks.insert((network, block.first), block);
        self.check_vips();
    }

    fn check_ports(&self) {
        let publish = self.services.values().flat_map(|service| &service.publish);
        let ports =
            publish.flat_map(|publish| publish.published().ports().map(|port| (publish.protocol(), port)));
        let mut seen: BTreeSet<(Protocol, u16)> = BTreeSet::new();
        ports.for_each(|port| assert!(seen.insert(port), "a port is published twice: {port:?}"));
    }

    /// Panics unless each virtual address belongs to one service, which is in the address's network, and to no block.
    fn check_vips(&self) {
        let mut seen: BTreeSet<Vip> = BTreeSet::new();
        for service in self.services.values() {
            for vip in &service.vips {
                assert!(seen.insert(*vip), "two services have the same virtual address: {vip:?}");
                assert!(
                    service.networks.contains(&vip.network),
                    "a service is not in the network of its virtual address"
                );
                let blocks = self.blocks.iter().filter(|((network, _), _)| *network == vip.network);
                let in_block = blocks.into_iter().any(|(_, block)| block.contains(vip.address));
                assert!(!in_block, "a virtual address is in a block: {vip:?}");
            }
        }
    }
}
