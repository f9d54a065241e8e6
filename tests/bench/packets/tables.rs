//! Loads the data path's programs together with those that time them, and fills their tables as an agent does.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context as _, Result};
use aya::maps::{Array, HashMap};
use aya::programs::{ProgramError, SchedClassifier, TestRunOptions, TestRunResult, Xdp};
use aya::{Ebpf, EbpfLoader, Pod, TestRun as _};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::time::ClockId;
use overlay_abi::flow_table::{FlowTable, buckets_for, entries_for};
use overlay_abi::services::{
    Backend, MaglevElement, Port, SLOTS_PER_ELEMENT, Service, Table, node_flag, port_index, service_flag,
};
use overlay_abi::{Address, Idle, Node, VtepKey, map, program};

/// The object with the programs. `build.rs` builds it.
static PROGRAMS: &[u8] = aya::include_bytes_aligned!(concat!(env!("OUT_DIR"), "/overlay-programs"));

pub(super) const FIRST_PORT: u16 = 20_000;
pub(super) const UNPUBLISHED_PORT: u16 = 9;

pub(super) const XDP_PASS: u32 = 2;
pub(super) const XDP_REDIRECT: u32 = 4;

const MARK: u32 = 0x6f76;
const DATA_PORT: u16 = 4789;
const VTEP: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const HOST_IP: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 1);
/// The index of the loopback device, from which packets of a test run seem to come.
const IFINDEX: u32 = 1;
/// The sizes of Maglev tables for few and for many backends.
const MAGLEV_SIZES: [u32; 2] = [251, 65_521];

/// The number of entries in the tables.
#[derive(Clone, Copy)]
pub(super) struct TableSize {
    pub(super) services: u32,
    /// The number of backends of each service. Each backend is on another peer.
    pub(super) backends: u32,
    /// The number of flows for which there is room.
    pub(super) flows: u32,
}

/// The type of a client's packet.
#[derive(Clone, Copy)]
pub(super) enum PacketType {
    Udp,
    /// A TCP SYN, which opens a connection.
    Syn,
    /// A later TCP packet.
    Ack,
}

pub(super) struct LoadedPrograms {
    ebpf: Ebpf,
    peers: Vec<Ipv4Addr>,
}

impl LoadedPrograms {
    pub(super) fn new(size: TableSize) -> Result<Self> {
        let pins = bpffs()?;
        let mut loader = EbpfLoader::new();
        loader.default_map_pin_directory(pins);
        loader.map_max_entries(map::FLOW_ENTRIES, entries_for(size.flows));
        loader.map_max_entries(map::FLOW_BUCKETS, buckets_for(size.flows));
        let mut ebpf = loader.load(PROGRAMS)?;
        for (name, program) in ebpf.programs_mut() {
            let name = name.to_owned();
            match program {
                aya::programs::Program::Xdp(xdp) => xdp.load().with_context(|| name)?,
                aya::programs::Program::SchedClassifier(tc) if name == program::TC_GUARD => tc.load()?,
                _ => {}
            }
        }
        let peers = (0..size.backends).map(|n| Ipv4Addr::from(0x0a09_0001 + n)).collect();
        let mut loaded = Self { ebpf, peers };
        loaded.fill(size)?;
        Ok(loaded)
    }

    /// Sets which packets the program gets, in the order of `Turns` in the BPF program: the number of flows, the next
    /// flow, the first port, and the number of ports.
    pub(super) fn set_packet_sequence(&mut self, sequence: [u32; 4]) -> Result<()> {
        self.set("TURNS", 0, sequence)
    }

    /// Runs a program `times` times. Returns its last verdict and the time per run in nanoseconds.
    pub(super) fn run(&mut self, name: &str, packet_type: PacketType, times: u32) -> Result<(u32, f64)> {
        self.learn_next_hops()?;
        let packet = packet(packet_type);
        let program =
            self.ebpf.program_mut(name).with_context(|| format!("the object has no program {name}"))?;
        let xdp: &mut Xdp = program.try_into()?;
        // The kernel's own figure has only whole nanoseconds.
        let start = cpu_time()?;
        let result = test_run(&packet, times, |options| xdp.test_run(options))?;
        Ok((result.return_value, (cpu_time()? - start).as_secs_f64() * 1e9 / f64::from(times)))
    }

    /// Makes the data path learn the next hops. First, XDP asks for them; then the guard learns them from outgoing
    /// packets.
    fn learn_next_hops(&mut self) -> Result<()> {
        let packet = packet(PacketType::Ack);
        let xdp: &mut Xdp = self.ebpf.program_mut("measured_underlay").context("no program")?.try_into()?;
        test_run(&packet, 2, |options| xdp.test_run(options))?;
        let guard: &mut SchedClassifier =
            self.ebpf.program_mut(program::TC_GUARD).context("no program")?.try_into()?;
        let mut context = [0; 192];
        context[8..12].copy_from_slice(&MARK.to_ne_bytes());
        // The part of the packet that the guard reads: UDP to the data port.
        let mut vxlan = [0; 20];
        vxlan[2..4].copy_from_slice(&DATA_PORT.to_be_bytes());
        for peer in &self.peers {
            let packet = ipv4(VTEP, *peer, 17, &vxlan);
            test_run(&packet, 1, |options| {
                guard.test_run(TestRunOptions { ctx_in: Some(&context), ..options })
            })?;
        }
        Ok(())
    }

    fn fill(&mut self, size: TableSize) -> Result<()> {
        let idle = Idle { syn: 60, established: 432_000, fin: 120, rst: 10, single: 30, stream: 120 };
        let node = Node {
            underlay_ifindex: IFINDEX,
            mark: MARK,
            vtep: Address::v4(VTEP.octets()),
            data_port: DATA_PORT,
            flags: node_flag::MESH,
            idle,
            ..Node::default()
        };
        self.set(map::NODE, 0, node)?;
        self.set(map::FLOW_TABLE, 0, FlowTable::new(size.flows, rand::random()))?;
        let mut addresses: HashMap<_, VtepKey, u32> =
            HashMap::try_from(self.ebpf.map_mut(map::HOST_ADDRESSES).context("no map")?)?;
        addresses.insert(VtepKey { address: Address::v4(HOST_IP.octets()) }, 0, 0)?;
        let table_size = if size.backends > 10 { MAGLEV_SIZES[1] } else { MAGLEV_SIZES[0] };
        for service in 0..size.services {
            let table = Table { digest: 1, offset: service * table_size, size: table_size };
            let entry = Service {
                tables: [table; 4],
                flags: service_flag::PRESENT | service_flag::NEVER_SNAT,
                ..Service::default()
            };
            self.set(map::SERVICES, service + 1, entry)?;
            let port = Port { service: service + 1, target: 80, flags: 0 };
            for udp in [false, true] {
                self.set(map::PORTS, port_index(udp, FIRST_PORT + service as u16), port)?;
            }
            self.add_backends(service, size.backends)?;
        }
        let slot_at = |index: u32| {
            let service = index / table_size;
            (service * size.backends + index % table_size % size.backends + 1) as u16
        };
        for element in 0..(size.services * table_size).div_ceil(SLOTS_PER_ELEMENT) {
            let slots: MaglevElement =
                std::array::from_fn(|n| slot_at(element * SLOTS_PER_ELEMENT + n as u32));
            self.set(map::MAGLEV, element, slots)?;
        }
        Ok(())
    }

    fn add_backends(&mut self, service: u32, backends: u32) -> Result<()> {
        for n in 0..backends {
            let entry = Backend {
                generation: 1,
                service: service + 1,
                vni: 100,
                vtep: Address::v4(self.peers[n as usize].octets()),
                ip4: Address::v4([10, 1, 0, 2]),
                mac: [2, 0, 0, 0, 0, 9],
                mtu: 1450,
                ..Backend::default()
            };
            self.set(map::BACKENDS, service * backends + n + 1, entry)?;
        }
        Ok(())
    }

    fn set<V: Pod>(&mut self, name: &str, index: u32, value: V) -> Result<()> {
        let map = self.ebpf.map_mut(name).with_context(|| format!("the object has no map {name}"))?;
        Array::try_from(map)?.set(index, value, 0).with_context(|| format!("writing to {name}"))
    }
}

fn cpu_time() -> Result<Duration> {
    Ok(ClockId::CLOCK_THREAD_CPUTIME_ID.now()?.into())
}

fn test_run(
    packet: &[u8],
    times: u32,
    run: impl FnOnce(TestRunOptions<'_>) -> Result<TestRunResult, ProgramError>,
) -> Result<TestRunResult> {
    let mut out = [0; 256];
    let (data_in, data_out) = (Some(packet), Some(&mut out[..]));
    Ok(run(TestRunOptions { data_in, data_out, repeat: times, ..TestRunOptions::default() })?)
}

/// Mounts a new bpffs that only this thread sees, so that it has no objects of earlier runs.
fn bpffs() -> Result<&'static str> {
    const MOUNT_POINT: &str = "/mnt";
    unshare(CloneFlags::CLONE_NEWNS).context("the bench needs root")?;
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)?;
    mount(Some("bpf"), MOUNT_POINT, Some("bpf"), MsFlags::empty(), None::<&str>)?;
    Ok(MOUNT_POINT)
}

/// A frame of 60 bytes from a client to the host.
fn packet(packet_type: PacketType) -> Vec<u8> {
    let (protocol, flags) = match packet_type {
        PacketType::Udp => (17, 0),
        PacketType::Syn => (6, 0x02),
        PacketType::Ack => (6, 0x10),
    };
    let mut header = [0; 26];
    header[..4].copy_from_slice(&[0x80, 0, (FIRST_PORT >> 8) as u8, FIRST_PORT as u8]);
    header[12..14].copy_from_slice(&[0x50, flags]);
    if matches!(packet_type, PacketType::Udp) {
        header[4..8].copy_from_slice(&[0, 26, 0, 0]);
    }
    ipv4(Ipv4Addr::new(198, 18, 0, 7), HOST_IP, protocol, &header)
}

fn ipv4(from: Ipv4Addr, to: Ipv4Addr, protocol: u8, payload: &[u8]) -> Vec<u8> {
    let length = (20 + payload.len()) as u16;
    let mut packet = vec![2, 0, 0, 0, 0, 1, 2, 0, 0, 0, 0, 2, 8, 0, 0x45, 0];
    packet.extend(length.to_be_bytes());
    packet.extend([0, 0, 0x40, 0, 64, protocol, 0, 0]);
    packet.extend(from.octets());
    packet.extend(to.octets());
    packet.extend(payload);
    packet
}
