//! Asks the kernel for tcx, the hook for tc programs that runs before all filters. Linux has it since 6.6, and RHEL since 9.4, whose
//! kernel calls itself 5.14.

use std::sync::LazyLock;

use anyhow::{Context as _, Result};
use aya::programs::{ProgramInfo, SchedClassifier, TcAttachType};

use super::syscall::bpf;

/// The command `BPF_PROG_QUERY` of bpf(2), the hook `BPF_TCX_INGRESS`, and the index of loopback in every namespace.
const PROG_QUERY: libc::c_long = 16;
const TCX_INGRESS: u32 = 46;
const LOOPBACK: u32 = 1;

/// Returns whether the kernel says that it does not know the hook. Any other error comes up again when the hook is used.
pub(super) fn is_missing() -> bool {
    static IS_MISSING: LazyLock<bool> = LazyLock::new(|| {
        let mut query = [0_u32; 16];
        query[..2].copy_from_slice(&[LOOPBACK, TCX_INGRESS]);
        // SAFETY: these are the command's 64 bytes, which begin with the device and the hook. Its pointers are null.
        unsafe { bpf(PROG_QUERY, &mut query) }.is_err_and(|error| error.raw_os_error() == Some(libc::EINVAL))
    });
    *IS_MISSING
}

/// Lists the programs at a device, in the order in which they run.
pub(super) fn programs(ifname: &str, direction: TcAttachType) -> Result<Vec<ProgramInfo>> {
    if is_missing() {
        return Ok(Vec::new());
    }
    let running = SchedClassifier::query_tcx(ifname, direction);
    Ok(running.with_context(|| format!("listing the programs on {ifname}"))?.1)
}
