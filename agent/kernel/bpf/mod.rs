//! The data path: this module loads the BPF programs, attaches and pins them, and reads and writes their maps.
//! Everything is pinned on a bpffs, so traffic continues while no agent runs, and the next agent continues with the
//! pinned state.
//!
//! The core decides what the maps should hold and where programs should be attached; this module carries it out. It
//! works in the network namespace of the calling thread.

mod batch;
mod bpffs;
mod cache;
mod echo;
mod encode;
mod events;
mod filters;
mod flow_table;
mod growth;
mod handover;
mod links;
mod mmap;
mod named;
mod next_hops;
mod notes;
mod object;
mod observer;
mod openings;
mod order;
mod pins;
mod pod;
mod sizes;
mod stages;
mod syscall;
mod tables;
mod tcx;
mod xdp;
mod xdp_sent;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, Result};
use aya::maps::{MapData, MapInfo, PerCpuArray};
use aya::programs::{ProgramInfo, SchedClassifier, Xdp};
use overlay_abi::policies::map::NAMED;
use overlay_abi::{ABI_VERSION, DropReason, map, program};
use overlay_core::datapath::reconcile::tables::{
    PolicyAction, PolicyTables, Program, ServiceAction, ServiceTables, TableAction, Tables,
};
use overlay_core::services::lb::{BackendSlot, Region};

pub use bpffs::{ensure_bpffs, remove};
use cache::{Object, Reach};
pub use echo::{EchoClient, Probes};
pub use events::{Injector, PacketEvents, PacketKinds, Reported, Steering};
use handover::Handover;
pub use handover::set_aside_other_size;
pub use named::NamedAddresses;
pub use next_hops::NextHops;
use object::{RUN_BY_AGENT, load_apart};
pub use observer::{CacheLookups, MapUsage, Observer, Shortages};
pub use openings::{Opening, OpeningPeer, Openings};
pub use order::foreign_programs;
pub use sizes::{flow_table_sizes, next_flow_table_size};
use xdp_sent::XdpSent;

/// All programs of the object.
const ALL_PROGRAMS: [Program; 13] = [
    Program::TcEndpoint,
    Program::TcUnderlay,
    Program::TcOverlay,
    Program::TcGuard,
    Program::TcHost,
    Program::TcClient,
    Program::TcEthernet,
    Program::TcGateway,
    Program::XdpEntry,
    Program::XdpUnderlay,
    Program::TcVpnGuard,
    Program::TcBridgeOut,
    Program::TcBridgeIn,
];

/// The programs that only nodes with published ports, with policies, or with a tunnel or a VPN need.
const ON_DEMAND: [Program; 6] = [
    Program::TcClient,
    Program::TcEthernet,
    Program::XdpEntry,
    Program::XdpUnderlay,
    Program::TcBridgeOut,
    Program::TcBridgeIn,
];

/// Returns the name that a program has in the object, in `bpftool` and in the names of pins.
pub const fn program_name(program: Program) -> &'static str {
    match program {
        Program::TcEndpoint => program::TC_ENDPOINT,
        Program::TcUnderlay => program::TC_UNDERLAY,
        Program::TcOverlay => program::TC_OVERLAY,
        Program::TcGuard => program::TC_GUARD,
        Program::TcVpnGuard => program::TC_VPN_GUARD,
        Program::TcHost => program::TC_HOST,
        Program::TcClient => program::TC_CLIENT,
        Program::TcEthernet => program::TC_ETHERNET,
        Program::TcGateway => program::TC_GATEWAY,
        Program::TcBridgeOut => program::TC_BRIDGE_OUT,
        Program::TcBridgeIn => program::TC_BRIDGE_IN,
        Program::XdpEntry => program::XDP_ENTRY,
        Program::XdpUnderlay => program::XDP_UNDERLAY,
    }
}

/// The programs and their maps. When this value is dropped, attached programs stay in the kernel, and the kernel frees
/// the others.
pub struct DataPath {
    ebpf: Object,
    xdp_sent: XdpSent,
    handover: Handover,
    observer: Arc<Observer>,
    dir: PathBuf,
    link_pins: PathBuf,
}

impl DataPath {
    /// Opens the data path with its maps, which are pinned below `dir`. Maps that are already pinned there are used with their
    /// content. If there is none, the flow table gets room for `flows`. No program is loaded, but those that an earlier agent
    /// has loaded are taken over if they are the same.
    ///
    /// # Errors
    /// `dir` is not on a bpffs (see [`ensure_bpffs`]), or the kernel refuses a map.
    pub fn open(dir: &Path, flows: u32) -> Result<Self> {
        let map_pins = bpffs::map_pins(dir, ABI_VERSION);
        let link_pins = dir.join(bpffs::LINKS);
        for path in [&map_pins, &link_pins] {
            fs::create_dir_all(path).with_context(|| format!("creating {}", path.display()))?;
        }
        let ebpf = Object::new(object::open(&bpffs::Staging::new(dir)?, &map_pins, &sizes::first(flows)?)?)?;
        ebpf.use_cache(true);
        flow_table::admit_new_flows(&map_pins, true)?;
        echo::forget_former_peers(&ebpf)?;
        let handover = Handover::prepare(dir, &ebpf)?;
        let observer = Arc::new(Observer::of(&ebpf)?);
        let xdp_sent = XdpSent::of(&ebpf)?;
        Ok(Self { ebpf, xdp_sent, handover, observer, dir: dir.to_owned(), link_pins })
    }

    /// Loads all programs. The kernel verifies them, which takes half a second of CPU time.
    ///
    /// # Errors
    /// The kernel refuses a program.
    pub fn load(mut self) -> Result<Self> {
        ALL_PROGRAMS.into_iter().try_for_each(|program| self.load_program(program))?;
        load_apart(&mut self.ebpf.change(), &self.dir, &RUN_BY_AGENT)?;
        Ok(self)
    }

    /// Loads the programs that every node needs, and those that will replace an earlier agent's. The others are loaded when they
    /// are first attached.
    ///
    /// # Errors
    /// The kernel refuses a program.
    pub fn load_needed(mut self) -> Result<Self> {
        let always = ALL_PROGRAMS.into_iter().filter(|program| !ON_DEMAND.contains(program));
        let running = self.links()?.into_iter().map(|(program, _)| program);
        always.chain(running).try_for_each(|program| self.load_program(program))?;
        if self.needs_handover() {
            load_apart(&mut self.ebpf.change(), &self.dir, &[program::CARRY_FLOW])?;
        }
        Ok(self)
    }

    /// Loads one program and its stages, unless they are already loaded.
    ///
    /// # Errors
    /// The kernel refuses the program.
    pub fn load_program(&mut self, program: Program) -> Result<()> {
        self.load_stages(program)?;
        self.ebpf.load(program_name(program))
    }

    /// Reads all tables, except those of services.
    ///
    /// # Errors
    /// A map cannot be read, or holds a value that no agent of this version writes.
    pub fn observe(&self) -> Result<Tables> {
        Ok(Tables { node: tables::node_entry(&self.ebpf)?, ..Tables::read(self)? })
    }

    /// Writes or removes one entry. Removing an entry that does not exist succeeds.
    ///
    /// # Errors
    /// The kernel refuses, for example because a map is full at its full size.
    pub fn apply(&mut self, action: &TableAction) -> Result<()> {
        self.within(Reach::from_table_action(action), |maps| action.write(maps))
            .with_context(|| format!("applying {action:?}"))
    }

    /// Reads the tables of services, without the content of the Maglev tables.
    ///
    /// # Errors
    /// As for [`DataPath::observe`].
    pub fn observe_services(&self) -> Result<ServiceTables> {
        Ok(ServiceTables { lookups: tables::lookups(&self.ebpf)?, ..ServiceTables::read(self)? })
    }

    /// Writes or removes one entry of the service tables, or writes a Maglev table. Removing an entry that does not
    /// exist succeeds.
    ///
    /// # Errors
    /// As for [`DataPath::apply`].
    pub fn apply_service(&mut self, action: &ServiceAction) -> Result<()> {
        self.within(Reach::from_service_action(action, &self.ebpf), |maps| action.write(maps))
    }

    /// Reads the tables of policies.
    ///
    /// # Errors
    /// As for [`DataPath::observe`].
    pub fn observe_policies(&self) -> Result<PolicyTables> {
        Ok(PolicyTables { is_on: tables::guards_are_on(&self.ebpf)?, ..PolicyTables::read(self)? })
    }

    /// Takes one step on the tables of policies.
    ///
    /// # Errors
    /// As for [`DataPath::apply`].
    pub fn apply_policy(&mut self, action: &PolicyAction) -> Result<()> {
        let reach = Reach::from_policy_action(action, &mut self.ebpf);
        self.within(reach, |maps| action.write(maps))
    }

    /// Returns a handle to the addresses that containers have got from DNS.
    ///
    /// # Errors
    /// The map cannot be opened.
    pub fn named_addresses(&self) -> Result<NamedAddresses> {
        NamedAddresses::of(tables::duplicate(&self.ebpf, NAMED)?)
    }

    /// Returns whether a region of the Maglev tables has these entries.
    ///
    /// # Errors
    /// The map cannot be read.
    pub fn holds_table(&self, region: Region, entries: &[BackendSlot]) -> Result<bool> {
        tables::holds_table(&self.ebpf, region, entries)
    }

    /// Returns the observer, which reads flows and counters at the same time as this value is used.
    pub fn observer(&self) -> Arc<Observer> {
        Arc::clone(&self.observer)
    }

    /// Creates a client that sends echo requests to peers' data ports.
    ///
    /// # Errors
    /// The kernel refuses a packet socket.
    pub fn echo_client(&self) -> Result<EchoClient> {
        EchoClient::of(&self.ebpf)
    }

    /// Returns a handle to what the programs report about single packets. There may be only one.
    ///
    /// # Errors
    /// A map cannot be opened, or the kernel refuses the program that sends probes.
    pub fn packet_events(&mut self) -> Result<PacketEvents> {
        self.ebpf.load(program::SEND_PROBE)?;
        PacketEvents::of(&self.ebpf)
    }

    /// Returns a way to let frames arrive on the underlay device.
    ///
    /// # Errors
    /// The kernel refuses the program that does it.
    pub fn injector(&mut self) -> Result<Injector> {
        self.ebpf.load(program::SEND_PROBE)?;
        Injector::of(&self.ebpf)
    }

    /// Returns a handle to the next hops that the programs have learned.
    ///
    /// # Errors
    /// The map cannot be opened.
    pub fn next_hops(&self) -> Result<NextHops> {
        NextHops::of(&self.ebpf)
    }

    /// Returns the number of dropped packets by reason since the maps were created, summed over all CPUs.
    ///
    /// # Errors
    /// The map cannot be read.
    pub fn drops(&self) -> Result<BTreeMap<DropReason, u64>> {
        let counters: PerCpuArray<_, u64> = PerCpuArray::try_from(tables::map(&self.ebpf, map::DROPS)?)?;
        let mut drops = BTreeMap::new();
        for reason in DropReason::ALL {
            let count = counters.get(&(*reason as u32), 0)?.iter().sum();
            if count > 0 {
                drops.insert(*reason, count);
            }
        }
        Ok(drops)
    }

    /// Returns why XDP should not be used any more: most packets that it has sent since the last call were lost. `None` if they were
    /// not, or if the kernel does not tell.
    ///
    /// # Errors
    /// The map cannot be read.
    pub fn xdp_losses(&mut self) -> Result<Option<String>> {
        self.xdp_sent.losses(&self.ebpf)
    }

    /// Mounts the bpffs again if it is gone, pins the maps again whose pin is missing or leads to another map, and returns their
    /// names.
    ///
    /// # Errors
    /// The kernel refuses a pin.
    pub fn repair_pins(&mut self) -> Result<Vec<String>> {
        ensure_bpffs(&self.dir)?;
        let map_pins = bpffs::map_pins(&self.dir, ABI_VERSION);
        for path in [&map_pins, &self.link_pins] {
            fs::create_dir_all(path).with_context(|| format!("creating {}", path.display()))?;
        }
        let mut repaired = Vec::new();
        for name in map::ALL {
            let path = map_pins.join(name);
            let map = tables::map(&self.ebpf, name)?;
            let pinned = MapInfo::from_pin(&path).map(|info| info.id()).ok();
            if pinned == Some(tables::id(map)?) {
                continue;
            }
            if pinned.is_some() {
                fs::remove_file(&path).with_context(|| format!("removing {}", path.display()))?;
            }
            map.pin(&path).with_context(|| format!("pinning {}", path.display()))?;
            repaired.push(name.to_owned());
        }
        for array in &self.ebpf.filled {
            repaired.extend(self.pin_stages(array)?.then(|| (*array).to_owned()));
        }
        Ok(repaired)
    }

    /// Removes the pinned maps of other ABI versions, and returns the names of their directories. Call it only when no
    /// attached program uses those maps.
    ///
    /// # Errors
    /// The directories cannot be listed or removed.
    pub fn remove_other_versions(&mut self) -> Result<Vec<String>> {
        self.handover = Handover::default();
        self.release_former_stages()?;
        bpffs::remove_other_versions(&self.dir)
    }

    /// Returns the kernel's information about a loaded program.
    ///
    /// # Errors
    /// The program is not loaded, or the kernel does not answer.
    pub fn info(&self, program: Program) -> Result<ProgramInfo> {
        let name = program_name(program);
        let program =
            self.ebpf.program(name).with_context(|| format!("the BPF object has no program {name}"))?;
        Ok(program.info()?)
    }

    /// Returns the same about all loaded programs, with the stages.
    pub fn infos(&self) -> Vec<ProgramInfo> {
        self.ebpf.programs().filter_map(|(_, program)| program.info().ok()).collect()
    }

    /// Returns a loaded tc program, for tests that run it with their own packets.
    ///
    /// # Errors
    /// The object does not contain the program.
    pub fn classifier(&mut self, program: Program) -> Result<&mut SchedClassifier> {
        Ok(self.ebpf.program_mut(program_name(program))?.try_into()?)
    }

    /// Returns a loaded XDP program, for tests that run it with their own packets.
    ///
    /// # Errors
    /// The object does not contain the program.
    pub fn xdp(&mut self, program: Program) -> Result<&mut Xdp> {
        Ok(self.ebpf.program_mut(program_name(program))?.try_into()?)
    }

    fn map_data(&self, name: &str) -> Result<&MapData> {
        tables::data(tables::map(&self.ebpf, name)?)
    }
}
