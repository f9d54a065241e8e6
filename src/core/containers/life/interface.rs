//! Names the interface that Docker moves into a container.
//!
//! A driver can only give Docker a prefix, to which Docker adds the first number that none of its own interfaces has. If that
//! does not make the wanted name, the interface gets a provisional one, and the agent renames it after the handover.

use std::collections::BTreeSet;

use overlay_api::model::IFNAME_PREFIX_LABEL;

use super::Machine;
use crate::cluster::model::{Attachment, NetnsRef, Network};
use crate::containers::attach::first_free;

/// The prefix in a network without [`overlay_api::model::IFNAME_PREFIX_OPTION`].
pub const DEFAULT_IFNAME_PREFIX: &str = "ovl";

/// The number of digits of the connection's id in a provisional name.
const DIGITS: usize = 8;

/// How an interface gets its name.
pub(super) struct Naming {
    pub(super) ifname: String,
    /// What Docker is told.
    pub(super) prefix: String,
}

impl Machine<'_> {
    /// Names the interface as the user has `chosen`, or else as the network says.
    pub(super) fn name_interface(
        &self,
        chosen: Option<&str>,
        network: &Network,
        netns: &NetnsRef,
        connection: &str,
    ) -> Naming {
        let inside = || self.present.values().filter(|it| it.netns.id == netns.id);
        let mut taken: BTreeSet<&String> =
            inside().map(|it| &it.ifname).chain(self.before.ifnames_taken).collect();
        let (ifname, prefix) = match chosen {
            Some(name) => (name.to_owned(), name.trim_end_matches(|letter: char| letter.is_ascii_digit())),
            None => {
                let prefix = network.ifname_prefix().unwrap_or(DEFAULT_IFNAME_PREFIX);
                (first_free(prefix, &taken), prefix)
            }
        };
        for renamed in inside().filter(|it| is_renamed(it)) {
            taken.remove(&renamed.ifname);
        }
        if !prefix.is_empty() && first_free(prefix, &taken) == ifname {
            return Naming { prefix: prefix.to_owned(), ifname };
        }
        // Docker moves the interface back to the host in the end, where its provisional name must be free too.
        let digits: String = connection.chars().take(DIGITS).collect();
        Naming { ifname, prefix: format!("{DEFAULT_IFNAME_PREFIX}{digits}_") }
    }
}

/// Whether Docker knows the interface by another name.
fn is_renamed(Attachment { endpoint, ifname, .. }: &Attachment) -> bool {
    endpoint.labels.get(IFNAME_PREFIX_LABEL).is_some_and(|prefix| !ifname.starts_with(prefix))
}
