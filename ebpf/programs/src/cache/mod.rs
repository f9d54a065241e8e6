//! The cache of finished headers. Most packets belong to a connection about which everything is decided. So each CPU keeps what the
//! slow path has made of a packet, and does the same to the next ones without asking the tables.
//!
//! The cache knows nothing of services and policies, and must never change what becomes of a packet. An entry holds while
//!
//! - the generation stays, which the agent raises after each write to a map;
//! - the flows on its [trail](crate::state::flow_table::trail()) stay;
//! - the present quarter of a second lasts. The slow path then renews the flows.
//!
//! It has the packet's own headers. The functions of the slow path add outer headers and next hops to each packet.
//!
//! | module | does |
//! |---|---|
//! | `find` | finds a packet's entry, or begins a draft |
//! | `keep` | makes an entry of the draft, where the slow path asks for that |
//! | `follow` | does what an entry says |

mod find;
mod follow;
mod keep;

use aya_ebpf::macros::map;
use aya_ebpf::maps::PerCpuArray;
use overlay_abi::cache::CacheEntry;

pub use self::find::{has_received, has_sent};
pub use self::follow::{deliver, send};
pub use self::keep::{keep_for_endpoint, keep_for_outside, keep_for_peer};

/// The agent sets the size.
#[map]
static CACHE: PerCpuArray<CacheEntry> = PerCpuArray::with_max_entries(1, 0);

#[inline(always)]
fn entry(index: u32) -> Option<&'static mut CacheEntry> {
    // SAFETY: no other program runs on this CPU until this one ends.
    CACHE.get_ptr_mut(index).map(|entry| unsafe { &mut *entry })
}
