//! Docker images of real programs, since no registry is reachable. Each has one program and its libraries.

use std::path::Path;

use anyhow::{Context as _, Result};

use super::Machine;
use crate::binaries;

impl Machine {
    /// Makes the image `traefik`, also as `traefik:v3`. It takes Traefik's flags, and never looks for a new version.
    ///
    /// # Errors
    /// Traefik is not installed, or Docker fails.
    pub fn import_traefik(&self) -> Result<()> {
        let program = binaries::target()?.join("machines/traefik/bin/traefik");
        self.copy_program(&program, "traefik")?;
        self.import("traefik", r#"--change 'ENTRYPOINT ["/program", "--global.checknewversion=false"]'"#)?;
        self.run("docker tag traefik traefik:v3").map(drop)
    }

    /// Makes the image `prom/prometheus`. Like the original, it runs as `nobody` and reads
    /// `/etc/prometheus/prometheus.yml`.
    ///
    /// # Errors
    /// Prometheus is not installed, or Docker fails.
    pub fn import_prometheus(&self) -> Result<()> {
        self.copy_program(&binaries::target()?.join("machines/prometheus/usr/bin/prometheus"), "runtimes")?;
        let flags = r#""--config.file=/etc/prometheus/prometheus.yml", "--storage.tsdb.path=/tmp/data""#;
        let changes = format!(r#"--change 'USER 65534' --change 'ENTRYPOINT ["/program", {flags}]'"#);
        self.import("prom/prometheus", &changes)
    }

    /// Makes the image `caddy:2`. Like the original, it has a shell, and keeps its data in `/data`. It trusts only the
    /// certificate in the file `trusted`.
    ///
    /// # Errors
    /// Caddy is not installed, or Docker fails.
    pub fn import_caddy(&self, trusted: &Path) -> Result<()> {
        self.copy_program(&binaries::target()?.join("machines/caddy/bin/caddy"), "runtimes")?;
        self.run(
            "cd /root/image; mkdir -p bin etc/ssl/certs; ln -s /program bin/caddy
            cp $(type -P busybox) bin; chroot . /bin/busybox --install -s /bin",
        )?;
        self.copy(trusted, "/root/image/etc/ssl/certs/ca-certificates.crt")?;
        let command = r#"CMD ["caddy", "run", "--config", "/etc/caddy/Caddyfile", "--adapter", "caddyfile"]"#;
        let folders = "ENV XDG_DATA_HOME=/data XDG_CONFIG_HOME=/config";
        let ports = "EXPOSE 80 443 443/udp 2019";
        self.import("caddy:2", &format!("--change '{command}' --change '{folders}' --change '{ports}'"))
    }

    /// Gives the machine itself the program `docker-registry`, without settings and without a service.
    ///
    /// # Errors
    /// The program is not installed, or the machine is off.
    pub fn install_registry(&self) -> Result<()> {
        let program = binaries::target()?.join("machines/registry/usr/bin/docker-registry");
        self.copy(&program, "/usr/local/bin/docker-registry").context("hint: run `scripts/setup runtimes`")
    }

    /// `part` is the part of `scripts/setup` that installs the program.
    fn copy_program(&self, program: &Path, part: &str) -> Result<()> {
        self.run("mkdir /root/image; mkdir -m 1777 /root/image/tmp")?;
        self.copy(program, "/root/image/program").with_context(|| format!("hint: run `scripts/setup {part}`"))
    }

    fn import(&self, image: &str, changes: &str) -> Result<()> {
        let script = format!(
            "cd /root/image
            # Programs without libraries may need the loader, too.
            cp --parents --dereference $({{ ldd program; ldd /bin/true; }} | grep -o '/[^ ]*' | sort -u) .
            tar -c . | docker import {changes} - {image}
            rm -r /root/image"
        );
        self.run(&script).map(drop)
    }
}
