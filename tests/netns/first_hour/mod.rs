//! What a new user does, on hosts as providers hand them out, with everything at once: `make first-hour`.
//!
//! | module | is |
//! |---|---|
//! | `readme` | README's commands with the optimized package, and what happens to a server afterwards |
//! | `other_packages` | the RPM, and the archive with its script |
//! | `cards` | the act in a virtual machine, with a card's real driver |
//! | `servers` | the provider |

#[cfg(feature = "kernels")]
mod cards;
#[cfg(feature = "runtimes")]
mod other_packages;
#[cfg(feature = "runtimes")]
mod readme;
#[cfg(feature = "runtimes")]
mod servers;
