//! Traces from made-up reports of the nodes. The labs check that real nodes report such things.

use std::time::Duration;

use overlay_api::model::{
    Announcement, EndpointId, FloatingAddress, Name, Protocol, ServiceMembership, Weight,
};
use overlay_api::{Trace, TraceStage, TraceVerdict};

use super::*;
use crate::cluster::facts::{Advertisement, NodeFact};
use crate::diagnosis::events::tests::{dropped, roster, seen, syn, vip, world};
use crate::diagnosis::events::{Fate, Headers, Origin, PacketEvent, tcp};
use crate::fixtures::{World, attachment, fact, node_id};
use crate::services::families;

const CLIENT: &str = "10.1.0.101:64512";
const SERVER: &str = "10.1.0.102:80";

/// What the nodes report. As made, `c1` reaches `db:80`.
struct Case {
    world: World,
    sent: Result<Outcome, String>,
    sightings: Sightings,
    listeners: Vec<&'static str>,
}

impl Case {
    fn new() -> Self {
        let world = world();
        let via = |packet: Headers, node: u8| Headers { peer: Some([192, 0, 2, node].into()), ..packet };
        let asked = syn(&world, (1, CLIENT), (0, &format!("{}:80", vip(&world))));
        let (request, reply) = (syn(&world, (1, CLIENT), (2, SERVER)), syn(&world, (2, SERVER), (1, CLIENT)));
        let here = vec![
            seen(10, Origin::Endpoint, asked, Fate::Sent(via(request, 2))),
            seen(230, Origin::Device, via(reply, 2), Fate::Sent(reply)),
        ];
        let there = vec![
            seen(7000, Origin::Device, via(request, 1), Fate::Sent(request)),
            seen(7020, Origin::Endpoint, reply, Fate::Sent(via(reply, 1))),
        ];
        let sightings = [(node_id(1), Ok(here)), (node_id(2), Ok(there))].into();
        Self { world, sent: Ok(Outcome::Answered), sightings, listeners: vec!["0.0.0.0:80"] }
    }

    /// The case in which only so many events happen on host-1 and host-2.
    fn cut(here: usize, there: usize) -> Self {
        let mut case = Self { sent: Ok(Outcome::Silence), ..Self::new() };
        case.events(1).truncate(here);
        case.events(2).truncate(there);
        case
    }

    fn events(&mut self, node: u8) -> &mut Vec<PacketEvent> {
        self.sightings.get_mut(&node_id(node)).unwrap().as_mut().unwrap()
    }

    fn trace(&self, from: &str, to: &str) -> Trace {
        let (roster, target) = (roster(&self.world), to.parse().unwrap());
        let mut report = Report::new(&roster, Sender::find(&roster, from).unwrap(), to);
        let name = report.name_to_look_up(&target);
        let address = match name.map(|name| report.look_up(node_id(1), name, Err("not asked".to_owned()))) {
            Some(Err(trace)) => return trace,
            found => found.and_then(Result::ok),
        };
        let plan = report.plan(&target, address, 0).unwrap();
        let sent = self.sent.clone().map(|outcome| Sent {
            at: Duration::ZERO,
            took: Duration::from_micros(250),
            outcome,
        });
        let path = Path::follow(&roster, &plan, sent, &self.sightings);
        let listeners: Vec<_> =
            self.listeners.iter().map(|it| (Protocol::Tcp, it.parse().unwrap())).collect();
        let inspect =
            |(_, id)| (id, Ok(Inspection { listeners: listeners.clone(), ..Inspection::default() }));
        report.conclude(&path, &path.suspects().into_iter().map(inspect).collect())
    }

    #[track_caller]
    fn expect(&self, (from, to): (&str, &str), verdict: TraceVerdict, words: &str) {
        let trace = self.trace(from, to);
        assert!(trace.verdict == verdict && trace.summary.contains(words), "{trace:#?}");
    }
}

const DB: (&str, &str) = ("c1", "db:80");

#[test]
fn what_is_absent_may_be_on_a_node_that_is_down() {
    let mut case = Case::new();
    *case.world.view.node_view_mut(node_id(2)) = Default::default();
    (case.sent, case.sightings) = (Ok(Outcome::Silence), Sightings::new());
    case.expect(("c1", SERVER), TraceVerdict::Failed, "but host-2 cannot be reached");
    let error = Sender::find(&roster(&case.world), "c2").unwrap_err();
    assert!(error.error.contains("but host-2 cannot be reached"), "{error:?}");
}

#[test]
fn a_client_of_a_floating_address_arrives_at_its_holder() {
    let mut case = Case::cut(0, 0);
    let ip = [198, 51, 100, 50].into();
    let front = FloatingAddress::new(Name::fit("front"), [ip], Announcement::Arp);
    case.world.intent.floating.insert(front.name.clone(), front);
    let ends = ("203.0.113.9", "198.51.100.50:443");
    case.expect(ends, TraceVerdict::Failed, "no node announces the floating IP front");

    let advertisements = [(ip, Advertisement { announces: true, ..Advertisement::default() })].into();
    case.world.view.node_view_mut(node_id(2)).fact = Some(NodeFact { advertisements, ..fact(2, 1500) });
    let steps = case.trace(ends.0, ends.1).steps;
    assert_eq!(steps[0].message, "198.51.100.50 is the floating IP front, which host-2 announces");
    assert_eq!((steps[1].stage, steps[1].hostname.as_str()), (TraceStage::Send, "host-2"));
}

#[test]
fn each_step_has_a_line_and_a_time_by_the_senders_clock() {
    let case = Case::new();
    let trace = case.trace("c1", "db:80");
    let line = |step: &overlay_api::TraceStep| format!("{} {:?} {}", step.stage, step.micros, step.message);
    let lines: Vec<_> =
        trace.steps.iter().map(|step| line(step).replace(&vip(&case.world).to_string(), "VIP")).collect();
    let expected = [
        "name None db is VIP",
        "send Some(0) c1 sends a TCP SYN to VIP:80",
        "service Some(10) VIP is the virtual address of the service db",
        "backend Some(10) host-1 selects c2 on host-2",
        "node Some(10) host-1 sends it to host-2 in VXLAN",
        "node Some(110) host-2 receives it from host-1",
        "delivery Some(110) host-2 delivers it to c2 at 10.1.0.102:80",
        "listener None c2 listens on 0.0.0.0:80",
        "reply Some(130) host-2 sends the reply to host-1 in VXLAN",
        "reply Some(230) host-1 delivers the reply to c1 at 10.1.0.101:64512",
        "reply Some(250) c1 has the reply",
    ];
    assert_eq!((trace.verdict, lines), (TraceVerdict::Ok, expected.map(str::to_owned).to_vec()));
}

#[test]
fn a_trace_ends_at_the_step_that_fails() {
    for (here, there, words) in [
        (0, 0, "the packet does not leave c1"),
        (1, 0, "the packet leaves host-1, but does not arrive at host-2"),
        (1, 1, "c2 gets the packet, but does not reply"),
        (1, 2, "the reply leaves host-2, but does not arrive at host-1"),
        (2, 2, "the reply enters c1, but does not reach its socket"),
    ] {
        Case::cut(here, there).expect(DB, TraceVerdict::Failed, words);
    }
    let mut case = Case::cut(1, 1);
    case.events(2)[0].fate = dropped("not_owner");
    case.expect(DB, TraceVerdict::Failed, "host-2 drops it (not_owner)");
}

#[test]
fn who_listens_is_named_whether_the_backend_gets_the_packet_or_not() {
    for (listeners, words) in [
        (vec!["127.0.0.1:80"], "c2 listens only on 127.0.0.1:80, which only the container itself reaches"),
        (vec!["172.17.0.2:80"], "c2 listens only on 172.17.0.2:80, and not on 10.1.0.102"),
        (vec!["[::]:81", "127.0.0.1:82"], "nothing in c2 listens on TCP port 80; it listens on port 81"),
        (vec!["127.0.0.1:82"], "it listens only on 127.0.0.1:82"),
        (vec![], "nor on any other"),
    ] {
        let mut refused = Case { sent: Ok(Outcome::Refused), listeners: listeners.clone(), ..Case::new() };
        refused.events(2)[1].arrived.flags = tcp::RST;
        let mut unhealthy = Case { listeners: listeners.clone(), ..Case::cut(1, 0) };
        unhealthy.events(1)[0].fate = dropped("no_backend");
        let unsent = Case { sent: Err("no".to_owned()), listeners, ..Case::cut(0, 0) };
        [refused, unhealthy, unsent].iter().for_each(|case| case.expect(DB, TraceVerdict::Failed, words));
    }
}

#[test]
fn a_refusal_is_named_even_if_another_backend_takes_the_second_attempt() {
    let mut case = Case { listeners: vec![], ..Case::new() };
    let reset = &mut case.events(2)[1];
    (reset.arrived.flags, reset.fate) = (tcp::RST, dropped("reset_held"));
    let trace = case.trace("c1", "db:80");
    let has_failed_step = trace.steps.iter().any(|step| step.verdict == TraceVerdict::Failed);
    assert!(trace.verdict == TraceVerdict::Ok && has_failed_step, "{trace:#?}");
}

#[test]
fn missing_evidence_is_unknown() {
    let mut case = Case::new();
    case.sightings.insert(node_id(2), Err("its agent is older".to_owned()));
    let trace = case.trace("c1", "db:80");
    let unknown = trace.steps.iter().find(|step| step.verdict == TraceVerdict::Unknown).unwrap();
    assert!(
        trace.verdict == TraceVerdict::Ok && unknown.message.ends_with("its agent is older"),
        "{trace:#?}"
    );
    Case { sent: Err("a worker may not".to_owned()), ..Case::cut(0, 0) }.expect(
        DB,
        TraceVerdict::Unknown,
        "a worker may not",
    );
}

#[test]
fn wrong_names_addresses_and_clients_are_named() {
    let mut case = Case::cut(0, 0);
    for to in ["c3", "C3.other:80", "10.2.0.103:80"] {
        case.expect(("c1", to), TraceVerdict::Failed, "is in the network other, but c1 is only in mynet");
    }
    case.expect(("c1", "10.1.0.99"), TraceVerdict::Failed, "nothing in the network mynet has the address");
    case.world.intent.services.values_mut().next().unwrap().options.allow_from =
        "10.0.0.0/8".parse().unwrap();
    for to in ["8080", ":8080", "db", "host-1:8080", "192.0.2.1:8080/tcp"] {
        case.expect(("203.0.113.9", to), TraceVerdict::Failed, "admits 10.0.0.0/8, and refuses 203.0.113.9");
    }
}

#[test]
fn one_name_in_two_networks_is_one_sender_only_if_it_is_one_container() {
    let mut world = world();
    let mut second = attachment(4, &world.network("other"), [10, 2, 0, 104]);
    second.endpoint.name = "c1".parse().unwrap();
    world.add_local(second);
    let roster = roster(&world);
    let complete = |reference, ids: &[u8]| {
        let interfaces = ids.iter().map(|n| (EndpointId::from_bytes([*n; 16]), true)).collect();
        let mut sender = Sender::find(&roster, reference).unwrap();
        let inspection = Inspection { interfaces, ..Inspection::default() };
        sender.complete(&roster, Some(&inspection)).ok().map(|()| sender.endpoints().len())
    };
    assert_eq!([complete("c1", &[1, 4]), complete("mynet/c1", &[1, 4])], [Some(2); 2]);
    assert_eq!([complete("c1", &[1]), complete("10.1.0.101", &[1])], [None, Some(1)]);
    assert_eq!(Sender::find(&roster, "192.0.2.2"), Ok(Sender::Host(node_id(2))));
    for bad in ["db", "nobody", "127.0.0.1", "224.0.0.1", ""] {
        assert!(Sender::find(&roster, bad).is_err_and(|error| error.hint.is_some()), "{bad}");
    }
}

#[test]
fn a_worker_sees_only_its_own_packets_and_their_replies() {
    let mut case = Case::new();
    let events = case.events(2).clone();
    assert_eq!(visible_to([192, 0, 2, 1].into(), &events), events);
    assert_eq!(visible_to([192, 0, 2, 3].into(), &events), []);
    assert_eq!(visible_to([192, 0, 2, 1].into(), &events[1..]), []);
}

#[test]
fn destinations_are_parsed() {
    let (name, address) =
        (|it: &str| Host::Name(it.to_owned()), |it: &str| Host::Address(it.parse().unwrap()));
    for (text, host, port) in [
        ("db", name("db"), None),
        ("db.my_net.:53/UDP", name("db.my_net."), Some((Protocol::Udp, 53))),
        ("fd00::5", address("fd00::5"), None),
        ("[fd00::5]", address("fd00::5"), None),
        ("[fd00::5]:80", address("fd00::5"), Some((Protocol::Tcp, 80))),
        ("53/udp", Host::ThisNode, Some((Protocol::Udp, 53))),
    ] {
        assert_eq!(text.parse(), Ok(Target { host, port }));
    }
    let long = "a".repeat(64);
    for bad in [
        "",
        ":",
        "db:",
        "db:0",
        "db:65536",
        "db/udp",
        "db:1/sctp",
        "http://db",
        "a b",
        "a..b",
        "0.0.0.0:1",
        &long,
    ] {
        assert!(bad.parse::<Target>().is_err(), "{bad}");
    }
}

#[test]
fn a_port_of_docker_names_its_container_and_its_clients() {
    let mut case = Case::cut(0, 0);
    let mut own = attachment(9, &case.world.network("mynet"), [10, 1, 0, 109]);
    let ports = crate::containers::docker_ports::label([(6, None, 8001, 0)].into_iter());
    own.endpoint
        .labels
        .extend(ports.into_iter().chain([("overlay.allow-from".into(), "203.0.113.7".into())]));
    case.world.add_local(own);
    for (client, port, words) in [
        ("203.0.113.9", 8001, "Docker publishes 8001/tcp for c9, and admits 203.0.113.7/32"),
        ("203.0.113.9", 8002, "no service publishes"),
    ] {
        let to = format!("192.0.2.1:{port}");
        let packet = Headers { vni: None, ..syn(&case.world, (0, &format!("{client}:64512")), (0, &to)) };
        *case.events(1) = vec![seen(10, Origin::Device, packet, Fate::Passed)];
        case.expect((client, &to), TraceVerdict::Failed, words);
    }
}

#[test]
fn a_port_that_is_published_for_the_other_family_is_named() {
    let mut case = Case::cut(0, 0);
    let mut backend = attachment(2, &case.world.network("mynet"), [10, 1, 0, 102]);
    backend.endpoint.service = Some(ServiceMembership::new("db".parse().unwrap(), Weight::default()));
    backend.endpoint.labels.extend(families::label(&[families::parse("[::]:8080:80").unwrap()]));
    case.world.add_remote(2, backend);
    let (client, to) = ("203.0.113.9", "192.0.2.1:8080");
    let packet = Headers { vni: None, ..syn(&case.world, (0, &format!("{client}:64512")), (0, to)) };
    *case.events(1) = vec![seen(10, Origin::Device, packet, dropped("no_backend"))];
    case.expect((client, to), TraceVerdict::Failed, "c2 publishes 8080 only for IPv6");
}
