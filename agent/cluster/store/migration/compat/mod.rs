//! The readers of formats that no agent writes any more. They serve the data of 0.1.0's build 3b8f79e.

pub mod format1;
