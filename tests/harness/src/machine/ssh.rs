//! Logins between machines, with the real sshd.

use std::fmt::Write as _;

use anyhow::Result;

use super::Machine;

/// Prints the user's public key, which it makes if need be.
const KEY: &str = "cd; mkdir -p .ssh; test -e .ssh/id_ed25519 || ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519; cat .ssh/id_ed25519.pub";

impl Machine {
    /// Starts sshd on the hosts, and lets root of this machine log in there, by their names and by their addresses.
    ///
    /// # Errors
    /// A machine has no OpenSSH.
    pub fn let_log_in_on(&self, hosts: &[Self]) -> Result<()> {
        let key = self.run(KEY)?;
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

    /// Makes an account here and on the hosts, unless they have it. It may use Docker, and has no `sudo`. It logs in with its
    /// own key, and knows the hosts that root of this machine knows.
    ///
    /// # Errors
    /// [`Machine::let_log_in_on`] was not called.
    pub fn add_account(&self, user: &str, hosts: &[Self]) -> Result<()> {
        let create = format!(
            "systemd-sysusers --inline 'u {user} - - /home/{user} /bin/bash' 'm {user} docker'
            install -d -m 700 -o {user} /home/{user} /home/{user}/.ssh"
        );
        self.run(&format!(
            "{create}; install -o {user} -m 600 ~/.ssh/config ~/.ssh/known_hosts ~{user}/.ssh"
        ))?;
        let key = self.run_as(user, KEY)?;
        let authorize = format!("{create}; echo '{}' >~{user}/.ssh/authorized_keys", key.trim());
        hosts.iter().try_for_each(|host| host.run(&authorize).map(drop))
    }

    /// As [`Machine::run`], for another account and in its home directory.
    ///
    /// # Errors
    /// The line fails.
    pub fn run_as(&self, user: &str, line: &str) -> Result<String> {
        self.run(&format!(
            "cd ~{user}; HOME=$PWD exec setpriv --reuid {user} --regid $(id -g {user}) --init-groups bash -euo pipefail -c '{}'",
            line.replace('\'', r"'\''")
        ))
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
