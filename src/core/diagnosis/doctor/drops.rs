//! Makes symptoms of the packets that the data path keeps dropping for one endpoint.
//!
//! A reason is a symptom if it costs traffic, and only the container itself can cause it. These are none:
//!
//! - what every interface sends, and what a user has asked for: policies, limits, holds, internal networks, the metadata;
//! - addresses that nobody has, which scanners ask for, and which clients outside can make a backend answer;
//! - faults of a node, a path, an egress IP or a service, which have findings of their own.

use overlay_api::model::{Endpoint, EndpointId, MacAddr};

use super::kinds::FindingKind;
use super::symptoms::symptom;
use crate::cluster::facts::Symptom;
use crate::cluster::intent::Intent;
use crate::cluster::model::Attachment;
use crate::cluster::shared::SharedMap;

/// Returns the symptoms of `drops`, the lasting drop reasons of endpoints. An endpoint whose interface has a symptom in `known`
/// gets no further one.
pub fn drop_symptoms(
    intent: &Intent,
    attachments: &SharedMap<EndpointId, Attachment>,
    drops: &[(EndpointId, &str)],
    known: &[Symptom],
) -> Vec<Symptom> {
    let of_endpoint = |(id, reason): &(EndpointId, &str)| {
        let endpoint = &attachments.get(id)?.endpoint;
        let name = endpoint.name.to_string();
        let network = Some(intent.networks.get(&endpoint.network)?.name.to_string());
        let explains = |symptom: &Symptom| {
            FindingKind::InterfaceChanged.is(&symptom.kind)
                && symptom.severity == FindingKind::InterfaceChanged.severity()
                && symptom.network == network
                && symptom.endpoints.contains(&name)
        };
        let (is_mild, what, hint) = meaning(reason, endpoint).filter(|_| !known.iter().any(explains))?;
        let kind = FindingKind::PacketsDropped;
        let text = format!("a container keeps sending {what}");
        let hint = format!("{hint}; `overlayctl monitor --kind drop` there shows the packets");
        Some(Symptom {
            severity: kind.severity_unless(is_mild),
            evidence: vec![format!("{name}: packets are dropped as {reason}")],
            network,
            endpoints: vec![name],
            ..symptom(kind, [&text, "these packets are dropped", &hint])
        })
    };
    drops.iter().filter_map(of_endpoint).collect()
}

/// Whether a reason is only a warning, what the container sends, and the fix.
fn meaning(reason: &str, endpoint: &Endpoint) -> Option<(bool, &'static str, &'static str)> {
    Some(match reason {
        "spoofed_mac" => (
            false,
            "from a MAC address that is not its own",
            "do not change its MAC address, and route other devices through it instead of bridging them",
        ),
        // The kernel asks for its neighbours from the address of the packet that waits.
        "spoofed_address" | "spoofed_neighbour" => (
            false,
            "from an IP address that is not its own",
            "use the address that Overlay has assigned; a router must masquerade or be attached with `--forward`, and an \
             address that moves must be a `--shared-address` of the network",
        ),
        "vlan" => (false, "packets with a VLAN tag", "create a network for each VLAN instead"),
        // Of other endpoints, these are the packets for a closed port of the gateway.
        "no_egress" if endpoint.forward => (
            false,
            "packets that cannot leave its network",
            "masquerade in the container what it forwards to the outside",
        ),
        "encap_failed" | "rewrite_failed" => (
            false,
            "packets that the kernel fails to change",
            "look for a lack of memory; otherwise report this as a bug, with the kernel's version",
        ),
        "too_big" => {
            (true, "packets that are too big for their path", "lower its MTU to that of the network")
        }
        "gateway_busy" => {
            (true, "more to its gateway than that accepts", "find the program that sends so many DNS queries")
        }
        "not_served" => (
            true,
            "other protocols than TCP and UDP to a virtual address",
            "send them to the address of a backend instead",
        ),
        "foreign_sender" => {
            (true, "to the data port of a node", "give the program's own tunnel another port")
        }
        "malformed" | "truncated" | "unreadable" => {
            (true, "packets with invalid headers", "find the program that sends them")
        }
        _ => return None,
    })
}

/// The symptom of an interface with the MAC address `found`, if that is not the endpoint's.
pub(super) fn changed_mac(found: Option<MacAddr>, endpoint: &Endpoint, affected: &str) -> Option<Symptom> {
    let found = found.filter(|it| *it != endpoint.mac)?;
    let Endpoint { name, mac, .. } = endpoint;
    let texts = [
        "a container has changed its MAC address, so all its packets are dropped",
        affected,
        "run `overlayctl doctor --repair` there or on a manager; to choose a MAC address, give it when the container is attached",
    ];
    Some(Symptom {
        evidence: vec![format!("{name} has the MAC address {found} instead of {mac}")],
        ..symptom(FindingKind::InterfaceChanged, texts)
    })
}
