//! Carries a [sweep](overlay_core::datapath::flows::sweep) out on the flow table.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, RandomState};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::Ordering;

use anyhow::Result;
use overlay_abi::flow_table::Stamp;
use overlay_abi::policies::{Guard, direction, judged};
use overlay_abi::services::{Backend, Flow, FlowKey, scope, state};
use overlay_abi::{Address, LocalEndpoint};
use overlay_api::model::{Ports, Vni};
use overlay_core::datapath::flows::sweep::{Client, Holder, LISTINGS, Liveness, MIN_IDLE, Sockets, Sweep};
use overlay_packet::nat64;

use super::{Maps, Observer};
use crate::bpf::flow_table::{self, Entry};
use crate::bpf::{batch, mmap, tables};
use crate::clock;

impl Observer {
    /// [Ends](Stamp::swept) the TCP flows whose container no longer has their socket, and returns their number. A flow that has outlived a doubted
    /// reset is established again. `read` lists the sockets of a container, as [`Sweep::list`] needs them.
    ///
    /// # Errors
    /// A map cannot be read.
    pub fn sweep(&self, mut read: impl FnMut(Holder) -> Option<Sockets>) -> Result<usize> {
        let maps = self.maps();
        let idle_since = clock::since_boot().saturating_sub(MIN_IDLE).as_nanos() as i64;
        let devices = Devices::read(&maps)?;
        let (mut sweep, mut partners, mut ended) = (Sweep::default(), Partners::default(), 0);
        for round in 0..=LISTINGS {
            for_each_idle(&maps, idle_since, |entry, key, flow| {
                let liveness = devices.judge(&mut sweep, key, flow);
                if apply(entry, flow, liveness) {
                    ended += usize::from(liveness == Liveness::Gone);
                    partners.note(key, flow, liveness);
                }
            })?;
            if round == LISTINGS || !sweep.list(&mut read) {
                break;
            }
        }
        if !partners.gone.is_empty() || !partners.alive.is_empty() {
            let backends = mmap::read(tables::data(&maps.backends)?)?;
            for_each_idle(&maps, idle_since, |entry, key, flow| {
                let liveness = partners.judge(key, flow, &backends);
                ended += usize::from(apply(entry, flow, liveness) && liveness == Liveness::Gone);
            })?;
        }
        self.swept.fetch_add(ended as u64, Ordering::Relaxed);
        Ok(ended)
    }
}

fn for_each_idle(maps: &Maps, since: i64, mut visit: impl FnMut(&Entry<'_>, &FlowKey, &Flow)) -> Result<()> {
    let is_idle = |stamp: Stamp| state::is_living(stamp.state()) && stamp.seen().cast_signed() < since;
    flow_table::for_each_entry_where(&maps.flows, is_idle, |entry| {
        let (key, flow) = entry.read();
        if key.protocol == Ports::TCP {
            visit(&entry, &key, &flow);
        }
        Ok(())
    })
}

/// Returns whether the flow has changed. One that has just had a packet stays as it is.
fn apply(entry: &Entry<'_>, flow: &Flow, liveness: Liveness) -> bool {
    match liveness {
        Liveness::Gone => entry.replace(entry.stamp.swept()),
        Liveness::Alive if flow.state == state::DOUBTED => {
            entry.replace(entry.stamp.with(&Flow { state: state::ESTABLISHED, ..*flow }))
        }
        _ => false,
    }
}

fn socket(address: Address, port: u16) -> SocketAddr {
    SocketAddr::new(address.into(), port)
}

/// The source and the destination of a flow's packets.
fn ends(key: &FlowKey) -> (SocketAddr, SocketAddr) {
    (socket(key.source, key.source_port), socket(key.destination, key.destination_port))
}

/// The client of a flow of replies, and what it has asked.
fn as_asked(key: &FlowKey, flow: &Flow) -> (SocketAddr, SocketAddr) {
    let port = if flow.client_port == 0 { key.destination_port } else { flow.client_port };
    (socket(key.destination, port), socket(flow.address, flow.port))
}

/// The containers behind the host's devices.
struct Devices(BTreeMap<u32, Holder>);

impl Devices {
    fn read(maps: &Maps) -> Result<Self> {
        let mut holders = BTreeMap::new();
        batch::for_each_entry(&maps.endpoints, |device: &u32, endpoint: &LocalEndpoint| {
            let address = if endpoint.ip4.is_none() { endpoint.ip6 } else { endpoint.ip4 };
            holders.insert(*device, (Vni::new(endpoint.vni)?, address.into()));
            Ok(())
        })?;
        batch::for_each_entry(&maps.guards, |device: &u32, guard: &Guard| {
            if let Some(holder) = holders.get(&guard.endpoint).copied() {
                holders.entry(*device).or_insert(holder);
            }
            Ok(())
        })?;
        Ok(Self(holders))
    }

    /// Judges a flow that has the addresses of a container's socket.
    fn judge(&self, sweep: &mut Sweep, key: &FlowKey, flow: &Flow) -> Liveness {
        let (device, (own, other)) = match key.scope {
            scope::GUARDED if !self.0.contains_key(&key.vni) => return Liveness::Gone,
            scope::GUARDED => (key.vni, ends(key)),
            scope::REPLY => (0, ends(key)),
            scope::VIP | scope::SAME_PORT if flow.endpoint != 0 => (flow.endpoint, ends(key)),
            scope::VIP_REPLY => (flow.endpoint, as_asked(key, flow)),
            _ => return Liveness::Unknown,
        };
        let address = nat64::without_stand_in(own.ip().into()).into();
        let holder = self.0.get(&device).copied().or_else(|| Some((Vni::new(key.vni).ok()?, address)));
        let Some(holder) = holder else { return Liveness::Unknown };
        let is_server = key.scope == scope::REPLY
            || key.scope == scope::GUARDED && flow.judged & judged::DIRECTION == direction::IN;
        let client = if is_server { Client::Remote(other) } else { Client::Local(own.port()) };
        match sweep.judge(holder, client) {
            Liveness::Gone if is_server && other.is_ipv6() => {
                sweep.judge(holder, Client::Remote(socket(nat64::alias(&other.ip().into()), other.port())))
            }
            liveness => liveness,
        }
    }
}

/// What the flows of replies to clients outside tell of these clients' other flows, by hashes of the connection.
#[derive(Default)]
struct Partners {
    hasher: RandomState,
    gone: BTreeSet<u64>,
    alive: BTreeSet<u64>,
}

/// What tells a connection from a later one between the same ports.
#[derive(Hash)]
enum Mark {
    Backend(u32, IpAddr),
    ChangedPort(u16),
}

impl Partners {
    fn note(&mut self, key: &FlowKey, flow: &Flow, liveness: Liveness) {
        if key.scope != scope::REPLY {
            return;
        }
        let known = if liveness == Liveness::Gone { &mut self.gone } else { &mut self.alive };
        known.insert(self.hasher.hash_one((as_asked(key, flow), Mark::Backend(key.vni, key.source.into()))));
        if flow.client_port != 0 {
            known
                .insert(self.hasher.hash_one((as_asked(key, flow), Mark::ChangedPort(key.destination_port))));
        }
    }

    fn judge(&self, key: &FlowKey, flow: &Flow, backends: &BTreeMap<u32, Backend>) -> Liveness {
        let (from, to) = ends(key);
        let connection = match key.scope {
            scope::INGRESS if flow.port != 0 => (socket(flow.address, flow.port), to),
            scope::INGRESS | scope::SAME_PORT => (from, to),
            scope::SNAT_REPLY => (to, from),
            _ => return Liveness::Unknown,
        };
        let mark = match backends.get(&flow.backend) {
            _ if key.scope == scope::SAME_PORT => Mark::ChangedPort(flow.port),
            Some(backend) if from.is_ipv4() => Mark::Backend(backend.vni, backend.ip4.into()),
            Some(backend) => Mark::Backend(backend.vni, nat64::backend(&backend.ip4, &backend.ip6).into()),
            None => return Liveness::Unknown,
        };
        match self.hasher.hash_one((connection, mark)) {
            hash if self.alive.contains(&hash) => Liveness::Alive,
            hash if self.gone.contains(&hash) => Liveness::Gone,
            _ => Liveness::Unknown,
        }
    }
}
