//! Counts what XDP sends, and what of it the kernel loses. No return code tells: a device takes packets only after the program's end.
//! So the kernel's tracepoints are asked, which see the XDP programs of the whole host. Events follow on the same CPU, and those
//! before which this program has sent nothing belong to others.

use aya_ebpf::macros::map;
use aya_ebpf::maps::PerCpuArray;
use aya_ebpf::programs::RawTracePointContext;
use overlay_abi::XdpSent;

#[map]
static XDP_SENT: PerCpuArray<XdpSent> = PerCpuArray::with_max_entries(1, 0);

/// # Safety
/// Every call returns the same memory, so no earlier result may be used afterwards.
#[inline(always)]
unsafe fn counts<'a>() -> Option<&'a mut XdpSent> {
    // SAFETY: only programs on this CPU use the element, one after the other.
    XDP_SENT.get_ptr_mut(0).map(|counts| unsafe { &mut *counts })
}

/// Counts a packet that the program is about to send.
#[inline(always)]
pub fn count() {
    // SAFETY: nothing that holds an earlier result calls this function.
    if let Some(counts) = unsafe { counts() } {
        counts.packets += 1;
    }
}

/// `xdp_exception` and `xdp_redirect_err`: a device did not take one packet.
#[inline(always)]
pub fn one_was_lost() {
    // SAFETY: nothing that holds an earlier result calls this function.
    if let Some(counts) = unsafe { counts() }.filter(|counts| counts.packets != counts.settled) {
        counts.settled += 1;
        counts.lost += 1;
    }
}

/// `xdp_devmap_xmit`: a device got all redirected packets since the last such event, and refused some of them.
#[inline(always)]
pub fn batch_was_sent(event: &RawTracePointContext) {
    const REFUSED: usize = 3;
    // SAFETY: nothing that holds an earlier result calls this function.
    if let Some(counts) = unsafe { counts() }.filter(|counts| counts.packets != counts.settled) {
        counts.settled = counts.packets;
        counts.lost += u64::from(event.arg::<u32>(REFUSED));
    }
}
