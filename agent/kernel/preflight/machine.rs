//! Checks the kernel's features and this process's privileges.

use std::fs;
use std::path::Path;

use overlay_api::text::Hinted;

use super::features;

const BTF: &str = "/sys/kernel/btf/vmlinux";

/// The capabilities that the agent needs: for network devices, for entering namespaces, and for BPF. Each has the bits
/// of the capabilities that are sufficient (capabilities(7)).
const CAPABILITIES: [(&str, u64); 3] =
    [("CAP_NET_ADMIN", 1 << 12), ("CAP_SYS_ADMIN", 1 << 21), ("CAP_BPF", 1 << 39 | 1 << 21)];

/// Runs all checks but the one for VXLAN, which needs netlink.
pub(super) fn check() -> Vec<Hinted> {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    [
        check_capabilities(&read("/proc/thread-self/status")),
        features::check(fs::read(BTF).ok().as_deref()),
        check_btf(Path::new(BTF)),
        check_bpffs(&read("/proc/filesystems")),
        check_preemption(&read("/proc/sys/kernel/version")),
    ]
    .into_iter()
    .flatten()
    .collect()
}

pub(super) fn vxlan_missing() -> Hinted {
    Hinted::new(
        "the kernel does not support VXLAN",
        "load the module vxlan (`modprobe vxlan`), or use a kernel with CONFIG_VXLAN",
    )
}

fn check_capabilities(status: &str) -> Option<Hinted> {
    let effective = status.lines().find_map(|line| line.strip_prefix("CapEff:"))?;
    let effective = u64::from_str_radix(effective.trim(), 16).ok()?;
    let lacking: Vec<&str> = CAPABILITIES
        .into_iter()
        .filter(|(_, sufficient)| effective & sufficient == 0)
        .map(|(name, _)| name)
        .collect();
    if lacking.is_empty() {
        return None;
    }
    Some(Hinted::new(
        format!("overlayd lacks {}", lacking.join(", ")),
        "run it as root, or in a container with --privileged --network host --pid host",
    ))
}

fn check_btf(path: &Path) -> Option<Hinted> {
    (!path.exists()).then(|| {
        Hinted::new(
            format!("the kernel has no BTF type information: {} does not exist", path.display()),
            "mount sysfs at /sys, or use a kernel with CONFIG_DEBUG_INFO_BTF",
        )
    })
}

fn check_bpffs(filesystems: &str) -> Option<Hinted> {
    let known = filesystems.lines().any(|line| line.split_whitespace().last() == Some("bpf"));
    (!known).then(|| {
        Hinted::new(
            "the kernel does not support the BPF file system",
            "use a kernel with CONFIG_BPF_SYSCALL; `bpf` must be listed in /proc/filesystems",
        )
    })
}

/// The programs keep a packet's data in memory of their CPU. With `PREEMPT_RT`, the program of another packet may interrupt them.
fn check_preemption(version: &str) -> Option<Hinted> {
    version.split_whitespace().any(|word| word == "PREEMPT_RT").then(|| {
        Hinted::new(
            "this is a real-time kernel (PREEMPT_RT), on which the data path would mix packets up",
            "boot a kernel without PREEMPT_RT; `uname -v` shows it",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cause(problem: Option<Hinted>) -> String {
        problem.map(|problem| problem.cause).unwrap_or_default()
    }

    #[test]
    fn missing_capabilities_are_named() {
        let of = |capabilities: &str| {
            cause(check_capabilities(&format!("Name:\toverlayd\nCapEff:\t{capabilities}\n")))
        };
        assert_eq!(of("000001ffffffffff"), "");
        assert_eq!(of("0000000000201000"), "");
        assert_eq!(of("0000000000000000"), "overlayd lacks CAP_NET_ADMIN, CAP_SYS_ADMIN, CAP_BPF");
        assert_eq!(of("0000008000200000"), "overlayd lacks CAP_NET_ADMIN");
    }

    #[test]
    fn a_real_time_kernel_is_refused() {
        assert!(check_preemption("#1 SMP PREEMPT_RT Debian 6.1.76-1 (2024-02-01)\n").is_some());
        assert!(check_preemption("#1 SMP PREEMPT_DYNAMIC Debian 6.1.76-1 (2024-02-01)\n").is_none());
    }

    #[test]
    fn missing_kernel_features_are_reported() {
        assert!(cause(check_btf(Path::new("/no/such/file"))).contains("/no/such/file"));
        assert_eq!(cause(check_bpffs("nodev\tsysfs\nnodev\tbpf\n\text4\n")), "");
        assert_eq!(
            cause(check_bpffs("nodev\tsysfs\nnodev\tbpffs\n")),
            "the kernel does not support the BPF file system"
        );
    }
}
