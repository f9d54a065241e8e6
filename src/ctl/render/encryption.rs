//! The text output about encryption.

use overlay_api::model::TunnelStage;
use overlay_api::{AwaitedNode, EncryptionProgress, EncryptionState, Status, TunnelStatus};

/// The most nodes that a text names.
const MAX_NODES: usize = 10;

/// `cluster encryption`.
pub(crate) fn encryption(progress: &EncryptionProgress) -> String {
    match progress.state {
        EncryptionState::Off => "Packets between the nodes travel in clear.\n".to_owned(),
        EncryptionState::On => "Packets between the nodes are encrypted.\n".to_owned(),
        EncryptionState::TurningOn | EncryptionState::TurningOff => format!(
            "Encryption is being turned {}: {}\n{}",
            if progress.state == EncryptionState::TurningOn { "on" } else { "off" },
            encryption_step(progress),
            awaited_nodes(&progress.waiting_for)
        ),
    }
}

/// What the nodes do in the current step of a change.
pub(crate) fn encryption_step(progress: &EncryptionProgress) -> &'static str {
    match (progress.state == EncryptionState::TurningOn, progress.stage) {
        (true, TunnelStage::Off) => "step 1 of 4: the nodes make their keys",
        (true, TunnelStage::Receiving) => "step 2 of 4: the nodes connect their tunnels",
        (true, TunnelStage::Sending) => "step 3 of 4: the nodes send through the tunnel",
        (true, TunnelStage::Exclusive) => "step 4 of 4: the nodes refuse packets in clear",
        (false, TunnelStage::Exclusive) => "step 1 of 4: the nodes learn of the change",
        (false, TunnelStage::Sending) => "step 2 of 4: the nodes accept packets in clear",
        (false, TunnelStage::Receiving) => "step 3 of 4: the nodes send in clear",
        (false, TunnelStage::Off) => "step 4 of 4: the nodes remove their tunnels",
    }
}

/// A line for each node that a change waits for.
pub(crate) fn awaited_nodes(nodes: &[AwaitedNode]) -> String {
    let lines =
        nodes.iter().take(MAX_NODES).map(|node| format!("waiting for {}: {}\n", node.hostname, node.cause));
    let more =
        (nodes.len() > MAX_NODES).then(|| format!("waiting for {} more nodes\n", nodes.len() - MAX_NODES));
    lines.chain(more).collect()
}

/// The line of `status`. It has the word "encrypted" only if that holds for all nodes.
pub(super) fn traffic(status: &Status) -> String {
    let state = match status.encryption {
        EncryptionState::Off => return "in clear".to_owned(),
        EncryptionState::On => "encrypted",
        EncryptionState::TurningOn => "partly in clear, until `overlayctl cluster encryption on` has ended",
        EncryptionState::TurningOff => "partly in clear, until `overlayctl cluster encryption off` has ended",
    };
    format!("{state}{}", status.tunnel.as_ref().map(tunnel).unwrap_or_default())
}

fn tunnel(tunnel: &TunnelStatus) -> String {
    let kind = if tunnel.in_user_space { "WireGuard in user space" } else { "WireGuard" };
    let mut text = format!(" ({kind}, {}", tunnel.device);
    if let Some(announced) = &tunnel.announced {
        text.push_str(&format!(", UDP {}", announced.port));
        match announced.nat.as_ref().map(|nat| nat.public) {
            Some(Some(public)) => text.push_str(&format!(", behind NAT at {}", public.ip())),
            Some(None) => text.push_str(", behind NAT"),
            None => {}
        }
    }
    text.push(')');
    match tunnel.without_session.as_slice() {
        [] => text,
        many if many.len() > MAX_NODES => format!("{text}; no handshake with {} nodes", many.len()),
        few => format!("{text}; no handshake with {}", few.join(", ")),
    }
}
