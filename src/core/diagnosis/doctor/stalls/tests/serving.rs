//! Programs that leave their clients without an answer, and those that only look so.

use super::{CLIENT, Case, Phase, TcpSocket, ms};

const NEVER_ANSWERS: &str = "a backend of web accepts connections and never answers on port 80";
const DOES_NOT_ACCEPT: &str = "a backend of web does not accept connections on port 80";
const ENDS: &str = "a backend of web ends connections without an answer on port 80";

impl Case {
    fn count(&mut self, name: &str, growth: u64) {
        *self.counters.0.entry(name.to_owned()).or_default() += growth;
    }

    /// The client has closed 2 s ago, so long after its request. The program still has the socket.
    fn given_up(&self, client_wait: u64) -> TcpSocket {
        TcpSocket {
            phase: Phase::PeerClosed,
            received: 81,
            since_heard: ms(2000),
            ..self.request(2000 + client_wait)
        }
    }

    /// Both ends have just closed, so long after the request.
    fn ended(&self, age: u64) -> TcpSocket {
        TcpSocket { phase: Phase::Ended, received: 81, acked: 1, since_heard: ms(0), ..self.request(age) }
    }
}

#[test]
fn waiting_and_idle_clients_are_no_fault_whatever_other_backends_do() {
    let mut case = Case::new();
    case.watch.note_sibling(80, case.now);
    case.see(50, case.answered(60_000));
    case.see(50, case.from(CLIENT));
    case.see(
        50,
        TcpSocket { received: 1 << 20, segments_received: 900, unread: 1 << 16, ..case.request(3000) },
    );
    // Clients that close only their sending side, and a long poll whose clients leave after half a minute.
    case.see(50, case.given_up(0));
    case.see(50, case.given_up(30_000));
    assert!(!case.watch.is_suspect(case.now));
    case.see(50, case.request(5000));
    assert!(case.watch.is_suspect(case.now) && case.found().is_empty());
    case.see(1, case.request(20_000));
    assert!(!case.watch.is_suspect(case.now) && case.found().is_empty());
}

#[test]
fn health_checks_do_not_count() {
    let mut case = Case::new();
    let other = ([10, 1, 0, 1], 50_000).into();
    case.see(9, TcpSocket { other, unread: 81, ..case.given_up(1000) });
    case.see(9, TcpSocket { other, has_owner: false, ..case.request(5000) });
    // Those of a load balancer outside send nothing.
    case.see(9, TcpSocket { phase: Phase::Ended, received: 1, acked: 1, ..case.from(CLIENT) });
    case.watch.note_sibling(80, case.now);
    assert!(!case.watch.is_suspect(case.now) && case.found().is_empty());
}

#[test]
fn requests_that_are_never_read_are_an_error_until_the_program_answers() {
    let mut case = Case::new();
    case.see(2, TcpSocket { unread: 81, ..case.given_up(1000) });
    assert_eq!(case.found(), "");
    case.see(1, TcpSocket { unread: 81, ..case.given_up(1000) });
    assert_eq!(case.found(), format!("Error: {NEVER_ANSWERS}"));
    case.look_again(ms(4000));
    assert_eq!(case.found(), format!("Error: {NEVER_ANSWERS}"));
    case.see(1, case.answered(0));
    assert_eq!(case.found(), "");
}

#[test]
fn clients_that_give_up_or_are_sent_away_need_a_reason_to_expect_an_answer() {
    for (age, text) in [(1000, NEVER_ANSWERS), (0, ENDS)] {
        // So far, this may be a one-way stream.
        let mut case = Case::new();
        case.see(5, case.ended(age));
        assert_eq!((case.found().as_str(), case.watch.doubtful_ports(case.now)), ("", vec![80]));
        case.see(1, case.answered(60_000));
        assert_eq!(case.found(), format!("Warning: {text}"));
        case.watch.note_sibling(80, case.now);
        assert_eq!(case.found(), format!("Error: {text}"));
        case.look_again(ms(15_000));
        assert_eq!(case.found(), "");
    }
}

#[test]
fn sockets_that_pile_up_are_a_warning_unless_other_clients_are_patient_or_served() {
    for other in [Case::request, Case::answered] {
        let mut case = Case::new();
        case.see(5, case.given_up(1000));
        assert_eq!(case.found(), format!("Warning: {NEVER_ANSWERS}"));
        let socket = other(&case, 20_000);
        case.see(1, TcpSocket { since_sent: ms(100), ..socket });
        assert_eq!(case.found(), "");
    }
}

#[test]
fn one_client_that_keeps_giving_up_is_a_warning_if_other_backends_answer() {
    let mut case = Case::new();
    case.see(1, case.ended(3000));
    case.see(1, case.request(1000));
    assert_eq!(case.found(), "");
    case.watch.note_sibling(80, case.now);
    assert_eq!(case.found(), format!("Warning: {NEVER_ANSWERS}"));
}

#[test]
fn a_program_is_too_slow_if_a_quarter_of_its_clients_give_up() {
    const SLOW: &str = "a backend of web answers too slowly on port 80";
    let found = |given_up, answered, change: fn(TcpSocket) -> TcpSocket| {
        let mut case = Case::new();
        case.see(given_up, change(TcpSocket { since_heard: ms(500), ..case.ended(1500) }));
        case.see(answered, TcpSocket { phase: Phase::Ended, ..case.answered(0) });
        let found = case.found();
        case.look_again(ms(15_000));
        assert_eq!(case.found(), "");
        found
    };
    let late = |it| TcpSocket { sent: 200, acked: 0, since_sent: ms(0), ..it };
    assert_eq!(found(52, 47, |it| it), format!("Warning: {SLOW}"));
    assert_eq!([found(52, 47, late), found(9, 0, late)], [0; 2].map(|_| format!("Error: {SLOW}")));
    assert_eq!([found(4, 4, late), found(24, 75, late)], ["", ""]);
    let lost = |it| TcpSocket { sent: 200, acked: 0, has_retransmitted: true, ..it };
    let half_closed = |it| TcpSocket { since_heard: ms(1500), ..it };
    assert_eq!([found(52, 47, lost), found(52, 47, half_closed)], ["", ""]);
}

#[test]
fn a_late_answer_of_another_backend_may_be_that_of_a_long_poll() {
    let mut case = Case::new();
    case.see(1, TcpSocket { since_sent: ms(0), ..case.answered(9000) });
    assert!(!case.watch.answers(80, case.now));
    case.see(1, case.answered(0));
    assert!(case.watch.answers(80, case.now) && !case.watch.answers(81, case.now));
}

#[test]
fn an_accept_queue_is_a_fault_only_while_it_stands_still_or_clients_give_up() {
    let mut case = Case::new();
    case.see(3, TcpSocket { has_owner: false, ..case.request(3000) });
    assert_eq!(case.found(), format!("Warning: {DOES_NOT_ACCEPT}"));
    case.see(1, TcpSocket { has_owner: false, ..case.given_up(1000) });
    assert_eq!(case.found(), format!("Error: {DOES_NOT_ACCEPT}"));
    case.watch.see(&TcpSocket { id: 1, ..case.request(3000) });
    assert_eq!(case.found(), "");
    case.see(2, TcpSocket { has_owner: false, ..case.given_up(1000) });
    assert_eq!(case.found(), format!("Error: {DOES_NOT_ACCEPT}"));

    case.queue.is_full = true;
    case.look_again(ms(0));
    case.see(1, TcpSocket { has_owner: false, since_received: ms(3000), ..case.from(CLIENT) });
    assert_eq!(case.found(), format!("Error: {DOES_NOT_ACCEPT}"));
}

#[test]
fn resets_count_if_the_program_sends_them_and_nothing_else() {
    let found = |is_opaque: bool, aborts, segments_sent| {
        let mut case = Case::new();
        let aborted = TcpSocket { phase: Phase::Aborted, ..case.from(CLIENT) };
        case.see(6, if is_opaque { aborted } else { TcpSocket { acked: 0, ..case.ended(0) } });
        assert!(case.watch.is_suspect(case.now));
        case.count("TcpExtTCPAbortOnData", aborts);
        case.count("TcpExtTCPOrigDataSent", segments_sent);
        case.list_again(ms(1000));
        case.found()
    };
    assert_eq!([found(false, 6, 0), found(true, 6, 0)], [0; 2].map(|_| format!("Error: {ENDS}")));
    assert_eq!([found(false, 0, 0), found(true, 6, 6)], ["", ""]);
}

#[test]
fn counted_resets_are_a_fault_if_they_take_the_place_of_some_answers() {
    let is_found = |answered, aborted, idle| {
        let mut case = Case::new();
        for _ in 0..3 {
            case.see(answered, TcpSocket { phase: Phase::Ended, ..case.answered(0) });
            case.see(aborted, TcpSocket { phase: Phase::Aborted, since_sent: ms(idle), ..case.from(CLIENT) });
            case.count("TcpExtTCPAbortOnData", 2);
            case.count("TcpPassiveOpens", 20);
            case.list_again(ms(1400));
        }
        !case.container().counted_symptoms(&case.watch, case.now).is_empty()
    };
    assert!(is_found(18, 2, 0));
    assert!(!is_found(20, 0, 0), "resets after the answer, or of outgoing connections");
    assert!(!is_found(0, 20, 0), "a server that ends all connections so");
    assert!(!is_found(18, 2, 30_000), "an idle timeout");
}

#[test]
fn a_reset_counts_only_if_a_request_may_be_open() {
    let case = Case::new();
    let once = case.answered(0);
    let reused = TcpSocket { segments_received: 5, ..once };
    let aborted = |sent, pending, age| TcpSocket {
        phase: Phase::Aborted,
        sent,
        pending,
        seen_at: case.now + ms(age),
        ..case.request(age)
    };
    let closed = |socket, unread| TcpSocket { phase: Phase::Ended, unread, ..socket };
    let late = |sent| TcpSocket { seen_at: case.now + ms(1000), ..aborted(sent, 0, 5000) };
    for (what, before, end, is_fault) in [
        ("keep-alive", reused, TcpSocket { since_received: ms(0), ..aborted(1, 0, 100) }, true),
        ("after the ACK of the last answer", reused, aborted(1, 0, 0), false),
        ("keep-alive, with the request unread", reused, closed(reused, 80), true),
        ("after long work", case.request(4000), late(0), true),
        ("after long work on a later request", TcpSocket { since_sent: ms(4000), ..reused }, late(1), true),
        ("after a TLS handshake", closed(reused, 0), aborted(1, 0, 0), true),
        ("after the only answer", closed(once, 0), aborted(1, 0, 0), false),
        ("after a late answer", case.request(4000), aborted(1, 0, 0), false),
        ("after the last answer", reused, aborted(201, 200, 0), false),
        ("with close_notify unread", reused, closed(reused, 25), false),
        ("an idle timeout", reused, aborted(1, 0, 1000), false),
        ("a client that never asks", case.from(CLIENT), late(0), false),
    ] {
        let mut case = Case::new();
        case.watch.see(&before);
        case.watch.see(&end);
        assert_eq!(case.watch.serving.resets_some(end.seen_at), is_fault, "{what}");
    }
}
