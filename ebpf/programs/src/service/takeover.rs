//! Follows a floating address to its new holder while this node's agent is away. The holder's agent sends the notice.

use aya_ebpf::bindings::BPF_F_NO_PREALLOC;
use aya_ebpf::helpers::bpf_map_lookup_elem;
use aya_ebpf::macros::map;
use aya_ebpf::maps::lpm_trie::{Key, LpmTrie};
use aya_ebpf::programs::TcContext;
use overlay_abi::floating::map::CANDIDATES_SIZE;
use overlay_abi::floating::{Candidate, CandidateKey, Takeover};
use overlay_abi::{Address, DropReason};

use super::{egress_ip, floating};
use crate::packet::skb::{self, Outcome, Verdict};

#[map]
static CANDIDATES: LpmTrie<CandidateKey, Candidate> =
    LpmTrie::with_max_entries(CANDIDATES_SIZE, BPF_F_NO_PREALLOC);

/// Handles a frame from a peer that has no IP packet.
#[inline(always)]
pub fn receive(ctx: &TcContext, peer: &Address) -> Outcome {
    follow(ctx, peer).map(|()| Verdict::Consumed)
}

/// Only a node that may hold the address is believed, and only if its claim is not older than the one that is known here.
#[inline(never)]
fn follow(ctx: &TcContext, peer: &Address) -> Result<(), DropReason> {
    let notice = Takeover::read(&skb::load(ctx, 0)?).ok_or(DropReason::NotIp)?;
    let key = CandidateKey { egress_ip: notice.egress_ip, vtep: peer.copy_by_words() };
    let key = Key::new(CandidateKey::BITS, key);
    // SAFETY: the map and the key are valid. aya's trie gives no entry that may be written.
    let found =
        unsafe { bpf_map_lookup_elem((&raw const CANDIDATES).cast_mut().cast(), (&raw const key).cast()) };
    // SAFETY: the map is not preallocated, so the entry stays whole until the program ends.
    let candidate = unsafe { found.cast::<Candidate>().as_mut() }.ok_or(DropReason::NoExit)?;
    if notice.term >= candidate.term {
        candidate.term = notice.term;
        egress_ip::set_holder(notice.egress_ip, peer);
        floating::set_holder(&candidate.ip4, peer);
        floating::set_holder(&candidate.ip6, peer);
    }
    Ok(())
}
