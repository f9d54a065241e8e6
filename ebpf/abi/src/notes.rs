//! The programs' *notes*: counters and small tables that all CPUs share, and that need not outlast the programs. They are areas of one
//! array, because a program may use only 64 maps.

/// Array of [`Row`]. It is not pinned.
pub const NOTES: &str = "NOTES";

/// An element of the array.
pub type Row = [u64; 16];

/// The numbers that the agent reads or writes. Each is the first word of the row with this index.
#[derive(Clone, Copy)]
pub enum Count {
    /// How often the host's routes have changed. The agent writes it.
    RouteChanges,
    /// The events for which the ring buffer had no room.
    EventsLost,
    /// The new flows that found no slot in a full table.
    FlowsRefused,
}

/// The rows that are kept for them.
pub const COUNT_ROWS: u32 = 16;
