//! Floating addresses beside BIRD, FRR and keepalived, and on a bad network.

use std::fs;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::{Conversation, ask_often};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Netns, Topology, Tunnel, binaries, eventually};

use super::egress::{LABEL, Partner};
use super::lan::{CREATE, IPS};
use super::{Running, Site, front, others, targets, wait_for_holder, wait_until_served};
use crate::steps::TIMEOUT;

const FRR: &str = "router bgp 65000\n no bgp ebgp-requires-policy\n neighbor nodes peer-group\n neighbor nodes remote-as 65001\n \
                   neighbor nodes bfd\n bgp listen range 198.51.100.0/24 peer-group nodes\n bgp listen range 2001:db8::/64 peer-group nodes\n \
                   address-family ipv6 unicast\n  neighbor nodes activate\n";

fn start(netns: &Netns, command: &mut Command) -> Result<Running> {
    netns.start(command.stdout(Stdio::null()).stderr(Stdio::null())).map(Running)
}

/// FRR's daemons run only as a member of their group, and keep files in fixed places. So they get their own.
fn start_frr(lab: &Lab, router: &Netns) -> Result<Running> {
    let folder = lab.folder().join("frr");
    fs::create_dir(&folder)?;
    fs::write(folder.join("bgpd.conf"), FRR)?;
    let script = "mount --bind \"$0\" /etc/frr; mount -t tmpfs none /run; mount -t tmpfs none /var/tmp; install -d -o frr -g frr /run/frr; \
                  cd /usr/lib/frr; ./zebra -d -f /dev/null; ./bfdd -d -f /dev/null; exec ./bgpd";
    start(
        router,
        Command::new("unshare").args(["--mount", "--pid", "--kill-child", "sh", "-ec", script]).arg(folder),
    )
}

#[test]
fn a_router_spreads_clients_over_the_nodes_that_bird_announces() {
    Lab::run(Topology::of(3), |lab| {
        let ([n1, n2, n3], mut site) = (lab.nodes(), Site::start(lab)?);
        let ips = ["203.0.113.7", "2001:db8:7::7"];
        let _router = start_frr(lab, site.external.router())?;
        let mut birds = Vec::new();
        for node in [n1, n2, n3] {
            let (config, socket) = (
                binaries::workspace().join("examples/bird.conf"),
                lab.folder().join(format!("bird-{}", node.name())),
            );
            birds.push(start(
                node.netns(),
                Command::new("/usr/sbin/bird").arg("-fc").arg(config).arg("-s").arg(socket),
            )?);
        }
        ensure!(
            n1.ctl_stderr(&["address", "create", "front", ips[0], ips[1], "--announce", "bgp"])?
                .contains("no healthy backend")
        );
        site.add_backend(lab, n1)?;
        let (client, router) = (site.external.client(), site.external.router());
        for family in ["ipv4", "ipv6"] {
            router.sysctl(&format!("net.{family}.fib_multipath_hash_policy"), "1")?;
        }
        let is_spread_over = |count: usize| {
            eventually(&format!("the router has {count} ways"), 4 * TIMEOUT, || {
                let routes = [
                    router.ip(&format!("route show {}", ips[0]))?,
                    router.ip(&format!("-6 route show {}", ips[1]))?,
                ];
                ensure!(routes.iter().all(|it| it.matches("via ").count() == count), "{routes:?}");
                Ok(())
            })?;
            wait_until_served(client, &ips)?;
            targets(&ips)
                .into_iter()
                .try_for_each(|(protocol, target)| ask_often(client, protocol, target, 60).map(drop))
        };
        is_spread_over(3)?;
        ensure!(front(n2)?.nodes == ["n1", "n2", "n3"]);

        let (partner, caller) =
            (Partner::start(lab, &site.external, ips)?, lab.attach(n2, "blue", "caller", &LABEL)?);
        eventually("one node announces an egress IP", 4 * TIMEOUT, || {
            ensure!(
                front(n1)?.nodes.len() == 1
                    && router.ip(&format!("route show {}", ips[0]))?.matches("via ").count() == 1
            );
            Ok(())
        })?;
        partner.carries_everything(&caller.netns)?;
        partner.has_seen_no_stranger()?;
        n2.ctl(&["endpoint", "detach", "caller"])?;
        is_spread_over(3)?;

        n3.stop()?;
        n1.ctl(&["node", "update", "n2", "--availability", "drain"])?;
        is_spread_over(2)?;
        n3.start().and_then(|()| n3.wait_ready(READY_TIMEOUT))?;
        is_spread_over(2)?;
        lab.disconnect(n3)?;
        is_spread_over(1)
    });
}

#[test]
fn loss_a_broken_path_and_a_node_that_is_cut_off_move_nothing() {
    Lab::run(Topology::of(3).config("restart_hold = 15\n"), |lab| {
        let ([n1, ..], mut site) = (lab.nodes::<3>(), Site::start(lab)?);
        n1.ctl(&CREATE)?;
        let holder = wait_for_holder(lab, n1, "new", None)?;
        let [one, other] = others(lab, holder)[..] else { unreachable!() };
        site.add_backend(lab, other)?;
        let before = front(other)?.moved_at;
        for (node, faulty) in [
            (holder, "numgen random mod 10 0".to_owned()),
            (one, format!("ip saddr {}", holder.addr())),
            (one, "ip saddr 198.51.100.0/28".to_owned()),
        ] {
            // The switch drops before any program of the node sees a packet.
            let rules = format!(
                "table bridge fault {{\nchain forward {{\ntype filter hook forward priority 0\noifname {} {faulty} drop\n}}\n}}",
                node.name()
            );
            let switch = lab.switch()?;
            switch.output(Command::new("nft").arg(rules))?;
            let start = Instant::now();
            while start.elapsed() < Duration::from_secs(12) {
                let row = front(other)?;
                ensure!(row.nodes == [holder.name()] && row.moved_at == before, "with {faulty}: {row:?}");
                std::thread::sleep(Duration::from_millis(300));
            }
            switch.output(Command::new("nft").arg("delete table bridge fault"))?;
        }
        one.wait_ready(READY_TIMEOUT)?;
        holder.kill()?;
        eventually("the address leaves the node without an agent", 4 * TIMEOUT, || {
            wait_for_holder(lab, other, "agent-away", Some(holder))
        })?;
        site.external.router().ip("neighbour flush dev eth0")?;
        wait_until_served(site.external.client(), &IPS)
    });
}

#[test]
fn an_address_is_served_and_left_from_with_xdp_over_ipv6_and_through_the_tunnel() {
    for (topology, is_encrypted) in [
        (Topology::of(2).for_xdp().config("mesh_hook = \"xdp\"\n"), false),
        (Topology::of(2).over_ipv6(), false),
        (Topology::of(2), true),
    ] {
        Lab::run(topology, |lab| {
            let _tunnels = is_encrypted.then(|| Tunnel::on_all(lab)).transpose()?;
            for node in lab.all_nodes() {
                node.netns().ip(&format!("address replace {}/24 dev eth0", node.address(false)))?;
            }
            let ([n1, n2], mut site) = (lab.nodes(), Site::start(lab)?);
            if is_encrypted {
                n1.ctl(&["cluster", "encryption", "on"])?;
            }
            n1.ctl(&[&CREATE[..], &["--constraint", "node.hostname==n1"]].concat())?;
            site.add_backend(lab, n2)?;
            wait_until_served(site.external.client(), &IPS)?;
            let (partner, caller) =
                (Partner::start(lab, &site.external, IPS)?, lab.attach(n2, "blue", "caller", &LABEL)?);
            partner.carries_everything(&caller.netns)?;
            partner.has_seen_no_stranger()
        });
    }
}

#[test]
fn a_holder_that_loses_its_router_hands_the_address_over() {
    Lab::run(Topology::of(3), |lab| {
        let ([n1, ..], mut site) = (lab.nodes::<3>(), Site::start(lab)?);
        n1.ctl(&CREATE)?;
        let holder = wait_for_holder(lab, n1, "new", None)?;
        site.add_backend(lab, others(lab, holder)[0])?;
        let rules = format!(
            "table bridge fault {{\nchain forward {{\ntype filter hook forward priority 0\niifname router oifname {} drop\n}}\n}}",
            holder.name()
        );
        lab.switch()?.output(Command::new("nft").arg(rules))?;
        eventually("the address moves", 6 * TIMEOUT, || {
            wait_for_holder(lab, n1, "handed-over", Some(holder))
        })?;
        wait_until_served(site.external.client(), &IPS)
    });
}

/// Prints how long new connections fail after the holder's cable is pulled. keepalived has its default interval.
#[test]
fn the_time_of_a_failover_beside_that_of_keepalived() {
    Lab::run(Topology::of(3), |lab| {
        let ([n1, ..], mut site, theirs) = (lab.nodes::<3>(), Site::start(lab)?, "198.51.100.51");
        n1.ctl(&CREATE)?;
        let holder = wait_for_holder(lab, n1, "new", None)?;
        site.add_backend(lab, others(lab, holder)[0])?;
        let mut daemons = Vec::new();
        for (node, priority) in [holder].into_iter().chain(others(lab, holder)).zip([200, 150, 100]) {
            let config = lab.folder().join(format!("keepalived-{}", node.name()));
            let text = format!(
                "vrrp_instance a {{\ninterface eth0\nvirtual_router_id 1\npriority {priority}\nvirtual_ipaddress {{\n{theirs}\n}}\n}}\n"
            );
            fs::write(&config, text)?;
            let script =
                "mount -t tmpfs none /run; exec /usr/sbin/keepalived --dont-fork --vrrp --use-file \"$0\"";
            daemons.push(start(
                node.netns(),
                Command::new("unshare")
                    .args(["--mount", "--pid", "--kill-child", "sh", "-ec", script])
                    .arg(config),
            )?);
        }
        let client = site.external.client();
        eventually("keepalived has chosen the holder", 2 * TIMEOUT, || {
            ensure!(holder.netns().ip("address")?.contains(theirs));
            Ok(())
        })?;
        wait_until_served(client, &[IPS[0], theirs])?;
        lab.disconnect(holder)?;
        let cut = Instant::now();
        let waits = [IPS[0], theirs].map(|ip| {
            client.spawn(move || {
                while Conversation::open(Protocol::Tcp, targets(&[ip])[0].1, Duration::from_millis(20))
                    .is_err()
                {
                    ensure!(cut.elapsed() < 2 * TIMEOUT, "{ip} does not come back");
                }
                Ok(cut.elapsed())
            })
        });
        for (name, wait) in ["Overlay", "keepalived"].into_iter().zip(waits) {
            println!("{name}: new connections succeed after {:.2?}", wait.join().unwrap()?);
        }
        Ok(())
    });
}
