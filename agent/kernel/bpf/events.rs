//! Tells the programs which packets to report, and reads their reports.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use aya::Ebpf;
use aya::maps::{Array, Map, MapData, RingBuf};
use aya::programs::{SchedClassifier, TestRun as _, TestRunOptions};
use overlay_abi::events::map::{EVENTS, EVENTS_SIZE, WATCH};
use overlay_abi::events::{self as abi, PacketSummary, Watch, kind, origin};
use overlay_abi::notes::Count;
use overlay_abi::{Address, DropReason, HOST_MAC, program, vni_of_gateway};
use overlay_core::datapath::moves::Introduction;
use overlay_core::diagnosis::events::{Fate, Headers, Origin, PacketEvent};
use overlay_core::services::lb::{BackendSlot, Slot as _};

use super::notes::Notes;
use super::{pod, tables};
use crate::{clock, keepalive};

/// How long the programs report after they were last asked to, in seconds.
const LEASE: u32 = 10;

const _: () = assert!(abi::FIRST_PROBE_PORT == overlay_core::diagnosis::trace::FIRST_PROBE_PORT);

/// Kinds of packets that the programs can report.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PacketKinds {
    /// Dropped packets.
    pub drops: bool,
    /// The first packets of flows.
    pub flows: bool,
    /// Packets from and to the ports of probes.
    pub probes: bool,
}

/// The port of a probe for a published port, and the backend that must get it.
pub type Steering = (u16, BackendSlot);

/// An event, and the kinds that it is of.
#[derive(Debug, Clone)]
pub struct Reported {
    /// Those of its kinds that were asked for.
    pub kinds: PacketKinds,
    /// The event.
    pub event: PacketEvent,
}

/// The reports of this agent's programs.
pub struct PacketEvents {
    watch: Array<MapData, Watch>,
    ring: RingBuf<MapData>,
    notes: Notes,
    /// The lost events that [`PacketEvents::take_lost`] has returned.
    lost_before: u64,
    injector: Injector,
}

/// Lets the agent's frames arrive as a client's do.
pub struct Injector(SchedClassifier);

impl Injector {
    pub(super) fn of(ebpf: &Ebpf) -> Result<Self> {
        let info = ebpf.program(program::SEND_PROBE).context("the BPF object lacks a program")?.info()?;
        Ok(Self(SchedClassifier::from_program_info(info, program::SEND_PROBE.into())?))
    }

    /// Lets this node's data path take over a client's connection.
    ///
    /// # Errors
    /// The node has no underlay device, or it is down.
    pub fn introduce(&self, client: &Introduction) -> Result<()> {
        self.receive(&keepalive::introduction(client), None)
    }

    fn receive(&self, frame: &[u8], device: Option<u32>) -> Result<()> {
        // The tenth word of `__sk_buff` is `ingress_ifindex`.
        let metadata = [&[0; 36][..], &device.unwrap_or(0).to_ne_bytes()].concat();
        let options =
            TestRunOptions { data_in: Some(frame), ctx_in: Some(&metadata), ..TestRunOptions::default() };
        ensure!(self.0.test_run(options)?.return_value == 1, "the client's device is missing or down");
        Ok(())
    }
}

impl PacketEvents {
    pub(super) fn of(ebpf: &Ebpf) -> Result<Self> {
        let data = |name| tables::duplicate(ebpf, name);
        let mut events = Self {
            watch: Map::Array(data(WATCH)?).try_into()?,
            ring: Map::RingBuf(data(EVENTS)?).try_into()?,
            notes: Notes::of(ebpf)?,
            lost_before: 0,
            injector: Injector::of(ebpf)?,
        };
        // Programs that were taken over may have reported to an earlier agent.
        events.take();
        events.take_lost()?;
        Ok(events)
    }

    /// Makes the programs report these packets and no others, for the next ten seconds.
    ///
    /// # Errors
    /// The map cannot be written.
    pub fn ask_for(
        &mut self,
        PacketKinds { drops, flows, probes }: PacketKinds,
        steering: Option<Steering>,
    ) -> Result<()> {
        let bit = |is_set, bit| if is_set { bit } else { 0 };
        let kinds = bit(drops, kind::DROP) | bit(flows, kind::FLOW) | bit(probes, kind::PROBE);
        let until = u32::try_from(clock::since_boot().as_secs())? + LEASE;
        let (steered_port, slot) = steering.map_or((0, 0), |(port, slot)| (port, slot.get()));
        let watch = Watch { kinds, until, steered_port, steered_to: slot.try_into()? };
        self.watch.set(0, watch, 0).context("telling the BPF programs what to report")
    }

    /// Takes the reports that wait, but no more than the ring buffer holds: a flood refills it as fast as it is read.
    pub fn take(&mut self) -> Vec<Reported> {
        let next = || {
            let bytes = self.ring.next()?;
            let mut event = abi::PacketEvent::default();
            pod::bytes_mut(&mut event).copy_from_slice(bytes.get(..size_of::<abi::PacketEvent>())?);
            Some(decode(&event))
        };
        std::iter::from_fn(next).take(EVENTS_SIZE as usize / size_of::<abi::PacketEvent>()).collect()
    }

    /// Returns the number of reports that were lost since the last call.
    ///
    /// # Errors
    /// The map cannot be read.
    pub fn take_lost(&mut self) -> Result<u64> {
        let lost = self.notes.read(Count::EventsLost)?;
        Ok(lost - std::mem::replace(&mut self.lost_before, lost))
    }

    /// Lets an Ethernet frame arrive on the device with this index, or on the underlay device.
    ///
    /// # Errors
    /// The node has no such device, or it is down.
    pub fn receive(&self, frame: &[u8], device: Option<u32>) -> Result<()> {
        self.injector.receive(frame, device)
    }
}

fn decode(event: &abi::PacketEvent) -> Reported {
    let arrived = headers(&event.arrived);
    let mut left = headers(&event.left);
    // A packet from outside gets its network only now.
    left.vni = left.vni.or(arrived.vni).or(vni_of_gateway(left.source_mac));
    let fate = match DropReason::ALL.iter().find(|reason| **reason as u32 == event.reason) {
        Some(reason) => {
            Fate::Dropped { reason: reason.name().to_owned(), meaning: reason.meaning().to_owned() }
        }
        None if event.is_sent == 0 => Fate::Passed,
        None if left.destination_mac == HOST_MAC => Fate::ToHost(left),
        None => Fate::Sent(left),
    };
    let origin = match event.origin {
        origin::ENDPOINT => Origin::Endpoint,
        origin::DEVICE => Origin::Device,
        origin::TUNNEL => Origin::Tunnel,
        _ => Origin::Host,
    };
    let is = |kind| event.kinds & kind != 0;
    Reported {
        kinds: PacketKinds { drops: is(kind::DROP), flows: is(kind::FLOW), probes: is(kind::PROBE) },
        event: PacketEvent { at: Duration::from_nanos(event.time), origin, arrived, fate },
    }
}

fn headers(packet: &PacketSummary) -> Headers {
    let ip = |address: Address| IpAddr::from(Ipv6Addr::from(address.0)).to_canonical();
    Headers {
        source: SocketAddr::new(ip(packet.source), packet.source_port),
        destination: SocketAddr::new(ip(packet.destination), packet.destination_port),
        protocol: packet.protocol,
        flags: packet.flags,
        source_mac: packet.source_mac,
        destination_mac: packet.destination_mac,
        vni: (packet.vni != 0).then_some(packet.vni),
        peer: (!packet.peer.is_none()).then(|| ip(packet.peer)),
    }
}
