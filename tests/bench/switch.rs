//! Attaches the switch between the machines, see `floor/switch.rs`.

use anyhow::Result;
use aya::{Ebpf, EbpfLoader};
use nix::net::if_::if_nametoindex;
use overlay_harness::Netns;

use crate::floor_programs;

/// Makes a bridge's ports forward frames directly between these machines. Each machine is given with its port.
pub(crate) fn attach(bridge: &Netns, machines: [(&str, &Netns); 3]) -> Result<Ebpf> {
    let (mut macs, mut devices) = ([[0u8; 6]; 3], [0; 3]);
    for (index, (port, machine)) in machines.into_iter().enumerate() {
        macs[index] = floor_programs::underlay_mac(machine)?;
        devices[index] = bridge.run(|| Ok(if_nametoindex(port)?))?;
    }
    let mut ebpf = EbpfLoader::new()
        .override_global("MACS", &macs, true)
        .override_global("DEVICES", &devices, true)
        .load(floor_programs::PROGRAMS)?;
    bridge.run(|| floor_programs::attach_xdp(&mut ebpf, "switch", &machines.map(|(port, _)| port)))?;
    Ok(ebpf)
}
