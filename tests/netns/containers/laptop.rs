//! Follows the manual's page on a VPN for laptops, with its own files for `wg-quick`.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::{Conversation, ExpectedSource, is_closed};
use overlay_harness::dns::DnsClient;
use overlay_harness::traffic::{Ping, tcp_transfer};
use overlay_harness::{EchoServer, ExternalNetwork, Lab, Netns, Topology, command, eventually};

use crate::steps::TIMEOUT;

const PAGE: &str = include_str!("../../../docs/how-to/reach-containers.md");
const RESOLVER: &str = "10.7.0.1";

/// A device of `wg-quick`. All namespaces share the sockets of `wireguard-go`, so its name is unique.
struct Vpn {
    netns: Netns,
    device: String,
    file: PathBuf,
}

impl Vpn {
    fn device(role: &str) -> String {
        format!("{role}{}", std::process::id())
    }

    fn up(lab: &Lab, netns: &Netns, role: &str, settings: &str) -> Result<Self> {
        let device = Self::device(role);
        let vpn = Self { netns: netns.clone(), file: lab.folder().join(format!("{device}.conf")), device };
        fs::write(&vpn.file, settings)?;
        vpn.quick("up").map(|()| vpn)
    }

    /// `wireguard-go` stays in the background, and would keep a pipe open.
    fn quick(&self, verb: &str) -> Result<()> {
        let log = self.file.with_extension("log");
        let mut quick = Command::new("wg-quick");
        quick.arg(verb).arg(&self.file).stdout(Stdio::null()).stderr(fs::File::create(&log)?);
        ensure!(self.netns.start(&mut quick)?.wait()?.success(), "{}", fs::read_to_string(log)?);
        Ok(())
    }
}

impl Drop for Vpn {
    fn drop(&mut self) {
        drop(self.quick("down"));
    }
}

/// Replaces the placeholders of one machine's keys in the page, and returns its public key too.
fn with_keys(lab: &Lab, page: &str, machine: &str) -> Result<(String, String)> {
    let (private, file) = (command::output(Command::new("wg").arg("genkey"))?, lab.folder().join("key"));
    fs::write(&file, &private)?;
    let public =
        String::from_utf8(Command::new("wg").arg("pubkey").stdin(fs::File::open(file)?).output()?.stdout)?;
    let page = page.replace(&format!("{machine}_PRIVATE_KEY"), private.trim());
    Ok((page.replace(&format!("{machine}_PUBLIC_KEY"), public.trim()), public.trim().to_owned()))
}

#[test]
fn a_laptop_reaches_names_and_virtual_addresses_until_it_is_taken_out() {
    Lab::run(Topology::of(2), |lab| {
        let (external, [n1, n2]) = (ExternalNetwork::of(lab)?, lab.nodes());
        lab.form_cluster()?;
        n1.ctl(&["network", "create", "shop", "--subnet=10.7.0.0/16"])?;
        n1.ctl(&["service", "create", "web", "--network=shop", "--health=none", "--vip=10.7.0.200"])?;
        let web = eventually("n2 attaches", TIMEOUT, || lab.attach(n2, "shop", "web1", &["--service=web"]))?;
        let _servers = [EchoServer::start(&web.netns, "web", 80)?, EchoServer::start(&web.netns, "web", 81)?];

        let (page, key) = with_keys(lab, &with_keys(lab, PAGE, "NODE")?.0, "LAPTOP")?;
        let file = |kind, number| {
            let rest = page.split(&format!("```{kind}\n")).nth(number);
            rest.and_then(|it| it.split("```").next()).context("no file")
        };
        let (rules, device) = (lab.folder().join("team.nft"), format!("{:?}", Vpn::device("node")));
        fs::write(&rules, file("nft", 1)?.replace("\"team\"", &device))?;
        let settings = file("ini", 1)?.replace("/etc/wireguard/team.nft", &rules.to_string_lossy());
        let on_node = Vpn::up(lab, n1.netns(), "node", &settings)?;
        // The lab has no systemd-resolved, so it asks the resolver itself.
        let without_resolved =
            file("ini", 2)?.replace(&format!("PostUp = resolvectl dns %i {RESOLVER};"), "#");
        // The laptop's owner decides what it takes from the VPN.
        let without_resolved = without_resolved.replace("10.7.0.0/16", "10.7.0.0/16, 10.200.0.0/24");
        let (laptop, _on_laptop) =
            (external.client(), Vpn::up(lab, external.client(), "laptop", &without_resolved)?);
        let is_shut = |port| is_closed(laptop, Protocol::Tcp, ([10, 7, 0, 200], port).into());
        ensure!(is_shut(80)?, "the VPN alone opens the network");

        let printed = n1.ctl(&["network", "expose", "shop", "--allow-from", "10.200.0.0/24"])?;
        ensure!(printed.contains(&format!("forward that domain to {RESOLVER}")), "{printed}");
        let dns = DnsClient::new(laptop, SocketAddr::new(RESOLVER.parse()?, 53), TIMEOUT / 5)?;
        eventually("the name leads to the service", 2 * TIMEOUT, || {
            ensure!(
                dns.addresses("web.shop.overlay.internal.")? == [Ipv4Addr::new(10, 7, 0, 200)]
                    && !is_shut(81)?
            );
            Ok(())
        })?;
        tcp_transfer(laptop, &web.netns, web.ip4(), 1 << 20)?;
        let beside_vpn = lab.attach(n1, "shop", "near", &[])?.netns;
        let [node, of_laptop] = [1, 2].map(|host| Ipv4Addr::new(10, 200, 0, host).into());
        Ping::to(node).all_answered(&beside_vpn)?;
        Ping::to(of_laptop).all_answered(n1.netns())?;
        Ping::to(of_laptop).none_answered(&beside_vpn)?;
        n1.ctl(&["policy", "create", "web", "--for=service=web", "--in=host port 80", "--wait"])?;
        ensure!(!is_shut(80)? && is_shut(81)?, "the policy does not hold");

        let host =
            printed.split_whitespace().skip_while(|word| *word != "as").nth(1).context("no address")?;
        let host = host.trim_end_matches(',').parse()?;
        let target = ([10, 7, 0, 200], 80).into();
        let mut open = laptop
            .run(|| Conversation::open(Protocol::Tcp, target, TIMEOUT))?
            .expecting(ExpectedSource::Address(host));
        open.ask(b"who?")?;
        n1.netns().output(Command::new("wg").args(["set", &on_node.device, "peer", &key, "remove"]))?;
        ensure!(
            open.waiting(TIMEOUT / 10)?.ask(b"who?").is_err() && is_shut(80)?,
            "the laptop still gets in"
        );

        // A machine of the LAN takes a laptop's address while the VPN is down.
        drop(on_node);
        let router = external.router();
        router.ip("address add 10.200.0.50/32 dev lo")?;
        router.ip(&format!("route add 10.7.0.0/16 via {} src 10.200.0.50", n1.addr()))?;
        ensure!(is_closed(router, Protocol::Tcp, target)?, "the LAN gets in");
        n1.ctl(&["network", "expose", "shop", "--allow-from", "10.200.0.0/24"])?;
        ensure!(!is_closed(router, Protocol::Tcp, target)?, "something else than the device has shut it");
        Ok(())
    });
}
