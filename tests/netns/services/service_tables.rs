//! The BPF maps of every node contain the services, their backends and the Maglev tables.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use anyhow::{Context as _, Result, ensure};
use aya::maps::{Array, Map, MapData};
use overlay_abi::map;
use overlay_abi::services::{MaglevElement, SLOTS_PER_ELEMENT};
use overlay_api::model::{EndpointId, Protocol};
use overlay_core::datapath::reconcile::tables::{Lookups, PortKey, ServiceTables};
use overlay_core::services::lb::{BackendSlot, MaglevTable, Slot as _};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, LabEndpoint, Node, Topology, eventually, pinned_maps};
use overlayd_kernel::bpf::DataPath;

use crate::steps::{TIMEOUT, create_network};

#[test]
fn every_node_stores_a_service_in_its_bpf_maps_and_keeps_it_after_a_restart() {
    Lab::run(Topology::of(3), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, n2, n3] = nodes;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        let options = ["--network", "blue", "--publish", "8080:80", "--health", "none"];
        n1.ctl(&[&["service", "create", "web"], &options[..]].concat())?;
        let web1 = lab.attach(n1, "blue", "web1", &["--service", "web"])?;
        let web2 = lab.attach(n2, "blue", "web2", &["--service", "web"])?;
        for (node, local) in [(n1, Some(&web1)), (n2, Some(&web2)), (n3, None)] {
            eventually(&format!("the maps of {} contain the service", node.name()), TIMEOUT, || {
                let maps = ServiceMaps::of(node)?;
                maps.expect_backends(&[&web1, &web2])?;
                let port = PortKey { protocol: Protocol::Tcp, port: 8080, address: None };
                ensure!(maps.tables.ports.keys().eq([&port]), "{maps:?}");
                ensure!(maps.tables.addresses.contains_key(&node.addr()), "{maps:?}");
                ensure!(maps.local_backends() == local.map(id).into_iter().collect(), "{maps:?}");
                // A node stores the two virtual addresses only if it has an endpoint in the service's network.
                ensure!(maps.tables.vips.len() == local.map_or(0, |_| 2), "{maps:?}");
                let (vips, ports, bound_ports, underlay_clients) = (local.is_some(), true, false, true);
                let lookups = Lookups { vips, ports, bound_ports, underlay_clients, ..Lookups::default() };
                ensure!(maps.tables.lookups == lookups, "{maps:?}");
                Ok(())
            })?;
        }

        for end in [Node::kill as fn(&Node) -> Result<()>, Node::stop] {
            let before = maps_of(&nodes)?;
            for node in nodes {
                end(node)?;
                node.start()?;
                node.wait_ready(READY_TIMEOUT)?;
                ensure!(maps_of(&nodes)? == before, "{}'s restart changed {before:#?}", node.name());
            }
        }

        let added = IpAddr::from(Ipv4Addr::new(203, 0, 113, 7));
        n3.netns().ip(&format!("address add {added}/32 dev lo"))?;
        eventually("the maps contain the new address of the host", TIMEOUT, || {
            let addresses = ServiceMaps::of(n3)?.tables.addresses;
            ensure!(addresses.contains_key(&added), "{addresses:?}");
            Ok(())
        })?;

        n2.ctl(&["endpoint", "detach", "blue/web2"])?;
        for node in nodes {
            eventually(
                &format!("the maps of {} contain only the remaining backend", node.name()),
                TIMEOUT,
                || ServiceMaps::of(node)?.expect_backends(&[&web1]),
            )?;
        }
        n1.ctl(&["service", "rm", "web"])?;
        for node in nodes {
            eventually(
                &format!("the maps of {} do not contain the service any more", node.name()),
                TIMEOUT,
                || {
                    let maps = ServiceMaps::of(node)?.tables;
                    ensure!(maps == ServiceTables::default(), "{maps:?}");
                    Ok(())
                },
            )?;
        }
        Ok(())
    });
}

fn id(endpoint: &LabEndpoint) -> EndpointId {
    endpoint.row.endpoint.id
}

fn maps_of(nodes: &[&Node]) -> Result<Vec<ServiceMaps>> {
    nodes.iter().map(|node| ServiceMaps::of(node)).collect()
}

/// The contents of a node's pinned service maps.
#[derive(Debug, PartialEq, Eq)]
struct ServiceMaps {
    tables: ServiceTables,
    /// For each Maglev table in use, the number of places that lead to each backend.
    shares: BTreeMap<MaglevTable, BTreeMap<BackendSlot, u32>>,
}

impl ServiceMaps {
    fn of(node: &Node) -> Result<Self> {
        let tables = DataPath::open(&node.bpf_dir(), map::MIN_FLOWS)?.observe_services()?;
        let pin = pinned_maps(&node.bpf_dir()).join(map::MAGLEV);
        let array: Array<_, MaglevElement> = Map::Array(MapData::from_pin(pin)?).try_into()?;
        let in_use: BTreeSet<MaglevTable> = tables.maglev().collect();
        let shares = in_use.into_iter().map(|table| Ok((table, shares(&array, table)?)));
        Ok(Self { shares: shares.collect::<Result<_>>()?, tables })
    }

    /// The maps must contain exactly these backends, and every Maglev table must distribute its places equally over
    /// them.
    fn expect_backends(&self, backends: &[&LabEndpoint]) -> Result<()> {
        let wanted: BTreeSet<EndpointId> = backends.iter().copied().map(id).collect();
        let found: BTreeSet<_> = self.tables.backends.values().map(|backend| backend.endpoint).collect();
        ensure!(found == wanted, "the backends are {found:?} instead of {wanted:?}");
        ensure!(!self.shares.is_empty(), "there is no Maglev table");
        for (table, shares) in &self.shares {
            ensure!(shares.keys().eq(self.tables.backends.keys()), "{table:?} leads to {shares:?}");
            let fair = table.region.size() / wanted.len() as u32;
            ensure!(shares.values().all(|share| share.abs_diff(fair) <= fair / 10), "{shares:?}");
        }
        Ok(())
    }

    fn local_backends(&self) -> BTreeSet<EndpointId> {
        let slots = self.tables.local_backends.values();
        slots.filter_map(|slot| self.tables.backends.get(slot)).map(|backend| backend.endpoint).collect()
    }
}

fn shares(array: &Array<MapData, MaglevElement>, table: MaglevTable) -> Result<BTreeMap<BackendSlot, u32>> {
    let mut shares = BTreeMap::new();
    for place in table.region.offset()..table.region.end() {
        let element = array.get(&(place / SLOTS_PER_ELEMENT), 0)?;
        let slot = u32::from(element[(place % SLOTS_PER_ELEMENT) as usize]);
        let slot = BackendSlot::new(slot).with_context(|| format!("place {place} has no backend"))?;
        *shares.entry(slot).or_default() += 1;
    }
    Ok(shares)
}
