//! The map of the detours past backends that are out on one port.

use anyhow::Result;
use overlay_abi::services::map::{DETOURS, DETOURS_SIZE};
use overlay_abi::services::{Detour, DetourKey, scope};
use overlay_api::model::{Ports, Protocol};
use overlay_core::datapath::reconcile::tables::{AskedPort, Detours, ServiceTables, TablesByFamily};
use overlay_core::services::lb::BackendSlot;

use super::InHashMap;
use crate::bpf::encode::Encode;

/// A plan writes the new entries before it removes the old ones.
const _: () = assert!(2 * ServiceTables::DETOURS_MAX <= DETOURS_SIZE as usize);

impl InHashMap for Detours {
    const MAP: &str = DETOURS;
}

impl Encode for (BackendSlot, AskedPort) {
    type Raw = DetourKey;

    fn encode(&self) -> DetourKey {
        let (backend, AskedPort { protocol, port, is_published }) = *self;
        DetourKey {
            backend: backend.encode(),
            port,
            protocol: if protocol == Protocol::Udp { Ports::UDP } else { Ports::TCP },
            scope: if is_published { scope::INGRESS } else { scope::VIP },
        }
    }

    fn decode(raw: &DetourKey) -> Result<Self> {
        let protocol = if raw.protocol == Ports::UDP { Protocol::Udp } else { Protocol::Tcp };
        let asked = AskedPort { protocol, port: raw.port, is_published: raw.scope == scope::INGRESS };
        Ok((BackendSlot::decode(&raw.backend)?, asked))
    }
}

impl Encode for TablesByFamily {
    type Raw = Detour;

    fn encode(&self) -> Detour {
        Detour { v4: self.v4.encode(), v6: self.v6.encode() }
    }

    fn decode(raw: &Detour) -> Result<Self> {
        Ok(Self { v4: Encode::decode(&raw.v4)?, v6: Encode::decode(&raw.v6)? })
    }
}
