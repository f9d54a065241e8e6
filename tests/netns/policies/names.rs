//! Rules for DNS names.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};

use anyhow::{Result, ensure};
use aya::maps::lpm_trie::LpmTrie;
use aya::maps::{Map, MapData};
use overlay_abi::policies::{Named, NamedKey, map};
use overlay_api::model::Protocol;
use overlay_harness::client::Conversation;
use overlay_harness::dns::{DnsClient, Dnsmasq};
use overlay_harness::{
    EchoServer, ExternalNetwork, Lab, Node, Topology, eventually, fails_with, pinned_maps,
};

use super::{Container, are_closed, are_open, become_open, policy, to, wait_for_connections};
use crate::containers::names::run_in;
use crate::steps::{TIMEOUT, create_network};

/// Sites outside, which answer on the ports 90 and 91, and the resolver that knows them.
pub(super) struct Internet {
    pub(super) external: ExternalNetwork,
    _servers: Vec<EchoServer>,
    #[cfg_attr(not(feature = "long"), expect(dead_code, reason = "only long labs disturb it"))]
    pub(super) resolver: Dnsmasq,
}

/// The address of a site.
pub(super) fn site(number: u8) -> IpAddr {
    [192, 0, 2, number].into()
}

impl Internet {
    fn start(lab: &Lab) -> Result<Self> {
        let (external, mut servers) = (ExternalNetwork::of(lab)?, Vec::new());
        for number in 10..14 {
            external.client().ip(&format!("address add {}/24 dev eth0", site(number)))?;
        }
        for address in (10..14).map(site).chain([external.address(true)]) {
            for port in [90, 91] {
                servers.push(EchoServer::start_on(
                    external.client(),
                    "site",
                    SocketAddr::new(address, port),
                )?);
            }
        }
        let options = format!(
            "--listen-address={} --address=/#/ --host-record=mirror.example.com,{},{} --host-record=edge.cdn.example,{} \
             --cname=api.example.com,edge.cdn.example --host-record=late.example.com,{} --host-record=evil.example,{} \
             --host-record=node.example.com,{} --host-record=wiki,203.0.113.1 --srv-host=_db._tcp.example.com,wiki,5432 \
             --server=/broken.example/#",
            external.address(false),
            site(10),
            external.address(true),
            site(11),
            site(12),
            site(13),
            lab.all_nodes().last().map_or(site(1), Node::addr),
        );
        let resolver = Dnsmasq::start(external.client(), options.split_whitespace())?;
        for node in lab.all_nodes() {
            std::fs::write(node.resolv_conf(), format!("nameserver {}\n", external.address(false)))?;
        }
        Ok(Self { external, _servers: servers, resolver })
    }
}

/// Starts the sites outside, and forms a cluster of all nodes with the network `blue`.
pub(super) fn cluster_with_internet(lab: &Lab) -> Result<Internet> {
    let internet = Internet::start(lab)?;
    form_cluster_with_network(lab)?;
    Ok(internet)
}

fn form_cluster_with_network(lab: &Lab) -> Result<()> {
    lab.form_cluster()?;
    let nodes = Vec::from_iter(lab.all_nodes());
    create_network(nodes[0], "blue", &[], &nodes)
}

/// The IPv4 addresses that a container finds for a name.
pub(super) fn look_up(container: &Container, name: &str) -> Result<Vec<IpAddr>> {
    let client = DnsClient::new(&container.netns, ([10, 77, 0, 1], 53).into(), TIMEOUT / 5)?;
    Ok(eventually("the gateway answers", TIMEOUT, || client.addresses(name))?
        .into_iter()
        .map(IpAddr::from)
        .collect())
}

#[test]
fn a_container_reaches_the_names_of_its_rules_and_nothing_else_also_without_its_agent() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        let internet = cluster_with_internet(lab)?;
        let (build, replica) =
            (Container::start(lab, n1, "build1", &[])?, Container::start(lab, n1, "build2", &[])?);
        let _on_node = EchoServer::start(n2.netns(), "n2", 90)?;
        let sites = [site(10), site(11), site(13), internet.external.address(true), n2.addr()];
        become_open(&to(&build.netns, sites, 90))?;
        ensure!(look_up(&build, "evil.example")? == [site(13)]);

        policy(n1, "create | build | --for | tag.role=build | --out | dns:*.example.com port 90,90/udp")?;
        are_closed(&to(&build.netns, sites, 90))?;
        ensure!(look_up(&build, "evil.example")?.is_empty() && look_up(&build, "build2")? == [replica.ip4()]);
        for (name, address) in
            [("Mirror.Example.COM", site(10)), ("api.example.com", site(11)), ("node.example.com", n2.addr())]
        {
            ensure!(look_up(&build, name)? == [address], "{name}");
        }
        run_in(&build, &["dig", "AAAA", "mirror.example.com"])?;
        are_open(&to(&build.netns, [sites[0], sites[1], sites[3]], 90))?;
        let closed = [
            to(&build.netns, [site(13), n2.addr()], 90),
            to(&build.netns, [site(10)], 91),
            to(&replica.netns, [site(10)], 90),
        ];
        are_closed(&closed.concat())?;
        let other_resolver =
            DnsClient::new(&build.netns, (internet.external.address(false), 53).into(), TIMEOUT / 20)?;
        fails_with(ErrorKind::WouldBlock, other_resolver.addresses("mirror.example.com"))?;
        wait_for_connections(
            n1,
            &[
                "tag.role=build dns:api.example.com 90 allowed",
                "tag.role=build dns:mirror.example.com 91 denied",
                "tag.role=build dns:evil.example lookup denied",
            ],
        )?;

        n1.kill()?;
        ensure!(
            look_up(&replica, "late.example.com")? == [site(12)]
                && look_up(&replica, "evil.example")?.is_empty()
        );
        are_open(&[to(&replica.netns, [site(12)], 90), to(&build.netns, [site(10)], 90)].concat())?;
        are_closed(&to(&build.netns, [site(12), site(13)], 90))
    });
}

/// Makes the node's addresses of names so much older, as if nothing had happened for that time.
pub(super) fn let_pass(node: &Node, seconds: u32) -> Result<()> {
    let map = MapData::from_pin(pinned_maps(&node.bpf_dir()).join(map::NAMED))?;
    let mut trie = LpmTrie::<_, NamedKey, Named>::try_from(Map::LpmTrie(map))?;
    let entries = Vec::from_iter(trie.iter().flatten());
    ensure!(!entries.is_empty(), "no address has a name");
    for (key, named) in entries {
        trie.insert(&key, Named { expires: named.expires.saturating_sub(seconds), ..named }, 0)?;
    }
    Ok(())
}

#[test]
fn a_program_that_looks_a_name_up_once_keeps_its_address() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        let internet = cluster_with_internet(lab)?;
        let web = Container::start(lab, n2, "web", &[])?;
        let _on_node = EchoServer::start(n2.netns(), "n2", 90)?;
        let exact = to(&web.netns, [site(10), site(11), internet.external.address(true)], 90);
        let others = to(&web.netns, [site(12), n2.addr()], 90);
        become_open(&[&exact[..], &others].concat())?;
        let server = SocketAddr::new(site(11), 90);
        let mut open = web.netns.run(|| Conversation::open(Protocol::Tcp, server, TIMEOUT))?;

        let rules =
            ["api", "mirror", "node", "*"].map(|name| format!("--out=dns:{name}.example.com port 90,90/udp"));
        let command = ["policy", "create", "web", "--for", "tag.role=web", "--wait"];
        eventually("n1 knows the container", TIMEOUT, || n1.ctl(&["policy", "check", "web", "outside:90"]))?;
        let warned =
            n1.ctl_stderr(&Vec::from_iter(command.into_iter().chain(rules.iter().map(String::as_str))))?;
        ensure!(
            warned.contains("dns:*.example.com is new") && warned.contains("node.example.com leads to"),
            "{warned}"
        );
        are_open(&exact)?;
        open.exchange(b"x")?;
        are_closed(&others)?;
        for (name, passes, has_warning) in [("api", true, false), ("late", true, true), ("node", false, true)]
        {
            let output = n1.ctl_output(&["policy", "check", "web", &format!("{name}.example.com:90")])?;
            let text = String::from_utf8([output.stdout, output.stderr].concat())?;
            ensure!(output.status.success() == passes && text.contains("warning") == has_warning, "{text}");
        }

        ensure!(look_up(&web, "late.example.com")? == [site(12)]);
        n2.kill()?;
        let_pass(n2, 86_400)?;
        are_open(&[exact, to(&web.netns, [site(12)], 90)].concat())
    });
}

#[test]
fn an_audit_reports_the_lookups_that_would_fail_and_denied_names_are_explained() {
    Lab::run(Topology::of(1), |lab| {
        let [n1] = lab.nodes();
        let _internet = Internet::start(lab)?;
        let conf = std::fs::read_to_string(n1.resolv_conf())?;
        std::fs::write(n1.resolv_conf(), conf + "search a.test b.test\n")?;
        form_cluster_with_network(lab)?;
        let db = Container::start(lab, n1, "db", &[])?;
        let dig =
            |query: &str| run_in(&db, &Vec::from_iter(["dig", "+short"].into_iter().chain(query.split(' '))));
        let lookup = |name: &str, verdict: &str| format!("tag.role=db dns:{name} lookup {verdict}");
        let wait_for =
            |lines: &[String]| wait_for_connections(n1, &Vec::from_iter(lines.iter().map(String::as_str)));

        let rules = "--in | 192.0.2.10 | --out | dns:late.example.com port none";
        policy(n1, &format!("create | db | --for | tag.role=db | {rules} | --mode | audit"))?;
        let queries = ["-x 192.0.2.10", "-x 192.0.2.12", "-x 192.0.2.13", "SRV _db._tcp.example.com", "wiki"];
        let answers = queries.iter().map(|query| dig(query)).collect::<Result<Vec<_>>>()?;
        ensure!(answers.iter().all(|answer| !answer.trim().is_empty()), "{answers:?}");
        dig("nobody.example.com")?;
        dig("broken.example")?;
        let reported = ["13.2.0.192.in-addr.arpa", "_db._tcp.example.com", "wiki", "broken.example"];
        let found = wait_for(&reported.map(|name| lookup(name, "would-deny")))?;
        ensure!(found.len() == reported.len(), "{found:#?}");

        let added = reported.map(|name| format!("--out-add | dns:{name} port none")).join(" | ");
        policy(n1, &format!("update | db | --mode | enforce | {added}"))?;
        for (query, answer) in queries.iter().zip(answers) {
            ensure!(dig(query)? == answer, "{query}");
        }
        // The exit code 2 means that the name was not found.
        run_in(&db, &["sh", "-c", "getent ahostsv4 evil.example; test $? = 2"])?;
        ensure!(dig("-x 192.0.2.11")?.trim().is_empty());
        let found =
            wait_for(&["evil.example", "11.2.0.192.in-addr.arpa"].map(|name| lookup(name, "denied")))?;
        ensure!(!found.iter().any(|line| line.contains(".test")), "{found:#?}");

        let trace = String::from_utf8(n1.ctl_output(&["trace", "db", "evil.example:90"])?.stdout)?;
        ensure!(trace.contains("--out-add 'dns:evil.example port 90'"), "{trace}");
        Ok(())
    });
}
