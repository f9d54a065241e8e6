//! What the kernel knows and hears about the largest packets that a path carries.

pub mod path_mtus;
pub mod pings;
pub mod too_big;
