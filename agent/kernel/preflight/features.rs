//! Asks the kernel for the features that the BPF programs need. Its version does not tell: RHEL 9 has the number 5.14, and the BPF
//! of a much later Linux.

use aya::programs::ProgramType;
use aya::sys::{BpfHelper, is_helper_supported};
use overlay_api::text::Hinted;

/// The newest functions that the programs call, each with the release of Linux that brought it.
const HELPERS: [(ProgramType, BpfHelper, &str); 5] = [
    (ProgramType::SchedClassifier, BpfHelper::BPF_FUNC_redirect_neigh, "bpf_redirect_neigh (5.10)"),
    (ProgramType::SchedClassifier, BpfHelper::BPF_FUNC_redirect_peer, "bpf_redirect_peer (5.10)"),
    (ProgramType::SchedClassifier, BpfHelper::BPF_FUNC_ktime_get_coarse_ns, "bpf_ktime_get_coarse_ns (5.11)"),
    (ProgramType::SchedClassifier, BpfHelper::BPF_FUNC_loop, "bpf_loop (5.17)"),
    (ProgramType::Xdp, BpfHelper::BPF_FUNC_xdp_get_buff_len, "bpf_xdp_get_buff_len (5.18)"),
];

/// A member of `struct bpf_tunnel_key`, as it stands among the names in BTF. Without it, the kernel loads the programs, and then
/// refuses each packet that they pass to the VXLAN device.
const TUNNEL_SOURCE: (&[u8], &str) = (b"\0local_ipv4\0", "a source address in bpf_tunnel_key (5.19)");

/// Names the missing features. `btf` is the kernel's type information, if it has any.
pub(super) fn check(btf: Option<&[u8]>) -> Option<Hinted> {
    // A probe fails without privileges, which is reported otherwise.
    missing(|program, helper| is_helper_supported(program, helper).unwrap_or(true), btf)
}

fn missing(has_helper: impl Fn(ProgramType, BpfHelper) -> bool, btf: Option<&[u8]>) -> Option<Hinted> {
    let helpers = HELPERS.into_iter().filter(|(program, helper, _)| !has_helper(*program, *helper));
    let member = btf.filter(|btf| !contains(btf, TUNNEL_SOURCE.0)).map(|_| TUNNEL_SOURCE.1);
    let missing: Vec<&str> = helpers.map(|(.., name)| name).chain(member).collect();
    (!missing.is_empty()).then(|| {
        Hinted::new(
            format!("the kernel's BPF lacks {}", missing.join(", ")),
            "use Linux 6.1 or later, or a kernel to which its distribution has added these features",
        )
    })
}

/// BTF has some megabytes, and each start of an agent searches them.
fn contains(bytes: &[u8], part: &[u8]) -> bool {
    // SAFETY: both pointers come with the lengths of their slices.
    !unsafe { libc::memmem(bytes.as_ptr().cast(), bytes.len(), part.as_ptr().cast(), part.len()) }.is_null()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_missing_features_are_named() {
        assert_eq!(missing(|_, _| true, Some(b"\0remote_ipv4\0local_ipv4\0")), None);
        assert_eq!(missing(|_, _| true, None), None);
        let problem =
            missing(|_, helper| helper != BpfHelper::BPF_FUNC_loop, Some(b"\0remote_ipv4\0")).unwrap();
        assert_eq!(
            problem.cause,
            "the kernel's BPF lacks bpf_loop (5.17), a source address in bpf_tunnel_key (5.19)"
        );
    }
}
