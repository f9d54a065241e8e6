//! The parts of nftables that the agent's table uses, and that a kernel may be built without. One missing part makes the kernel
//! refuse the whole table.

use overlay_api::text::Hinted;

/// A part of nftables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Feature {
    /// The kernel's option for it.
    pub(super) option: &'static str,
    /// A rule that needs it, and otherwise only the needed features that are listed before it.
    rule: &'static str,
}

/// Limits the open connections of an endpoint.
pub(super) const CONNECTION_COUNT: Feature =
    Feature { option: "CONFIG_NFT_CONNLIMIT", rule: "ct count over 1 drop" };
/// Limits its new connections.
pub(super) const RATE: Feature =
    Feature { option: "CONFIG_NFT_LIMIT", rule: "limit rate over 1/second drop" };
/// Keeps the connections that leave from a published port apart from the others.
pub(super) const ZONES: Feature =
    Feature { option: "CONFIG_NF_CONNTRACK_ZONES", rule: "ct original zone set 1" };
/// Checks the device on which a machine behind the default route enters an exposed network.
pub(super) const REVERSE_PATH: Feature =
    Feature { option: "CONFIG_NFT_FIB_INET", rule: "fib saddr type local drop" };

const NEEDED: [Feature; 3] = [
    Feature { option: "CONFIG_NFT_NAT", rule: "accept" },
    Feature { option: "CONFIG_NFT_CT", rule: "ct state invalid drop" },
    Feature { option: "CONFIG_NFT_MASQ", rule: "masquerade" },
];

/// Returns the optional features that the kernel lacks. `accepts` tries a script without applying it.
///
/// # Errors
/// The kernel lacks a needed one.
pub(super) fn missing(accepts: impl Fn(&str) -> bool) -> Result<Vec<Feature>, Hinted> {
    if !accepts("table inet overlay_probe") {
        // The error of nft itself says more.
        return Ok(Vec::new());
    }
    let lacks = |Feature { rule, .. }: &Feature| {
        !accepts(&format!(
            "table inet overlay_probe {{ chain c {{ type nat hook postrouting priority 0; {rule}; }}; }}"
        ))
    };
    match NEEDED.iter().find(|feature| lacks(feature)) {
        Some(Feature { option, .. }) => Err(Hinted::new(
            format!("the kernel lacks {option}, without which containers cannot reach the outside"),
            "install the kernel's modules for nftables, or reboot if the kernel was upgraded",
        )),
        None => Ok([CONNECTION_COUNT, RATE, ZONES, REVERSE_PATH].into_iter().filter(lacks).collect()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::firewall::nft;
    use crate::testing::in_own_netns;

    #[test]
    #[ignore = "needs root"]
    fn an_optional_feature_is_left_out_and_a_needed_one_is_named() {
        in_own_netns(async || {
            let without = |word| missing(|script| !script.contains(word) && nft::accepts(script));
            assert_eq!(without("nothing"), Ok(vec![]));
            assert_eq!(without("ct count"), Ok(vec![CONNECTION_COUNT]));
            assert!(without("masquerade").unwrap_err().cause.contains("CONFIG_NFT_MASQ"));
        });
    }
}
