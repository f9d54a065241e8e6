//! Servers as their surveys describe them, and the plans for these.

mod addresses;
mod checks;
mod membership;
mod upgrades;

use std::net::IpAddr;

use overlay_api::NodeRow;
use overlay_api::model::HostAddress;
use serde_json::json;

use super::*;

/// A new Ubuntu server without Docker. `N` stands for its number.
const EMPTY: &str = "\
user root
connection 203.0.113.9 50000 192.0.2.N 22
distribution ubuntu debian
codename noble
hostname nN
processor x86_64
kernel 6.8.0-51-generic
groups root
addresses 2: eth0    inet 192.0.2.N/24 brd 192.0.2.255 scope global eth0\\       valid_lft forever preferred_lft forever
default_route 203.0.113.254 via 192.0.2.254 dev eth0 src 192.0.2.N uid 0 \\    cache
listeners tcp LISTEN 0 128 0.0.0.0:22 0.0.0.0:* users:((\"sshd\",pid=700,fd=3))
has btf
has systemd
has wireguard
offered_docker 28.2.2-0ubuntu1~24.04.1
has end";

/// An empty server. A line of `changes` replaces those with its key, `+LINE` adds one, and `-START` removes some.
fn server(number: u8, changes: &[&str]) -> Server {
    let mut lines = Vec::from_iter(
        EMPTY
            .lines()
            .map(|line| line.replace(".N", &format!(".{number}")).replace("nN", &format!("n{number}"))),
    );
    for change in changes {
        let key = format!("{} ", change.split(' ').next().unwrap());
        lines.retain(|line| !line.starts_with(change.strip_prefix('-').unwrap_or(&key)));
        lines.extend((!change.starts_with('-')).then(|| change.trim_start_matches('+').to_owned()));
    }
    let survey = Survey::parse(&lines.join("\n")).unwrap();
    let address = IpAddr::from([192, 0, 2, number]);
    let login = format!("ssh://{address}").parse().ok();
    Server { login, reached_at: vec![address], source: route_source(&survey.text("default_route")), survey }
}

fn row(number: u8, is_manager: bool) -> NodeRow {
    let row = json!({
        "id": format!("{number:032x}"), "hostname": format!("n{number}"), "this": false, "status": "ready",
        "availability": "active", "manager": is_manager.then_some("reachable"), "addr": format!("192.0.2.{number}"),
        "version": "0.3.0",
    });
    serde_json::from_value(row).unwrap()
}

/// A server whose agent is a node of an encrypted cluster with these rows.
fn node(number: u8, rows: &[NodeRow], changes: &[&str]) -> Server {
    let status =
        json!({"node": format!("{number:032x}"), "hostname": format!("n{number}"), "encryption": "on"});
    let lines = [format!("status {status}"), format!("nodes {}", json!(rows))];
    server(number, &[&[&lines[0], &lines[1], "+has state", "docker 28.5.2 inactive"], changes].concat())
}

/// Each server's package, in this version.
fn packages(servers: &[Server], version: &str) -> Packages {
    let files = ["overlayd_amd64.deb", "overlayd_arm64.deb", "overlayd.x86_64.rpm", "overlayd_amd64.tar.gz"]
        .map(Into::into);
    let package = |server: &Server| {
        let kind = PackageKind::for_server(&server.survey).ok()?;
        let description = format!("overlayd {} {version}", server.survey.text("processor"));
        Some((kind, kind.identify(kind.choose(&files)?, &description)))
    };
    Packages(servers.iter().filter_map(package).collect())
}

/// The plan as users read it, a line for each server, or else a line for each refusal.
fn enrol(cluster: &Prospect, named: &[Server], others: &[Server], wishes: &[HostAddress]) -> Vec<String> {
    match (Enrolment { cluster, named, others, wishes, packages: &packages(named, "0.3.0") }).plan() {
        Ok(plans) => {
            plans.iter().map(|plan| format!("{}: {}", plan.hostname, plan.lines().join("; "))).collect()
        }
        Err(refusals) => refusals.iter().map(|refusal| format!("refused {refusal}")).collect(),
    }
}

fn create_with(servers: &[Server], wishes: &[&str]) -> Vec<String> {
    let wishes = Vec::from_iter(wishes.iter().map(|wish| wish.parse().unwrap()));
    match Prospect::of_founder(&servers[0], &servers[1..], Some(true), &wishes) {
        Ok(cluster) => enrol(&cluster, servers, &[], &wishes),
        Err(refusal) => vec![format!("refused {refusal}")],
    }
}

fn create(servers: &[Server]) -> Vec<String> {
    create_with(servers, &[])
}

#[track_caller]
fn assert_refused(lines: &[String], words: &str) {
    assert!(
        matches!(lines, [line] if line.starts_with("refused") && line.contains(words)),
        "{words}: {lines:#?}"
    );
}

#[test]
fn three_empty_servers_become_three_managers() {
    let steps = "install the distribution's Docker 28.2.2; install Overlay 0.3.0 from overlayd_amd64.deb";
    assert_eq!(
        create(&[server(1, &[]), server(2, &[]), server(3, &[]), server(4, &[])]),
        [
            format!("n1: {steps}; create the cluster with the address 192.0.2.1"),
            format!("n2: {steps}; join as a manager, with the address 192.0.2.2"),
            format!("n3: {steps}; join as a manager, with the address 192.0.2.3"),
            format!("n4: {steps}; join as a worker, with the address 192.0.2.4"),
        ]
    );
}

#[test]
fn ntp_is_turned_on_only_where_nothing_keeps_the_clock() {
    for (clock, is_turned_on) in [
        ("+clock CanNTP=yes NTP=no NTPSynchronized=no", true),
        ("+clock CanNTP=yes NTP=no NTPSynchronized=yes", false),
        ("+clock CanNTP=yes NTP=yes NTPSynchronized=no", false),
        ("+clock CanNTP=no NTP=no NTPSynchronized=no", false),
        ("+failed clock", false),
    ] {
        assert_eq!(create(&[server(1, &[clock])]).concat().contains("turn NTP on"), is_turned_on, "{clock}");
    }
}

#[test]
fn an_answer_that_breaks_off_is_no_survey() {
    assert!(Survey::parse(EMPTY.strip_suffix("has end").unwrap()).is_err());
    assert!(Survey::parse(&format!("failed lock\n{EMPTY}")).is_err());
}
