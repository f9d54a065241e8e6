//! Decodes flows. Only the BPF programs write them, so there is no encoder.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use overlay_abi::Address;
use overlay_abi::services::{Flow, FlowKey, scope, state};
use overlay_api::model::Vni;
use overlay_api::{FlowProtocol, FlowScope, FlowState};
use overlay_core::datapath::flows::FlowEntry;
use overlay_core::services::lb::Generation;
use overlay_packet::nat64;

use super::{Encode, decode_slot};

/// Decodes a flow. `now` is the time since the host's boot, which the BPF programs use too.
pub(in crate::bpf) fn decode_flow(key: &FlowKey, flow: &Flow, now: Duration) -> Result<FlowEntry> {
    Ok(FlowEntry {
        idle: idle(flow, now),
        scope: decode_scope(key.scope)?,
        protocol: decode_protocol(key.protocol)?,
        vni: optional(key.vni, |vni| Vni::decode(&vni))?,
        from: socket(nat64::without_stand_in(key.source), key.source_port)?,
        to: socket(key.destination, key.destination_port)?,
        translated: if flow.address.is_none() { None } else { Some(socket(flow.address, flow.port)?) },
        via: (!flow.via.is_none()).then(|| flow.via.into()),
        backend: optional(flow.backend, |slot| {
            let generation = Generation::from_number(flow.generation);
            Ok((
                decode_slot(slot)?,
                generation.context("a map holds a flow of a backend without a generation")?,
            ))
        })?,
        state: decode_state(key.protocol, flow.state)?,
    })
}

/// The state of a flow in any scope, and the time since its last packet.
pub(in crate::bpf) fn liveness(key: &FlowKey, flow: &Flow, now: Duration) -> Result<(FlowState, Duration)> {
    if key.scope == scope::GUARDED {
        return Ok((decode_state(key.protocol, flow.state)?, idle(flow, now)));
    }
    decode_flow(key, flow, now).map(|flow| (flow.state, flow.idle))
}

/// The time since a flow's latest packet, as the programs count it.
fn idle(flow: &Flow, now: Duration) -> Duration {
    let nanoseconds = (now.as_nanos() as u64).wrapping_sub(flow.seen).cast_signed();
    Duration::from_nanos(nanoseconds.try_into().unwrap_or(0))
}

/// Decodes a number for which 0 means "none".
fn optional<T>(number: u32, decode: impl FnOnce(u32) -> Result<T>) -> Result<Option<T>> {
    if number == 0 { Ok(None) } else { decode(number).map(Some) }
}

fn socket(address: Address, port: u16) -> Result<SocketAddr> {
    Ok(SocketAddr::new(IpAddr::decode(&address)?, port))
}

fn decode_scope(number: u8) -> Result<FlowScope> {
    Ok(match number {
        scope::INGRESS => FlowScope::Ingress,
        scope::REPLY => FlowScope::Reply,
        scope::VIP => FlowScope::Vip,
        scope::VIP_REPLY => FlowScope::VipReply,
        scope::SNAT_REPLY => FlowScope::SnatReply,
        scope::SAME_PORT => FlowScope::SamePort,
        _ => bail!("a map holds a flow with the unknown scope {number}"),
    })
}

fn decode_protocol(number: u8) -> Result<FlowProtocol> {
    Ok(match i32::from(number) {
        libc::IPPROTO_TCP => FlowProtocol::Tcp,
        libc::IPPROTO_UDP => FlowProtocol::Udp,
        _ => bail!("a map holds a flow with the unknown protocol {number}"),
    })
}

fn decode_state(protocol: u8, number: u8) -> Result<FlowState> {
    let tcp = i32::from(protocol) == libc::IPPROTO_TCP;
    Ok(match (tcp, number) {
        (true, state::SYN) => FlowState::Syn,
        (true, state::ESTABLISHED | state::CLIENT_CLOSED | state::SERVER_CLOSED) => FlowState::Established,
        (true, state::FIN | state::SERVER_FIN) => FlowState::Fin,
        // A doubted reset counts as a reset, although its flow stays longer.
        (true, _) => FlowState::Rst,
        (false, state::ESTABLISHED | state::EXCHANGE) => FlowState::Stream,
        (false, _) => FlowState::New,
    })
}

#[cfg(test)]
mod tests {
    use overlay_core::services::lb::{BackendSlot, Slot as _};

    use super::*;

    const NOW: Duration = Duration::from_secs(100);

    fn key(scope: u8, protocol: u8) -> FlowKey {
        let end = |text: &str, port| (IpAddr::encode(&text.parse().unwrap()), port);
        FlowKey::new(scope, 100, protocol, end("10.1.0.2", 80), end("10.1.0.3", 40_000))
    }

    #[test]
    fn a_flow_is_decoded() {
        let flow = Flow {
            seen: 99_000_000_000,
            backend: 7,
            generation: 9,
            address: IpAddr::encode(&"2001:db8::1".parse().unwrap()),
            port: 8080,
            state: state::ESTABLISHED,
            ..Flow::default()
        };
        let expected = FlowEntry {
            idle: Duration::from_secs(1),
            scope: FlowScope::Vip,
            protocol: FlowProtocol::Tcp,
            vni: Vni::new(100).ok(),
            from: "10.1.0.2:80".parse().unwrap(),
            to: "10.1.0.3:40000".parse().unwrap(),
            translated: "[2001:db8::1]:8080".parse().ok(),
            via: None,
            backend: BackendSlot::new(7).zip(Generation::from_number(9)),
            state: FlowState::Established,
        };
        assert_eq!(decode_flow(&key(scope::VIP, 6), &flow, NOW).unwrap(), expected);
        let key = FlowKey { vni: 0, ..key(scope::INGRESS, 17) };
        let expected = FlowEntry {
            // A packet of the flow arrived after `now` was read.
            idle: Duration::ZERO,
            scope: FlowScope::Ingress,
            protocol: FlowProtocol::Udp,
            vni: None,
            translated: None,
            via: None,
            backend: None,
            state: FlowState::New,
            ..expected
        };
        let flow = Flow { seen: 101_000_000_000, ..Flow::default() };
        assert_eq!(decode_flow(&key, &flow, NOW).unwrap(), expected);
    }

    #[test]
    fn invalid_flows_are_refused() {
        for (key, flow) in [
            (key(0, 6), Flow::default()),
            (key(scope::SAME_PORT + 1, 6), Flow::default()),
            (key(scope::INGRESS, 58), Flow::default()),
            (key(scope::INGRESS, 6), Flow { backend: 7, ..Flow::default() }),
        ] {
            assert!(decode_flow(&key, &flow, NOW).is_err(), "{key:?}");
        }
    }
}
