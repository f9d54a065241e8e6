//! Asks for the drivers of network cards, and for their features (linux/ethtool.h).

use std::ffi::{CStr, c_char};
use std::os::fd::AsRawFd as _;

use overlay_api::Offload;
use socket2::{Domain, Socket, Type};

nix::ioctl_readwrite_bad!(
    /// Runs a command of ethtool.
    ethtool,
    libc::SIOCETHTOOL,
    libc::ifreq
);

/// The numbers of the commands: to describe the driver, to count and to list a set of names, and to read the features, the queues
/// and the private flags.
const GET_DRIVER: u32 = 0x03;
const COUNT_NAMES: u32 = 0x37;
const GET_NAMES: u32 = 0x1b;
const GET_FEATURES: u32 = 0x3a;
const GET_CHANNELS: u32 = 0x3c;
const GET_PRIVATE_FLAGS: u32 = 0x27;

/// The sets with the names of the private flags and of the features. Their bits differ between kernels.
const PRIVATE_FLAG_NAMES: u32 = 2;
const FEATURE_NAMES: u32 = 4;
/// The room for a name.
const NAME: usize = 32;
/// The length of `struct ethtool_drvinfo` after the command. It begins with the driver's name.
const DRIVER_INFO: usize = 192;
/// The length of `struct ethtool_get_features_block`, which has four words about 32 features.
const BLOCK: usize = 16;
/// The length of `struct ethtool_channels` after the command. It ends with the number of combined queues.
const CHANNELS: usize = 32;

/// Returns the name of a device's driver, as `ethtool -i` shows it. `None` if the kernel does not tell.
pub(super) fn driver(device: &str) -> Option<String> {
    // SAFETY: the kernel writes one `struct ethtool_drvinfo`.
    let info = unsafe { ask(device, &[GET_DRIVER], DRIVER_INFO) }?;
    name(&info[..NAME]).map(str::to_owned)
}

/// Returns whether a device has a combined queue for the number of each CPU. `None` if the kernel does not tell.
pub(super) fn has_queue_per_cpu(device: &str) -> Option<bool> {
    // SAFETY: the kernel writes one `struct ethtool_channels`.
    let queues = u32::from_ne_bytes(*unsafe { ask(device, &[GET_CHANNELS], CHANNELS) }?.last_chunk()?);
    Some(aya::util::online_cpus().ok()?.iter().all(|cpu| *cpu < queues))
}

/// Returns the states of a device's features, which have these names in `ethtool -k`.
pub(super) fn offloads<const N: usize>(device: &str, features: [&str; N]) -> [Offload; N] {
    let Some((names, blocks)) = read_features(device) else { return [Offload::Unknown; N] };
    let state = |feature: &str| {
        let bit = names.chunks(NAME).position(|bytes| name(bytes) == Some(feature))?;
        let (words, _) = blocks.chunks(BLOCK).nth(bit / 32)?.as_chunks::<4>();
        let [can_change, _requested, is_active, _] = words else { return None };
        let has = |word: &[u8; 4]| u32::from_ne_bytes(*word) >> (bit % 32) & 1 == 1;
        Some(match (has(is_active), has(can_change)) {
            (true, _) => Offload::On,
            (false, true) => Offload::Off,
            (false, false) => Offload::Unavailable,
        })
    };
    features.map(|feature| state(feature).unwrap_or(Offload::Unknown))
}

/// Returns the state of a flag of `ethtool --show-priv-flags`. `None` if the driver has no such flag.
pub(super) fn private_flag(device: &str, flag: &str) -> Option<bool> {
    let bit =
        read_names(device, PRIVATE_FLAG_NAMES)?.chunks(NAME).position(|bytes| name(bytes) == Some(flag))?;
    // SAFETY: the kernel writes one `struct ethtool_value`.
    let flags = u32::from_ne_bytes(*unsafe { ask(device, &[GET_PRIVATE_FLAGS], 4) }?.first_chunk()?);
    Some(flags.checked_shr(bit.try_into().ok()?)? & 1 == 1)
}

/// The names of all features, and the blocks with their states.
fn read_features(device: &str) -> Option<(Vec<u8>, Vec<u8>)> {
    let names = read_names(device, FEATURE_NAMES)?;
    let blocks = u32::try_from(names.len() / NAME).ok()?.div_ceil(32);
    // SAFETY: the kernel writes at most as many blocks as the request says.
    Some((names, unsafe { ask(device, &[GET_FEATURES, blocks], blocks as usize * BLOCK) }?))
}

/// Returns the names of a set. `None` if the set is empty.
fn read_names(device: &str, set: u32) -> Option<Vec<u8>> {
    let mask = (1_u64 << set).to_ne_bytes();
    let request =
        [COUNT_NAMES, 0, u32::from_ne_bytes(*mask.first_chunk()?), u32::from_ne_bytes(*mask.last_chunk()?)];
    // SAFETY: the kernel writes at most one number for each set in the mask.
    let count = u32::from_ne_bytes(*unsafe { ask(device, &request, 4) }?.first_chunk()?);
    if count == 0 {
        return None;
    }
    // SAFETY: the number of features is a constant of the kernel. The private flags fit into 32 bits, also if another device has
    // taken the name since they were counted.
    let mut names = unsafe { ask(device, &[GET_NAMES, set, count], count.max(32) as usize * NAME) }?;
    names.truncate(count as usize * NAME);
    Some(names)
}

fn name(bytes: &[u8]) -> Option<&str> {
    CStr::from_bytes_until_nul(bytes).ok()?.to_str().ok()
}

/// Runs the command that these words describe, and returns the `room` bytes behind them.
///
/// # Safety
/// The kernel must write no further than that.
unsafe fn ask(device: &str, words: &[u32], room: usize) -> Option<Vec<u8>> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, None).ok()?;
    let mut bytes = Vec::from_iter(words.iter().flat_map(|word| word.to_ne_bytes()));
    bytes.resize(size_of_val(words) + room, 0);
    // SAFETY: all zero is a valid request.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    if device.len() >= request.ifr_name.len() {
        return None;
    }
    for (to, from) in request.ifr_name.iter_mut().zip(device.bytes()) {
        // It is signed on x86-64, and unsigned on arm64.
        *to = c_char::from_ne_bytes([from]);
    }
    request.ifr_ifru.ifru_data = bytes.as_mut_ptr().cast();
    // SAFETY: the request names a device, and the caller vouches for the size of the memory that it points to.
    unsafe { ethtool(socket.as_raw_fd(), &raw mut request) }.ok()?;
    Some(bytes.split_off(size_of_val(words)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{in_own_netns, ip};

    #[test]
    #[ignore = "needs root"]
    fn the_driver_and_its_features_are_known_if_the_device_exists() {
        in_own_netns(async || {
            ip("link add v1 type veth peer name v2");
            assert_eq!(driver("v1").as_deref(), Some("veth"));
            assert_eq!(driver("v3"), None);
            assert_eq!(["v1", "v3"].map(has_queue_per_cpu), [Some(false), None]);
            assert_eq!(["v1", "v3"].map(|device| private_flag(device, "rx_striding_rq")), [None; 2]);
            let features = ["tx-tcp-segmentation", "rx-gro", "rx-lro", "no-such-feature"];
            let expected = [Offload::On, Offload::Off, Offload::Unavailable, Offload::Unknown];
            assert_eq!(offloads("v1", features), expected);
            assert_eq!(offloads("v3", features), [Offload::Unknown; 4]);
        });
    }
}
