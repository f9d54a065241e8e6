//! `overlayctl compose` from a laptop, over the real sshd, on a manager and a worker.

mod data;
mod down;
mod multicast;
mod policies;
mod requests;

use anyhow::{Result, ensure};
use overlay_harness::{ExternalNetwork, Lab, Machine, System, Topology};

use super::quick_start::write;

struct Stage {
    laptop: Machine,
    hosts: [Machine; 2],
    external: ExternalNetwork,
}

impl Stage {
    fn run(test: impl FnOnce(&mut Self) -> Result<()>) {
        Lab::run(Topology::of(3).without_capture(), |lab| {
            let external = ExternalNetwork::of(lab)?;
            let [manager, worker, laptop] = Machine::boot_all(lab, System::Sid)?;
            let hosts = [manager, worker];
            hosts.iter().try_for_each(Machine::install_agent)?;
            Machine::form_cluster(&hosts.each_ref())?;
            laptop.become_laptop_for(&hosts)?;
            laptop.run("mkdir /root/shop")?;
            test(&mut Self { laptop, hosts, external })
        });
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
