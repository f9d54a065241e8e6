//! A container of `chat` that somebody else controls. It is in `front`, and like the web server also in `back`, so only a policy keeps
//! it from the database and from the outside.

use anyhow::{Context as _, Result, ensure};
use overlay_harness::{EchoServer, ExternalNetwork, Machine, eventually};

use crate::application::CHAT;
use crate::stage::TIMEOUT;

const COMPOSE: &str = "--file compose.yaml --file intruder.yaml";
const LOG: &str = "/root/chat/intruder.log";
const OUTSIDE_PORT: u16 = 8443;

/// The intruder runs beside the database, and on another host.
const HOSTS: usize = 2;

pub(crate) struct Intruder {
    /// The database by its name and by its virtual address, and the server outside.
    servers: [String; 3],
    _outside: EchoServer,
}

impl Intruder {
    /// Brings its files to the hosts, and shows that it reaches all servers while there is no policy. It does not run afterwards.
    pub(crate) fn prepare(hosts: &[Machine], outside: &ExternalNetwork) -> Result<Self> {
        let service: serde_json::Value =
            serde_json::from_str(&hosts[0].run("overlayctl service inspect chat_db")?)?;
        let vip = service[0]["vips"][0]["address"].as_str().context("the database has no virtual address")?;
        let intruder = Self {
            servers: [
                "db/5432".to_owned(),
                format!("{vip}/5432"),
                format!("{}/{OUTSIDE_PORT}", outside.address(false)),
            ],
            _outside: EchoServer::start(outside.client(), "outside", OUTSIDE_PORT)?,
        };
        let file =
            include_str!("application/intruder.yaml").replace("@SERVERS@", &intruder.servers.join(" "));
        for host in &hosts[..HOSTS] {
            std::fs::write(host.path("/root/chat/intruder.yaml")?, &file)?;
            std::fs::write(host.path("/root/chat/intruder.sh")?, include_str!("application/intruder.sh"))?;
        }
        Self::start(hosts)?;
        intruder.await_lines(hosts, "reached", [0; HOSTS])?;
        for host in &hosts[..HOSTS] {
            CHAT.compose(host, &format!("{COMPOSE} rm --stop --force intruder; rm {LOG}"))?;
        }
        Ok(intruder)
    }

    /// Starts new containers. They also start at each boot.
    pub(crate) fn start(hosts: &[Machine]) -> Result<()> {
        let arguments = format!("{COMPOSE} up --detach --force-recreate intruder");
        hosts[..HOSTS].iter().try_for_each(|host| CHAT.compose(host, &arguments))
    }

    /// It is still trying, and has never reached a server.
    pub(crate) fn expect_shut_out(&self, hosts: &[Machine]) -> Result<()> {
        self.await_lines(hosts, "closed", [log(&hosts[0])?.len(), log(&hosts[1])?.len()])?;
        hosts[..HOSTS].iter().try_for_each(|host| {
            let log = log(host)?;
            let reached = Vec::from_iter(log.lines().filter(|line| line.starts_with("reached")));
            ensure!(reached.is_empty(), "the intruder on {} has {reached:?}", host.name());
            Ok(())
        })
    }

    /// Waits until each log has this outcome for each server, after so many bytes.
    fn await_lines(&self, hosts: &[Machine], outcome: &str, skipped: [usize; HOSTS]) -> Result<()> {
        hosts.iter().zip(skipped).try_for_each(|(host, skipped)| {
            eventually(&format!("the intruder on {} logs {outcome:?}", host.name()), TIMEOUT, || {
                let log = log(host)?.split_off(skipped);
                ensure!(
                    self.servers.iter().all(|server| log.contains(&format!("{outcome} {server}"))),
                    "{log}"
                );
                Ok(())
            })
        })
    }
}

fn log(host: &Machine) -> Result<String> {
    host.run(&format!("touch {LOG}; cat {LOG}"))
}
