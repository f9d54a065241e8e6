//! Reaches other hosts with the system's `ssh`, and so with the user's own keys and settings. Users' text never becomes an
//! option of `ssh`, nor code for the host's shell.

mod failure;
mod session;

pub(crate) use overlay_core::config::Destination;

pub(crate) use self::failure::{Failure, Messages, is_refusal, refusal_hint};
pub(crate) use self::session::{Session, private_socket, read_marked_line};
