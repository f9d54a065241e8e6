use proptest::prelude::*;

use super::graph::{MAX_ARROWS, MAX_BOXES};
use super::layout::Rectangle;
use super::*;

fn connection(from: &str, to: &str, port: &str, verdict: Verdict) -> Connection {
    let mut connection = Connection::new(from.parse().unwrap(), to.parse().unwrap(), port.parse().ok());
    (connection.verdict, connection.count, connection.per_minute) = (verdict, 10, 2.0);
    connection
}

fn allowed(from: &str, to: &str, port: &str) -> Connection {
    connection(from, to, port, Verdict::Allowed)
}

fn draw(connections: &[Connection], query: &str) -> Map {
    let mut all = Connections::default();
    all.connections = connections.to_vec();
    Map::new(&all, &MapQuery::parse(query), 0)
}

fn names(map: &Map) -> Vec<&str> {
    map.picture.boxes.iter().map(|it| it.party.name.as_str()).collect()
}

fn arrows(map: &Map) -> Vec<String> {
    let names = names(map);
    let arrows = map.picture.arrows.iter().map(|it| {
        let ports = Vec::from_iter(it.lines.iter().map(|line| line.ports.as_str())).join(",");
        format!("{} > {} {ports} {}", names[it.from], names[it.to], it.verdict)
    });
    arrows.collect()
}

fn places(map: &Map) -> Vec<Rectangle> {
    let boxes = map.picture.boxes.iter().map(|it| it.place);
    boxes.chain(map.picture.arrows.iter().map(|it| it.label)).collect()
}

fn shop() -> Vec<Connection> {
    vec![
        allowed("outside", "project=shop,service=web", "443"),
        allowed("project=shop,service=web", "service=api", "80"),
        allowed("project=shop,service=web", "service=api", "53/udp"),
        connection("project=shop,service=web", "service=api", "22", Verdict::Denied),
        allowed("service=api", "tag.tier=db", "5432"),
        connection("name=job", "dns:api.example.com", "", Verdict::Audited),
        allowed("service=api", "outside", "443"),
    ]
}

/// Twenty projects of ten services, which all use the first one.
fn projects() -> Vec<Connection> {
    let end = |project, service| format!("project=p{project},service=s{service}");
    let inside = (0..20).flat_map(|p| (1..10).map(move |s| allowed(&end(p, s - 1), &end(p, s), "80")));
    let between = (1..20).map(|p| allowed(&end(p, 0), &end(0, 0), "443"));
    inside.chain(between).chain([connection(&end(7, 0), &end(7, 9), "22", Verdict::Denied)]).collect()
}

#[test]
fn a_small_map_has_everything_and_an_arrow_for_each_verdict() {
    let map = draw(&shop(), "");
    let expected = [
        "job > api.example.com lookup would-deny",
        "outside > web 443 allowed",
        "web > api 80,53/udp allowed",
        "web > api 22 denied",
        "api > outside 443 allowed",
        "api > tag.tier=db 5432 allowed",
    ];
    assert_eq!(arrows(&map), expected);
    assert!(
        map.picture
            .arrows
            .iter()
            .all(|it| map.picture.boxes[it.from].place.x < map.picture.boxes[it.to].place.x)
    );
    assert_eq!((map.rows[0].verdict, map.chosen, map.left_out), (Verdict::Denied, 7, 0));
}

#[test]
fn new_numbers_and_another_order_move_nothing() {
    for before in [shop(), projects()] {
        let mut after = before.clone();
        after.reverse();
        for (connection, number) in after.iter_mut().zip(0..) {
            (connection.count, connection.per_minute) = (u64::MAX, f64::from(number * 999));
        }
        assert_eq!(places(&draw(&before, "width=1200")), places(&draw(&after, "width=1200")));
    }
}

#[test]
fn a_query_chooses_connections() {
    assert_eq!(names(&draw(&shop(), "focus=tag.tier%3Ddb")), ["api", "tag.tier=db"]);
    assert_eq!(names(&draw(&shop(), "search=EXAMPLE&focus=&width=wide")), ["api.example.com", "job"]);
    assert_eq!(arrows(&draw(&shop(), "search=5432")), ["api > tag.tier=db 5432 allowed"]);
    let denied = draw(&shop(), "denied=1");
    assert_eq!((denied.chosen, denied.verdicts[&Verdict::Allowed]), (2, 5));
    let gone = draw(&shop(), "focus=%ff");
    assert_eq!((gone.picture, gone.total), (Picture::default(), 7));
}

#[test]
fn many_services_show_as_projects_which_open() {
    let map = draw(&projects(), "");
    assert_eq!((map.picture.boxes.len(), map.picture.arrows.len(), map.left_out), (20, 19, 0));
    let faults =
        map.picture.boxes.iter().filter_map(|it| Some((it.party.name.as_str(), it.members, it.inside?)));
    assert_eq!(Vec::from_iter(faults), [("p7", 10, (Verdict::Denied, 1))]);

    let project = draw(&projects(), "focus=project:p7");
    assert!(arrows(&project).contains(&"s0 > s9 22 denied".to_owned()));
    let service = draw(&projects(), "focus=project%3Dp7,service%3Ds3");
    assert_eq!(names(&service), ["s2", "s3", "s4"]);
    assert_eq!(Vec::from_iter(service.trail.iter().map(|it| &it.name)), ["p7", "s3"]);
}

#[test]
fn many_names_show_as_domains_which_open() {
    let ask = |n| allowed("service=api", &format!("dns:n{n}.d{}.com", n % 3), "443");
    let connections = Vec::from_iter((0..60).map(ask));
    assert_eq!(names(&draw(&connections, "")), ["d0.com", "d1.com", "d2.com", "api"]);
    assert_eq!(draw(&connections, "focus=domain:d1.com").picture.arrows.len(), 20);
}

#[test]
fn what_is_denied_stays_when_there_is_no_room() {
    let pair = |n| allowed(&format!("service=client{n}"), &format!("service=server{n}"), "80");
    let mut connections = Vec::from_iter((0..100).map(pair));
    (connections[99].verdict, connections[99].count) = (Verdict::Denied, 1);
    connections[98].count = 1000;
    let map = draw(&connections, "");
    assert!(
        arrows(&map)
            .ends_with(&["client98 > server98 80 allowed".into(), "client99 > server99 80 denied".into()])
    );
    assert_eq!(map.left_out, 100 - map.picture.arrows.len());
    assert_eq!(map.omitted.len(), 200 - map.picture.boxes.len());
}

#[test]
fn a_long_chain_runs_downwards_on_a_phone() {
    let link = |n| allowed(&format!("service=s{n}"), &format!("service=s{}", n + 1), "80");
    let chain = Vec::from_iter((0..3).map(link));
    assert!(!draw(&chain, "width=1200").picture.is_vertical);
    assert!(draw(&chain, "width=340").picture.width <= 340.0);
}

#[test]
fn a_name_of_wide_letters_gets_a_wider_box() {
    let map = draw(&[allowed("service=recommend", "service=inventory", "80")], "");
    assert_eq!(names(&map), ["inventory", "recommend"]);
    assert!(map.picture.boxes[0].place.width < map.picture.boxes[1].place.width);
}

#[test]
fn a_graph_that_takes_too_much_work_loses_arrows() {
    let mut all = Connections::default();
    all.connections = projects();
    let arrows = |budget| Map::within(budget, &all, &MapQuery::default(), 0).picture.arrows.len();
    assert_eq!((arrows(BUDGET), arrows(0)), (19, 0));
    assert!((1..19).contains(&arrows(5000)));
}

fn any_connections() -> impl Strategy<Value = Vec<Connection>> {
    let end = |n: usize| match n % 8 {
        3 => format!("dns:n{n}.d{}.com", n % 5),
        5 => format!("10.0.0.{n}"),
        6 | 7 => format!("project=p{},service=s{n}", n % 7),
        _ => format!("service=s{n}"),
    };
    let verdicts = [Verdict::Allowed, Verdict::Audited, Verdict::Denied];
    (prop_oneof![1..20usize, 20..250usize], prop_oneof![Just(30usize), Just(2000)]).prop_flat_map(
        move |(ends, most)| {
            let one = (0..ends, 0..ends, 0..6u16, 0..3usize);
            let one = one.prop_map(move |(from, to, port, n)| {
                connection(&end(from), &end(to), &port.to_string(), verdicts[n])
            });
            prop::collection::vec(one, 1..most)
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn any_graph_gets_a_small_picture_without_overlaps(connections in any_connections(), width in 0..2000) {
        let map = draw(&connections, &format!("width={width}"));
        let Picture { width, height, boxes, arrows, .. } = &map.picture;
        prop_assert!((1..=MAX_BOXES).contains(&boxes.len()) && arrows.len() <= MAX_ARROWS);
        prop_assert!(arrows.iter().all(|arrow| arrow.points.is_empty() == (arrow.from == arrow.to)));
        let places = places(&map);
        for (position, one) in places.iter().enumerate() {
            prop_assert!(one.x >= one.width / 2.0 && one.x + one.width / 2.0 <= *width, "{one:?}");
            prop_assert!(one.y >= one.height / 2.0 && one.y + one.height / 2.0 <= *height, "{one:?}");
            for other in &places[..position] {
                let is_beside = 2.0 * (one.x - other.x).abs() >= one.width + other.width;
                let is_above = 2.0 * (one.y - other.y).abs() >= one.height + other.height;
                prop_assert!(is_beside || is_above, "{one:?} covers {other:?}");
            }
        }
    }
}
