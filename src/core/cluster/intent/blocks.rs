//! Address blocks. The managers grant a block of addresses to a node. The node then assigns these addresses to its
//! endpoints by itself, so attaching an endpoint needs no manager.
//!
//! The size of a new block doubles the node's addresses, so at most half of them are unused. While the subnet has many
//! free addresses, a node gets a larger block. When the subnet fills up or the cluster grows, blocks shrink to single
//! addresses. So a subnet can serve as many nodes as it has addresses.
//!
//! Blocks start in the middle of the subnet (in a large subnet, at its 65,536th address) and go upwards. The lower part
//! is used last, because users mostly choose low addresses by hand, and these should not be in another node's block.
//! Services' virtual addresses are in no block. They start just below the middle and go downwards.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use overlay_api::model::{Level, NodeId, Subnet};
use serde::{Deserialize, Serialize};

use crate::cluster::model::Network;

/// The largest number of addresses in a block.
const MAX_BLOCK_SIZE: u128 = 64;
/// A node gets this fraction (1/16) of its equal share of the free addresses in advance. The rest stays for nodes that
/// join later.
const ADVANCE_DIVISOR: u128 = 16;
/// At level 1, a subnet consists of this many equal blocks.
const FIRST_LEVEL_BLOCKS: u128 = 64;

/// An error about a taken address names at most this number of free ranges.
const MAX_FREE_RANGES: usize = 2;

/// The largest distance between the subnet's first address and the first block. It keeps IPv6 addresses short.
const MAX_START_OFFSET: u128 = 1 << 16;

/// Consecutive addresses of a subnet that were granted to one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Block {
    /// The node that may assign the addresses.
    pub node: NodeId,
    /// The first address.
    pub first: IpAddr,
    /// The number of addresses.
    pub count: u32,
    /// The version of the intent that granted the block. It distinguishes this grant from earlier and later grants of
    /// the same addresses.
    pub granted: u64,
}

impl Block {
    /// Whether `address` is in the block.
    pub fn contains(&self, address: IpAddr) -> bool {
        self.first.is_ipv4() == address.is_ipv4() && (self.start()..self.end()).contains(&number(address))
    }

    /// The block's addresses, in order.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> + use<> {
        let first = self.first;
        (self.start()..self.end()).map(move |value| address_like(first, value))
    }

    /// The parts of the block that contain only unused addresses, as large as possible.
    pub fn unused_parts(&self, is_used: impl Fn(IpAddr) -> bool) -> Vec<Self> {
        let addresses: Vec<(IpAddr, bool)> =
            self.addresses().map(|address| (address, is_used(address))).collect();
        let runs = addresses.chunk_by(|(_, one), (_, next)| one == next);
        let unused = runs.filter(|run| !run[0].1);
        unused.map(|run| Self { first: run[0].0, count: run.len() as u32, ..*self }).collect()
    }

    /// Whether this block is `whole` or a part of it, from the same grant.
    pub fn is_part_of(&self, whole: &Self) -> bool {
        (self.node, self.granted) == (whole.node, whole.granted)
            && self.count > 0
            && whole.contains(self.first)
            && self.end() <= whole.end()
    }

    /// Whether the managers could have granted the block in `network`: as addresses, or as a MAC address.
    pub(super) fn fits(&self, network: &Network) -> bool {
        let is_mac = matches!(self.first, IpAddr::V6(first) if first.is_unicast_link_local());
        let room =
            network.subnet_of(self.first).map(|subnet| number(subnet.net.broadcast()) - self.start() + 1);
        (1..=room.unwrap_or(is_mac.into()).min(MAX_BLOCK_SIZE)).contains(&self.count.into())
    }

    /// Whether both blocks have a common address.
    pub(super) fn overlaps(&self, other: &Self) -> bool {
        self.contains(other.first) || other.contains(self.first)
    }

    fn start(&self) -> u128 {
        number(self.first)
    }

    /// The number after the last address.
    fn end(&self) -> u128 {
        self.start() + u128::from(self.count)
    }
}

/// All blocks that were granted in one network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grants {
    /// The blocks, sorted by their first addresses. They do not overlap.
    pub blocks: Vec<Block>,
}

impl Grants {
    /// The block that contains `address`.
    pub fn block_of(&self, address: IpAddr) -> Option<&Block> {
        let after = self.blocks.partition_point(|block| block.first <= address);
        self.blocks[..after].last().filter(|block| block.contains(address))
    }

    /// The blocks that `other` lacks.
    pub fn blocks_not_in<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a Block> {
        let mut others = other.blocks.iter().peekable();
        self.blocks.iter().filter(move |block| {
            while others.next_if(|other| other.first < block.first).is_some() {}
            others.peek() != Some(block)
        })
    }

    /// Picks an address of `subnet` that `node` can assign to an endpoint: it is in a block of the node and not in
    /// `used`.
    ///
    /// The search starts at a random position. Otherwise an address would often be assigned again right after it was
    /// freed, while other nodes still know it as the address of the previous endpoint.
    pub fn pick(
        &self,
        node: NodeId,
        subnet: &Subnet,
        used: impl IntoIterator<Item = IpAddr>,
        random: [u8; 16],
    ) -> Option<IpAddr> {
        let own: Vec<&Block> = self
            .blocks
            .iter()
            .filter(|block| block.node == node && subnet.net.contains(&block.first))
            .collect();
        let total: u128 = own.iter().map(|block| u128::from(block.count)).sum();
        let start = u128::from_be_bytes(random).checked_rem(total)?;
        let mut is_used = Vec::from_iter(own.iter().map(|block| vec![false; block.count as usize]));
        for address in used {
            let at = own.partition_point(|block| block.first <= address).saturating_sub(1);
            if own[at].contains(address) {
                is_used[at][(number(address) - own[at].start()) as usize] = true;
            }
        }
        let addresses = || own.iter().flat_map(|block| block.addresses()).zip(is_used.iter().flatten());
        let free = |(address, is_used): (IpAddr, &bool)| {
            (!is_used && subnet.is_endpoint(address)).then_some(address)
        };
        // `start` is less than the number of the node's addresses, which always fits a usize.
        let start = usize::try_from(start).ok()?;
        addresses().skip(start).chain(addresses().take(start)).find_map(free)
    }

    /// Grants `node` a new block in `subnet` that contains none of `vips`. It has at most `size` addresses.
    /// `granted` is the new version of the intent. Returns `None` if the subnet has no free address.
    pub(super) fn grant(
        &mut self,
        node: NodeId,
        mut size: u128,
        subnet: &Subnet,
        vips: &BTreeSet<IpAddr>,
        granted: u64,
    ) -> Option<Block> {
        let start = loop {
            if let Some(start) = self.find_free(subnet, vips, size) {
                break start;
            }
            if size == 1 {
                return None;
            }
            size /= 2;
        };
        let first = address_like(subnet.net.network(), start);
        Some(self.insert(Block { node, first, count: u32::try_from(size).ok()?, granted }))
    }

    /// The size of the node's next block, if the subnet has room for it. It is a power of two, because blocks are
    /// aligned. `nodes` is the number of nodes in the cluster.
    pub(super) fn next_size(&self, level: Level, node: NodeId, nodes: usize, subnet: &Subnet) -> u128 {
        if level == Level::FIRST {
            return (size_of(&subnet.net) / FIRST_LEVEL_BLOCKS).clamp(1, MAX_BLOCK_SIZE);
        }
        let own = self.blocks.iter().filter(|block| block.node == node && subnet.net.contains(&block.first));
        let granted: u128 = own.map(|block| u128::from(block.count)).sum();
        let advance = self.count_ungranted(subnet) / (ADVANCE_DIVISOR * nodes.max(1) as u128);
        1 << granted.max(advance).clamp(1, MAX_BLOCK_SIZE).ilog2()
    }

    /// The number of addresses of `subnet` that are in no block.
    pub(super) fn count_ungranted(&self, subnet: &Subnet) -> u128 {
        let blocks = self.blocks.iter().filter(|block| subnet.net.contains(&block.first));
        size_of(&subnet.net).saturating_sub(blocks.map(|block| u128::from(block.count)).sum())
    }

    /// The largest ranges of `subnet` that are in no block and in which an endpoint can have every address. Each is a
    /// pair of the first and the last address; the pairs are sorted.
    pub(super) fn free_ranges(&self, subnet: &Subnet, vips: &BTreeSet<IpAddr>) -> Vec<(IpAddr, IpAddr)> {
        let (start, _, end) = bounds(subnet);
        let blocks = self.blocks.iter().filter(|block| subnet.net.contains(&block.first));
        let reserved = vips.iter().copied().filter(|vip| subnet.net.contains(vip));
        let reserved = reserved.chain([subnet.net.network(), subnet.net.broadcast(), subnet.gateway]);
        let mut taken: Vec<(u128, u128)> = blocks
            .map(|block| (block.start(), block.end()))
            .chain(reserved.map(|address| (number(address), number(address) + 1)))
            .chain([(end, end)])
            .collect();
        taken.sort_unstable();
        let mut free = Vec::new();
        let mut from = start;
        for (first, end) in taken {
            if from < first {
                free.push((from, first - 1));
            }
            from = from.max(end);
        }
        free.sort_by_key(|(first, last)| std::cmp::Reverse(last - first));
        free.truncate(MAX_FREE_RANGES);
        free.sort_unstable();
        let like = subnet.gateway;
        free.into_iter().map(|(first, last)| (address_like(like, first), address_like(like, last))).collect()
    }

    /// Takes a block, or a part of one, back from its node. The rest of the block stays granted. Returns whether the
    /// block existed.
    pub(super) fn release(&mut self, part: &Block) -> bool {
        let Some(whole) = self.block_of(part.first).copied().filter(|whole| part.is_part_of(whole)) else {
            return false;
        };
        self.blocks.retain(|block| *block != whole);
        for (start, end) in [(whole.start(), part.start()), (part.end(), whole.end())] {
            if start < end {
                let first = address_like(whole.first, start);
                self.insert(Block { first, count: (end - start) as u32, ..whole });
            }
        }
        true
    }

    /// Grants `node` a block that contains only `address`. The caller must have checked that no block contains it.
    /// `granted` is the new version of the intent.
    pub(super) fn grant_single(&mut self, node: NodeId, address: IpAddr, granted: u64) -> Block {
        self.insert(Block { node, first: address, count: 1, granted })
    }

    /// Adds a block of an earlier epoch, unless one of its addresses is granted. Returns whether it was added.
    pub(super) fn put_back(&mut self, block: Block) -> bool {
        let is_free = self.overlapping(block.first, address_like(block.first, block.end() - 1)).is_none();
        if is_free {
            self.insert(block);
        }
        is_free
    }

    /// Finds a free virtual address in `subnet`: an address that is in no block and not in `vips`. The search goes
    /// downwards from the start of the first block, and then from the subnet's end. It continues `after` an earlier result.
    pub(super) fn free_vip(
        &self,
        subnet: &Subnet,
        vips: &BTreeSet<IpAddr>,
        after: Option<IpAddr>,
    ) -> Option<IpAddr> {
        let (start, first_block, end) = bounds(subnet);
        let (lower, upper) = match after.map(number) {
            None => (first_block, end),
            Some(after) if after < first_block => (after, end),
            Some(after) => (start, after),
        };
        self.find_vip_downwards(subnet, vips, start, lower)
            .or_else(|| self.find_vip_downwards(subnet, vips, first_block, upper))
    }

    fn find_vip_downwards(
        &self,
        subnet: &Subnet,
        vips: &BTreeSet<IpAddr>,
        from: u128,
        to: u128,
    ) -> Option<IpAddr> {
        let mut candidate = to;
        while candidate > from {
            candidate -= 1;
            let address = address_like(subnet.net.network(), candidate);
            if let Some(block) = self.block_of(address) {
                candidate = block.start();
            } else if subnet.is_endpoint(address) && !vips.contains(&address) {
                return Some(address);
            }
        }
        None
    }

    fn insert(&mut self, block: Block) -> Block {
        let at = self.blocks.partition_point(|other| other.first < block.first);
        self.blocks.insert(at, block);
        block
    }

    /// Finds `size` free and aligned addresses, and returns the first. The search goes upwards from where the first
    /// block starts, and then from the subnet's start.
    fn find_free(&self, subnet: &Subnet, vips: &BTreeSet<IpAddr>, size: u128) -> Option<u128> {
        let (start, first_block, end) = bounds(subnet);
        self.find_free_between(subnet, vips, size, first_block, end)
            .or_else(|| self.find_free_between(subnet, vips, size, start, first_block))
    }

    fn find_free_between(
        &self,
        subnet: &Subnet,
        vips: &BTreeSet<IpAddr>,
        size: u128,
        from: u128,
        to: u128,
    ) -> Option<u128> {
        let mut candidate = from;
        // The search jumps over taken ranges, because an IPv6 subnet can have 2^64 addresses, but has few blocks.
        while candidate + size <= to {
            let address = address_like(subnet.net.network(), candidate);
            let last = address_like(subnet.net.network(), candidate + size - 1);
            let block = self.overlapping(address, last).map(Block::end);
            let vip = vips.range(address..=last).next_back().map(|vip| number(*vip) + 1);
            if let Some(taken) = block.max(vip) {
                candidate = taken.next_multiple_of(size);
            } else if (candidate..candidate + size)
                .any(|value| subnet.is_endpoint(address_like(address, value)))
            {
                return Some(candidate);
            } else {
                candidate += size;
            }
        }
        None
    }

    /// The last block that overlaps the range from `first` to `last`.
    fn overlapping(&self, first: IpAddr, last: IpAddr) -> Option<&Block> {
        let after = self.blocks.partition_point(|block| block.first <= last);
        self.blocks[..after]
            .last()
            .filter(|block| block.first.is_ipv4() == first.is_ipv4() && block.end() > number(first))
    }
}

/// The subnet's first address, the address where its first block starts, and the number after its last address.
fn bounds(subnet: &Subnet) -> (u128, u128, u128) {
    let start = number(subnet.net.network());
    let size = size_of(&subnet.net);
    (start, start + (size / 2).min(MAX_START_OFFSET), start + size)
}

/// The number of addresses in `net`. It fits a `u128`, because a subnet's prefix has at least one bit.
fn size_of(net: &IpNet) -> u128 {
    1 << (net.max_prefix_len() - net.prefix_len())
}

/// The address as an integer.
fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => u128::from(address.to_bits()),
        IpAddr::V6(address) => address.to_bits(),
    }
}

/// Converts an integer to an address of the same family as `like`. An IPv4 value always fits 32 bits, because blocks
/// are inside subnets.
fn address_like(like: IpAddr, value: u128) -> IpAddr {
    match like {
        IpAddr::V4(_) => Ipv4Addr::from_bits(value as u32).into(),
        IpAddr::V6(_) => Ipv6Addr::from_bits(value).into(),
    }
}
