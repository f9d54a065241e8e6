//! The flows of a TCP connection follow its whole life, on each way to a backend: they stay while one end may still send, and go when
//! both have closed.

use std::net::{IpAddr, Ipv4Addr};

use overlay_abi::gateway_mac;
use overlay_abi::services::{scope, state};
use overlay_api::model::SourceIp;
use overlay_core::config::FlowTimeouts;
use overlay_core::datapath::reconcile::tables::Program;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::frames::{IpPacket, frame};
use crate::full_flow_table::{ACK, FIN, SYN, SYN_ACK, SetFlags, send};
use crate::golden_mesh::{FIRST_PORT, TARGET_PORT, VNI, client, from_router, node_ip, services};
use crate::lab::address;
use crate::node::{DEVICES, mac};
use crate::services::{TestServices, vip};

const HOUR: u32 = 3600;
/// The length of the outer headers over IPv4.
const OUTER_LEN: usize = 50;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Client,
    Server,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Segment {
    Ack,
    Fin,
    Reset,
}

/// The model of a connection after its handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Life {
    Established,
    HalfClosed(End),
    /// The server has closed, and the client has not been heard since.
    Unanswered,
    Closed,
    Reset,
}

impl Life {
    fn after(self, from: End, segment: Segment) -> Self {
        match (self, from, segment) {
            (_, _, Segment::Reset) => Self::Reset,
            (Self::Established, End::Client, Segment::Fin) => Self::HalfClosed(End::Client),
            (Self::Established, End::Server, Segment::Fin) => Self::Unanswered,
            (Self::Unanswered, End::Client, Segment::Ack) => Self::HalfClosed(End::Server),
            (Self::Unanswered, End::Client, Segment::Fin) => Self::Closed,
            (Self::HalfClosed(first), _, Segment::Fin) if from != first => Self::Closed,
            _ => self,
        }
    }

    /// The seconds for which its replies pass without a packet.
    fn timeout(self) -> u32 {
        let idle = FlowTimeouts::default();
        match self {
            Self::Established | Self::HalfClosed(_) => idle.tcp_established,
            Self::Unanswered | Self::Closed => idle.tcp_fin,
            Self::Reset => idle.tcp_rst,
        }
    }
}

/// A connection to a backend on this node, which is endpoint 1 unless the client asks a published port.
struct Connection {
    client: (IpAddr, u16),
    asked: (IpAddr, u16),
    /// The client, as the backend sees it.
    seen: (IpAddr, u16),
}

impl Connection {
    fn open(services: &mut TestServices, client: (IpAddr, u16), asked: (IpAddr, u16)) -> Self {
        let mut connection = Self { client, asked, seen: client };
        connection.seen = source(&connection.request(services, SYN));
        assert!(connection.reply(services, SYN_ACK));
        connection.request(services, ACK);
        connection
    }

    fn is_from_outside(&self) -> bool {
        self.asked.1 != TARGET_PORT
    }

    /// Returns what the node sends on.
    fn request(&self, services: &mut TestServices, flags: SetFlags) -> Vec<u8> {
        let packet = IpPacket::segment(self.client, self.asked, b"", flags);
        let sent = if self.is_from_outside() {
            send(services, Program::TcUnderlay, "under0", &from_router(&packet))
        } else {
            send(services, Program::TcEndpoint, "ep0", &frame(mac(0), gateway_mac(VNI), &packet))
        };
        sent.expect("the backend gets it")
    }

    /// Returns whether the client gets it, from the address that it has asked.
    fn reply(&self, services: &mut TestServices, flags: SetFlags) -> bool {
        let (backend, to) = if self.is_from_outside() { (0, gateway_mac(VNI)) } else { (1, mac(0)) };
        let packet = IpPacket::segment((address(backend, false), TARGET_PORT), self.seen, b"", flags);
        let sent = send(services, Program::TcEndpoint, DEVICES[backend], &frame(mac(backend), to, &packet));
        sent.is_some_and(|sent| source(&sent) == self.asked)
    }
}

fn source(frame: &[u8]) -> (IpAddr, u16) {
    let address = Ipv4Addr::new(frame[26], frame[27], frame[28], frame[29]);
    (address.into(), u16::from_be_bytes([frame[34], frame[35]]))
}

#[test]
fn flows_live_as_long_as_their_connection() {
    let published = (node_ip(1, false), FIRST_PORT);
    let ways = [
        (SourceIp::Preserve, (address(0, false), 40_000), (vip(2, false), TARGET_PORT)),
        (SourceIp::Preserve, client(false), published),
        (SourceIp::Snat, client(false), published),
        // SNAT gives this client another port, which takes a further flow.
        (SourceIp::Snat, (client(false).0, 700), published),
    ];
    let segments = [Segment::Ack, Segment::Ack, Segment::Fin, Segment::Fin, Segment::Fin, Segment::Reset];
    let (mut services, mut random) = (services(false), StdRng::seed_from_u64(1));
    for (source_ip, client, asked) in ways {
        services.source_ip = source_ip;
        services.publish(1, &[0], FIRST_PORT, TARGET_PORT);
        for _ in 0..100 {
            services.node.data_path.observer().delete_flows(|_| true).unwrap();
            let connection = Connection::open(&mut services, client, asked);
            let (mut life, mut history) = (Life::Established, Vec::new());
            while life != Life::Reset && random.random_ratio(3, 4) {
                let from = if random.random() { End::Client } else { End::Server };
                let segment = *segments.choose(&mut random).unwrap();
                let flags: SetFlags = match segment {
                    Segment::Ack => ACK,
                    Segment::Fin => FIN,
                    Segment::Reset => |header| header.rst = true,
                };
                match from {
                    End::Client => drop(connection.request(&mut services, flags)),
                    End::Server => assert!(connection.reply(&mut services, flags)),
                }
                life = life.after(from, segment);
                history.push((from, segment));
            }
            let case = format!("{source_ip:?} from {client:?}, {life:?} after {history:?}");
            for (key, flow) in services.node.data_path.flows().unwrap() {
                let has_ended = matches!(life, Life::Closed | Life::Reset);
                assert_eq!(state::has_ended(flow.state), has_ended, "{case}: scope {}", key.scope);
            }
            let pause = *[5, 60, 125, HOUR].choose(&mut random).unwrap();
            services.node.age_flows(pause.into());
            // A slow machine adds to the pause.
            if pause >= life.timeout() || life.timeout() - pause > 30 {
                assert_eq!(connection.reply(&mut services, ACK), pause < life.timeout(), "{case}, {pause} s");
            }
        }
    }
}

/// The replies of a backend elsewhere pass the ingress node by.
#[test]
fn an_ingress_node_keeps_the_backend_of_a_client_that_has_closed() {
    let mut services = services(false);
    services.set_backend(3, 5);
    let asked = (node_ip(1, false), FIRST_PORT + 2);
    let connection = Connection { client: client(false), asked, seen: client(false) };
    let backend = |services: &mut TestServices, flags| {
        let sent = connection.request(services, flags);
        [2, 5].into_iter().find(|it| sent[OUTER_LEN..][..6] == mac(*it))
    };
    for flags in [SYN, ACK, FIN] {
        assert_eq!(backend(&mut services, flags), Some(2));
    }
    // Most such connections are over, so their slots are the first to be taken.
    let flows = services.node.data_path.flows().unwrap();
    assert!(flows.iter().map(|(key, flow)| (key.scope, flow.state)).eq([(scope::INGRESS, state::FIN)]));
    services.publish(3, &[5], asked.1, TARGET_PORT);
    services.node.age_flows(HOUR.into());
    assert_eq!(backend(&mut services, ACK), Some(2));
    assert_eq!(backend(&mut services, SYN), Some(5));
}
