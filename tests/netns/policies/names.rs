//! Rules for DNS names.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Result, ensure};
use overlay_harness::dns::{DnsClient, Dnsmasq};
use overlay_harness::{EchoServer, ExternalNetwork, Lab, Node, Topology, eventually};

use super::{Container, are_closed, are_open, become_open, policy, to, wait_for_connections};
use crate::containers::names::run_in;
use crate::steps::{TIMEOUT, create_network};

/// Sites outside, which answer on the ports 90 and 91, and the resolver that knows them.
pub(super) struct Internet {
    pub(super) external: ExternalNetwork,
    _servers: Vec<EchoServer>,
    _resolver: Dnsmasq,
}

/// The address of a site.
pub(super) fn site(number: u8) -> IpAddr {
    [192, 0, 2, number].into()
}

impl Internet {
    pub(super) fn start(lab: &Lab) -> Result<Self> {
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
             --host-record=node.example.com,{}",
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
        Ok(Self { external, _servers: servers, _resolver: resolver })
    }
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
        let ([n1, n2], internet) = (lab.nodes(), Internet::start(lab)?);
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1, n2])?;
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
        ensure!(other_resolver.addresses("mirror.example.com").is_err());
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
