//! Load balancing: the choice of a backend for each new flow, and the allocation of services, backends and Maglev
//! tables in the arrays of the data path.
//!
//! All nodes must make the same choice, so [`maglev`] must not use anything that only one node knows, like slots.
//! [`slots`] and [`regions`] belong to one node. An object keeps its slot or region as long as it exists, also when the
//! agent restarts.

mod free;
mod hash;
pub mod maglev;
pub mod regions;
pub mod slots;

pub use free::FreeRanges;
pub use maglev::{MaglevBackend, MaglevBackends};
pub use regions::{MaglevTable, Region, TableAllocator};
pub use slots::{BackendSlot, Generation, ServiceSlot, Slot, SlotAllocator, id_of_port};
