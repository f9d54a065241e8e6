//! `cluster create` and `node upgrade` on distributions that differ from a new Debian. The servers only claim to be those, but
//! dnf, apt and the packages are real.

use std::process::Command;

use anyhow::{Result, bail, ensure};
use overlay_harness::{Lab, Topology, binaries};

use super::laptop::{Laptop, PACKAGES};
use super::provider::{Daemon, INSTALL_DOCKER, Image, Order, Provider, Server, User};
use crate::runtimes::readme;

const FEDORA: &str = "echo ID=fedora >/etc/os-release";

/// Its Docker is too old. It trusts the provider's copy of download.docker.com.
const BOOKWORM: &str = r"printf 'ID=debian\nVERSION_CODENAME=bookworm\n' >/etc/os-release
    sed -i s/current/old/ /etc/apt/sources.list
    cp /srv/mirror/docker.pem /usr/local/share/ca-certificates/docker.crt; update-ca-certificates";

/// The Caddyfile of that copy.
const DOCKERS_SITE: &str = "{
    admin off
    auto_https off
}
https://download.docker.com {
    tls docker.pem docker.key
    root docker
    file_server
}";

#[test]
fn fedora_an_old_debian_and_an_unknown_system_form_a_cluster() {
    Lab::run(Topology::of(4).without_capture(), |lab| {
        let provider = Provider::of(lab)?;
        let _registry = provider.start_registry()?;
        let _site = serve_dockers_site(lab, &provider)?;
        let laptop = Laptop::boot(lab, &provider)?;
        laptop.hand_over(&["nginx"])?;
        let orders = [
            Order::of(Image::RedHat, User::Sudo).with_script(FEDORA),
            Order::of(Image::Ubuntu, User::Root).with_script(BOOKWORM),
            Order::of(Image::Google, User::Sudo)
                .with_script(&format!("{INSTALL_DOCKER}; echo ID=other >/etc/os-release")),
        ];
        let servers = provider.rent(0, &orders)?;
        let [fedora, bookworm, other] = &servers[..] else { bail!("there are three servers") };

        let logins = Vec::from_iter(servers.iter().map(Server::login)).join(" ");
        laptop.expect(
            &format!("overlayctl cluster create --encrypt {logins}"),
            &["No faults found (3 nodes examined)."],
        )?;
        fedora.run("rpm --query moby-engine overlayd")?;
        bookworm.run("dpkg --status docker-ce overlayd")?;
        other.run("test -x /usr/local/bin/overlayd")?;
        readme::deploy_shop(&laptop, |command| laptop.enter(command))?;

        // The archive's version is that of its program, so its node has the later build already.
        let version = laptop.repack(PACKAGES, "")?;
        repack_as_rpm(&laptop, fedora)?;
        let agent = || fedora.run("systemctl show --property MainPID overlayd");
        let before = agent()?;
        let shown = laptop.expect("overlayctl node upgrade --all", &["Upgraded without a new fault"])?;
        ensure!(
            fedora.run("rpm --query --queryformat '%{VERSION}+%{RELEASE}' overlayd")? == version,
            "{shown}"
        );
        ensure!(agent()? != before && bookworm.agent()?.0 == version, "{shown}");
        servers.iter().try_for_each(|server| readme::expect_shop(&provider.external, server))
    });
}

fn serve_dockers_site(lab: &Lab, provider: &Provider<'_>) -> Result<Daemon> {
    let machines = binaries::target()?.join("machines");
    let settings = lab.folder().join("Caddyfile");
    std::fs::write(&settings, DOCKERS_SITE)?;
    let mut caddy = Command::new(machines.join("caddy/bin/caddy"));
    caddy.args(["run", "--config"]).arg(settings).env_clear().env("HOME", lab.folder());
    provider.serve(caddy.current_dir(machines.join("rented/srv/mirror")), 443)
}

/// Replaces the laptop's RPM with one of its Debian package. Only a server has the tools for that.
fn repack_as_rpm(laptop: &Laptop, builder: &Server<'_>) -> Result<()> {
    builder.run("install -d -o admin /srv/build")?;
    for file in ["overlayd.spec", "rpm"] {
        builder.copy(&binaries::workspace().join("packaging").join(file), &format!("/srv/build/{file}"))?;
    }
    let login = builder.login();
    let build = format!(
        "cd {PACKAGES}; scp *.deb {login}:/srv/build; ssh {login} '/srv/build/rpm /srv/build/*.deb'
        scp '{login}:/srv/build/*.rpm' ."
    );
    laptop.run(&build).map(drop)
}
