//! What a new user does, on hosts as providers hand them out, with everything at once: `make first-hour`.
//!
//! | module | is |
//! |---|---|
//! | `readme` | README's commands with the optimized package, HTTPS, and power cuts |
//! | `upkeep` | what happens to those servers afterwards |
//! | `guards` | what keeps `cluster create`, `node add` and `node upgrade` from doing harm |
//! | `other_systems` | those commands with dnf, with Docker's own repository, and with the archive |
//! | `other_packages` | the RPM, and the archive with its script, installed by hand |
//! | `cards` | the act in a virtual machine, with a card's real driver |
//! | `provider` | the provider's network, and its servers |
//! | `laptop` | the user's machine |

#[cfg(feature = "kernels")]
mod cards;
#[cfg(feature = "runtimes")]
mod guards;
#[cfg(feature = "runtimes")]
mod laptop;
#[cfg(feature = "runtimes")]
mod other_packages;
#[cfg(feature = "runtimes")]
mod other_systems;
#[cfg(feature = "runtimes")]
mod provider;
#[cfg(feature = "runtimes")]
mod readme;
#[cfg(feature = "runtimes")]
mod upkeep;
