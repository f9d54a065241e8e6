//! A BPF program of other software, ahead of Overlay's.

use anyhow::{Context as _, Result};
use aya::programs::tc::TcAttachOptions;
use aya::programs::{LinkOrder, Program, SchedClassifier, TcAttachType, XdpMode};
use aya::{Ebpf, EbpfLoader};

use crate::netns::Netns;
use crate::underlay::PROGRAMS;

/// It is detached when it is dropped.
pub struct ForeignProgram {
    _loaded: Ebpf,
}

impl ForeignProgram {
    /// Attaches a program of `tests/harness/switch` for the packets that arrive at a device.
    ///
    /// # Errors
    /// There is no such program or device, or the kernel has no tcx.
    pub fn attach(netns: &Netns, device: &str, name: &str) -> Result<Self> {
        let mut loaded = EbpfLoader::new().load(PROGRAMS)?;
        match loaded.program_mut(name).with_context(|| format!("there is no program {name}"))? {
            Program::Xdp(program) => {
                program.load()?;
                netns.run(|| Ok(program.attach(device, XdpMode::Skb).map(drop)?))?;
            }
            other => {
                let program: &mut SchedClassifier = other.try_into()?;
                program.load()?;
                netns.run(|| {
                    let first = TcAttachOptions::TcxOrder(LinkOrder::first());
                    Ok(program.attach_with_options(device, TcAttachType::Ingress, first).map(drop)?)
                })?;
            }
        }
        Ok(Self { _loaded: loaded })
    }
}
