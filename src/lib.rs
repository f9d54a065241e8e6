//! The library for programs that talk to Overlay's agent. Begin with [`api`], which has an example.
//!
//! [`api`] is the package `overlay-api`, and a client that depends on that package alone compiles faster.
#![forbid(unsafe_code)]

#[doc(inline)]
pub use overlay_api as api;
pub use overlay_api::{hex, model};

/// The error that a user sees.
pub mod error {
    pub use overlay_api::{ApiError, ErrorCode};
}
