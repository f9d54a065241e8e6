//! Starts and stops an application's containers with Compose, and looks at them.

use anyhow::{Result, ensure};
use overlay_harness::{Machine, eventually};

use super::Application;
use crate::progress;
use crate::stage::TIMEOUT;

impl Application {
    /// Copies the application to all hosts, creates its networks on the first one, and starts it.
    pub(crate) fn deploy(&self, hosts: &[Machine]) -> Result<()> {
        hosts.iter().try_for_each(|host| self.copy_to(host))?;
        self.proxies.iter().try_for_each(|host| hosts[*host].import_traefik())?;
        hosts[0].run(&self.network_commands(&hosts[0])?)?;
        let networks = hosts[0].run("overlayctl network ls | awk 'NR > 1 {printf \" %s\", $2}'")?;
        for host in hosts {
            eventually("Docker has the networks", TIMEOUT, || {
                host.run(&format!("docker network inspect{networks}"))
            })?;
        }
        self.up(hosts)
    }

    /// Starts the containers, and waits until each host knows all backends. The writers start last: they try nothing twice.
    pub(crate) fn up(&self, hosts: &[Machine]) -> Result<()> {
        let start = |service: &str, on: &[usize]| {
            on.iter().try_for_each(|host| self.compose(&hosts[*host], &format!("up --detach {service}")))
        };
        start("web", self.webs)?;
        start("proxy", self.proxies)?;
        start("db", &[self.db])?;
        self.wait_for_database(hosts)?;
        self.wait_for_servers(hosts, self.webs.len())?;
        start("writer", self.writers)
    }

    /// Waits until the database answers, and each host knows it as a backend.
    pub(crate) fn wait_for_database(&self, hosts: &[Machine]) -> Result<()> {
        eventually("the database has started", TIMEOUT, || self.stored_rows(hosts))?;
        if self.db_service.is_empty() { Ok(()) } else { wait_for_backends(hosts, self.db_service, 1) }
    }

    /// Removes the containers, first on the writers' hosts.
    pub(crate) fn down(&self, hosts: &[Machine]) -> Result<()> {
        let others = (0..hosts.len()).filter(|host| !self.writers.contains(host));
        self.writers.iter().copied().chain(others).try_for_each(|host| self.compose(&hosts[host], "down"))
    }

    /// Runs `docker compose` as an operator's command.
    pub(crate) fn compose(&self, host: &Machine, arguments: &str) -> Result<()> {
        progress(&format!("  {}:{}# docker compose {arguments}", host.name(), self.name));
        self.run(host, &format!("docker compose {arguments}")).map(drop)
    }

    /// Waits until each host knows the proxies and this many web servers as backends.
    pub(crate) fn wait_for_servers(&self, hosts: &[Machine], webs: usize) -> Result<()> {
        if self.has_proxy() {
            wait_for_backends(hosts, &format!("{}_proxy", self.name), self.proxies.len())?;
        }
        wait_for_backends(hosts, self.web_service, webs)
    }

    /// The short ids of the web servers that run on this host.
    pub(crate) fn web_containers(&self, host: &Machine) -> Result<Vec<String>> {
        let ids = host.run(&format!("docker ps --quiet --filter name=^{}-web-", self.name))?;
        Ok(ids.lines().map(str::to_owned).collect())
    }

    /// The ids of the rows in the database, one in each line.
    pub(crate) fn stored_rows(&self, hosts: &[Machine]) -> Result<String> {
        let query = "psql --host 127.0.0.1 -Atc 'SELECT id FROM numbers'";
        let (host, container) = self.database(hosts)?;
        host.run(&format!("docker exec {container} {query}"))
    }

    /// The host and the id of the only database that runs.
    pub(crate) fn database<'a>(&self, hosts: &'a [Machine]) -> Result<(&'a Machine, String)> {
        let mut found = Vec::new();
        for host in hosts {
            let ids = host.run(&format!("docker ps --quiet --filter name=^{}-db-", self.name))?;
            found.extend(ids.lines().map(|id| (host, id.to_owned())));
        }
        ensure!(found.len() == 1, "{} databases of {} run", found.len(), self.name);
        Ok(found.remove(0))
    }
}

fn wait_for_backends(hosts: &[Machine], service: &str, count: usize) -> Result<()> {
    hosts.iter().try_for_each(|host| {
        eventually(&format!("{service} has {count} backends on {}", host.name()), TIMEOUT, || {
            let backends = host.run(&format!("overlayctl service ps {service}"))?;
            ensure!(backends.matches("Active").count() == count, "{backends}");
            Ok(())
        })
    })
}
