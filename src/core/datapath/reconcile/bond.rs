//! What a bond needs for XDP, beyond what each NIC needs. The bond gets the program, and the kernel hands it to the members.

/// The modes in which the kernel can choose a member for a packet of XDP (`bond_xdp_check`, `bond_main.c`).
const FIT_MODES: [&str; 4] = ["802.3ad", "active-backup", "balance-rr", "balance-xor"];
/// These drivers send another NIC's packet on the queue with the CPU's number, and lose it if there is no such queue.
const NEED_QUEUE_PER_CPU: [&str; 2] = ["i40e", "mlx5_core"];

/// A bond of NICs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Bond {
    /// The mode, as `ip -details link` shows it.
    pub mode: String,
    /// The `xmit_hash_policy`, likewise.
    pub hash_policy: String,
    /// All members, also those without a link.
    pub members: Vec<BondMember>,
}

/// A device in a bond.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BondMember {
    /// The device's name.
    pub device: String,
    /// The driver, if it is known.
    pub driver: Option<String>,
    /// Whether it is known to have a queue for each CPU.
    pub has_queue_per_cpu: bool,
}

impl Bond {
    /// Why XDP cannot send through this bond, whose name is `device`.
    pub(super) fn obstacle_to_xdp(&self, device: &str) -> Option<String> {
        let Self { mode, hash_policy, members } = self;
        if !FIT_MODES.contains(&mode.as_str()) {
            return Some(format!("{device} has the mode {mode}, for which Linux has no XDP"));
        }
        if matches!(mode.as_str(), "802.3ad" | "balance-xor") && hash_policy == "vlan+srcmac" {
            return Some(format!("{device} has the hash policy {hash_policy}, for which Linux has no XDP"));
        }
        if members.is_empty() {
            return Some(format!("{device} has no members"));
        }
        // With one active member, a packet leaves where it came in.
        let crosses = mode != "active-backup";
        members.iter().find_map(|BondMember { device, driver, has_queue_per_cpu }| match driver.as_deref()? {
            // It has no `ndo_xdp_xmit`. The kernel would find that out only after restarting the members before it.
            "mlx4_en" => Some(format!("the driver of {device}, mlx4_en, has no XDP in a bond")),
            driver if crosses && !has_queue_per_cpu && NEED_QUEUE_PER_CPU.contains(&driver) => Some(format!(
                "{device} needs a queue for each CPU to send the packets of other members; see `ethtool -l {device}`"
            )),
            _ => None,
        })
    }
}
