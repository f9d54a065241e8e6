//! Finds out whether a device loses what XDP sends. Some do if they have fewer queues than the host has CPUs, and no counter shows
//! it.

use anyhow::{Context as _, Result};
use aya::Ebpf;
use aya::maps::PerCpuArray;
use aya::programs::RawTracePoint;
use overlay_abi::{self as abi, map, program};
use tracing::warn;

use super::tables;

/// The tracepoints, and the program for each.
const TRACEPOINTS: [(&str, &str); 3] = [
    ("xdp_exception", program::XDP_PACKET_LOST),
    ("xdp_redirect_err", program::XDP_PACKET_LOST),
    ("xdp_devmap_xmit", program::XDP_BATCH_SENT),
];

/// So many packets show whether sending works.
const SAMPLE: u64 = 32;

/// What the last look at the counters has shown.
pub(super) struct XdpSent {
    is_watched: bool,
    /// Packets that were sent, and those that were lost.
    seen: (u64, u64),
}

impl XdpSent {
    pub(super) fn of(ebpf: &Ebpf) -> Result<Self> {
        Ok(Self { is_watched: false, seen: counts(ebpf)? })
    }

    /// The tracepoints' programs have gone with their object.
    pub(super) const fn forget_tracepoints(&mut self) {
        self.is_watched = false;
    }

    /// Starts to count losses. Without that, the node works too, so an error is only logged.
    pub(super) fn watch(&mut self, ebpf: &mut Ebpf) {
        if self.is_watched {
            return;
        }
        self.is_watched = true;
        for (tracepoint, program) in TRACEPOINTS {
            if let Err(error) = attach(ebpf, program, tracepoint) {
                let error = format!("{error:#}");
                warn!(tracepoint, error, "cannot find out whether XDP loses packets");
            }
        }
    }

    /// See [`super::DataPath::xdp_losses`].
    pub(super) fn losses(&mut self, ebpf: &Ebpf) -> Result<Option<String>> {
        let now = counts(ebpf)?;
        let (sent, lost) = (now.0 - self.seen.0, now.1 - self.seen.1);
        if sent < SAMPLE {
            return Ok(None);
        }
        self.seen = now;
        Ok((lost > sent / 2).then(|| format!("lost {lost} of the last {sent} packets that XDP sent")))
    }
}

fn counts(ebpf: &Ebpf) -> Result<(u64, u64)> {
    let counts: PerCpuArray<_, abi::XdpSent> = PerCpuArray::try_from(tables::map(ebpf, map::XDP_SENT)?)?;
    let counts = counts.get(&0, 0).context("reading the BPF map XDP_SENT")?;
    Ok(counts.iter().fold((0, 0), |(sent, lost), cpu| (sent + cpu.packets, lost + cpu.lost)))
}

fn attach(ebpf: &mut Ebpf, program: &str, tracepoint: &str) -> Result<()> {
    let program = ebpf.program_mut(program).context("the BPF object lacks the program")?;
    let program: &mut RawTracePoint = program.try_into()?;
    if program.fd().is_err() {
        program.load()?;
    }
    program.attach(tracepoint)?;
    Ok(())
}
