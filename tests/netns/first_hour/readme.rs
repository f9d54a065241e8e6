//! README and the tutorial on HTTPS word for word, from a laptop and on empty servers.

use anyhow::{Context as _, Result, bail, ensure};
use overlay_harness::{Lab, Topology, eventually};

use super::laptop::{Laptop, PACKAGES};
use super::provider::{Image, Order, Provider, Server, User};
use super::upkeep;
use crate::runtimes::https::Site;
use crate::runtimes::readme;
use crate::steps::TIMEOUT;

const SERVERS: [(Image, User); 4] = [
    (Image::Ubuntu, User::Root),
    (Image::Google, User::Sudo),
    (Image::RedHat, User::Root),
    (Image::Ubuntu, User::Root),
];

/// Leaves the example's last service, the application, one container and a spare.
const ONE_WEB: &str =
    r"sed -i '/^  web:/,$ s/deploy: {replicas: 2}/labels: {overlay.spares: 1}/' /root/https/compose.yaml";

#[test]
fn three_empty_servers_follow_the_readme() {
    Lab::run(Topology::of(5).without_capture(), |lab| {
        let provider = Provider::of(lab)?;
        let _registry = provider.start_registry()?;
        lab.stop_flooding()?;
        let laptop = Laptop::boot(lab, &provider)?;
        let site = Site::prepare(lab, &provider.external, &laptop)?;
        laptop.hand_over(&["nginx", "busybox", "caddy:2"])?;
        let orders = SERVERS.map(|(image, user)| Order::of(image, user));
        let mut servers = provider.rent(0, &orders[..3])?;
        for server in &servers {
            server.run(r#"test -z "$(type -P docker dockerd containerd podman overlayd overlayctl)""#)?;
        }
        laptop.note("the servers run");

        let logins = SERVERS
            .iter()
            .zip(lab.all_nodes())
            .map(|((_, user), node)| (user.name(), node.addr().to_string()));
        let logins = Vec::from_iter(logins);
        let [add, upgrade] = &readme::deployment()?.1.laptop_commands(&logins)[..] else {
            bail!("README has other commands than this test knows");
        };
        laptop.expect(
            &readme::create_command(&logins)?,
            &["install the distribution's Docker", "No faults found (3 nodes examined)."],
        )?;
        ensure!(laptop.nodes()? == "n1* n2* n3*", "{:?}", laptop.nodes());
        laptop.expect("overlayctl status", &["encrypted (WireGuard"])?;
        servers[1].run("ufw status | grep -x 'Status: inactive'; ! ufw show added | grep 2377")?;
        readme::connect_containers(&laptop, [0, 1, 2].map(|index| &servers[index].machine))?;
        readme::deploy_shop(&laptop, |command| laptop.enter(command))?;
        readme::expect_shop(&provider.external, &servers[0])?;
        // Without a restart policy, these containers would not come back after the power cuts.
        servers[0].run("docker rm --force web1")?;
        servers[1].run("docker rm --force web2")?;
        eventually("their service is removed", TIMEOUT, || laptop.run("overlayctl service rm web"))?;

        laptop.run(ONE_WEB)?;
        site.follow("Give the site an address")?;
        let printed = site.follow("Deploy")?;
        ensure!(printed.contains("6 containers on 3 hosts, and 1 spare"), "{printed}");
        ensure!(printed.ends_with(&format!("Hello, {}", laptop.address())), "{printed}");
        let certificates = site.await_proxies(3)?;
        laptop.note("the site has HTTPS");

        cut_each_power(&laptop, &site, &mut servers)?;

        servers.extend(provider.rent(3, &orders[3..])?);
        site.under_load(|| laptop.expect(add, &["No faults found (4 nodes examined)."]))?;
        ensure!(laptop.nodes()? == "n1* n2* n3* n4", "{:?}", laptop.nodes());
        readme::expect_shop(&provider.external, &servers[3])?;

        let version = laptop.repack(PACKAGES, "")?;
        let before = servers.iter().map(Server::agent).collect::<Result<Vec<_>>>()?;
        site.under_load(|| laptop.expect(upgrade, &["Upgraded without a new fault"]))?;
        for (server, (_, former_process)) in servers.iter().zip(before) {
            let (installed, process) = server.agent()?;
            ensure!(installed == version && process != former_process, "{} has {installed}", server.name());
        }

        upkeep::go_through(&provider, &laptop, &mut servers[..3])?;
        ensure!(site.await_proxies(3)? == certificates, "there are new certificates");
        Ok(())
    });
}

/// While each server is off, the site answers by HTTPS, and the laptop reads and changes the cluster.
fn cut_each_power(laptop: &Laptop, site: &Site<'_>, servers: &mut [Server<'_>]) -> Result<()> {
    let mut stand_ins = 0;
    for server in servers {
        let name = server.name().to_owned();
        server.cut_power()?;
        site.await_proxies(2).with_context(|| format!("without {name}"))?;
        laptop.note(&format!("the site answers without {name}"));
        laptop.enter(&format!("overlayctl network create without-{name}"))?;
        let containers = laptop.enter("cd https; overlayctl compose ps")?;
        stand_ins += containers.matches(&format!("stands in for {name}")).count();

        server.switch_on()?;
        site.await_proxies(3)?;
        eventually("doctor is quiet", 12 * TIMEOUT, || laptop.run("overlayctl doctor"))?;
        laptop.note(&format!("{name} is back"));
    }
    ensure!(stand_ins == 1, "the spare has stood in {stand_ins} times");
    Ok(())
}
