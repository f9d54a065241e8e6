//! The typed labels of nodes.

mod map;

pub use map::{Labelled, TypedMap};
