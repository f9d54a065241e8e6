//! Compares the cluster with the model.
//!
//! | module | when | checks |
//! |---|---|---|
//! | [`watch`] | at all times | that nothing passes that is denied or in clear, that sessions go on, and who announces by BGP |
//! | [`healed`] | after each burst | reachability, source addresses, names, holders and `policy check` |
//! | [`members`] | after each burst | what the managers say of each node |
//! | [`options`] | after each burst | that services have their options |
//! | [`leftovers`] | after each burst | that the kernels have nothing of what was removed |
//! | [`doctor`] | after each burst | that `doctor` finds only what the operator has caused |

mod doctor;
mod healed;
mod leftovers;
mod members;
mod options;
mod watch;

use std::fmt;

#[cfg(test)]
pub(crate) use doctor::is_explained;
pub(crate) use doctor::wait_for_silence;
pub(crate) use healed::wait_until_whole;
pub(crate) use watch::Watch;

/// The promise that a cluster has broken. While a history is shrunk, only the same one counts as the same failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Broken {
    Denial,
    Encryption,
    Source,
    Session,
    Holder,
    Membership,
    Reachability,
    Name,
    Option,
    PolicyCheck,
    Leftover,
    Doctor,
}

impl fmt::Display for Broken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Denial => "something passes that is denied",
            Self::Encryption => "an encrypted cluster sends packets in clear",
            Self::Source => "a server sees a wrong source address",
            Self::Session => "a session does not go on",
            Self::Holder => "a floating IP has wrong holders",
            Self::Membership => "the nodes are not as the operator has left them",
            Self::Reachability => "something does not pass that is allowed",
            Self::Name => "a name leads to wrong addresses",
            Self::Option => "a service has other options than it was given",
            Self::PolicyCheck => "`policy check` disagrees with the packets",
            Self::Leftover => "a kernel has something that was removed",
            Self::Doctor => "`doctor` has a finding",
        })
    }
}

/// Fails with a list of faults, unless it is empty.
fn report(broken: Broken, faults: impl IntoIterator<Item = String>) -> anyhow::Result<()> {
    const SHOWN: usize = 12;
    let mut faults: Vec<_> = faults.into_iter().collect();
    faults.sort();
    faults.dedup();
    if faults.len() > SHOWN {
        let rest = faults.split_off(SHOWN);
        faults.push(format!("and {} more", rest.len()));
    }
    if faults.is_empty() { Ok(()) } else { Err(anyhow::anyhow!(faults.join("\n")).context(broken)) }
}
