//! Data that the network loses, and connections that only look so.

use super::{CLIENT, Case, OWN, PEER, Phase, Reach, SERVER, TcpSocket, ms};
use crate::fixtures::node_id;

const LARGE_OUTSIDE: &str = "Error: large packets between containers and the outside are lost";

impl Case {
    /// The first segment of a download has timed out four times since the request.
    fn download(&self) -> TcpSocket {
        let stalled =
            TcpSocket { timeouts: 4, stalled_for: ms(4000), since_sent: ms(1000), ..self.request(4000) };
        TcpSocket { sent: 14_000, pending: 50_000, sends_large: true, has_retransmitted: true, ..stalled }
    }

    fn abandoned_download(&self) -> TcpSocket {
        TcpSocket { phase: Phase::PeerClosed, since_heard: ms(3000), ..self.download() }
    }

    fn finished_download(&self) -> TcpSocket {
        TcpSocket { sent: 1 << 20, acked: 1 << 20, sends_large: true, ..self.answered(0) }
    }
}

fn to(server: [u8; 4], socket: TcpSocket) -> TcpSocket {
    TcpSocket { own: (OWN, 40_000).into(), other: (server, 443).into(), ..socket }
}

#[test]
fn downloads_that_stall_at_their_first_large_segment_are_found_until_others_pass() {
    let mut case = Case::new();
    case.see(3, case.abandoned_download());
    case.see(500, case.answered(0));
    assert_eq!(case.found(), LARGE_OUTSIDE);
    case.look_again(ms(4000));
    case.see(3, TcpSocket { since_sent: ms(5000), ..case.abandoned_download() });
    assert_eq!(case.found(), LARGE_OUTSIDE);
    case.see(1, case.finished_download());
    assert_eq!(case.found(), "");
    case.look_again(ms(2000));
    case.see(3, TcpSocket { since_sent: ms(7000), ..case.abandoned_download() });
    assert_eq!(case.found(), "");
}

#[test]
fn clients_that_repeat_their_request_miss_small_packets_too() {
    let mut case = Case::new();
    case.see(3, TcpSocket { segments_received: 5, ..case.abandoned_download() });
    assert_eq!(case.found(), "Error: open connections between containers and the outside stall");
}

#[test]
fn a_client_that_vanishes_is_no_fault_but_one_that_answers_pings_is() {
    let mut case = Case::new();
    case.see(30, TcpSocket { acked: 1 << 20, peer_has_gap: true, ..case.download() });
    case.see(6, case.download());
    case.see(3, TcpSocket { other: (SERVER, 1).into(), ..case.answered(0) });
    assert_eq!(case.found(), "");
    assert_eq!(case.watch.paths_to_measure(case.now), [(CLIENT.into(), 1450)].into());
    case.reaches.insert(CLIENT.into(), Reach::Narrow(1280));
    assert_eq!(case.found(), LARGE_OUTSIDE);
}

#[test]
fn a_few_bad_paths_among_many_clients_are_no_fault() {
    let mut case = Case::new();
    case.see(400, case.abandoned_download());
    case.see(3000, TcpSocket { other: (SERVER, 1).into(), ..case.finished_download() });
    assert_eq!(case.found(), LARGE_OUTSIDE);
    case.see(100_000, TcpSocket { other: (SERVER, 1).into(), ..case.finished_download() });
    assert!(case.found().is_empty() && !case.watch.is_suspect(case.now));
}

#[test]
fn slow_readers_and_congested_links_are_no_fault() {
    let mut case = Case::new();
    case.see(9, TcpSocket { timeouts: 0, stalled_for: ms(0), ..case.download() });
    assert!(!case.watch.is_suspect(case.now));
    case.see(9, case.abandoned_download());
    case.see(1, TcpSocket { has_retransmitted: true, ..case.finished_download() });
    assert_eq!(case.found(), "");
}

#[test]
fn small_requests_stall_only_if_their_server_is_still_there() {
    for (server, text) in
        [(PEER, "between containers stall"), (SERVER, "between containers and the outside stall")]
    {
        let mut case = Case::new();
        let forgotten =
            TcpSocket { sent: 900, acked: 800, pending: 100, sends_large: false, ..case.download() };
        case.see(1, to(server, TcpSocket { timeouts: 5, ..forgotten }));
        assert_eq!(case.found(), "");
        case.see(1, to(server, case.answered(0)));
        assert_eq!(case.found(), format!("Warning: open connections {text}"));
        case.see(2, to(server, forgotten));
        assert_eq!(case.found(), format!("Error: open connections {text}"));
        assert_eq!(case.symptoms()[0].towards, Vec::from_iter((server == PEER).then_some(node_id(2))));
    }
}

/// A policy has cut the connection, and still admits those that the other end opens to the same port.
#[test]
fn connections_in_the_other_direction_tell_nothing_of_a_stall() {
    let mut case = Case::new();
    let [stalled_for, since_heard] = [ms(40_000); 2];
    let cut = TcpSocket { acked: 1 << 20, timeouts: 7, stalled_for, since_heard, ..case.download() };
    let to_peer = |socket| TcpSocket { other: (PEER, 80).into(), ..to(PEER, socket) };
    case.see(1, to_peer(cut));
    case.see(1, TcpSocket { other: (PEER, 40_000).into(), ..case.answered(0) });
    assert_eq!(case.found(), "");
    case.see(1, to_peer(case.answered(0)));
    assert_eq!(case.found(), "Warning: large packets between containers are lost");
}

#[test]
fn connections_to_a_container_that_is_gone_are_no_fault() {
    for (server, expected) in
        [([10, 1, 0, 99], ""), (PEER, "Error: large packets between containers are lost")]
    {
        let mut case = Case::new();
        case.see(3, to(server, case.download()));
        assert_eq!(case.found(), expected);
    }
}

#[test]
fn an_upload_whose_large_segments_are_missing_is_found() {
    let mut case = Case::new();
    case.see(3, TcpSocket { received: 0, has_gap: true, ..case.request(2000) });
    assert_eq!(case.found(), LARGE_OUTSIDE);
}

#[test]
fn a_download_from_outside_differs_from_a_long_poll_by_pings_or_by_a_server_that_cannot_close() {
    let mut case = Case::new();
    case.see(3, to(SERVER, TcpSocket { received: 0, segments_received: 0, ..case.answered(2000) }));
    assert_eq!(case.watch.paths_to_measure(case.now), [(SERVER.into(), 1450)].into());
    case.reaches.insert(SERVER.into(), Reach::Full);
    assert_eq!(case.found(), "");
    case.see(3, to(SERVER, TcpSocket { phase: Phase::Unclosed, since_heard: ms(1000), ..case.from(SERVER) }));
    assert_eq!(case.found(), "Warning: requests to a server outside get no answer");
    case.reaches.insert(SERVER.into(), Reach::Narrow(1280));
    assert_eq!(case.found(), LARGE_OUTSIDE);
    case.see(1, to(SERVER, TcpSocket { receives_large: true, ..case.answered(0) }));
    assert!(case.found().is_empty() && case.watch.paths_to_measure(case.now).is_empty());
}

#[test]
fn requests_that_are_reset_are_found_until_one_passes() {
    let mut case = Case::new();
    let reset = TcpSocket { phase: Phase::Ended, sent: 80, acked: 1, ..case.from(SERVER) };
    // A pool's connections that the server has forgotten.
    case.see(3, to(SERVER, TcpSocket { acked: 50, received: 50, since_sent: ms(1), ..reset }));
    assert_eq!(case.found(), "");
    case.see(4, to(SERVER, reset));
    assert_eq!(case.found(), "Error: connections are reset when they send their request");
    case.list_again(ms(1000));
    case.see(1, to(SERVER, case.answered(0)));
    assert_eq!(case.found(), "");
}

#[test]
fn only_a_sharp_limit_makes_a_path_narrow() {
    let reach = |counts: [u8; 4]| Reach::of(&Vec::from_iter(Reach::sizes(1280).into_iter().zip(counts)));
    assert_eq!(reach([1, 0, 0, 0]), Some(Reach::Full));
    assert_eq!(reach([0, 3, 3, 3]), Some(Reach::Narrow(1000)));
    assert_eq!([reach([0, 1, 2, 1]), reach([0; 4])], [None; 2]);
}
