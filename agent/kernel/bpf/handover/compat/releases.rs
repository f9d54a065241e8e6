//! The layouts of the releases whose maps do not describe themselves: version 3 of 3b8f79e, and version 10 of 98b5dfd. Nothing
//! here ever changes.

use overlay_abi::services::{Backend, scope};

use crate::bpf::handover::layout::{Layout, Struct};

const FLOW_KEY: Struct = (
    "FlowKey",
    &[
        ("source", 16),
        ("destination", 16),
        ("source_port", 2),
        ("destination_port", 2),
        ("vni", 4),
        ("protocol", 1),
        ("scope", 1),
        ("padding", 2),
    ],
);
const FLOW_3: Struct = (
    "Flow",
    &[
        ("seen", 8),
        ("backend", 4),
        ("generation", 4),
        ("vni", 4),
        ("port", 2),
        ("state", 1),
        ("padding", 1),
        ("address", 16),
        ("via", 16),
    ],
);
const FLOW_10: Struct = (
    "Flow",
    &[
        ("seen", 8),
        ("backend", 4),
        ("generation", 4),
        ("port", 2),
        ("state", 1),
        ("padding", 1),
        ("endpoint", 4),
        ("address", 16),
        ("via", 16),
        ("client_port", 2),
        ("reserved", 6),
    ],
);
const BACKEND: Struct = (
    "Backend",
    &[
        ("generation", 4),
        ("service", 4),
        ("vni", 4),
        ("ifindex", 4),
        ("vtep", 16),
        ("ip4", 16),
        ("ip6", 16),
        ("endpoint", 16),
        ("mac", 6),
        ("mtu", 2),
        ("weight", 2),
        ("accepts", 2),
        ("returns", 4),
    ],
);
const AFFINITY_KEY: Struct = ("AffinityKey", &[("client", 16), ("service", 4), ("vni", 4), ("local", 4)]);
const AFFINITY: Struct = ("Affinity", &[("seen", 8), ("backend", 4), ("generation", 4)]);
pub(in crate::bpf::handover) const FLOW_TABLE: Struct =
    ("FlowTable", &[("size", 8), ("next", 8), ("endpoints", 8)]);
const FRAGMENT_KEY: Struct = (
    "FragmentKey",
    &[
        ("source", 16),
        ("destination", 16),
        ("vni", 4),
        ("identification", 4),
        ("protocol", 1),
        ("padding", 3),
    ],
);
const FRAGMENT_PORTS: Struct =
    ("FragmentPorts", &[("seen", 8), ("source_port", 2), ("destination_port", 2), ("padding", 4)]);

pub(in crate::bpf::handover) fn layout_3() -> Layout {
    Layout::of(&[FLOW_KEY, FLOW_3, BACKEND, AFFINITY_KEY, AFFINITY])
}

pub(in crate::bpf::handover) fn layout_10() -> Layout {
    Layout::of(&[
        FLOW_KEY,
        FLOW_10,
        BACKEND,
        AFFINITY_KEY,
        AFFINITY,
        FLOW_TABLE,
        FRAGMENT_KEY,
        FRAGMENT_PORTS,
    ])
}

/// Today's number for a scope of version 3. That version also had flows for fragments and for connections to the outside.
pub(in crate::bpf::handover) const fn scope_3(number: u8) -> Option<u8> {
    match number {
        1..=4 => Some(number),
        7 => Some(scope::SNAT_REPLY),
        _ => None,
    }
}

/// What a backend of version 3 keeps of its endpoint's id and its generation. The migration of the stored data replaces the second
/// half of the id, and the generation is a digest of the id.
pub(in crate::bpf::handover) fn backend_identity_3(backend: &Backend) -> ([u8; 16], u32) {
    let mut endpoint = backend.endpoint;
    endpoint[8..].fill(0);
    (endpoint, 0)
}

#[cfg(test)]
mod tests {
    use overlay_abi::layout::Field;
    use overlay_abi::services::{Flow, state};

    use super::*;
    use crate::bpf::handover::layout::padded;

    #[test]
    fn this_build_reads_all_that_released_flows_contain() {
        let (own, released) = (Layout::own(), layout_10());
        let unused = ["padding", "reserved"].map(padded);
        let is_carried =
            |field: &&Field| !unused.contains(&field.name) && field.parent != padded(FLOW_TABLE.0);
        for field in released.0.iter().filter(is_carried) {
            let name = String::from_utf8_lossy(&field.name);
            assert!(own.find(field).is_some(), "an upgrade would lose {name}: keep its name and size");
        }
        let scopes =
            [scope::INGRESS, scope::REPLY, scope::VIP, scope::VIP_REPLY, scope::SNAT_REPLY, scope::SAME_PORT];
        assert_eq!(scopes, [1, 2, 3, 4, 5, 6]);
        assert_eq!([state::NONE, state::SYN, state::ESTABLISHED, state::FIN, state::RST], [0, 1, 2, 3, 4]);
    }

    #[test]
    fn fields_are_found_where_the_other_layout_has_them() {
        let bytes: Vec<u8> = (0..56).collect();
        let flow: Flow = layout_3().reader()(&bytes);
        assert_eq!((flow.port.to_ne_bytes(), flow.state, flow.via.0[0]), ([20, 21], 22, 40));
        assert_eq!((flow.endpoint, flow.client_port), (0, 0));
        assert_eq!(layout_3().reader::<Flow>()(&bytes[..7]), Flow::default());
    }
}
