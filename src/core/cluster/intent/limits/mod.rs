//! Limits on what a node may ask for. They keep a worker that was broken into from harming the others.
//!
//! The manager that takes a request checks them, and not [`super::apply`]. So they need no level, and may change in any
//! release. They refuse only what is new: what a node has already stays.
//!
//! | module | limits |
//! |---|---|
//! | `clear_text` | the public addresses in a cluster that does not encrypt |
//! | `description` | the id, the address, the name and the size of a node |
//! | `ports` | the ports that workers may publish |
//! | `quotas` | how many addresses and services a worker may have |

mod clear_text;
mod description;
mod ports;
mod quotas;
#[cfg(test)]
mod tests;

pub use clear_text::{CLEAR_TEXT_HINT, check_all_private};
pub(super) use ports::set_worker_ports;

use super::IntentError;

fn refusal(cause: impl Into<String>, hint: impl Into<String>) -> IntentError {
    IntentError::Limit { cause: cause.into(), hint: hint.into() }
}
