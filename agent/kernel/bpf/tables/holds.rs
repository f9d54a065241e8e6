//! The endpoints whose SYNs go unanswered.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use overlay_abi::FdbKey;
use overlay_abi::map::HOLDS;
use overlay_api::model::{MacAddr, Vni};
use overlay_core::datapath::reconcile::desired::NO_DEVICE;

use super::entries;
use crate::bpf::DataPath;
use crate::bpf::encode::Encode;

const _: () = assert!(NO_DEVICE == overlay_abi::NO_DEVICE);

impl DataPath {
    /// Holds these endpoints and no others, each until a time since the host's boot.
    ///
    /// # Errors
    /// The map cannot be read or written.
    pub fn hold(&mut self, deadlines: &BTreeMap<(Vni, MacAddr), Duration>) -> Result<()> {
        let present = entries(&self.ebpf, HOLDS, <(Vni, MacAddr)>::decode, |_: &u64| Ok(()))?;
        for key in present.keys().filter(|key| !deadlines.contains_key(key)) {
            self.remove::<FdbKey, u64>(HOLDS, key.encode())?;
        }
        for (key, deadline) in deadlines {
            self.insert::<FdbKey, u64>(HOLDS, key.encode(), deadline.as_nanos().try_into()?)?;
        }
        Ok(())
    }
}
