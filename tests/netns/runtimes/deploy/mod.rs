//! `overlayctl compose` from a laptop, over the real sshd, on a manager and its workers. `make test-labs` runs `core`.

#[cfg(feature = "runtimes")]
mod autoscaling;
mod core;
#[cfg(feature = "runtimes")]
mod crashes;
#[cfg(feature = "runtimes")]
mod data;
#[cfg(feature = "runtimes")]
mod down;
#[cfg(feature = "runtimes")]
mod failures;
#[cfg(feature = "runtimes")]
mod former_release;
#[cfg(feature = "runtimes")]
mod hold;
#[cfg(feature = "runtimes")]
mod hosts;
#[cfg(feature = "runtimes")]
mod images;
#[cfg(feature = "runtimes")]
mod moving;
#[cfg(feature = "runtimes")]
mod multicast;
#[cfg(feature = "runtimes")]
mod outdated;
#[cfg(feature = "runtimes")]
mod pairs;
#[cfg(feature = "runtimes")]
mod places;
#[cfg(feature = "runtimes")]
mod policies;
#[cfg(feature = "runtimes")]
mod record;
#[cfg(feature = "runtimes")]
mod releases;
#[cfg(feature = "runtimes")]
mod requests;
#[cfg(feature = "runtimes")]
mod restrictions;
#[cfg(feature = "runtimes")]
mod settings;
#[cfg(feature = "runtimes")]
mod shapes;
#[cfg(feature = "runtimes")]
mod slow;
#[cfg(feature = "runtimes")]
mod spares;
#[cfg(feature = "runtimes")]
mod takeover;
#[cfg(feature = "runtimes")]
mod team;
#[cfg(feature = "runtimes")]
mod trust;
#[cfg(feature = "runtimes")]
mod way_back;
#[cfg(feature = "runtimes")]
mod weights;
#[cfg(feature = "runtimes")]
mod widening;

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Result, ensure};
use overlay_harness::{ExternalNetwork, Lab, Machine, System, Topology};

use super::quick_start::write;

/// So many seconds are more than a hold can last. How short a pause is depends on the machine's load.
const PATIENCE: u32 = 130;

struct Stage<const HOSTS: usize = 2> {
    laptop: Machine,
    hosts: [Machine; HOSTS],
    external: ExternalNetwork,
}

#[cfg(feature = "runtimes")]
impl Stage {
    fn run(test: impl FnOnce(&mut Self) -> Result<()>) {
        Lab::run(Topology::of(3).without_capture(), |lab| {
            let external = ExternalNetwork::of(lab)?;
            let [manager, worker, laptop] = Machine::boot_all(lab, System::Sid)?;
            test(&mut Self::set_up(laptop, [manager, worker], external)?)
        });
    }
}

impl Stage<3> {
    /// Spares need three hosts.
    fn run_on_three(test: impl FnOnce(&Lab, &mut Self) -> Result<()>) {
        Lab::run(Topology::of(4).without_capture(), |lab| {
            let external = ExternalNetwork::of(lab)?;
            let [n1, n2, n3, laptop] = Machine::boot_all(lab, System::Sid)?;
            test(lab, &mut Self::set_up(laptop, [n1, n2, n3], external)?)
        });
    }
}

impl<const HOSTS: usize> Stage<HOSTS> {
    /// The first host becomes the manager.
    fn set_up(laptop: Machine, hosts: [Machine; HOSTS], external: ExternalNetwork) -> Result<Self> {
        hosts.iter().try_for_each(Machine::install_agent)?;
        Machine::form_cluster(&hosts.each_ref())?;
        laptop.become_laptop_for(&hosts)?;
        laptop.run("mkdir /root/shop")?;
        Ok(Self { laptop, hosts, external })
    }

    fn write(&self, file: &str, text: &str) -> Result<()> {
        write(&self.laptop, &format!("/root/shop/{file}"), text)
    }

    /// Runs a line in the project's folder, in which `compose` is the command. Returns both outputs.
    fn sh(&self, line: &str) -> Result<String> {
        let setup =
            r#"cd /root/shop; export OVERLAY_HOST=ssh://root@n1; compose() { overlayctl compose "$@"; }"#;
        self.laptop.run(&format!("exec 2>&1; {setup}; {line}"))
    }

    /// Runs a line, whose output must have these parts.
    fn expect(&self, line: &str, parts: &[&str]) -> Result<()> {
        let output = self.sh(line)?;
        println!("$ {line}\n{output}");
        parts.iter().try_for_each(|part| {
            ensure!(output.contains(part), "`{line}` has not said {part:?}:\n{output}");
            Ok(())
        })
    }

    /// The host, id and start of each container of a service, or of all.
    fn containers(&self, service: &str) -> Result<Vec<String>> {
        let list = format!(
            "docker ps -aq -f name=shop-{service} | xargs -r docker inspect -f \"$HOSTNAME {{{{.Id}}}} {{{{.State.StartedAt}}}}\""
        );
        let lines = self.hosts.iter().map(|host| host.run(&list)).collect::<Result<String>>()?;
        Ok(lines.lines().map(str::to_owned).collect())
    }
}

/// What port 8080 says. A client outside asks each host, and waits for so many seconds.
fn page<const HOSTS: usize>(stage: &Stage<HOSTS>, seconds: u32) -> Result<String> {
    let urls = stage.hosts.iter().map(|host| format!("http://{}:8080/", host.address()));
    let pages = stage
        .external
        .client()
        .output(Command::new("curl").args(["-sSf", "--fail-early", "-m", &seconds.to_string()]).args(urls))?;
    Ok(pages.split_inclusive('\n').next_back().unwrap_or_default().to_owned())
}

/// A client outside asks each host without a pause.
fn under_load<const HOSTS: usize>(
    stage: &Stage<HOSTS>,
    seconds: u32,
    work: impl FnOnce() -> Result<()>,
) -> Result<()> {
    while_asking(|| page(stage, seconds), work)
}

/// Repeats a request until the work is done. None may fail.
fn while_asking(ask: impl Fn() -> Result<String> + Sync, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let client = scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                ask()?;
                std::thread::sleep(std::time::Duration::from_millis(30));
            }
            Ok(())
        });
        let worked = work();
        is_done.store(true, Ordering::Relaxed);
        worked.and(client.join().unwrap())
    })
}
