//! The output of `flow ls`.

use std::io;

use overlay_api::model::Seconds;
use overlay_api::{FlowProtocol, FlowRow, FlowScope, FlowState};

use super::json;
use super::table::table;
use crate::args::ListFormat;

/// The text of an empty cell.
const NONE: &str = "-";

/// `flow ls`.
pub(crate) fn flows(flows: &[FlowRow], format: ListFormat) -> io::Result<String> {
    match format {
        ListFormat::Json => json(&flows),
        ListFormat::Table => {
            let titles = ["SCOPE", "PROTO", "FROM", "TO", "SERVICE", "BACKEND", "STATE", "IDLE"];
            Ok(table(titles, flows.iter().map(cells)))
        }
    }
}

fn cells(flow: &FlowRow) -> [String; 8] {
    let name = |name: &Option<String>| name.clone().unwrap_or_else(|| NONE.to_owned());
    [
        scope(flow.scope).to_owned(),
        protocol(flow.protocol).to_owned(),
        flow.from.to_string(),
        flow.to.to_string(),
        name(&flow.service),
        if flow.backend_gone { "(gone)".to_owned() } else { name(&flow.backend) },
        state(flow.state).to_owned(),
        Seconds(flow.idle_seconds).to_string(),
    ]
}

/// The same words as in the JSON output.
const fn scope(scope: FlowScope) -> &'static str {
    match scope {
        FlowScope::Ingress => "ingress",
        FlowScope::Reply => "reply",
        FlowScope::Vip => "vip",
        FlowScope::VipReply => "vip-reply",
        FlowScope::SnatReply => "snat-reply",
        FlowScope::SamePort => "same-port",
    }
}

const fn protocol(protocol: FlowProtocol) -> &'static str {
    match protocol {
        FlowProtocol::Tcp => "tcp",
        FlowProtocol::Udp => "udp",
    }
}

/// The states of TCP have uppercase names, as in RFC 9293.
const fn state(state: FlowState) -> &'static str {
    match state {
        FlowState::Syn => "SYN",
        FlowState::Established => "ESTABLISHED",
        FlowState::Fin => "FIN",
        FlowState::Rst => "RST",
        FlowState::New => "new",
        FlowState::Stream => "stream",
    }
}
