//! The programs' *notes*: counters and small tables that all CPUs share, and that need not outlast the programs. They are areas of one
//! array, because a program may use only 64 maps.

use crate::cache::Subject;
use crate::flow_table::FlowSlot;

/// Array of [`Row`]. It is not pinned.
pub const NOTES: &str = "NOTES";

/// An element of the array. The largest note is a flow in the waiting room.
pub type Row = [u64; size_of::<FlowSlot>().next_power_of_two() / 8];

/// The numbers that the agent reads or writes. Each is the first word of the row with this index.
#[derive(Clone, Copy)]
pub enum Count {
    /// How often the host's routes have changed. The agent writes it.
    RouteChanges,
    /// The events for which the ring buffer had no room.
    EventsLost,
    /// The new flows that found no slot in a full table, and stayed in its waiting room.
    FlowsRefused,
    /// Those that a newer one has displaced there, while their answer may have been on the way.
    FlowsDisplaced,
    /// The flows that were cheap to lose, and gave their slot to a new one.
    FlowsReclaimed,
    /// The idle connections that lost their SNAT port, because nearly all were taken.
    PortsReclaimed,
    /// The flows of UDP that had paused, and gave their slot to a new one.
    FlowsPaused,
    /// The id of the VLAN whose frames XDP serves, or 0 for those without a tag. The agent writes it.
    XdpVlan,
    /// The latest generation of the cache whose [`Subject`]s are in these notes. An agent of another build writes to other notes.
    NotedGeneration,
    /// A secret that the agent replaces after each change of the bans, or 0 while there is none.
    BanSalt,
    /// A time, in nanoseconds since the boot, from which all packets have been judged by the present bans. The agent writes it.
    BansHoldSince,
    /// Not 0 once a backend has been the first to send from its published UDP port.
    Outbound,
    /// When a client behind a router last completed a handshake whose reply took the direct way, in nanoseconds since the boot.
    DirectWorked,
    /// When such a client last needed the way through the ingress node.
    DirectFailed,
    /// Not 0 once the node has heard a probe of direct routing.
    Probed,
    /// The connections for which the map of openings had no room. The agent resets it.
    OpeningsLost,
}

/// The rows that are kept for them.
pub const COUNT_ROWS: u32 = 16;
/// The words of a row.
pub const ROW_WORDS: u32 = size_of::<Row>() as u32 / 8;
/// The first row of the flow table's waiting room. Between the numbers and that, each [`Subject`] has a word.
pub const FIRST_WAITING_ROW: u32 = COUNT_ROWS + Subject::COUNT / ROW_WORDS;
/// The rows of the waiting room.
pub const WAITING_ROWS: u32 = 4096;
