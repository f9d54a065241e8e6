//! The tutorial on HTTPS, with the real Caddy and Pebble: `docs/tutorials/https.md` and `examples/https`.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, Result, ensure};
use overlay_harness::dns::Dnsmasq;
use overlay_harness::{ExternalNetwork, Lab, Machine, Pebble, System, Topology, binaries, eventually};

use super::quick_start::QuickStart;
use crate::steps::TIMEOUT;

const SITE: &str = "www.example.com";
/// The floating address in the tutorial, and in the lab.
const DOCUMENTED: &str = "192.0.2.50";
pub(crate) const ADDRESS: &str = "198.51.100.50";
const RESOLVER: &str = "198.51.100.254";

/// Enough requests to meet each of three proxies: one is missed less than once in ten million runs.
const REQUESTS: usize = 45;

/// The site of the example, as the laptop deploys it and as a client outside sees it.
pub(crate) struct Site<'a> {
    external: &'a ExternalNetwork,
    laptop: &'a Machine,
    pebble: Pebble,
}

impl<'a> Site<'a> {
    /// The option of dnsmasq that gives the site its address.
    pub(crate) fn record() -> String {
        format!("--host-record={SITE},{ADDRESS}")
    }

    /// Gives the laptop the example and its image, and points the example at Pebble.
    pub(crate) fn prepare(lab: &Lab, external: &'a ExternalNetwork, laptop: &'a Machine) -> Result<Self> {
        let pebble = Pebble::start(lab, external, RESOLVER)?;
        laptop.import_caddy(&pebble.server_certificate())?;
        laptop.copy(&pebble.root(), "/root/root.pem")?;
        laptop.run(&format!(
            "mkdir /root/https; echo ACME_CA={} >/root/https/.env; echo {ADDRESS} {SITE} >>/etc/hosts",
            pebble.directory()
        ))?;
        for file in ["compose.yaml", "http.Caddyfile", "https.Caddyfile"] {
            let source = binaries::workspace().join("examples/https").join(file);
            laptop.copy(&source, &format!("/root/https/{file}"))?;
        }
        Ok(Self { external, laptop, pebble })
    }

    fn sh(&self, line: &str) -> Result<String> {
        let setup = "exec 2>&1; . /root/.profile; cd /root/https; export CURL_CA_BUNDLE=/root/root.pem";
        let output = self.laptop.run(&format!("{setup}; {line}"))?;
        println!("laptop$ {line}\n{output}");
        Ok(output)
    }

    /// Runs the commands of one section of the tutorial, and returns what they print.
    pub(crate) fn follow(&self, heading: &str) -> Result<String> {
        let section = QuickStart::read("docs/tutorials/https.md", &format!("## {heading}\n"))?;
        section
            .laptop_commands(&[])
            .iter()
            .map(|command| self.sh(&command.replace(DOCUMENTED, ADDRESS)))
            .collect()
    }

    /// Fetches the page, which must show the client's address. Returns the certificate's serial number.
    pub(crate) fn fetch(&self) -> Result<String> {
        let mut curl = Command::new("curl");
        curl.args(["-sSf", "-m", "20", "-w", "\n%{certs}", "--resolve", &format!("{SITE}:443:{ADDRESS}")]);
        curl.arg("--cacert").arg(self.pebble.root()).arg(format!("https://{SITE}/"));
        let output = self.external.client().output(&mut curl)?;
        ensure!(output.starts_with(&format!("Hello, {}\n", self.external.address(false))), "{output}");
        let serial = output.lines().find_map(|line| line.strip_prefix("Serial Number:"));
        Ok(serial.context("curl shows no certificate")?.to_owned())
    }

    /// The certificates that clients get. No request may fail.
    fn certificates(&self) -> Result<BTreeSet<String>> {
        (0..REQUESTS).map(|_| self.fetch()).collect()
    }

    /// Waits until so many proxies serve all clients, and returns their certificates.
    pub(crate) fn await_proxies(&self, count: usize) -> Result<BTreeSet<String>> {
        eventually(&format!("{count} proxies serve all clients"), 6 * TIMEOUT, || {
            let certificates = self.certificates()?;
            ensure!(certificates.len() == count, "{certificates:?}");
            Ok(certificates)
        })
    }

    /// A client fetches the page without a pause while `work` runs. No request may fail.
    pub(crate) fn under_load(&self, work: impl FnOnce() -> Result<String>) -> Result<()> {
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let client = scope.spawn(|| {
                let requests = std::iter::repeat_with(|| self.fetch().map(drop));
                requests.take_while(|_| !is_done.load(Ordering::Relaxed)).collect::<Result<()>>()
            });
            let worked = work();
            is_done.store(true, Ordering::Relaxed);
            worked.and(client.join().expect("the client does not panic"))
        })
    }
}

#[test]
fn a_site_keeps_its_https_through_redeployments_and_power_cuts() {
    Lab::run(Topology::of(4).without_capture(), |lab| {
        let external = ExternalNetwork::of(lab)?;
        let options = [format!("--listen-address={RESOLVER}"), "--local=/#/".to_owned(), Site::record()];
        let _resolver = Dnsmasq::start(external.router(), options)?;
        let [n1, n2, n3, laptop] = Machine::boot_all(lab, System::Sid)?;
        let mut hosts = [n1, n2, n3];
        hosts.iter().try_for_each(Machine::install_agent)?;
        Machine::form_cluster(&hosts.each_ref())?;
        hosts[0].run("overlayctl node promote n2 n3")?;
        laptop.become_laptop_for(&hosts)?;
        laptop.run("echo export OVERLAY_HOST=ssh://root@n1 >/root/.profile")?;
        lab.stop_flooding()?;
        let site = Site::prepare(lab, &external, &laptop)?;

        site.follow("Give the site an address")?;
        let printed = site.follow("Deploy")?;
        ensure!(printed.contains("7 containers on 3 hosts"), "{printed}");
        ensure!(printed.ends_with(&format!("Hello, {}", laptop.address())), "{printed}");
        let first = site.certificates()?;
        ensure!(first.len() == 3 && site.pebble.orders()? == 3, "a challenge has failed: {first:?}");

        site.under_load(|| site.follow("Deploy again, and lose a host"))?;
        for (host, node) in hosts.iter_mut().zip(lab.all_nodes()) {
            lab.disconnect(node)?;
            host.switch_off();
            site.await_proxies(2).with_context(|| format!("without {}", host.name()))?;
            lab.reconnect(node)?;
            host.switch_on()?;
            site.await_proxies(3)?;
        }
        ensure!(site.certificates()? == first && site.pebble.orders()? == 3, "there are new certificates");

        the_authority_changes(&site)?;

        lab.disconnect(&lab.all_nodes()[2])?;
        hosts[2].switch_off();
        two_proxies_renew(&site)
    });
}

/// An authority that does not answer stops the update at the first proxy. One that answers gives each proxy a certificate at once.
fn the_authority_changes(site: &Site<'_>) -> Result<()> {
    let before = site.certificates()?;
    site.sh("! ACME_CA=https://127.0.0.1:1/directory overlayctl compose up --wait-timeout 10")?;
    ensure!(site.await_proxies(2)?.is_subset(&before));

    // To Caddy, this is another authority.
    let other = site.pebble.directory().replacen("https://", "https://other@", 1);
    site.under_load(|| site.sh(&format!("echo ACME_CA={other} >>.env; overlayctl compose up")))?;
    ensure!(site.await_proxies(3)?.is_disjoint(&before), "a proxy has kept its certificate");
    ensure!(site.pebble.orders()? == 6, "a challenge has failed");
    Ok(())
}

/// Caddy renews after two thirds of a certificate's life. Here it does so after 20 seconds.
fn two_proxies_renew(site: &Site<'_>) -> Result<()> {
    site.await_proxies(2)?;
    let ratio = 1.0 - 20.0 / Pebble::LIFETIME.as_secs_f64();
    site.sh(&format!(
        "sed -i '1a renew_interval 1s\\nrenewal_window_ratio {ratio}' https.Caddyfile; overlayctl compose up"
    ))?;
    let before = site.certificates()?;
    eventually("both proxies renew by themselves", 12 * TIMEOUT, || {
        let now = site.certificates()?;
        ensure!(now.is_disjoint(&before), "{now:?}");
        Ok(())
    })
}
