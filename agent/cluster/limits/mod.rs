//! Limits on what a peer can cost this node before it has proved who it is. Anybody who reaches one of the node's ports
//! can open connections, cause log lines and guess join tokens; here each of these is bounded. Who is let in is decided
//! elsewhere.
//!
//! | module | limits |
//! |---|---|
//! | `acceptor` | how many clients a server without credentials has, and how long they stay |
//! | `connections` | how many connections are open, and whose are closed first when there are too many |
//! | `rates` | how often a rejected peer is logged, and how often a join token may be guessed |

pub mod acceptor;
pub mod connections;
pub mod rates;
