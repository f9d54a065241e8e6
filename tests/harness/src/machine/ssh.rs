//! Logins between machines, with the real sshd.

use std::fmt::Write as _;

use anyhow::Result;

use super::Machine;

impl Machine {
    /// Starts sshd on the hosts, and lets root of this machine log in there, by their names and by their addresses.
    ///
    /// # Errors
    /// A machine has no OpenSSH.
    pub fn let_log_in_on(&self, hosts: &[Self]) -> Result<()> {
        let key = self.run("cd; mkdir -p .ssh; test -e .ssh/id_ed25519 || ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519; cat .ssh/id_ed25519.pub")?;
        let (mut config, mut known) = (String::new(), String::new());
        for host in hosts {
            let host_key = host.run(&format!(
                "mkdir -p ~/.ssh; echo '{}' >>~/.ssh/authorized_keys; ssh-keygen -A >/dev/null
                systemctl --quiet enable --now ssh; cat /etc/ssh/ssh_host_ed25519_key.pub",
                key.trim()
            ))?;
            writeln!(config, "Host {}\n  HostName {}", host.name, host.address)?;
            write!(known, "{} {host_key}", host.address)?;
        }
        self.run(&format!("echo '{config}' >~/.ssh/config; echo '{known}' >~/.ssh/known_hosts")).map(drop)
    }

    /// Makes this machine a user's own: it has `overlayctl` and no agent, and can log in on the hosts.
    ///
    /// # Errors
    /// The program cannot be built, or a machine has no OpenSSH.
    pub fn become_laptop_for(&self, hosts: &[Self]) -> Result<()> {
        self.copy(&crate::binaries::overlayctl()?, "/usr/local/bin/overlayctl")?;
        self.let_log_in_on(hosts)
    }
}
