//! Containers find each other, services and the outside by name.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use overlay_harness::dns::Dnsmasq;
use overlay_harness::{Lab, LabEndpoint, Netns, Node, Topology, command, eventually};

use crate::services::commands::inspect_service;
use crate::steps::{TIMEOUT, create_network};

/// What a program prints that looks a name up with musl's C library, as in Alpine's containers.
const MUSL: &str = r#"
#include <arpa/inet.h>
#include <netdb.h>
#include <stdio.h>
int main(int count, char **arguments) {
    struct addrinfo *found, hints = { .ai_family = AF_INET, .ai_socktype = SOCK_STREAM };
    char text[INET_ADDRSTRLEN];
    if (getaddrinfo(arguments[1], 0, &hints, &found)) return 1;
    for (; found; found = found->ai_next)
        puts(inet_ntop(AF_INET, &((struct sockaddr_in *)found->ai_addr)->sin_addr, text, sizeof text));
}
"#;

const PYTHON: &str = "import socket, sys; print(socket.gethostbyname(sys.argv[1]))";

/// The programs use the container's settings, and nobody has told them an address.
#[test]
fn containers_find_each_other_by_name_with_every_resolver() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1, n2])?;
        let web = lab.attach(n1, "blue", "web", &[])?;
        let db = lab.attach(n2, "blue", "db", &["--alias", "pg.main"])?;
        for (from, name, to) in [
            (&web, "db", &db),
            (&web, "pg.main", &db),
            (&web, "db.blue", &db),
            (&web, "web", &web),
            (&db, "WEB.blue.overlay.internal", &web),
        ] {
            eventually(&format!("{name} is found"), TIMEOUT, || expect_address(from, name, to))?;
        }
        ensure!(is_unknown(&web, "nobody")?, "a name that nobody has leads somewhere");

        let musl = musl_program(lab.folder())?;
        let expected = db.ip4().to_string();
        for program in [
            &[&*musl, "db"][..],
            &["python3", "-c", PYTHON, "db"],
            &["dig", "+search", "+short", "db"],
            &["dig", "+search", "+short", "+tcp", "db"],
        ] {
            let found = run_in(&web, program)?;
            ensure!(found.trim() == expected, "{program:?} finds {found:?} instead of {expected}");
        }
        ensure!(
            look_up(&web, "host.docker.internal")? == [n1.addr().to_string()],
            "a container finds its host"
        );
        let found = run_in(&web, &["drill", "db.overlay.internal"])?;
        ensure!(found.contains(&format!("IN\tA\t{expected}")), "drill finds {found}");
        let found = run_in(&web, &["dig", "+short", "-x", &expected])?;
        ensure!(found.trim() == "db.blue.overlay.internal.", "the address belongs to {found:?}");
        let found = run_in(&web, &["dig", "+search", "+short", "AAAA", "db"])?;
        ensure!(found.trim() == db.ip6().to_string(), "the IPv6 address is {found:?}");
        Ok(())
    });
}

/// The gateway of a network begins to answer when the first packet comes.
#[test]
fn the_first_query_in_a_network_may_use_tcp() {
    Lab::run(Topology::of(1), |lab| {
        let [node] = lab.nodes();
        lab.form_cluster()?;
        for number in 0..20 {
            let network = format!("blue{number}");
            create_network(node, &network, &["--allow-overlap"], &[node])?;
            let web = lab.attach(node, &network, "web", &[])?;
            let found = run_in(&web, &["dig", "+search", "+short", "+tcp", "web"])?;
            ensure!(found.trim() == web.ip4().to_string(), "in {network}, dig prints {found:?}");
        }
        Ok(())
    });
}

#[test]
fn a_service_leads_to_its_virtual_address_and_its_backends() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1, n2])?;
        create_network(n1, "green", &["--allow-overlap"], &[n1, n2])?;
        let options = ["--network", "blue", "-p", "8080:80", "--health", "none"];
        n1.ctl(&[&["service", "create", "shop"], &options[..]].concat())?;
        let one = lab.attach(n1, "blue", "one", &["--service", "shop"])?;
        let two = lab.attach(n2, "blue", "two", &["--service", "shop"])?;
        let stranger = lab.attach(n2, "green", "stranger", &[])?;
        let shop = inspect_service(n1, "shop")?;
        let vip = shop.service.vips.iter().find(|vip| vip.address.is_ipv4()).context("no IPv4 address")?;
        let mut backends = [one.ip4().to_string(), two.ip4().to_string()];
        backends.sort();
        for client in [&one, &two] {
            eventually("the service is found", TIMEOUT, || {
                ensure!(look_up(client, "shop")? == [vip.address.to_string()]);
                ensure!(look_up(client, "tasks.shop")? == backends, "{:?}", look_up(client, "tasks.shop")?);
                Ok(())
            })?;
        }
        let found = run_in(&one, &["dig", "+short", "SRV", "_shop._tcp.overlay.internal"])?;
        ensure!(found.trim() == "0 0 80 shop.blue.overlay.internal.", "its port is {found:?}");
        for (name, status) in [("blue", "NOERROR"), ("_tcp", "NOERROR"), ("green", "NXDOMAIN")] {
            let found = run_in(&one, &["dig", &format!("{name}.overlay.internal")])?;
            ensure!(found.contains(&format!("status: {status}")), "{found}");
        }
        for name in ["shop", "one", "one.blue"] {
            ensure!(is_unknown(&stranger, name)?, "{name} is found from another network");
        }
        Ok(())
    });
}

/// HAProxy offers 8,192 bytes, and never asks over TCP.
#[test]
fn a_response_is_as_large_as_its_client_offers() {
    const BACKENDS: usize = 50;
    Lab::run(Topology::of(1), |lab| {
        let [node] = lab.nodes();
        lab.form_cluster()?;
        create_network(node, "blue", &[], &[node])?;
        node.ctl(&["service", "create", "shop", "--network=blue", "--health=none"])?;
        for number in 0..BACKENDS {
            lab.attach(node, "blue", &format!("shop{number}"), &["--service=shop"])?;
        }
        let proxy = lab.attach(node, "blue", "proxy", &[])?;
        for subnet in node.network("blue")?.network.subnets {
            let gateway = format!("@{}", subnet.gateway);
            eventually("all backends are found", TIMEOUT, || {
                let dig = ["dig", &gateway, "+short", "+bufsize=8192", "+ignore", "AAAA", "tasks.shop"];
                let found = run_in(&proxy, &dig)?;
                ensure!(found.lines().count() == BACKENDS, "{found}");
                Ok(())
            })?;
        }
        Ok(())
    });
}

/// Two nodes that can't reach each other may give away the same name.
#[test]
fn a_name_that_two_nodes_gave_away_leads_to_both_endpoints() {
    Lab::run(Topology::of(3), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, n2, n3] = nodes;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        // Nodes that have an address of the network need no manager for the next one.
        let client = lab.attach(n3, "blue", "client", &[])?;
        lab.attach(n2, "blue", "first", &[])?;
        lab.disconnect(n2)?;
        let mut expected = Vec::new();
        for node in [n1, n2] {
            let netns = lab.namespace(&format!("web-{}", node.name()))?;
            let web = LabEndpoint { row: node.attach(&netns, "blue", "web", &[])?, netns };
            expected.push(web.ip4().to_string());
        }
        lab.reconnect(n2)?;
        expected.sort();
        eventually("both are found", TIMEOUT, || {
            let found = look_up(&client, "web")?;
            ensure!(found == expected, "{found:?} instead of {expected:?}");
            Ok(())
        })?;
        let [shared] = <[_; 1]>::try_from(n3.status()?.shared_names).expect("one shared name");
        ensure!(shared.name == "blue/web" && shared.hostnames.len() == 2, "{shared:?}");
        Ok(())
    });
}

/// The file that `ip netns exec` shows as `/etc/resolv.conf` comes and goes with the endpoint. One that the user wrote
/// stays.
#[test]
fn a_users_own_resolv_conf_stays() {
    Lab::run(Topology::of(1), |lab| {
        let [node] = lab.nodes();
        lab.form_cluster()?;
        create_network(node, "blue", &[], &[node])?;
        let file = |netns: &Netns| Path::new("/etc/netns").join(netns.name()).join("resolv.conf");
        let own = lab.namespace("own")?;
        let folder = file(&own).parent().context("no folder")?.to_owned();
        std::fs::create_dir_all(&folder)?;
        std::fs::write(file(&own), "nameserver 192.0.2.53\n")?;
        node.attach(&own, "blue", "own", &[])?;
        let other = lab.attach(node, "blue", "other", &[])?;
        ensure!(std::fs::read_to_string(file(&other.netns))?.contains("search overlay.internal"));
        for endpoint in ["own", "other"] {
            node.ctl(&["endpoint", "detach", endpoint])?;
        }
        ensure!(!file(&other.netns).exists(), "the file of a detached endpoint is left over");
        let kept = std::fs::read_to_string(file(&own));
        std::fs::remove_dir_all(folder)?;
        ensure!(kept? == "nameserver 192.0.2.53\n", "the user's file has changed");
        Ok(())
    });
}

/// Programs ask again for some seconds, and the agent answers as soon as it is back.
#[test]
fn a_look_up_outlasts_a_restart_of_the_agent() {
    Lab::run(Topology::of(1), |lab| {
        let [node] = lab.nodes();
        lab.form_cluster()?;
        create_network(node, "blue", &[], &[node])?;
        let web = lab.attach(node, "blue", "web", &[])?;
        node.kill()?;
        let found = std::thread::scope(|scope| {
            let lookup = scope.spawn(|| look_up(&web, "web"));
            node.start()?;
            lookup.join().expect("no panic")
        })?;
        ensure!(found == [web.ip4().to_string()], "{found:?}");
        Ok(())
    });
}

/// The node's resolvers answer for the rest of the world, but not for containers that must not reach it.
#[test]
fn other_names_are_left_to_the_nodes_resolvers() {
    Lab::run(Topology::of(1), |lab| {
        let [node] = lab.nodes();
        lab.form_cluster()?;
        create_network(node, "blue", &[], &[node])?;
        create_network(node, "inside", &["--allow-overlap", "--internal"], &[node])?;
        let client = lab.attach(node, "blue", "client", &[])?;
        let isolated = lab.attach(node, "inside", "isolated", &[])?;
        let status = |client: &LabEndpoint, name: &str| {
            let answer = run_in(client, &["dig", name])?;
            let status = answer.split_once("status: ").and_then(|(_, rest)| rest.split_once(','));
            Ok::<_, anyhow::Error>(status.context(answer.clone())?.0.to_owned())
        };
        ensure!(status(&client, "www.example.org")? == "SERVFAIL", "without a resolver");

        let long = (0..LONG_RECORDS)
            .map(|number| format!("--txt-record=long.example.org,{number}{}", "x".repeat(200)));
        let options = [
            "--listen-address=127.0.0.53",
            "--local=/example.org/",
            "--host-record=www.example.org,203.0.113.7",
        ];
        let _resolver = Dnsmasq::start(node.netns(), options.map(str::to_owned).into_iter().chain(long))?;
        std::fs::write(node.resolv_conf(), "nameserver 127.0.0.53\n")?;
        eventually("the resolver is used", TIMEOUT, || {
            ensure!(look_up(&client, "www.example.org")? == ["203.0.113.7"]);
            Ok(())
        })?;
        ensure!(status(&client, "missing.example.org")? == "NXDOMAIN");
        ensure!(status(&isolated, "www.example.org")? == "REFUSED");
        // This answer does not fit into a datagram. So both dig and the agent ask again over TCP.
        let long = run_in(&client, &["dig", "+short", "TXT", "long.example.org"])?;
        ensure!(
            long.lines().filter(|line| line.starts_with('"')).count() == LONG_RECORDS,
            "an answer of {} bytes arrived",
            long.len()
        );
        Ok(())
    });
}

const LONG_RECORDS: usize = 30;

/// A container on one of Docker's networks asks Docker's resolver, which knows its neighbours there. It finds the names
/// of both, and is left as it was.
#[test]
fn a_container_with_dockers_resolver_finds_the_names_of_both() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1, n2])?;
        let db = lab.attach(n2, "blue", "db", &[])?;
        let netns = lab.namespace("web")?;
        let folder = Path::new("/etc/netns").join(netns.name());
        std::fs::create_dir_all(&folder)?;
        std::fs::write(folder.join("resolv.conf"), "nameserver 127.0.0.11\noptions ndots:0\n")?;
        let options = ["--listen-address=127.0.0.11", "--port=41053", "--host-record=neighbour,172.17.0.9"];
        let _resolver = Dnsmasq::start(&netns, options)?;
        netns.output(Command::new("nft").arg(DOCKERS_RULES))?;
        let finds = |name: &str, expected: &str| {
            for over in ["+notcp", "+tcp"] {
                let program = ["dig", "+short", "+search", "+tries=1", "+timeout=1", over, name];
                let found =
                    command::output(Command::new("ip").args(["netns", "exec", netns.name()]).args(program))?;
                ensure!(found.trim() == expected, "{name} leads to {found:?}");
            }
            Ok(())
        };
        eventually("Docker's resolver answers", TIMEOUT, || finds("neighbour", "172.17.0.9"))?;
        let row = n1.attach(&netns, "blue", "web", &[])?;
        eventually("the cluster's names are found", TIMEOUT, || finds("db", &db.ip4().to_string()))?;
        finds("neighbour", "172.17.0.9")?;
        finds("web", &row.endpoint.ip4.context("no IPv4 address")?.to_string())?;

        n1.ctl(&["endpoint", "detach", "web"])?;
        eventually("Docker's resolver answers alone", TIMEOUT, || {
            finds("neighbour", "172.17.0.9")?;
            finds("db", "")
        })?;
        std::fs::remove_dir_all(folder)?;
        Ok(())
    });
}

/// Docker sends queries for port 53 to the port on which its resolver listens.
const DOCKERS_RULES: &str = "table ip nat {
    chain OUTPUT {
        type nat hook output priority -100
        ip daddr 127.0.0.11 udp dport 53 dnat to 127.0.0.11:41053
        ip daddr 127.0.0.11 tcp dport 53 dnat to 127.0.0.11:41053
    }
}";

fn expect_address(from: &LabEndpoint, name: &str, to: &LabEndpoint) -> Result<()> {
    let (found, expected) = (look_up(from, name)?, to.ip4().to_string());
    ensure!(found == [&*expected], "{name} leads to {found:?} instead of {expected}");
    Ok(())
}

/// Returns the IPv4 addresses of a name, sorted, as glibc finds them.
fn look_up(from: &LabEndpoint, name: &str) -> Result<Vec<String>> {
    let output = run_in(from, &["getent", "ahostsv4", name])?;
    let streams = output.lines().filter(|line| line.contains("STREAM"));
    let mut found: Vec<_> = streams.filter_map(|line| line.split(' ').next()).map(str::to_owned).collect();
    found.sort();
    Ok(found)
}

/// Whether the C library finds no address. getent(1) then exits with 2.
fn is_unknown(from: &LabEndpoint, name: &str) -> Result<bool> {
    let look_up = ["netns", "exec", from.netns.name(), "getent", "ahostsv4", name];
    Ok(Command::new("ip").args(look_up).output()?.status.code() == Some(2))
}

/// Runs a program in a container, with the container's own `/etc/resolv.conf`.
pub(crate) fn run_in(container: &LabEndpoint, program: &[&str]) -> Result<String> {
    command::output(Command::new("ip").args(["netns", "exec", container.netns.name()]).args(program))
}

fn musl_program(folder: &Path) -> Result<String> {
    let (source, program) = (folder.join("look-up.c"), folder.join("look-up"));
    std::fs::write(&source, MUSL)?;
    let mut compile = Command::new("musl-gcc");
    // It calls gcc by a longer name otherwise, which is a link to this one.
    compile.env("REALGCC", "gcc").arg("-static").arg(&source).arg("-o").arg(&program);
    command::output(&mut compile)?;
    Ok(program.display().to_string())
}
